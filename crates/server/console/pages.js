// Shows the page that the URL's fragment names, such as `#key?name=cart`, and fetches what only that page needs.

/** @import { ConflictPage, KeyPage, KeyView, NodeDetails, Top } from "./data.js" */
/** @import { Child } from "./dom.js" */
/** @import { Failure } from "./api.js" */
import { get } from "./api.js";
import { conflictList } from "./conflicts.js";
import { button, byId, html, render } from "./dom.js";
import { keyList, keyView } from "./keys.js";
import { manual } from "./manual.js";
import { nodeDetails } from "./node.js";
import { topView } from "./top.js";

/** A node may itself wait for other nodes. */
const TIMEOUT_MS = 20_000;
const TITLES = new Map([[403, "Not shown"], [404, "Not found"]]);

/**
 * @typedef {object} Page
 * @property {string} tab The page whose link in the navigation is current.
 * @property {string} [path] The route that gets the page's parameters.
 * @property {(body: unknown, query: URLSearchParams) => (Child | Child[])[]} [view] Fills the element `PAGE-data`.
 */

const PAGES = new Map(/** @type {[string, Page][]} */ ([
  ["overview", { tab: "overview" }],
  ["details", { tab: "details" }],
  ["node", { tab: "node", path: "/api/node", view: (body) => nodeDetails(/** @type {NodeDetails} */ (body)) }],
  ["keys", { tab: "keys", path: "/api/keys", view: (body, query) => keyList(/** @type {KeyPage} */ (body), query) }],
  ["key", { tab: "keys", path: "/api/key", view: (body) => keyView(/** @type {KeyView} */ (body)) }],
  ["conflicts", { tab: "keys", path: "/api/conflicts", view: (body, query) => conflictList(/** @type {ConflictPage} */ (body), query) }],
  ["top", { tab: "top", path: "/api/top", view: (body) => topView(/** @type {Top} */ (body)) }],
  ["manual", { tab: "manual", path: "/console/troubleshooting.md", view: (body, query) => manual(String(body), query.get("entry")) }],
]));

let request = new AbortController();

/** The page in the URL, and its parameters. */
export function currentPage() {
  const [, name, query] = /^#?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  return { name: PAGES.has(name) ? name : "overview", query: new URLSearchParams(query) };
}

/** @param {Failure} failure */
function refusal({ code, error }) {
  const needsUser = code === 401 || error.startsWith("NOPERM");
  return html(
    `div.alert.${code === 403 ? "warn" : "bad"}`,
    html("strong", TITLES.get(code) ?? "No answer"),
    html("p", error),
    html("p", needsUser ? button("log-in", "Log in as another user") : button("refresh", "Try again")),
  );
}

/** Fetches the current page's data again. */
export async function refreshPage() {
  request.abort();
  const { name, query } = currentPage();
  const { path, view } = PAGES.get(name) ?? {};
  if (!path || !view) return;
  const { signal } = (request = new AbortController());
  const parent = byId(`${name}-data`);
  parent.ariaBusy = "true";
  const answer = await get(`${path}?${query}`, signal, TIMEOUT_MS);
  if (signal.aborted) return;
  parent.ariaBusy = null;
  render(parent, ...("body" in answer ? view(answer.body, query) : [refusal(answer)]));
  const entry = parent.querySelector(".target");
  if (entry instanceof HTMLElement) {
    entry.focus({ preventScroll: true });
    entry.scrollIntoView({ block: "center" });
  }
}

/** Removes all that was fetched, so that it is gone after a logout. */
export function clearPages() {
  request.abort();
  for (const [name, { view }] of PAGES) {
    if (view) render(byId(`${name}-data`));
  }
}

export function openPage() {
  const { name, query } = currentPage();
  for (const part of document.querySelectorAll("[data-pages]")) {
    part.toggleAttribute("hidden", !part.getAttribute("data-pages")?.split(" ").includes(name));
  }
  for (const tab of document.querySelectorAll("nav.tabs a")) {
    tab.ariaCurrent = tab.getAttribute("href") === `#${PAGES.get(name)?.tab}` ? "page" : null;
  }
  if (PAGES.get(name)?.tab === "keys") {
    /** @type {HTMLInputElement} */ (byId("prefix")).value = query.get(name === "key" ? "name" : "prefix") ?? "";
    /** @type {HTMLInputElement} */ (byId("db")).value = query.get("db") ?? "0";
  }
  clearPages();
  refreshPage();
}
