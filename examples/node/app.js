// A guestbook. README.md lists its environment variables.

import cookieParser from "cookie-parser";
import express from "express";
import { Redis } from "ioredis";
import { isLost, trefoilSessions } from "./trefoil-session.js";

const MESSAGE_CHARACTERS_MAX = 200;
const MESSAGES_KEPT = 50;

const { TREFOIL_URL: url = "redis://127.0.0.1:6379", COOKIE_SECRET: secret = "", PORT: port = "5000" } = process.env;
if (secret.length < 32) {
  console.error("Set COOKIE_SECRET to at least 32 characters, such as the output of `openssl rand -hex 32`.");
  process.exit(1);
}

const app = express();
app.set("view engine", "ejs").set("views", `${import.meta.dirname}/views`);
app.use(cookieParser(secret), express.urlencoded({ limit: "16kb" }));

const secure = process.env.COOKIE_SECURE !== "off";
const sessions = process.env.SESSIONS === "off" ? sharedClient() : trefoilSessions(url, { secure });

app.get("/", sessions, async (_req, res) => {
  res.render("page", { messages: await res.locals.db.lrange("guestbook", 0, -1) });
});

app.post("/", sessions, async (req, res) => {
  const message = typeof req.body?.message === "string" ? req.body.message.trim() : "";
  if (!message || [...message].length > MESSAGE_CHARACTERS_MAX) {
    return res.status(400).render("page", { notice: `Write 1 to ${MESSAGE_CHARACTERS_MAX} characters.` });
  }
  /** @type {Redis} */
  const db = res.locals.db;
  const replies = await db.multi().lpush("guestbook", message).ltrim("guestbook", 0, MESSAGES_KEPT - 1).exec();
  for (const [error] of replies ?? []) if (error) throw error;
  res.redirect(303, "/");
});

app.use(explain);

app.listen(Number(port), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`Running on http://127.0.0.1:${port}`);
});

/**
 * An ordinary client, to show the anomalies that the middleware prevents.
 * @returns {express.RequestHandler}
 */
function sharedClient() {
  const db = new Redis(url);
  return (_req, res, next) => {
    res.locals.db = db;
    next();
  };
}

/** @type {express.ErrorRequestHandler} */
function explain(error, req, res, next) {
  if (res.headersSent) return next(error);
  if (error.expose) return res.status(error.status).render("page", { notice: "The form is invalid or too large." });
  console.warn(`Request failed: ${JSON.stringify(error.message)}`);
  if (isLost(error)) return res.status(409).render("page", { notice: "Some recent messages were lost. Check yours." });
  // A write can take effect although its reply is an error, or never arrives.
  const advice = req.method === "POST" ? "Look for your message before you send it again." : "Try again.";
  res.status(503).set("Retry-After", "1").render("page", { notice: `The guestbook is unavailable. ${advice}` });
}
