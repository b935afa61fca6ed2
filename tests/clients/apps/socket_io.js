// Runs one Socket.IO server with one socket for each port, and prints what every server finds as JSON.
// Usage: node socket_io.js CLIENT ADAPTER PORT...
const { once } = require("node:events");
const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const ioredis = require("ioredis");
const redis = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

const host = "127.0.0.1";
const CLIENTS = {
  ioredis: (port) => new ioredis.Redis({ host, port }),
  "ioredis-cluster": async (port) => {
    const client = new ioredis.Cluster([{ host, port }], { slotsRefreshTimeout: 30000 });
    await once(client, "ready");
    return client;
  },
  redis: (port) => redis.createClient({ socket: { host, port } }).connect(),
  "redis-cluster": async (port) => {
    const client = redis.createCluster({ rootNodes: [{ socket: { host, port } }] });
    await client.connect();
    return client;
  },
};
const ADAPTERS = { plain: createAdapter, sharded: createShardedAdapter };

async function start(client, adapter, port) {
  const listener = http.createServer().listen(0, host);
  await once(listener, "listening");
  const server = new Server(listener, { adapter: adapter(await client(port), await client(port)) });
  const socket = connect(`http://${host}:${listener.address().port}`, { transports: ["websocket"] });
  await once(socket, "connect");
  return { server, id: socket.id };
}

async function main() {
  const [client, adapter, ...ports] = process.argv.slice(2);
  const all = await Promise.all(ports.map((port) => start(CLIENTS[client], ADAPTERS[adapter], Number(port))));
  const found = [];
  for (const { server } of all) {
    // The adapter subscribes in the background.
    const count = () => server.of("/").adapter.serverCount();
    for (let attempt = 0; attempt < 300 && (await count()) < all.length; attempt++) await sleep(50);
    const sockets = await server.fetchSockets();
    found.push({ servers: await count(), sockets: sockets.map((socket) => socket.id).sort() });
  }
  console.log(JSON.stringify({ connected: all.map(({ id }) => id).sort(), found }));
  process.exit(0);
}

main();
