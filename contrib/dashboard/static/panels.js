// The small panels below the locks: leaders, jobs and server checks.
"use strict";

function leadersView({ leaders }) {
  return leaders.length > 0 && panel("leaders", "Leaders", "",
    html("ul", { class: "rows" }, leaders.map(({ key, holder, term, announcement }) =>
      html("li", {},
        lockLink(key),
        holder ? html("span", {}, holder) : html("span", { class: "badge warning" }, "nobody leads"),
        html("small", {}, [term && `term ${term}`, announcement].filter(Boolean).join(" · "))))));
}

function jobsView({ jobs, jobsAgo }) {
  return jobs.length > 0 && panel("jobs", "Jobs", `latest success, read ${formatAgo(jobsAgo)}`,
    html("ul", { class: "rows" }, jobs.map((job) =>
      html("li", {},
        html("span", {}, html("code", {}, job.key.text), " ", problemBadge(job)),
        html("span", {}, latestSuccess(job)),
        html("small", {}, jobFacts(job).filter(Boolean).join(" · "))))));
}

function jobFacts({ lastTick, maxAge, lastFailure, runningOn }) {
  return [lastTick, maxAge && `overdue after ${formatDuration(maxAge)}`, lastFailure && `failed its run of ${lastFailure}`, runningOn && `running on ${runningOn}`];
}

function latestSuccess({ lastTick, age }) {
  if (!lastTick) return "none yet";
  return age < 0 ? `for the run that is due in ${formatDuration(-age)}` : formatAgo(age); // EachTick rounds to the nearest tick
}

function checksView({ findings, checkedAgo }) {
  if (findings.length === 0) return null;
  const byLevel = Map.groupBy(findings, (finding) => finding.level);
  const groups = [["bad", "failed"], ["warning", "with a warning"], ["ok", "passed"]].filter(([level]) => byLevel.has(level));
  const votes = findings.filter((finding) => finding.check === "majority" && finding.level !== "ok");
  return panel("checks", "Server checks", formatAgo(checkedAgo),
    votes.map(({ text }) => note(text)),
    groups.map(([level, words]) =>
      html("details", { class: level },
        html("summary", {}, `${byLevel.get(level).length} ${words}`),
        html("ul", { class: "rows" }, byLevel.get(level).map(({ check, server, text }) =>
          html("li", {}, html("b", {}, check), html("span", { class: "muted" }, server), html("small", {}, text)))))));
}
