// Requests to the node that serves this page, with the operator's login.

/** @typedef {{ code: number, error: string }} Failure The code is 0 if there was no response. */

/** @type {string | null} The Authorization header. It is kept only in memory. */
let authorization = null;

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
      // Without this, the browser would answer a 401 with its own password dialog.
      credentials: "omit",
      cache: "no-store",
      headers: authorization ? { Authorization: authorization } : {},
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
