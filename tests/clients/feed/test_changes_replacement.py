"""Slots of the changes feed survive the replacement of nodes: a full sync brings the log that they need."""

import pytest
import redis
from clusters import follows, node, pairs, until
from harness.clusters.live_members import fleet, trefoil
from harness.clusters.peer_network import formed
from harness.clusters.sharded import sharded
from harness.workloads.log_fillers import write_filler

pytestmark = pytest.mark.trefoil
__all__ = ["fleet", "node", "sharded"]

SEGMENT_MEGABYTES = 64


def save(one):
    until(lambda: one.ask("SAVE"), "a snapshot")


def trim_log(leader, nodes, key="filler"):
    """Fills a segment and has every node delete its oldest one, so that a new follower needs a full sync."""
    oldest = [one.files("wal-")[0] for one in nodes]
    write_filler(leader, SEGMENT_MEGABYTES, key)
    leader.ask("DEL", key)
    for one, name in zip(nodes, oldest, strict=True):
        # A node keeps its log for as long as these timeouts let a forwarded command ask for its reply.
        timeouts = one.one().config_get("forward-timeout", "leader-wait")
        one.ask("CONFIG", "SET", "forward-timeout", 1_000, "leader-wait", 0)
        until(lambda one=one, name=name: one.ask("SAVE") and name not in one.files("wal-"), "a trimmed log")
        one.ask("CONFIG", "SET", *(word for pair in timeouts.items() for word in pair))


def create_slot(one, name, pattern="*count"):
    until(lambda: one.ask("CHANGES", "SLOT", "CREATE", name, "MATCH", pattern), "a slot")


def increment(one, times, key="count"):
    with one.one() as client:
        return [client.incr(key) for _ in range(times)]


def read_slot(one, name, last):
    """The values of a counter's events in this node's log, from the slot's position up to the value `last`."""
    start, values = ["SLOT", name], []

    def has_all():
        try:
            with one.local() as client:
                cursor, events, _ = client.execute_command("CHANGES", "READ", *start, "BLOCK", 100)
        except redis.ResponseError as error:
            assert isinstance(error, redis.exceptions.TryAgainError), f"{error}\n{one.log_tail()}"
            return False
        start[:] = [cursor]
        values.extend(int(pairs(event)["value"]) for event in events)
        return last in values

    until(has_all, "all changes")
    return values


def remove(old, via):
    old.kill()
    until(lambda: "was removed" in trefoil("cluster", "remove", old.port, "-p", via.port, code=None), "a removal")


def replace_each(nodes, join):
    """Replaces the nodes in turn while a slot lags, and checks that each new node has all its changes."""
    leader = formed(nodes)
    trim_log(leader, nodes)
    create_slot(leader, "lagging")
    written = []
    for old in list(nodes):
        written += increment(leader, 20)
        for one in nodes:
            until(lambda one=one, leader=leader: one is leader or follows(one, leader), "a follower that has all")
            save(one)
        nodes.remove(old)
        remove(old, nodes[0])
        new = join(nodes[0])
        nodes.append(new)
        leader = formed(nodes)
        assert new.says("the snapshot came with the log") and not new.files("incoming")
    nodes[0].kill()
    nodes[0].restart()
    written += increment(formed(nodes), 20)
    for one in nodes:
        save(one)
        assert read_slot(one, "lagging", written[-1]) == written


def test_a_lagging_slot_survives_the_replacement_of_every_node(fleet):
    first = fleet.start()
    replace_each([first, fleet.start(via=first), fleet.start(via=first)], lambda via: fleet.start(via=via))


def test_a_lagging_slot_survives_the_replacement_of_every_node_of_a_region(fleet):
    # Followers keep this much log for other regions.
    options = {"max_retained_log": "8mb"}
    us, _ = fleet.bootstrap(["us", "eu"], mode="multi-leader", **options)

    def join(via):
        return fleet.start(via=via, region="us", **options)

    replace_each([us, join(us), join(us)], join)


def test_a_new_node_of_a_shard_gets_the_log_of_its_shard(sharded):
    cluster = sharded(2, 2)
    leader, follower = cluster.leader(1), cluster.follower(1)
    key = f"{{{cluster.key_in(1)}}}count"
    trim_log(leader, [follower], cluster.key_in(1))
    create_slot(leader, "lagging")
    written = increment(leader, 20, key)
    until(lambda: follows(follower, leader) and follower.ask("CHANGES", "SLOT", "LIST"), "a replicated slot")
    save(follower)
    remove(leader, follower)
    new = cluster.join()
    until(lambda: follows(new, follower), "a new follower")
    assert new.says("the snapshot came with the log")
    assert read_slot(new, "lagging", written[-1]) == written


def test_an_abandoned_slot_does_not_keep_a_follower_from_syncing(node):
    leader = node(changes_max_retained_log="1mb")
    create_slot(leader, "abandoned")
    increment(leader, 5)
    trim_log(leader, [leader])
    create_slot(leader, "lagging")
    written = increment(leader, 20)
    save(leader)
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    until(lambda: follows(follower, leader), "a follower that has all")
    assert leader.info("stats")["sync_full"] == 1
    follower.lead()
    assert read_slot(follower, "lagging", written[-1]) == written
    with pytest.raises(redis.ResponseError, match="GAP"):
        follower.ask("CHANGES", "READ", "SLOT", "abandoned")


def test_a_slot_survives_the_truncation_of_a_diverged_tail(node):
    old = node()
    create_slot(old, "lagging")
    written = increment(old, 20)
    new = node(replicaof=f"127.0.0.1 {old.port}")
    until(lambda: follows(new, old), "a follower that has all")
    assert old.info("stats")["sync_full"] == 0
    new.lead()
    old.ask("SET", "count", 1_000)
    written += increment(new, 20)
    old.follow(new)
    until(lambda: follows(old, new) and old.diverged(), "a truncated tail")
    for one in (old, new):
        assert read_slot(one, "lagging", written[-1]) == written

    # The old leader also passes on the records from before the truncation.
    old.lead()
    save(old)
    third = node(replicaof=f"127.0.0.1 {old.port}")
    until(lambda: follows(third, old), "a follower that has all")
    assert third.says("the snapshot came with the log")
    assert read_slot(third, "lagging", written[-1]) == written
