"""Streams with one leader: blocking reads, restarts, followers and limits."""

import concurrent.futures

import pytest
import redis
from clusters import caught_up, cluster, node, until  # noqa: F401
from harness.clusters.failover import client_of, leader_of, nodes  # noqa: F401
from harness.features.streams import blocked, entries
from harness.workloads.random_streams import sequence
from raw_resp import RawConnection


def payloads(server):
    with server.local() as client:
        return {key: client.dump(key) for key in client.scan_iter(_type="stream")}


def test_an_entry_wakes_every_reader_that_is_before_it(server, client):
    client.xadd("s", {"f": "v"}, "1-0")
    with (
        blocked(server, "XREAD BLOCK 0 STREAMS s 5") as ahead,
        blocked(server, "XREAD BLOCK 0 STREAMS s $") as one,
        blocked(server, "XREAD BLOCK 0 STREAMS other s $ $") as two,
    ):
        client.pipeline().xadd("s", {"f": "v"}, "2-0").xadd("s", {"f": "v"}, "3-0").execute()
        assert one() == two() == entries("s", "2-0", "3-0")
        client.pipeline().xadd("s", {"f": "v"}, "6-0").delete("s").execute()
        client.xadd("new", {"f": "v"}, "7-0")
        client.rename("new", "s")
        assert ahead() == entries("s", "7-0")


