// What is wrong: the verdict at the top of the page, and a card for each problem.
"use strict";

const maxProblemCards = 6;

// Callers that look for deadlocks end one within seconds, so the page does not urge breaking a younger one.
const youngDeadlock = 4000;

const lockProblems = {
  deadlock: { label: "deadlock", level: "bad" },
  noExpiry: {
    label: "endless lease",
    level: "warning",
    describe: (lock) => `has no lease: it stays held if ${holdersInWords(lock)} dies.`,
  },
  longQueue: {
    label: "long queue",
    level: "warning",
    describe: (lock) => `has ${plural(lock.waiterCount, "waiter")}, the first for ${formatDuration(lock.waiters[0].waited)}.`,
  },
  longHold: {
    label: "long hold",
    level: "warning",
    describe: (lock) => `has been held by ${lock.holders[0].name} for ${ageInWords(lock.holders[0].age)}.`,
  },
  longWait: {
    label: "long wait",
    level: "warning",
    describe: (lock) => `has kept ${lock.waiters[0].name} waiting for ${formatDuration(lock.waiters[0].waited)}.`,
  },
};

/** Returns the problems of a state, the worst first. */
function problemsOf(state) {
  const deadlocks = state.deadlocks.map((deadlock) => (
    { label: "deadlock", level: "bad", body: () => deadlockBody(deadlock, state.canBreak) }));
  const findings = state.findings.filter((finding) => finding.level === "bad").map((finding) => ({
    label: "failed server check",
    level: "bad",
    body: () => html("p", {}, `${finding.server}, ${finding.check}: ${finding.text} (checked ${formatAgo(state.checkedAgo)})`),
  }));
  const vacancies = state.leaders.filter((leader) => !leader.holder).map((leader) => (
    { label: "missing leader", level: "warning", body: () => html("p", {}, "Nobody leads ", lockLink(leader.key), ".") }));
  const locks = state.locks
    .filter((lock) => lock.problem && lock.problem !== "deadlock")
    .sort((a, b) => b.waiterCount - a.waiterCount)
    .map((lock) => {
      const { label, level, describe } = lockProblems[lock.problem];
      return { label, level, body: () => html("p", {}, lockLink(lock.key), " ", describe(lock)) };
    });
  return [...deadlocks, ...findings, ...vacancies, ...locks];
}

/** Sums up a state. It gives an all-clear only if the page has seen everything, and has seen locks. */
function verdictOf(state, problems) {
  if (problems.length > 0) {
    const counts = Map.groupBy(problems, (problem) => problem.label);
    const title = [...counts].map(([label, all]) => plural(all.length, label)).join(", ");
    return { level: problems[0].level, title };
  }
  if (state.gaps.some((gap) => gap.blind)) {
    return { level: "unknown", title: "No problem seen, but this page does not see everything" };
  }
  if (state.locks.length === 0) {
    const title = state.prefix ? `No lock with the prefix “${state.prefix}” is held` : "No lock is held";
    return { level: "unknown", title, text: "If you expected some, check the server, the database and the prefix." };
  }
  return { level: "ok", title: "Nothing looks wrong", text: "No deadlock, no long queue, and no long hold except by leaders and jobs." };
}

function verdictView({ level, title, text }) {
  return html("div", { class: `verdict ${level}` }, html("h1", {}, title), text && html("p", {}, text));
}

function gapsView(gaps) {
  return gaps.length > 0 && html("ul", { class: "gaps" }, gaps.map((gap) => html("li", {}, gap.text)));
}

function problemsView(problems) {
  const omitted = problems.length - maxProblemCards;
  return html("div", { class: "problems" },
    problems.slice(0, maxProblemCards).map(({ label, level, body }) =>
      html("article", { class: `problem ${level}` }, html("h2", {}, label), body())),
    omitted > 0 && note(`And ${plural(omitted, "more problem")}, marked below.`));
}

function deadlockBody(deadlock, canBreak) {
  const { steps, stepCount, stuck, behind } = deadlock;
  return [
    html("p", {},
      stepCount === 1 ? "A holder has waited for its own lock" : `${stepCount} holders have waited for each other in a circle`,
      ` for ${formatDuration(stuck)}.`,
      behind > 0 && ` ${plural(behind, "more caller")} ${behind === 1 ? "is" : "are"} stuck behind it.`),
    html("ol", { class: "steps" }, steps.map((step) =>
      html("li", {}, html("b", {}, step.holder), " holds ", lockLink(step.key), " and waits for ", lockLink(step.waitsFor)))),
    stepCount > steps.length && html("p", { class: "muted" }, `And ${plural(stepCount - steps.length, "more step")}.`),
    remedyView(deadlock, canBreak),
  ];
}

function remedyView({ steps: [oldest], stuck }, canBreak) {
  return html("div", { class: "remedy" },
    html("p", {},
      html("strong", {}, "To end it, break ", lockLink(oldest.key)),
      html("span", { class: "muted" },
        "It is the oldest lock in the circle. ",
        stuck < youngDeadlock && "Wait a moment first: a new deadlock often ends by itself. ",
        !canBreak && ["This page is read-only: use ", html("code", {}, "holdfast break"), " with the owner ",
          html("code", { class: "copyable" }, oldest.owner.text)])),
    canBreak && breakButton(oldest.key, oldest.owner, "danger"));
}
