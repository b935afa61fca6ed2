// Uses the client-side cache of node-redis. Arguments: the reader's port, the writer's port, a key.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { BasicClientSideCache, createClient } = require("redis");

async function eventually(condition) {
  const deadline = Date.now() + 20_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out: ${condition}`);
    await sleep(2);
  }
}

function connect(port, options = {}) {
  return createClient({ socket: { host: "127.0.0.1", port: Number(port) }, RESP: 3, ...options }).connect();
}

async function main([readerPort, writerPort, key]) {
  const cache = new BasicClientSideCache();
  const reader = await connect(readerPort, { clientSideCache: cache });
  const writer = await connect(writerPort);
  const isCached = async (value) => {
    const hits = cache.stats().hitCount;
    return (await reader.get(key)) === value && cache.stats().hitCount === hits + 1;
  };

  for (let round = 0; round < 20; round++) {
    await writer.set(key, `theirs-${round}`);
    await eventually(() => isCached(`theirs-${round}`));
    await reader.set(key, `own-${round}`);
    assert.equal(await reader.get(key), `own-${round}`);
    await eventually(async () => (await writer.get(key)) === `own-${round}`);
  }
  await writer.pExpire(key, 50);
  await eventually(() => isCached(null));
  await writer.set(key, "last");
  await eventually(() => isCached("last"));
  await writer.flushAll();
  await eventually(() => isCached(null));
  await Promise.all([reader.close(), writer.close()]);
  console.log("ok");
}

main(process.argv.slice(2));
