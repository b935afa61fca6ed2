// Runs the profiles against a lagging replica and through a failover.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { Redis } = require("ioredis");
const { startCluster } = require("trefoil-server");
const { FixedProfiles, Profiles } = require("./profiles.js");

// Trefoil's default level hides most lag. At this one, followers serve stale data like Redis replicas.
const LIKE_REDIS = { "default-consistency": "eventual" };

for (const { title, Application, shown } of [
  { title: "bug", Application: Profiles, shown: "Ada" },
  { title: "fix", Application: FixedProfiles, shown: "Grace" },
]) {
  test(`rename while the replica lags: ${title}`, async (t) => {
    const cluster = await startCluster({ nodes: 3, readonlyFollowers: true, parameters: LIKE_REDIS, test: t });
    // Keep the leader even if a busy machine stalls it.
    const admin = new Redis(cluster.nodes[0].url);
    await admin.call("KEYSPACE", "ALTER", "default", "failover-timeout", 15000).finally(() => admin.disconnect());
    const [replica] = await cluster.followers();
    const app = new Application((await cluster.leader()).url, replica.url);
    t.after(() => app.close());
    const session = { user: "user-1", version: 0 };
    await app.rename(session, "Ada");
    await cluster.waitConverged();

    await replica.pauseReplication();
    await app.rename(session, "Grace");
    assert.equal(await app.name(session), shown);

    await cluster.heal();
    await cluster.waitConverged();
    assert.equal(await app.name(session), "Grace");
  });
}

test("a profile survives a failover", async (t) => {
  const cluster = await startCluster({ nodes: 3, test: t });
  const leader = await cluster.leader();
  // A follower forwards writes to the current leader.
  const [{ url }] = cluster.nodes.filter((node) => node !== leader);
  const app = new FixedProfiles(url, url);
  t.after(() => app.close());
  const session = { user: "user-1", version: 0 };
  await app.rename(session, "Ada");

  await leader.kill();
  assert.notEqual(await cluster.leader(), leader);
  assert.equal(await app.name(session), "Ada");
});
