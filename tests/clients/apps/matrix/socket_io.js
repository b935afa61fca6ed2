// Socket.IO with its Redis adapter: a server with one client on each node. In a unit, one server broadcasts.
const { once } = require("node:events");
const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Redis } = require("ioredis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");
const { logError, record, serve, urls } = require("./journal");

const outcomes = urls.map((_, node) => `received on node ${node}`);

async function start(url, node) {
  const listener = http.createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const [publisher, subscriber] = [1, 2].map(() => new Redis(url).on("error", logError));
  const server = new Server(listener, { adapter: createAdapter(publisher, subscriber) });
  const client = connect(`http://127.0.0.1:${listener.address().port}`, { transports: ["websocket"] });
  client.on("news", (unit) => record("seen", { unit, outcome: outcomes[node] }));
  await once(client, "connect");
  return server;
}

async function main() {
  const servers = await Promise.all(urls.map(start));
  // The adapter subscribes in the background.
  for (const server of servers) {
    while ((await server.of("/").adapter.serverCount()) < servers.length) await sleep(50);
  }
  await serve((unit) => {
    servers[unit % servers.length].emit("news", unit);
    return outcomes;
  });
}

main();
