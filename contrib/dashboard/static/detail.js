// One lock: its holders, their labels, its queue and its timeline.
"use strict";

/** Returns the view of the lock with this ID. state is null while the page has nothing current to show. */
function detailView(id, state, timeline) {
  const opened = state?.opened?.key.id === id ? state.opened : null; // null until the server has read it
  const lock = opened ? opened.lock : state && knownLocks(state).find((lock) => lock.key.id === id);
  const key = lock?.key ?? opened?.key ?? timeline.key(id);
  return [
    html("header", {},
      html("h2", {}, key ? html("code", {}, key.text) : "Lock"),
      lock && html("p", { class: "muted" }, lock.kind, " ", problemBadge(lock)),
      lock && purposeView(lock)),
    lock ? [holdersView(lock, state.canBreak), queueView(lock)] : html("section", {}, note(whyAbsent(state, opened))),
    html("section", {}, html("h3", {}, "Since this page was opened"), timeline.view(id)),
  ];
}

function whyAbsent(state, opened) {
  if (!state) return "The page has no current reading of this lock, which may still be held.";
  if (!state.canList) return "This store cannot show a lock’s holders or waiters.";
  if (!opened) return "Reading this lock…";
  if (opened.error) return `This lock could not be read: ${opened.error}. It may still be held.`;
  return state.prefix ? `No lock with this key is held under the prefix “${state.prefix}”.` : "Nobody holds this lock.";
}

function holdersView(lock, canBreak) {
  const omitted = lock.holderCount - lock.holders.length;
  return html("section", { id: "holders" },
    html("h3", {}, plural(lock.holderCount, "holder")),
    lock.holders.map((holder) =>
      html("article", { class: "holder" },
        html("header", {},
          html("span", {}, html("b", {}, holder.name), holder.kept && html("span", { class: "muted" }, " · has released it")),
          canBreak && breakButton(holdOf(lock, holder))),
        holderFacts(holder))),
    omitted > 0 && note(`${plural(omitted, "more holder")} not shown; run “holdfast inspect” to see all.`));
}

function holderFacts({ owner, age, host, pid, token, labels, ...lease }) {
  const facts = [
    ["Owner", html("code", { class: "copyable" }, owner.text)],
    ["Age", ageElement(age)],
    ["Lease left", leaseBar(lease)],
    ["Process", host && `${pid} on ${host}`],
    ["Token", token && html("code", {}, token)],
    ["Labels", labels?.map(({ name, value }) => html("code", { class: "label" }, `${name}=${value}`))],
  ];
  return html("dl", { class: "facts" },
    facts.filter(([, value]) => value).map(([name, value]) => [html("dt", {}, name), html("dd", {}, value)]));
}

function queueView({ waiters = [], waiterCount, rush }) {
  const omitted = waiterCount - waiters.length;
  return html("section", { id: "queue" },
    html("h3", {}, waiterCount > 0 ? `${plural(waiterCount, "waiter")}, in queue order` : "Queue"),
    rush && note("The key is in a rush, so waiters that are about to time out are passed over."),
    waiterCount > 0 ? html("ol", { class: "rows" }, waiters.map(waiterRow)) : note("Nobody is in the queue."),
    omitted > 0 && note(`${plural(omitted, "later waiter")} not shown; run “holdfast inspect” to see all.`));
}

function waiterRow({ name, kind, waited, holds = [], holdCount }) {
  return html("li", {},
    html("span", {}, name, kind !== "exclusive" && html("span", { class: "muted" }, ` · ${kind}`)),
    html("span", {}, formatDuration(waited)),
    holdCount > 0 && html("small", {},
      "holds", holds.map((key) => [" ", lockLink(key)]), holdCount > holds.length && ` and ${holdCount - holds.length} more`));
}
