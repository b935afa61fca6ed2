// Uses a sharded cluster through ioredis's Cluster, and prints what it found as JSON.
const { Cluster } = require("ioredis");

async function main() {
  const seeds = [{ host: "127.0.0.1", port: Number(process.argv[2]) }];
  const options = { slotsRefreshTimeout: 30000 };
  const [client, reader] = [new Cluster(seeds, options), new Cluster(seeds, { ...options, scaleReads: "slave" })];
  const keys = Array.from({ length: 100 }, (_, at) => `js:${at}`);
  await Promise.all(keys.map((key) => client.set(key, key)));
  const values = await Promise.all(keys.map((key) => reader.get(key)));
  const transaction = await client.multi().incr("{js}a").incr("{js}b").exec();
  const message = new Promise((resolve) => reader.on("message", (_, text) => resolve(text)));
  await reader.subscribe("js");
  await client.publish("js", "hello");
  const found = {
    masters: client.nodes("master").length,
    matches: values.every((value, at) => value === keys[at]),
    transaction: transaction.map(([, result]) => result),
    message: await message,
  };
  console.log(JSON.stringify(found));
  [client, reader].forEach((one) => one.disconnect());
}

main();
