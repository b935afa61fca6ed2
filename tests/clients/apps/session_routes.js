// The example's middleware, with routes that misbehave after a write, and one whose reply differs in RESP2 and RESP3.
const cookieParser = require("cookie-parser");
const express = require("express");

import("../../../examples/node/trefoil-session.js").then(({ trefoilSessions }) => {
  const app = express();
  // With one connection, a request that fails to return it stalls the next.
  app.use(cookieParser(process.env.COOKIE_SECRET), trefoilSessions(process.env.TREFOIL_URL, { connections: 1 }));
  app.post("/crash", async (_req, res) => {
    await res.locals.db.lpush("guestbook", "before a crash");
    throw new Error("a bug in the handler");
  });
  app.post("/disconnect", async (_req, res) => {
    await res.locals.db.lpush("guestbook", "before a disconnect");
    await res.locals.db.quit();
    res.end();
  });
  app.post("/stream", async (_req, res) => {
    res.write("headers first");
    await res.locals.db.lpush("guestbook", "while streaming");
    res.end();
  });
  app.post("/late", (_req, res) => {
    res.send("complete");
    throw new Error("a bug after the response");
  });
  app.post("/hang", (_req, res) => res.locals.db.lpush("guestbook", "before a hang"));
  app.get("/entries", async (_req, res) => {
    await res.locals.db.xadd("events", "1-1", "field", "value");
    res.json(await res.locals.db.xread("STREAMS", "events", "0"));
  });
  app.listen(process.env.PORT, "127.0.0.1");
});
