// Polls the server and puts the parts of the page together.
"use strict";

const retryAfter = 2000;
const requestTimeout = 25000;
const grace = 4000; // how late a refresh may be before the page stops calling itself current

const page = {
  state: null, // the latest reading; null before the first and after a failure
  failure: null, // a verdict
  receivedAt: 0,
  timeline: new Timeline(),
  timer: 0,
  request: null, // the AbortController of the request in flight
};

/** Returns the handler's URL with a query. It leaves out credentials in the page's URL, which fetch refuses. */
function endpoint(query) {
  return `${location.origin}${location.pathname}?${query}`;
}

/** Fetches the state, and plans the next refresh. A hidden tab does neither, and so costs the store nothing. */
async function refresh() {
  clearTimeout(page.timer);
  page.request?.abort();
  if (document.hidden) return;

  const request = new AbortController();
  page.request = request;
  try {
    receive(await fetchState(AbortSignal.any([request.signal, AbortSignal.timeout(requestTimeout)])));
  } catch (error) {
    if (request.signal.aborted) return;
    fail("This page’s server does not answer", error.message);
  }
  page.timer = setTimeout(refresh, page.state?.refreshIn ?? retryAfter);
  render();
}

async function fetchState(signal) {
  const response = await fetch(endpoint("state"), { signal });
  if (!response.ok) throw new Error(`Status ${response.status}`);
  const empty = { gaps: [], deadlocks: [], locks: [], waits: [], leaders: [], jobs: [], findings: [] };
  return { ...empty, ...await response.json() };
}

function receive(state) {
  update(byId("scope"), scopeView(state));
  if (state.unavailable) {
    fail("The store cannot be read", state.unavailable);
    return;
  }
  Object.assign(page, { state, failure: null, receivedAt: Date.now() });
  page.timeline.record(state);
}

/** Names what the page looks at. Only the server checks know the address. */
function scopeView({ prefix, findings }) {
  const servers = [...new Set(findings.map((finding) => finding.server))];
  return [
    prefix ? ["prefix ", html("code", {}, prefix)] : "no prefix",
    servers.length > 0 && [" on ", servers.length === 1 ? html("code", {}, servers[0]) : plural(servers.length, "server")],
  ];
}

function fail(title, cause) {
  page.state = null;
  page.failure = { level: "bad", title, text: `${cause}. Locks may still be held. This page keeps trying.` };
}

/** Reports whether the latest reading should have been replaced by now. */
function isOverdue() {
  const { state, receivedAt } = page;
  return state !== null && Date.now() > receivedAt + state.refreshIn + state.took + grace;
}

function render() {
  const { state } = page;
  const problems = state ? problemsOf(state) : [];
  const verdict = currentVerdict(problems);
  document.title = `${verdict.title} · holdfast`;
  update(byId("verdict"), verdictView(verdict));
  byId("reading").hidden = !state;
  byId("reading").classList.toggle("overdue", isOverdue());
  if (state) renderReading(state, problems);
  renderFreshness();
  renderDetail();
}

function currentVerdict(problems) {
  if (!page.state) return page.failure ?? { level: "unknown", title: "Reading the locks…" };
  if (isOverdue()) return { level: "unknown", title: "Waiting for a new reading", text: "What you see below is not current." };
  return verdictOf(page.state, problems);
}

function renderReading(state, problems) {
  // The drawing explains problems. Without any it goes last, where its changes do not move the table.
  const drawing = drawingView(state);
  const troubled = problems.length > 0;
  update(byId("attention"), gapsView(state.gaps.filter((gap) => gap.blind)), troubled && html("div", { class: "trouble" }, problemsView(problems), drawing));
  update(byId("panels"),
    html("div", { class: "columns" }, leadersView(state), jobsView(state), checksView(state)),
    !troubled && drawing,
    html("footer", {}, state.gaps.filter((gap) => !gap.blind).map((gap) => note(gap.text))));
  byId("locks").hidden = !state.canList;
  update(byId("lock-count"), lockCountInWords(state));
  update(byId("lock-table"), lockTableView(state, byId("filter").value));
}

function renderFreshness() {
  const { state } = page;
  const age = state && state.age + Date.now() - page.receivedAt;
  const live = state && !isOverdue();
  update(byId("freshness"), html("span", { class: live ? "ok" : "unknown" },
    state ? `read ${formatAgo(age)}` : "no current reading"));
}

/** Shows the lock that the URL's fragment names. */
function renderDetail() {
  const dialog = byId("detail");
  const id = location.hash.slice(1);
  if (!id) {
    dialog.close();
    return;
  }
  update(byId("detail-body"), detailView(id, isOverdue() ? null : page.state, page.timeline));
  if (!dialog.open) dialog.showModal();
}

function closeDetail() {
  history.replaceState(null, "", location.href.split("#")[0]);
  byId("detail").close();
}

document.addEventListener("click", ({ target }) => {
  const dialog = target.closest("[data-close]")?.closest("dialog");
  const onBackdrop = target === byId("detail");
  if (onBackdrop || dialog === byId("detail")) closeDetail();
  else dialog?.close();
});
document.addEventListener("visibilitychange", () => {
  render();
  refresh();
});
window.addEventListener("hashchange", renderDetail);
byId("detail").addEventListener("cancel", closeDetail);
byId("filter").addEventListener("input", render);
enableBreaking(endpoint("break"), refresh);
setInterval(() => (isOverdue() ? render() : renderFreshness()), 1000);
render();
refresh();
