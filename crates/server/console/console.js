// Polls /api/status, handles login and connection failures, and passes each status to the views.

/** @import { LagHistory, Status } from "./status.js" */
import * as api from "./api.js";
import { recentConflicts } from "./conflicts.js";
import * as details from "./details.js";
import { byId, html, render } from "./dom.js";
import { markList, marks } from "./events.js";
import { date } from "./format.js";
import { LoadPlots } from "./load.js";
import { namedNode, nodeSummary } from "./node.js";
import { alerts, overview } from "./overview.js";
import { clearPages, currentPage, openPage, refreshPage } from "./pages.js";
import { LagPlots } from "./plots.js";
import { topology } from "./topology.js";
import * as views from "./views.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
const HISTORY_RETRY_MS = 10_000;
const MIN_WINDOW_SECONDS = 30;
const LOGIN_STATUSES = [401, 403, 429];

/** Element ids, and the views that fill them. A view returns null if it does not apply to the mode. */
const PANELS = {
  identity: views.identity,
  overview,
  alerts,
  "node-summary": (/** @type {Status} */ status) => nodeSummary(status, currentPage().query.get("name")),
  topology,
  shards: views.shards,
  nodes: views.nodes,
  links: views.links,
  homes: views.homes,
  "changes-slots": views.changesSlots,
  scrub: details.scrub,
  guarantee: details.guarantee,
  failovers: details.failovers,
  conflicts: recentConflicts,
  "cross-slot": details.crossSlot,
  hints: details.hints,
  backups: details.backups,
  placement: details.placement,
};

const user = /** @type {HTMLInputElement} */ (byId("user"));
const password = /** @type {HTMLInputElement} */ (byId("password"));
const timeSpan = /** @type {HTMLSelectElement} */ (byId("time-span"));
const lagPlots = new LagPlots(byId("lag-time"), byId("lag-records"));
const loadPlots = new LoadPlots();

/** @type {Status | null} */
let latest = null;
/** @type {AbortController | null} The request in flight, or the last one. */
let request = null;
let timer = 0;
let historyRequest = new AbortController();

/** @param {"loading" | "login" | "cluster" | null} screen */
function show(screen) {
  for (const id of ["loading", "login", "cluster"]) byId(id).hidden = id !== screen;
  byId("tabs").hidden = screen !== "cluster";
  byId("log-out").hidden = screen === "login" || !api.isLoggedIn();
}

/** Draws the plots of the current page, on one time axis that starts with the oldest data. */
function drawPlots() {
  const { name, query } = currentPage();
  if (!latest || !["overview", "node"].includes(name)) return;
  const [to, span] = [latest["at-ms"] / 1000, Number(timeSpan.value)];
  const found = marks(latest, loadPlots.refusals(latest), span);
  const oldest = Math.min(loadPlots.oldest(), (found[0]?.seconds ?? to) - 2, to - MIN_WINDOW_SECONDS);
  const frame = { from: Math.max(to - span, oldest), to, marks: found };
  render(byId("events"), markList(found));
  const node = name === "node" ? namedNode(latest, query.get("name")) : undefined;
  if (name === "overview") lagPlots.draw(frame);
  if (name === "overview" || node) loadPlots.draw(latest, frame, node);
  byId("load").hidden = name === "node" && !node;
}

/** @param {Status} status */
function showStatus(status) {
  const isFirst = latest === null;
  latest = status;
  show("cluster");
  byId("cluster").classList.remove("stale");
  for (const [id, view] of Object.entries(PANELS)) {
    const content = view(status);
    byId(id).hidden = content === null;
    render(byId(id), content ?? []);
  }
  if (isFirst) openPage();
  lagPlots.add(status);
  loadPlots.add(status);
  drawPlots();
  if (lagPlots.takeHistoryRequest()) loadHistory();
  render(byId("notice"));
  render(byId("connection"), html("span.state.good", "Live"));
  document.title = `Trefoil: ${status.health}`;
}

