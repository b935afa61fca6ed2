"""Slots move between shards while clients use them."""

import contextlib
import itertools
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from big_values import Connection, fill
from clusters import fill as fill_strings
from clusters import pairs, until
from harness.clusters.sharded import error_of, forwarding, node, sharded
from redis_servers import data_of, populate, random_writes

__all__ = ["node", "sharded"]
pytestmark = pytest.mark.trefoil
SETS = [f"set:{at}" for at in range(64)]


def stored_keys(one):
    """The keys in the node's memory, hidden ones included."""
    return sum(row["keys"] for row in one.info("keyspace").values())


def throttle(cluster, bytes_per_second):
    until(lambda: cluster.ask("CLUSTER", "REBALANCE", "THROTTLE", bytes_per_second), "a throttle")


def migration(cluster):
    """Waits until a migration is copying keys, and returns its source and target."""

    def copying():
        # Any failover aborts a migration, and the next one can have another target.
        if text := cluster.status()["migration"]:
            source, target = map(int, re.search(r"from shard (\d+) to shard (\d+)", text).groups())
            return cluster.leader(target).info("cluster")["cluster_shard_migrating"] and (source, target)

    return until(copying, "a copy")


def start_rebalance(cluster, *command):
    """Sends a command that starts a rebalance, again if an election makes it fail."""
    until(lambda: cluster.status()["running"] or cluster.ask("CLUSTER", *command), "a rebalance")


def test_every_type_moves_and_survives_a_restart(sharded):
    cluster = sharded(1, 1)
    first = cluster.nodes[0]
    populate(first)
    for seed in range(12):
        with first.one() as client:
            for command in random_writes(seed):
                error_of(client, *command)
    for kind in ("set", "zset", "hash", "list"):
        fill(Connection(first.port), kind, f"big {kind}", 5_000)
    with first.one() as client, client.pipeline(transaction=False) as pipe:
        for at in range(2_000):
            pipe.xadd("big stream", {"n": at})
        pipe.set("big string", "x" * 100_000).execute_command("SWAPDB", 0, 3)
        pipe.execute()
    until(lambda: not first.ask("KEYS", "brief*"), "expiry")
    before = data_of(first)
    cluster.ask("CLUSTER", "REBALANCE", "AUTO", "yes")
    assert cluster.add_shard(shard_routing="forward") == 1
    cluster.await_balance()
    second = cluster.nodes[1]
    assert data_of(second) == before
    until(lambda: stored_keys(first) + stored_keys(second) == len(before) - 1, "a purge")
    cluster.ask("CLUSTER", "REMOVE-SHARD", 0)
    until(lambda: len(second.ask("CLUSTER", "MEMBERS")) == 1, "the removal of the first shard's node")
    first.kill()
    second.kill()
    second.restart()
    until(lambda: data_of(second) == before, "the same data after a restart")


def test_writes_in_mid_copy_arrive_and_the_copy_stays_hidden(sharded):
    cluster = sharded(1, 1)
    first = cluster.nodes[0]
    fill_strings(first, 3_000)
    cluster.add_shard()
    second, client = cluster.nodes[1], forwarding(first)
    # The first migration must not finish during these checks. At this rate, it takes about 20 seconds.
    throttle(cluster, 2_000)
    cluster.ask("CLUSTER", "REBALANCE", "START")
    until(lambda: stored_keys(second) > 0, "imported keys")
    assert (second.ask("DBSIZE"), second.ask("KEYS", "*"), second.ask("RANDOMKEY")) == (0, [], None)
    assert cluster.ask("CLUSTER", "REBALANCE", "CANCEL") == b"OK"
    until(lambda: stored_keys(second) == 0, "the end of the cancelled copy")
    cluster.ask("CLUSTER", "REBALANCE", "START")
    until(lambda: stored_keys(second) > 0, "imported keys")
    second.ask("FLUSHALL")
    until(lambda: second.says("flushed"), "an aborted migration")
    until(lambda: stored_keys(second) > 0, "imported keys")
    throttle(cluster, 10_000)
    with first.one() as plain, plain.pipeline(transaction=False) as pipe:
        pipe.execute_command("SESSION", "ROUTING", "FORWARD")
        for at in range(3_000):
            pipe.delete(f"k:{at}") if at % 3 == 0 else pipe.append(f"k:{at}", "!")
        pipe.execute()
    throttle(cluster, 0)
    cluster.await_balance()
    expected = [None if at % 3 == 0 else f"{at}:".ljust(100, "x").encode() + b"!" for at in range(3_000)]
    assert client.mget([f"k:{at}" for at in range(3_000)]) == expected
    assert 0 < second.ask("DBSIZE") < client.dbsize() == 2_000


