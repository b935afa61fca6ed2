"""A flush from another region or replica frees stable keys lazily, and keeps concurrent writes."""

import pytest
import redis
from clusters import node, until  # noqa: F401
from deployments import deploy
from harness.clusters.regions import regions  # noqa: F401
from harness.features.change_feeds import Feed, await_feed, summary

pytestmark = pytest.mark.trefoil

KEYS = 10_000


def stored(server):
    return server.info("keyspace").get("db0", {}).get("keys", 0)


def fill(nodes, copies):
    client = nodes[0].one()
    for tag in range(KEYS // 100):
        client.mset({f"{{{tag}}}{number}": "value" for number in range(100)})
    until(lambda: sum(map(stored, nodes)) >= copies * KEYS, "all copies")
    until(lambda: all(server.info()["region_unsettled_keys"] == 0 for server in nodes), "causal stability")


@pytest.mark.parametrize("mode", ["region", "leaderless", "sharded"])
def test_every_node_frees_the_keys_lazily(mode, tmp_path):
    with deploy(mode, tmp_path) as deployment:
        if mode == "region":
            deployment.add_followers(deployment.entry, 1)
        nodes = deployment.nodes
        fill(nodes, copies=2 if mode == "sharded" else 3)
        before = [stored(server) for server in nodes]
        deployment.origin.one().flushdb()
        until(lambda: not any(map(stored, nodes)), "the flush")
        for server, keys in zip(nodes, before, strict=True):
            until(lambda server=server: server.info("memory").get("lazyfree_pending_objects", 0) == 0, "lazy freeing")
            # The last shards of a table can be small enough to be freed at once.
            assert server.info("memory").get("lazyfreed_objects", 0) > keys - 256


def test_the_record_names_only_the_keys_with_concurrent_writes(regions):  # noqa: F811
    world = regions(2, local=True)
    us, eu = world.nodes
    us.one().hset("hash", "old", 1)
    fill(world.nodes, copies=2)
    await_feed(eu)
    world.sever(1)
    eu.one().hset("hash", "new", 2)
    eu.one().set("string", 3, ex=1_000)
    feed, watcher = Feed(eu), eu.client().pipeline()
    watcher.watch("{0}0")
    us.one().flushdb()
    us.one().set("end", 4)
    world.mend()

    events = summary(feed.through(b"end"))
    assert events[0] == "flushdb"
    assert {event.split()[1] for event in events[1:]} == {"hash", "string"}
    watcher.multi()
    with pytest.raises(redis.WatchError):
        watcher.get("{0}0").execute()
    merged = world.agree()
    values = {key: value for key, (value, _) in merged.items()}
    assert values == {b"hash": {b"new": b"2"}, b"string": b"3", b"end": b"4"}
    assert eu.terminate() == 0
    eu.restart()
    assert world.agree() == merged


@pytest.mark.parametrize("has_read_flush", [True, False])
def test_a_cursor_that_changes_region_gets_a_flush_once(regions, has_read_flush):  # noqa: F811
    world = regions(2)
    us, eu = world.nodes
    fill(world.nodes, copies=2)
    for server in world.nodes:
        await_feed(server)
    world.sever(1)
    feed = Feed(us)
    eu.one().set("concurrent", 1)
    us.one().flushdb()
    us.one().set("marker", 2)
    events = feed.through(b"marker") if has_read_flush else []
    world.mend()
    world.agree()
    eu.one().set("end", 3)
    events = summary(events + Feed(eu, feed.cursor).through(b"end"))
    assert events.count("flushdb") == 1
    assert any("concurrent" in event for event in events[events.index("flushdb") :])
