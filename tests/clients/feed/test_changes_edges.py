"""The changes feed where it meets other features: shard removal, lagging followers, repair and selectors."""

import pytest
from clusters import SlowLink, caught_up, node, until  # noqa: F401
from deployments import deploy
from harness.clusters.member_checks import corrupt, repair
from harness.clusters.sharded import error_of, forwarding, sharded  # noqa: F401
from harness.features.change_feeds import Feed, await_feed, named, summary

pytestmark = pytest.mark.trefoil


def await_postponement(cluster, entry, reason):
    def is_postponed():
        status = cluster.status(entry)
        assert len(status["shards"]) == len(cluster.nodes), "the shard was removed"
        return reason in (status["last-error"] or "")

    until(is_postponed, "a postponed removal")


def drain_with_an_unread_change(cluster):
    """Drains the last shard, while the slot `slow` lags by one write to the returned key."""
    await_feed(*cluster.nodes)
    last = len(cluster.nodes) - 1
    entry, leaving = cluster.leader(0), cluster.leader(last)
    key, client = cluster.key_in(last), forwarding(entry)
    entry.ask("CHANGES", "SLOT", "CREATE", "slow")
    until(lambda: leaving.ask("CHANGES", "SLOT", "LIST"), "the slot in the other shard")
    client.rpush(key, "before")
    entry.ask("CLUSTER", "REMOVE-SHARD", last)
    await_postponement(cluster, entry, "until the changes feed has been read")
    return entry, leaving, key


@pytest.mark.parametrize("is_silent", [False, True], ids=["running", "silent"])
def test_a_shard_is_removed_only_after_a_slot_has_read_it(sharded, is_silent):
    count = 3 if is_silent else 2
    cluster = sharded(count, 1)
    entry, leaving, key = drain_with_an_unread_change(cluster)
    client = forwarding(entry)
    if is_silent:
        with leaving.frozen():
            await_postponement(cluster, entry, "no leader of it reports")
        await_postponement(cluster, entry, "until the changes feed has been read")
    client.rpush(key, "after")
    events = []

    def consume():
        cursor, batch, _ = entry.ask("CHANGES", "READ", "SLOT", "slow", "BLOCK", 100)
        events.extend(map(named, batch))
        entry.ask("CHANGES", "SLOT", "ACK", "slow", cursor)

    until(lambda: consume() or len(cluster.status(entry)["shards"]) == count - 1, "the removal")
    leaving.kill()
    client.rpush(key, "last")
    until(lambda: consume() or len(events) >= 3, "all changes")
    assert [event["elements"] for event in events] == [[b"before"], [b"after"], [b"last"]]


def test_a_lost_shard_with_unread_changes_is_removed_only_by_force(sharded):
    cluster = sharded(3, 1)
    entry, leaving, _ = drain_with_an_unread_change(cluster)
    leaving.kill()
    await_postponement(cluster, entry, "CLUSTER REPLACE-SHARD 2 WITH")
    until(lambda: entry.ask("CLUSTER", "REPLACE-SHARD", 2, "WITH", 0, "FORCE"), "the replacement")
    cluster.await_balance()
    assert [row["shard"] for row in cluster.status(entry)["shards"]] == [0, 1]
    assert "GAP shard 2 has left" in error_of(entry.one(), "CHANGES", "READ", "SLOT", "slow", "BLOCK", 100)


def test_a_lagging_follower_does_not_continue_a_snapshot_from_older_values(node):
    slow = SlowLink(1 << 30)
    leader = node(peer_announce=f"127.0.0.1:{slow.port}")
    slow.target = leader.peer_port
    follower = node(join=f"127.0.0.1:{slow.port}")
    caught_up(leader, follower)
    leader.alter(acks="async")
    leader.alter(failover_timeout=60_000)
    await_feed(leader, follower)
    keys = [f"key:{at}" for at in range(20)]
    leader.one().mset(dict.fromkeys(keys, "old"))
    caught_up(leader, follower)
    slow.sever()
    leader.one().mset(dict.fromkeys(keys, "new"))
    first = Feed(leader, "SNAPSHOT")
    events = first.read("COUNT", 1)
    rest = Feed(follower, first.cursor)
    rest.client.execute_command("CONSISTENCY", "eventual")
    assert rest.read() == [] and rest.in_snapshot
    slow.mend()
    until(lambda: events.extend(rest.read("BLOCK", 100)) or not rest.in_snapshot, "the end of the snapshot")
    delivered = sorted((event["key"].decode(), event["value"]) for event in events)
    assert delivered == [(key, b"new") for key in sorted(keys)]
    slow.close()


@pytest.mark.data_mismatch
def test_a_repair_reaches_the_readers_of_the_damaged_replica(tmp_path):
    with deploy("leaderless", tmp_path) as world:
        await_feed(*world.nodes)
        world.origin.ask("SET", "string", "GOOD")
        corrupt(world, world.entry, {"GOOD": "EVIL"})
        feed = Feed(world.entry, "SNAPSHOT")
        events = feed.read()
        while feed.in_snapshot:
            events += feed.read()
        assert [event["value"] for event in events] == [b"EVIL"]
        code, output = repair(world.origin)
        assert code == 0, output
        world.entry.ask("SET", "end", 1)
        assert [(event["value"], event["cause"]) for event in feed.through(b"end")] == [(b"GOOD", b"sync")]


def test_a_selector_for_other_commands_reveals_no_keys(node):
    server = node()
    await_feed(server)
    server.ask("ACL", "SETUSER", "reader", "on", ">secret", "+changes|read", "~open:*", "(+set ~hidden:*)")
    feed = Feed(server, username="reader", password="secret")
    server.one().mset({"hidden:1": 1, "open:1": 1, "open:end": 1})
    assert summary(feed.through(b"open:end")) == ["set open:1"]