/** @param {string} reason */
function showUnreachable(reason) {
  show(latest ? "cluster" : null);
  byId("cluster").classList.add("stale");
  const age = latest ? ` The status below is from ${date(latest["at-ms"])}.` : "";
  render(
    byId("notice"),
    html(
      "div.alert.bad",
      html("strong", `No status from ${location.host}`),
      html("p", `${reason.replace(/\.$/, "")}. Retrying every second.${age}`),
      latest && views.otherConsoles(latest),
    ),
  );
  render(byId("connection"), html("span.state.bad", "Disconnected"));
  document.title = "Trefoil: disconnected";
}

/** @param {string} error */
function showLogin(error) {
  stopPolling();
  api.logOut();
  latest = null;
  historyRequest.abort();
  lagPlots.clear();
  loadPlots.clear();
  clearPages();
  for (const id of ["notice", "history-note", "events", "connection", ...Object.keys(PANELS)]) render(byId(id));
  render(byId("login-error"), error);
  show("login");
  password.focus();
  document.title = "Trefoil: log in";
}

/** Fills the plots' past. It is repeated until it succeeds, or until a login or another call ends it. */
async function loadHistory() {
  historyRequest.abort();
  const { signal } = (historyRequest = new AbortController());
  const answer = await api.get("/api/lag-history", signal, TIMEOUT_MS);
  if (signal.aborted) return;
  if ("body" in answer) {
    const history = /** @type {LagHistory} */ (answer.body);
    lagPlots.addHistory(history);
    loadPlots.addHistory(history);
    drawPlots();
    render(byId("history-note"), latest && views.missingHistory(history, latest));
  } else {
    render(byId("history-note"), `No earlier measurements yet: ${answer.error}`);
    setTimeout(() => signal.aborted || loadHistory(), HISTORY_RETRY_MS);
  }
}

function stopPolling() {
  clearTimeout(timer);
  request?.abort();
}

async function poll() {
  stopPolling();
  if (document.hidden) return;
  const { signal } = (request = new AbortController());
  const started = performance.now();
  const answer = await api.get("/api/status", signal, TIMEOUT_MS);
  if (signal.aborted) return;
  timer = setTimeout(poll, Math.max(POLL_MS - (performance.now() - started), POLL_MS / 10));
  if ("body" in answer) {
    try {
      showStatus(/** @type {Status} */ (answer.body));
    } catch (error) {
      // Old panels must not pass for live ones, for example after an upgrade has changed the model.
      showUnreachable("The console cannot display the node's answer; reload the page");
      throw error;
    }
  } else if (LOGIN_STATUSES.includes(answer.code)) {
    showLogin(answer.code === 401 && !api.isLoggedIn() ? "" : answer.error);
  } else {
    showUnreachable(answer.error);
  }
}

/** @param {HTMLElement} button */
async function copyCommand(button) {
  const code = button.previousElementSibling;
  if (!code) return;
  getSelection()?.selectAllChildren(code);
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
  } catch {
    // Browsers offer the clipboard API only on HTTPS and localhost.
    if (!document.execCommand("copy")) return;
  }
  button.textContent = "Copied";
}

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  api.logIn(user.value, password.value);
  password.value = "";
  show("loading");
  poll();
});
byId("log-out").addEventListener("click", () => showLogin(""));
byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  const [text, db] = ["prefix", "db"].map((id) => /** @type {HTMLInputElement} */ (byId(id)).value);
  const before = location.hash;
  location.hash = event.submitter?.id === "open-key" ? `key?${new URLSearchParams({ name: text, db })}` : `keys?${new URLSearchParams({ prefix: text, db })}`;
  if (location.hash === before) refreshPage();
});
timeSpan.addEventListener("change", drawPlots);
document.addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLElement)) return;
  if (target.matches("button.copy")) copyCommand(target);
  if (target.matches("button.refresh")) refreshPage();
  if (target.matches("button.log-in")) showLogin("");
});
addEventListener("hashchange", () => {
  if (!latest) return;
  // A link that had the focus may be about to go, so the keyboard continues at the top of the new page.
  if (!document.activeElement?.closest("form, nav")) byId("cluster").focus({ preventScroll: true });
  scrollTo(0, 0);
  openPage();
  render(byId("node-summary"), PANELS["node-summary"](latest));
  drawPlots();
});
document.addEventListener("visibilitychange", () => {
  if (byId("login").hidden) poll();
});
poll();