def test_consumers_are_served_in_order_of_arrival(server, client):
    client.xgroup_create("s", "g", mkstream=True)
    client.xgroup_create("s", "h")
    with (
        blocked(server, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >") as first,
        blocked(server, "XREADGROUP GROUP g bob BLOCK 0 STREAMS s >") as second,
        blocked(server, "XREADGROUP GROUP h cy BLOCK 0 STREAMS s >") as other_group,
    ):
        client.xadd("s", {"f": "v"}, "1-0")
        assert first() == other_group() == entries("s", "1-0")
        client.xadd("s", {"f": "v"}, "2-0")
        assert second() == entries("s", "2-0")
    assert [row["consumer"] for row in client.xpending_range("s", "g", "-", "+", 9)] == [b"ann", b"bob"]


@pytest.mark.parametrize(
    "line", ["DEL s", "PEXPIRE s 5", "RENAME s t", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "XGROUP DESTROY s g", "SET s v"]
)
def test_a_blocked_consumer_gets_an_error_when_its_group_disappears(server, client, line):
    client.xgroup_create("s", "g", mkstream=True)
    with blocked(server, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >") as reply:
        client.execute_command(*line.split())
        with pytest.raises(redis.ResponseError, match="WRONGTYPE" if line == "SET s v" else "NOGROUP"):
            reply()


def test_reads_time_out_and_never_block_in_a_transaction(client):
    client.xgroup_create("s", "g", mkstream=True)
    assert not client.xreadgroup("g", "ann", {"s": ">"}, block=10)
    many = dict.fromkeys(map(str, range(100)), "$")
    assert not client.xread(many, count=100, block=10)
    assert not any(client.pipeline().xread({"s": "$"}, block=0).xreadgroup("g", "a", {"s": ">"}, block=0).execute())


def test_competing_consumers_receive_each_entry_once(start_server):
    client = start_server(threads=4).client(socket_timeout=30)
    keys, received = ["a", "b", "c"], []
    for key in keys:
        client.xgroup_create(key, "g", mkstream=True)

    def consume(name):
        def has_all():
            for key, batch in client.xreadgroup("g", name, dict.fromkeys(keys, ">"), count=20, block=200):
                assert client.xack(key, "g", *dict(batch)) == len(batch)
                received.extend((key.decode(), entry) for entry, _ in batch)
            return len(received) >= 900

        until(has_all, "all entries")

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        consumers = pool.map(consume, "wxyz")
        added = list(pool.map(lambda key: (key, client.xadd(key, {"f": "v"})), keys * 300))
        list(consumers)
    assert sorted(received) == sorted(added)


@pytest.mark.trefoil
def test_blocking_reads_work_through_a_follower(cluster):  # noqa: F811
    leader, follower = cluster(2)
    client = follower.one()
    client.xgroup_create("s", "g", mkstream=True)
    with (
        blocked(follower, "XREAD BLOCK 0 STREAMS s $", leader) as reader,
        blocked(follower, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >", leader) as consumer,
    ):
        client.xadd("s", {"f": "v"}, "1-0")
        assert reader() == consumer() == entries("s", "1-0")
    assert not client.xread({"s": "$"}, block=10)
    assert client.xack("s", "g", "1-0") == 1


@pytest.mark.trefoil
def test_snapshots_the_log_and_followers_hold_the_same_streams(node):  # noqa: F811
    leader, follower = node(fsync="always"), node()
    client, commands = leader.one(), sequence(1, 1500)
    with RawConnection(leader.port) as raw:
        raw.ask([[b"XADD", b"big", b"*", b"n", b"%d" % n] for n in range(6000)] + commands[:700], 500)
        client.xgroup_create("big", "g", 0)
        assert len(client.xreadgroup("g", "ann", {"big": ">"}, count=5000)[0][1]) == 5000
        client.save()
        follower.follow(leader)
        raw.ask(commands[700:])
    assert len(client.xautoclaim("big", "g", "bob", 0, count=2000, justid=True)) == 2000
    assert client.xtrim("big", 1500, approximate=False) == 4500
    client.copy("big", "copy")
    assert client.xgroup_delconsumer("big", "g", "ann") == 3000
    assert client.xpending("copy", "g")["pending"] == 5000
    expected = payloads(leader)
    caught_up(leader, follower)
    assert until(lambda: payloads(follower)) == expected
    leader.kill()
    leader.restart()
    assert until(lambda: payloads(leader)) == expected


@pytest.mark.trefoil
def test_a_group_and_a_blocked_reader_survive_a_failover(nodes):  # noqa: F811
    leader = leader_of(nodes)
    follower, other = (member for member in nodes if member is not leader)
    client = client_of(leader)
    client.xgroup_create("s", "g", mkstream=True)
    for entry in ("1-0", "2-0", "3-0"):
        client.xadd("s", {"f": "v"}, entry)
    client.xreadgroup("g", "ann", {"s": ">"}, count=2)
    client.xack("s", "g", "1-0")
    caught_up(leader, follower, other)
    with (
        blocked(follower, "XREAD BLOCK 0 STREAMS s 3", leader) as by_id,
        blocked(follower, "XREAD BLOCK 0 STREAMS none s 0 $", leader) as forwarded,
        blocked(follower, "XREAD BLOCK 0 STREAMS new +", leader) as last,
        blocked(leader, "XREAD BLOCK 0 STREAMS s $") as deposed,
    ):
        # The entries exist before any of these reads runs again.
        with follower.frozen():
            leader.ask("FAILOVER", "TO", "127.0.0.1", other.port)
            client = client_of(leader_of([other]))
            client.xadd("s", {"f": "v"}, "4-0")
            client.pipeline().xadd("new", {"f": "v"}, "1-0").xadd("new", {"f": "v"}, "2-0").execute()
        assert by_id() == forwarded() == deposed() == entries("s", "4-0")
        assert last() == entries("new", "1-0", "2-0")
    caught_up(other, leader, follower)
    with blocked(other, "XREAD BLOCK 0 STREAMS new $") as deposed:
        with other.frozen():
            client = client_of(leader_of([leader, follower]))
            client.xadd("new", {"f": "v"}, "3-0")
        assert deposed() == entries("new", "3-0")
    assert client.xautoclaim("s", "g", "bob", 0, justid=True) == [b"2-0"]
    assert list(dict(client.xreadgroup("g", "bob", {"s": ">"})[0][1])) == [b"3-0", b"4-0"]


@pytest.mark.trefoil
def test_diverged_stream_writes_are_shown_and_can_be_reapplied(cluster):  # noqa: F811
    old, new = cluster(2)
    old.one().xgroup_create("s", "g", mkstream=True)
    caught_up(old, new)
    new.lead()
    for line in ("XADD s 1-0 f v", "XREADGROUP GROUP g ann STREAMS s >", "XACK s g 1-0", "COPY s t"):
        old.ask(*line.split())
    expected = payloads(old)
    old.follow(new)
    caught_up(new, old)
    assert old.one().xlen("s") == 0
    [archive] = old.diverged()
    shown = b" ".join(old.ask("REPLICATION", "DIVERGED", "SHOW", archive["id"]))
    assert b'XADD "s" 1-0 "f" "v"' in shown
    assert b'XACK "s" "g" 1-0' in shown
    old.lead()
    old.ask("REPLICATION", "DIVERGED", "APPLY", archive["id"], "IF-UNCHANGED")
    assert payloads(old) == expected


def test_the_digest_is_valkeys(start_server):
    client = start_server(enable_debug_command="yes").client()
    client.xadd("s", {"f": "v", "n": 7}, "1-2")
    # Computed by Valkey 9.1.
    assert client.execute_command("DEBUG", "DIGEST-VALUE", "s") == [b"1391394a65af8eeb215ccaf48a1c20c878891fab"]


def test_the_granularity_of_approximate_trimming_is_configurable(start_server):
    client = start_server(stream_node_max_entries=10).client()
    for _ in range(40):
        client.xadd("s", {"f": "v"})
    assert client.xtrim("s", 15) == 20


@pytest.mark.trefoil
def test_a_delivery_too_large_for_the_log_is_refused(client):
    with client.pipeline() as pipe:
        for _ in range(1100):
            pipe.xadd("s", {"f": "v"})
        pipe.xgroup_create("s", "g", 0).execute()
    with pytest.raises(redis.ResponseError, match="record"):
        client.xreadgroup("g", "c" * (4 << 20), {"s": ">"})
    assert client.xinfo_groups("s")[0]["lag"] == 1100
