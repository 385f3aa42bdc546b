// The table of locks, and its filter.
"use strict";

function lockCountInWords(state) {
  const shown = state.locks.length;
  if (state.omitted > 0) return `${shown} of ${(shown + state.omitted).toLocaleString("en")}, the oldest first`;
  return shown > 1 ? `${shown}, the oldest first` : "";
}

function lockTableView(state, filter) {
  const words = filter.toLowerCase().split(/\s+/);
  const locks = state.locks.filter((lock) => {
    const text = searchText(lock);
    return words.every((word) => text.includes(word));
  });
  const caveat = !state.complete && note("This list is incomplete: a lock that is not in it may still be held.");
  if (locks.length === 0) {
    return [note(state.locks.length > 0 ? "No lock on this page matches the filter." : "No lock was found."), caveat];
  }
  const headings = ["Key", "Holder", "Kind", "Age", "Lease left", "Waiters"];
  return [
    html("table", {},
      html("thead", {}, html("tr", {}, headings.map((heading) => html("th", { scope: "col" }, heading)))),
      html("tbody", {}, locks.map(lockRow))),
    caveat,
  ];
}

function searchText(lock) {
  const holders = lock.holders.map(({ name, host, labels = [] }) => [name, host, labels.map((label) => `${label.name}=${label.value}`)]);
  const waiters = lock.waiters?.map((waiter) => waiter.name);
  return [lock.key.text, lock.kind, lockProblems[lock.problem]?.label, holders, waiters].flat(3).join("\n").toLowerCase();
}

function lockRow(lock) {
  const [oldest] = lock.holders;
  return html("tr", {},
    html("td", {}, lockLink(lock.key), " ", problemBadge(lock)),
    html("td", {}, holdersInWords(lock)),
    html("td", { class: "muted" }, kindView(lock)),
    html("td", {}, ageElement(oldest.age)),
    html("td", {}, leaseBar(oldest)),
    html("td", { class: lock.waiterCount > 0 ? "waiters" : "waiters none" }, lock.waiterCount.toLocaleString("en")));
}

function problemBadge(lock) {
  const problem = lockProblems[lock.problem];
  return problem && html("span", { class: `badge ${problem.level}` }, problem.label);
}

const kindHints = {
  kept: "The holder has released it. The key stays until its minimum hold has passed.",
  detached: "The holder has left it for another process to attach.",
};

function kindView(lock) {
  return html("span", { title: kindHints[lock.kind] }, lock.kind);
}