def test_blocked_clients_watches_and_subscribers_follow_their_slots(sharded):
    cluster = sharded(1, 1)
    first, key = cluster.nodes[0], "foo"
    cluster.add_shard()
    watcher, subscriber = forwarding(first), first.one(protocol=2)
    assert error_of(watcher, "WATCH", key) is error_of(subscriber, "SSUBSCRIBE", key) is None
    with ThreadPoolExecutor() as pool:
        redirected = pool.submit(error_of, first.one(), "BLPOP", key, 50)
        forwarded = pool.submit(forwarding(first).blpop, key, 50)
        until(lambda: first.info("clients")["blocked_clients"] == 2, "blocked clients")
        cluster.rebalance()
        assert cluster.shard_of(key) == 1
        assert redirected.result().startswith("MOVED")
        cluster.client().rpush(key, "job")
        assert forwarded.result() == (b"foo", b"job")
    assert subscriber.connection.read_response() == [b"sunsubscribe", b"foo", 0]
    assert error_of(watcher, "MULTI") is error_of(watcher, "SET", key, 1) is None
    assert watcher.execute_command("EXEC") is None


def test_a_full_target_stops_the_rebalance_and_loses_nothing(sharded):
    cluster = sharded(1, 1)
    fill_strings(cluster.nodes[0], 3_000, size=5_000)
    cluster.add_shard()
    # A rebalance that cannot fit is refused, so the target fills up only after the start.
    cluster.nodes[0].ask("CLIENT", "PAUSE", 600_000, "WRITE")
    cluster.ask("CLUSTER", "REBALANCE", "START")
    cluster.nodes[1].ask("CONFIG", "SET", "maxmemory", "1mb")
    cluster.nodes[0].ask("CLIENT", "UNPAUSE")
    until(lambda: "maxmemory" in cluster.status()["last-error"], "an error")
    cluster.nodes[1].ask("CONFIG", "SET", "maxmemory", 0)
    cluster.await_balance()
    assert forwarding(cluster.nodes[0]).dbsize() == 3_000


def test_a_paused_source_keeps_serving_reads(sharded):
    cluster = sharded(1, 1)
    client = forwarding(cluster.nodes[0])
    client.set("foo", "bar")
    cluster.add_shard()
    client.client_pause(600_000, all=False)
    cluster.ask("CLUSTER", "REBALANCE", "START")
    until(lambda: client.get("foo") == b"bar" and cluster.status()["failures"] >= 2, "two aborted migrations")
    assert "paused" in cluster.status()["last-error"]
    client.client_unpause()
    cluster.await_balance()
    assert client.get("foo") == b"bar"


