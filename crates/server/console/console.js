// Polls /api/status, handles login and connection failures, and passes each status to the views.

/** @import { LagHistory, Status } from "./status.js" */
import * as details from "./details.js";
import { byId, html, render } from "./dom.js";
import { date } from "./format.js";
import { LagPlots } from "./plots.js";
import { topology } from "./topology.js";
import * as views from "./views.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
const HISTORY_RETRY_MS = 10_000;
const LOGIN_STATUSES = [401, 403, 429];

/** Element ids, and the views that fill them. A view returns null if it does not apply to the mode. */
const PANELS = {
  identity: views.identity,
  overview: views.overview,
  alerts: views.alerts,
  topology,
  shards: views.shards,
  nodes: views.nodes,
  links: views.links,
  homes: views.homes,
  "changes-slots": views.changesSlots,
  scrub: details.scrub,
  guarantee: details.guarantee,
  failovers: details.failovers,
  conflicts: details.conflicts,
  "cross-slot": details.crossSlot,
  hints: details.hints,
  backups: details.backups,
  placement: details.placement,
};

const user = /** @type {HTMLInputElement} */ (byId("user"));
const password = /** @type {HTMLInputElement} */ (byId("password"));
const lagSpan = /** @type {HTMLSelectElement} */ (byId("lag-span"));
const plots = new LagPlots(byId("lag-time"), byId("lag-records"));

/** @type {string | null} The Authorization header. It is kept only in memory. */
let authorization = null;
/** @type {Status | null} */
let latest = null;
/** @type {AbortController | null} The request in flight, or the last one. */
let request = null;
let timer = 0;
let historyRequest = new AbortController();

/** @param {"loading" | "login" | "cluster" | null} screen */
function show(screen) {
  for (const id of ["loading", "login", "cluster"]) byId(id).hidden = id !== screen;
  byId("log-out").hidden = screen === "login" || authorization === null;
}

/** @param {Status} status */
function showStatus(status) {
  latest = status;
  show("cluster");
  byId("cluster").classList.remove("stale");
  for (const [id, view] of Object.entries(PANELS)) {
    const content = view(status);
    byId(id).hidden = content === null;
    render(byId(id), content ?? []);
  }
  plots.add(status);
  if (plots.takeHistoryRequest()) loadHistory();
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
  authorization = null;
  latest = null;
  historyRequest.abort();
  plots.clear();
  for (const id of ["notice", "lag-note", "connection", ...Object.keys(PANELS)]) render(byId(id));
  render(byId("login-error"), error);
  show("login");
  password.focus();
  document.title = "Trefoil: log in";
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<{ body: unknown } | { code: number, error: string }>}
 */
async function fetchJson(path, signal) {
  try {
    const response = await fetch(path, {
      // Without this, the browser would answer a 401 with its own password dialog.
      credentials: "omit",
      cache: "no-store",
      headers: authorization ? { Authorization: authorization } : {},
      signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
    });
    if (response.ok) return { body: await response.json() };
    const body = await response.json().catch(() => ({}));
    return { code: response.status, error: String(body.error ?? `HTTP status ${response.status}`) };
  } catch (error) {
    const timedOut = error instanceof DOMException && error.name === "TimeoutError";
    return { code: 0, error: timedOut ? `The node did not answer within ${TIMEOUT_MS / 1000} s` : "The request failed" };
  }
}

/** Fills the plots' past. It is repeated until it succeeds, or until a login or another call ends it. */
async function loadHistory() {
  historyRequest.abort();
  const { signal } = (historyRequest = new AbortController());
  const answer = await fetchJson("/api/lag-history", signal);
  if (signal.aborted) return;
  if ("body" in answer) {
    const history = /** @type {LagHistory} */ (answer.body);
    plots.addHistory(history);
    render(byId("lag-note"), latest && views.missingHistory(history, latest));
  } else {
    render(byId("lag-note"), `No earlier lag yet: ${answer.error}`);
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
  const answer = await fetchJson("/api/status", signal);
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
    showLogin(answer.code === 401 && authorization === null ? "" : answer.error);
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
  const credentials = new TextEncoder().encode(`${user.value}:${password.value}`);
  authorization = `Basic ${btoa(Array.from(credentials, (byte) => String.fromCharCode(byte)).join(""))}`;
  password.value = "";
  show("loading");
  poll();
});
byId("log-out").addEventListener("click", () => showLogin(""));
lagSpan.addEventListener("change", () => plots.showLast(Number(lagSpan.value)));
document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.matches("button.copy")) copyCommand(target);
});
document.addEventListener("visibilitychange", () => {
  if (byId("login").hidden) poll();
});
poll();
