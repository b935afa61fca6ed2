// Requests to the node that serves this page, with the operator's login.

/** @typedef {{ code: number, error: string }} Failure The code is 0 if there was no response. */

/** @type {string | null} The Authorization header. It is kept only in memory. */
let authorization = null;

/** The access token of a node without a password. It is stored for this origin, so that other tabs have it too. */
let token = "";

/** Moves a token from the URL's fragment, `#token=TOKEN` or `#token=TOKEN&PAGE`, out of the address bar. */
function takeToken() {
  const [, given, page] = /^#token=(\w+)&?(.*)$/.exec(location.hash) ?? [];
  if (given) history.replaceState(null, "", page ? `#${page}` : location.pathname);
  token = given ?? token;
  try {
    if (given) localStorage.setItem("token", given);
    token = localStorage.getItem("token") ?? token;
  } catch {
    // A browser that blocks storage keeps the token until the page is reloaded.
  }
}

// The modules that import this one add their listeners later, and so never see a token.
addEventListener("hashchange", takeToken);
addEventListener("storage", takeToken);
takeToken();

/**
 * @param {string} user
 * @param {string} password
 */
export function logIn(user, password) {
  const credentials = new TextEncoder().encode(`${user}:${password}`);
  authorization = `Basic ${btoa(Array.from(credentials, (byte) => String.fromCharCode(byte)).join(""))}`;
}

export function logOut() {
  authorization = null;
}

export function isLoggedIn() {
  return authorization !== null;
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {number} timeoutMs
 * @returns {Promise<{ body: unknown } | Failure>} The body is parsed if it is JSON.
 */
export async function get(path, signal, timeoutMs) {
  try {
    const response = await fetch(path, {
      // A proxy in front of the node may sign users in with a cookie.
      credentials: "same-origin",
      cache: "no-store",
      headers: {
        // The node then words a 401 so that the browser opens no password dialog.
        "X-Requested-With": "fetch",
        ...(token && { "Trefoil-Token": token }),
        ...(authorization && { Authorization: authorization }),
      },
      signal: AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]),
    });
    const isJson = response.headers.get("Content-Type") === "application/json";
    if (response.ok) return { body: await (isJson ? response.json() : response.text()) };
    const body = await response.json().catch(() => ({}));
    return { code: response.status, error: String(body.error ?? `HTTP status ${response.status}`) };
  } catch (error) {
    const timedOut = error instanceof DOMException && error.name === "TimeoutError";
    return { code: 0, error: timedOut ? `The node did not answer within ${timeoutMs / 1000} s` : "The request failed" };
  }
}