def test_forwarded_pipelines_and_split_writes_see_no_error(sharded):
    cluster = sharded(1, 2)
    cluster.add_shard()
    cluster.add_shard()
    stop = threading.Event()

    def work(one):
        client, turn = forwarding(one, retry=None), 0
        counters, strings = ([f"{kind}:{one.port}:{at}" for at in range(40)] for kind in ("counter", "string"))
        while not stop.is_set():
            turn += 1
            client.connection.send_packed_command(client.connection.pack_commands([("INCR", key) for key in counters]))
            assert [client.connection.read_response() for _ in counters] == [turn] * len(counters)
            assert client.mset(dict.fromkeys(strings, turn))
            assert client.mget(strings + counters) == [str(turn).encode()] * 80
        return turn

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, one) for one in (cluster.leader(0), cluster.follower(0), cluster.follower(1))]
        try:
            cluster.rebalance()
            cluster.ask("CLUSTER", "REMOVE-SHARD", 2)
            until(lambda: len(cluster.status(cluster.nodes[0])["shards"]) == 2, "two shards", seconds=120)
        finally:
            stop.set()
        assert all(worker.result() for worker in workers)


@contextlib.contextmanager
def load(cluster):
    """Appends unique values through random nodes, and reads each back. Yields the acknowledged ones."""
    stop, acknowledged, numbers = threading.Event(), [], itertools.count()

    def work(connect):
        while not stop.wait(0.05):
            with contextlib.suppress(redis.RedisError, redis.exceptions.RedisClusterException, OSError):
                client = connect()
                for _ in range(50):
                    key, value = random.choice(SETS), next(numbers)
                    client.sadd(key, value)
                    acknowledged.append((key, value))
                    assert client.sismember(key, value), f"{value} is missing from {key}"
                    stop.wait(0.002)

    def forwarded():
        return forwarding(random.choice(cluster.running()), retry=None)

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, connect) for connect in (forwarded, forwarded, cluster.client)]
        try:
            yield acknowledged
        finally:
            stop.set()
        for worker in workers:
            worker.result()


def test_growing_and_shrinking_while_leaders_are_killed_loses_no_write(sharded):
    cluster = sharded(1, 3, threads=1, failover_per_minute_max=0)
    until(lambda: fill_strings(cluster.leader(0), 10_000) is None, "the first keys")

    def raft_leader():
        known = pairs(cluster.ask("CLUSTER", "VIEW"))["raft-leader"]
        ids = {one.ask("CLUSTER", "MYID"): one for one in cluster.running()}
        return next((one for own, one in ids.items() if known and own.startswith(known.encode())), None)

    def kill_in_mid_migration():
        throttle(cluster, 1_000)
        for role in ("source", "target", "raft"):
            source, target = migration(cluster)
            victim = until(raft_leader) if role == "raft" else cluster.leader(source if role == "source" else target)
            victim.kill()
            # The others must get over it by themselves.
            for shard in (source, target):
                cluster.leader(shard)
            count = len(acknowledged)
            until(lambda count=count: len(acknowledged) > count + 50, "more writes")
            victim.restart()
            until(lambda victim=victim: victim.info().get("master_link_status", "up") == "up", "a restarted node")
        throttle(cluster, 0)

    with load(cluster) as acknowledged:
        assert [cluster.add_shard(), cluster.add_shard()] == [1, 2]
        throttle(cluster, 1_000)
        start_rebalance(cluster, "REBALANCE", "START")
        kill_in_mid_migration()
        cluster.await_balance()
        leaving = cluster.members(0)
        throttle(cluster, 1_000)
        start_rebalance(cluster, "REMOVE-SHARD", 0)
        kill_in_mid_migration()
        until(lambda: len(cluster.ask("CLUSTER", "MEMBERS")) == 6, "the removal of the shard's nodes", seconds=120)
        for one in leaving:
            one.kill()
    assert [row["slot-count"] for row in cluster.status()["shards"]] == [8_192, 8_192]
    client = forwarding(cluster.running()[0])
    found = {key: until(lambda key=key: client.smembers(key)) for key in {key for key, _ in acknowledged}}
    assert [(key, value) for key, value in acknowledged if str(value).encode() not in found[key]] == []
    assert until(client.dbsize) == 10_000 + len(until(lambda: client.keys("set:*")))
