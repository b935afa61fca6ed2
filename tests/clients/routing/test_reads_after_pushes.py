"""A client that is told of a change can read it at the same address, on a connection of another session."""

import contextlib
import itertools

import pytest
from clusters import caught_up, node, until  # noqa: F401
from deployments import send
from harness.clients.raw_client import Client
from harness.clusters.delayed_replication import DelayedReplication
from harness.clusters.proxies import proxy  # noqa: F401
from harness.features.change_feeds import Feed, await_feed

pytestmark = pytest.mark.trefoil

# What the listener sends, what announces the write in its transaction, and what a client of the same address
# announces afterwards.
PUSHES = {
    "message": (["SUBSCRIBE c"], "PUBLISH c {key}", None),
    "local message": (["SUBSCRIBE c"], None, "PUBLISH c {key}"),
    "shard message": (["SSUBSCRIBE c"], "SPUBLISH c {key}", None),
    "local shard message": (["SSUBSCRIBE c"], None, "SPUBLISH c {key}"),
    "keyspace event": (["SUBSCRIBE __keyevent@0__:set"], None, None),
    "blocked pop": (["BLPOP list 0"], "RPUSH list {key}", None),
    "blocked read": (["XREAD BLOCK 0 STREAMS {key}-stream 0"], "XADD {key}-stream * f v", None),
    "changes feed": ([], None, None),
    # Last, because a proxy reads from the leader while it has a tracking client.
    "invalidation": (["HELLO 3", "CLIENT TRACKING ON BCAST"], None, None),
}


def is_read_after(push, key, entry, leader):
    listens, in_transaction, afterwards = PUSHES[push]
    with Client(entry, "CLIENT SETNAME reader", "READONLY") as reader, Client(entry) as listener:
        assert reader(f"EXISTS {key}") == ":0" and reader(f"GET {key}") == "$-1"
        feed = None if listens else Feed(entry)
        for line in listens:
            send(listener, line.format(key=key))
            if not push.startswith("blocked"):
                listener.reply()
        # The start of a proxy's invalidation feed invalidates all keys.
        is_on_feed = push == "invalidation" and entry.info("proxy")
        until(lambda: not is_on_feed or leader.info("stats")["tracking_total_prefixes"], "the feed")
        with Client(leader) as writer:
            writer("MULTI", f"SET {key} new", (in_transaction or "PING").format(key=key), "EXEC")
        if afterwards:
            entry.ask(*afterwards.format(key=key).split())
        if feed:
            feed.through(key.encode())
        while listens and key.encode() not in listener.reply():
            pass
        return reader(f"GET {key}") == "$3 new"


def test_every_push_is_readable_on_a_lagging_copy(node, proxy):
    with contextlib.closing(DelayedReplication()) as link:
        leader = node(peer_announce=f"127.0.0.1:{link.port}", acks="async", notify_keyspace_events="E$")
        link.target = leader.peer_port
        follower = node(join=f"127.0.0.1:{link.port}", session_wait=30_000)
        caught_up(leader, follower)
        leader.alter(failover_timeout=60_000)
        front = proxy([leader], read_from="replica")
        until(lambda: front.info("proxy")["proxy_read_replica"], "a replica to read from")
        await_feed(follower)
        entries, stale = {"follower": follower, "proxy": front}, set()
        for at, (push, name, _) in enumerate(itertools.product(PUSHES, entries, range(3))):
            if not is_read_after(push, f"key{at}", entries[name], leader):
                stale.add((push, name))
            if push != "invalidation":
                # A push costs the copy a probe, and does not send its reads to the leader.
                assert leader.info("commandstats").get("cmdstat_get", {"calls": 0})["calls"] == 0, (push, name)
        assert sorted(stale) == []
