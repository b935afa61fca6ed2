// Express middleware that carries a Trefoil session from request to request in a signed cookie.
//
// A request without a usable cookie starts a new session, which sees every acknowledged write at the cost of a round
// trip to the leader. So whenever the token is in doubt, the middleware drops it.

import { randomBytes } from "node:crypto";
import { createPool } from "generic-pool";
import { Redis } from "ioredis";
import onHeaders from "on-headers";

/** @import { CookieOptions, Request, RequestHandler, Response } from "express" */

const COOKIE = "trefoil-session";
const MARKER = /^trefoil-[0-9a-f]{8}$/;
const COOKIE_MS = 3600_000;
// Browsers ignore a cookie of more than 4096 bytes, and would keep the previous token.
const TOKEN_BYTES_MAX = 3000;

/**
 * Whether the cluster no longer has writes that the user has made or seen.
 * @param {unknown} error
 */
export function isLost(error) {
  return error instanceof Error && error.message.includes("LOSTBRANCH");
}

/**
 * Puts the request's own client, in the user's session, into `res.locals.db`. Do not use it after the response.
 * Mount `cookieParser(secret)` first.
 * @param {string} url
 * @param {{ secure?: boolean, connections?: number }} [options]
 * @returns {RequestHandler}
 */
export function trefoilSessions(url, { secure = true, connections = 50 } = {}) {
  /** @type {CookieOptions} */
  const flags = { httpOnly: true, sameSite: "lax", secure };
  const pool = createClientPool(url, connections);

  return async (/** @type {Request} */ req, res, next) => {
    if (!req.secret) throw new Error("mount cookieParser(secret) before trefoilSessions");
    const db = await pool.acquire();
    let resumed;
    try {
      if (db.status !== "ready") await db.connect();
      resumed = await resume(db, readCookie(req));
    } catch (error) {
      pool.release(db);
      if (isLost(error)) writeCookie(req, res, flags, null);
      throw error;
    }
    if (res.closed) return pool.release(db);

    /** @type {string | null} */
    let token = null;
    let isDone = false;
    // Redirects and error pages also pass through here. A streamed response sends its headers without a token.
    beforeEnd(res, async () => {
      if (isDone) return;
      isDone = true;
      token = await db.call("SESSION", "TOKEN").then(String, () => null);
      pool.release(db);
    });
    onHeaders(res, () => {
      // A shared cache must not pass one user's cookie, or an older page, to another user.
      if (!res.hasHeader("Cache-Control")) res.set("Cache-Control", "private, no-cache");
      if (token === null || token !== resumed) writeCookie(req, res, flags, token);
    });
    res.once("close", () => {
      // The browser has gone. The handler may still use the client, so no other request can have it.
      if (!isDone) pool.destroy(db);
      isDone = true;
    });
    res.locals.db = db;
    next();
  };
}

/**
 * A client never reconnects during a request, because its new connection would be in another session.
 * @param {string} url
 * @param {number} max
 */
function createClientPool(url, max) {
  const options = /** @type {const} */ ({
    // RESET switches the connection to RESP2. ioredis does not notice, and would misread replies such as XREAD's.
    protocol: 2,
    lazyConnect: true,
    retryStrategy: null,
    enableReadyCheck: false,
    socketTimeout: 15_000,
  });
  const factory = {
    create: async () => new Redis(url, options).on("error", (error) => console.warn(`Trefoil: ${error.message}`)),
    destroy: async (/** @type {Redis} */ db) => db.disconnect(),
  };
  return createPool(factory, { max, acquireTimeoutMillis: 15_000 });
}

/**
 * Replaces the session of the connection's previous user, in one round trip.
 * @param {Redis} db
 * @param {string | null} token
 * @returns {Promise<string | null>} The token, if Trefoil has accepted it.
 */
async function resume(db, token) {
  const { username, password } = db.options;
  try {
    await Promise.all([
      db.call("RESET"),
      password && db.auth(username || "default", password),
      db.select(db.options.db ?? 0),
      db.call("CONSISTENCY", "session"),
      // Without a name of its own, the connection would share a session with all others from this host.
      db.client("SETNAME", randomBytes(16).toString("hex")),
      // Any read moves a new session to the leader's position.
      token ? db.call("SESSION", "RESUME", token) : db.exists(COOKIE),
    ]);
    return token;
  } catch (error) {
    if (token && error instanceof Error && error.message.startsWith("ERR ")) return resume(db, null);
    throw error;
  }
}

/**
 * Delays the end of a response until `task` is done. Express has no asynchronous hook for this.
 * @param {Response} res
 * @param {() => Promise<void>} task
 */
function beforeEnd(res, task) {
  const end = res.end;
  res.end = (/** @type {unknown[]} */ ...args) => {
    res.end = () => res;
    const [{ statusCode, statusMessage }, headers] = [res, res.getHeaders()];
    task()
      .then(() => {
        // If the handler has thrown since, an error handler has tried to replace the response.
        if (!res.headersSent) {
          for (const name of res.getHeaderNames()) res.removeHeader(name);
          Object.assign(res, { statusCode, statusMessage }).set(headers);
        }
        Reflect.apply(end, res, args);
      })
      .catch((error) => res.destroy(error));
    return res;
  };
}

/** @param {Request} req */
function markers(req) {
  return Object.keys(req.cookies).filter((name) => MARKER.test(name));
}

/**
 * @param {Request} req
 * @returns {string | null}
 */
function readCookie(req) {
  // Several markers mean that requests overlapped, so an older token may have replaced a newer one.
  if (markers(req).length > 1) return null;
  return req.signedCookies[COOKIE] || null;
}

/**
 * @param {Request} req
 * @param {Response} res
 * @param {CookieOptions} flags
 * @param {string | null} token
 */
function writeCookie(req, res, flags, token) {
  const value = token && token.length <= TOKEN_BYTES_MAX ? token : "";
  res.cookie(COOKIE, value, { ...flags, maxAge: COOKIE_MS, signed: value !== "" });
  res.cookie(`trefoil-${randomBytes(4).toString("hex")}`, "1", { ...flags, maxAge: COOKIE_MS });
  for (const marker of markers(req)) res.clearCookie(marker, flags);
}
