"""A slot survives damage to a node's log for as long as another node has its events."""

import contextlib

import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from deployments import deploy
from harness.clusters.sharded import start_sharded
from harness.features.change_feeds import await_feed, connect, create, entries, named, slots
from harness.processes.data_files import TARGET, files_check, flip
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil

OPTIONS = {"scrub_interval": 0, "threads": 1}


@pytest.fixture
def nodes(request, node, tmp_path):  # noqa: F811
    """The nodes of a topology. The first one leads, and the consumer reads from it and from the last."""
    with contextlib.ExitStack() as stack:
        if request.param == "replicaof":
            leader = node(acks="semi-sync:1", **OPTIONS)
            started = [leader, node(replicaof=f"127.0.0.1 {leader.port}", **OPTIONS)]
            caught_up(*started)
        elif request.param == "shards":
            cluster = start_sharded(node, 2, 2, **OPTIONS)
            shard = cluster.shard_of("{k}")
            started = [cluster.leader(shard), cluster.follower(shard), cluster.leader(1 - shard)]
        else:
            started = stack.enter_context(deploy(request.param, tmp_path, **OPTIONS)).nodes
        await_feed(*started)
        yield started


def write(server, name):
    """Writes keys with TARGET in the middle, and returns their names."""
    keys = [f"{{k}}{name}:{at}".encode() for at in range(21)]
    for at, key in enumerate(keys):
        until(lambda key=key, at=at: server.ask("SET", key, TARGET if at == 10 else at), "a write")
    return keys


def holders(nodes, key):
    return [it for it in nodes if any(key in path.read_bytes() for path in it.data.glob("wal-*"))]


def scrub(server):
    before = files_check(server)["repaired"]
    server.ask("REPLICATION", "SCRUB")
    until(lambda: files_check(server)["repaired"] > before, "the repair")


def consume(server, last):
    """Reads the slot up to a key without acknowledging it. Returns the keys and the cursor."""
    client, keys, start = connect(server), [], ["SLOT", "s"]
    while last not in keys:

        def read(start=start):
            try:
                return client.execute_command("CHANGES", "READ", *start, "COUNT", 8, "BLOCK", 20_000)
            except redis.ResponseError as error:
                assert not str(error).startswith(("GAP", "LOSTBRANCH")), error
                raise

        cursor, events, _ = until(read, "a batch")
        keys, start = keys + [named(it)["key"] for it in events], [cursor]
    return [it for it in keys if it.startswith(b"{k}")], cursor


def assert_delivered(nodes, keys, merges):
    for server in nodes:
        until(lambda server=server: slots(server)["s"]["state"] == b"ok", "a slot that can deliver")
    assert "changes slot" not in trefoil("status", "-p", nodes[0].port).stdout
    for server in (nodes[-1], nodes[0]):
        read, cursor = consume(server, keys[-1])
        # Another member's log may repeat a key as a `sync` event.
        assert set(read) >= set(keys) if merges else read == keys
    until(lambda: nodes[0].ask("CHANGES", "SLOT", "ACK", "s", cursor), "an acknowledgement")


TOPOLOGIES = ["replicaof", "follower", "shards", "regions", "region-follower", "leaderless", "sharded"]


@pytest.mark.parametrize("nodes", TOPOLOGIES, indirect=True)
def test_a_slot_continues_from_another_nodes_log(nodes, request):
    topology, first = request.node.callspec.params["nodes"], nodes[0]
    merges = topology not in ("replicaof", "follower", "shards")
    create(first)
    keys = write(first, "running")
    count = 3 if topology in ("follower", "region-follower", "leaderless") else 2
    copies = until(lambda: len(found := holders(nodes, keys[-1])) == count and found, "every copy")
    damaged = copies[0]
    flip(damaged, "wal-")
    scrub(damaged)
    assert_delivered(nodes, keys, merges)

    # A region of one node cannot rejoin with `w 1`. Shards and larger regions rejoin like a cluster.
    if topology in ("replicaof", "follower", "leaderless", "sharded"):
        keys = write(first, "stopped")
        damaged.terminate()
        flip(damaged, "wal-")
        damaged.restart()
        await_feed(*nodes)
        assert_delivered(nodes, keys, merges)

    write(first, "everywhere")
    until(lambda: all(it in holders(nodes, b"everywhere:20") for it in copies), "every copy")
    for server in copies:
        flip(server, "wal-")
        server.ask("REPLICATION", "SCRUB")
    until(lambda: "changes slot s is lost" in trefoil("status", "-p", first.port).stdout, "the alert")
    with pytest.raises(redis.ResponseError, match="^GAP"):
        first.ask("CHANGES", "READ", "SLOT", "s")


def test_a_slot_waits_for_an_absent_follower_and_then_appends_its_events(node):  # noqa: F811
    leader = node(**OPTIONS)
    follower = node(replicaof=f"127.0.0.1 {leader.port}", **OPTIONS)
    await_feed(leader, follower)
    create(leader, "MATCH", "{k}*", "INTO", "out")
    leader.ask("SET", "out", "not a stream")
    keys = write(leader, "key")
    flip(leader, "wal-")
    leader.ask("SET", "later", 1)
    caught_up(leader, follower)
    follower.terminate()
    scrub(leader)
    leader.ask("DEL", "out")
    until(lambda: b"may have them" in (slots(leader)["s"]["error"] or b""), "the slot's error")
    assert slots(leader)["s"]["state"] == b"stalled"
    follower.restart()
    until(lambda: leader.ask("XLEN", "out") >= len(keys), "the entries")
    assert [it[b"key"] for it in entries(leader.one())] == keys
