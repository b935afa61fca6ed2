"""A proxy's clients through cutovers. The MIGRATION commands are sent by hand, so no key is copied."""

import concurrent.futures
import contextlib
import itertools
import threading

import pytest
from clusters import (
    cluster,  # noqa: F401
    node,  # noqa: F401
    until,
)
from conftest import free_port
from deployments import http_get, send, wait_ready
from harness.clients.messages import next_message
from harness.clients.raw_client import Client
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.proxies import (
    SECRET,
    addresses,
    proxy,  # noqa: F401
    refusal,
)
from harness.clusters.sharded import start_sharded
from harness.features.migrations import Side, block

pytestmark = pytest.mark.trefoil

INCREMENT = "return redis.call('INCR', KEYS[1])"


def members(node, count, options, **flags):
    """All such clusters have the same names, and so the same id."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    each = static_flags([f"n{at}" for at in range(count)], peers, options)
    nodes = [node(peer=peer, **own, **flags) for peer, own in zip(peers, each, strict=True)]
    wait_linked(nodes)
    return nodes


def pipelined(client, _):
    with client.pipeline(transaction=False) as pipe:
        replies = pipe.incr("a").incr("b").get("a").incr("a").mget("a", "b", "c").incr("b").execute()
    assert client.mset({"x": 1, "y": 1, "z": 1})
    return [("a", replies[0]), ("b", replies[1]), ("a", replies[3]), ("b", replies[5])]


def plain(client, _):
    client.get("plain")
    return [("plain", client.incr("plain"))]


WRITERS = [
    plain,
    pipelined,
    lambda client, _: [("multi", value) for value in client.pipeline().incr("multi").incr("multi").execute()],
    lambda client, _: [("script", client.eval(INCREMENT, 1, "script"))],
    lambda client, turn: [("once", client.execute_command("ONCE", f"id-{turn}", "INCR", "once"))],
]


class CounterLoad:
    """Increments counters. Each starts again at 1 on the next cluster, and `ends` has its last value on each."""

    def __init__(self):
        self.ends = {key: [] for key in ("plain", "a", "b", "multi", "script", "once")}
        self.stop, self.futures = threading.Event(), []

    def write(self, client, writer):
        turn = 0
        while not self.stop.wait(0.005):
            turn += 1
            for key, value in writer(client, turn):
                if value == 1:
                    self.ends[key].append(0)
                assert value == self.ends[key][-1] + 1, key
                self.ends[key][-1] = value

    @contextlib.contextmanager
    def through(self, front):
        with concurrent.futures.ThreadPoolExecutor(len(WRITERS)) as pool:
            self.futures = [pool.submit(self.write, front.plain(), writer) for writer in WRITERS]
            try:
                yield self
            finally:
                self.stop.set()
        self.check()

    def check(self):
        for future in self.futures:
            if future.done():
                future.result()

    def await_cluster(self, at):
        until(lambda: any(it.done() for it in self.futures) or all(len(it) > at for it in self.ends.values()), "writes")
        self.check()


def await_fence(front):
    until(lambda: "the data has moved" in http_get(front)[1], "a proxy that knows of the fence")
    assert http_get(front)[0] == 503


def blocked_clients(side):
    return sum(one.info("clients")["blocked_clients"] for one in side.nodes)


def block_feed_read(client, front, side):
    before, (cursor, *_) = blocked_clients(side), front.ask("CHANGES", "READ", "$")
    send(client, f"CHANGES READ {cursor.decode()} MATCH unwritten BLOCK 0")
    until(lambda: blocked_clients(side) > before, "a blocked read of the feed")


def test_clients_move_through_all_topologies(node, proxy):
    common = {"threads": 1, "peer_secret": SECRET}
    first = start_sharded(node, 1, 2, cluster_name="first", **common)
    shards = start_sharded(node, 2, 1, cluster_name="second", **common)
    leaderless = members(node, 3, {"n": 2, "r": "quorum", "w": "quorum"}, **common)
    regions = members(node, 2, {}, **common)
    sides = [
        Side(first.nodes),
        Side(shards.nodes, entries=shards.nodes[1:]),
        Side(leaderless),
        Side(regions, entries=regions[:1]),
        Side([node(**common)]),
    ]
    options = {"peer_secret": SECRET, "cluster_name": "first", "read_from": "replica"}
    front = proxy(first.nodes, http=f"127.0.0.1:{free_port()}", **options)
    assert front.ask("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all")
    worker, watcher, cache, consumer = (Client(front, "AUTH app secret") for _ in range(4))
    assert cache("HELLO 3", "CLIENT TRACKING ON").endswith("+OK")
    subscriber = front.plain().pubsub()
    subscriber.subscribe("news")
    subscriber.ssubscribe("shard-news")
    assert [next_message(subscriber)[0] for _ in range(2)] == ["subscribe", "ssubscribe"]

    with CounterLoad().through(front) as load:
        load.await_cluster(0)
        for at, (source, target) in enumerate(itertools.pairwise(sides), 1):
            target.claim(source)
            block(worker, source)
            block_feed_read(consumer, front, source)
            if source.nodes is regions:
                assert watcher("CONSISTENCY R 2 W 2") == "+OK"
            assert watcher("WATCH w", "MULTI", "INCR w") == "+OK|+OK|+QUEUED"
            send(cache, "GET cached")
            until(lambda: cache.reply() == b"_\r\n", "the reply")

            source.hold(60_000)
            source.fence(target)
            await_fence(front)
            target.migration("OPEN", "token")
            load.await_cluster(at)
            source.hold(0)

            assert watcher("EXEC", "GET w", "RPUSH jobs job") == "*-1|$-1|:1"
            assert worker.reply().endswith(b"job\r\n")
            # The target answers the read that was in flight. A moved slot's consumer would resume there.
            assert b"another cluster" in consumer.reply()
            assert b"invalidate" in cache.reply()
            wait_ready(front)
            target.entries[0].ask("PUBLISH", "news", at)
            assert next_message(subscriber) == ("message", b"news", b"%d" % at)

    late = proxy(first.nodes, **options)
    assert int(late.ask("GET", "plain")) == load.ends["plain"][-1]
    assert late.says(f"--cluster {addresses(sides[-1].nodes)} ")
    for at, side in enumerate(sides[:-1]):
        side.migration("UNFENCE", "token")
        client = Client(side.nodes[0], "SESSION ROUTING FORWARD")
        for key, ends in load.ends.items():
            assert client(f"GET {key}").split()[-1] == str(ends[at]), f"{key} on cluster {at}"


def test_it_moves_only_to_a_target_that_the_same_migration_has_opened(node, cluster, proxy):
    source, target = Side(cluster(2, threads=1, leader_wait=600_000)), Side([node(threads=1)])
    front, hasty = proxy(source.nodes, http=f"127.0.0.1:{free_port()}"), proxy(source.nodes, leader_wait=100)
    client, worker, direct = Client(front, "SET k 1"), Client(front), Client(source.nodes[1])
    error = f"-MIGRATED {addresses(target.nodes)} "
    target.claim(source)
    target.migration("OPEN", "token")
    block(direct, Side(source.nodes[:1]))
    send(worker, "BLPOP jobs 0")

    source.fence(target, "another")
    await_fence(front)
    send(client, "INCR k")
    assert direct.reply().decode().startswith(error)
    assert Client(hasty)("INCR k").startswith(error) and hasty.ask("PING")
    # A follower has no other cluster to send the read to, so it must not wait for one.
    assert direct("CONSISTENCY linearizable", "CHANGES READ $").startswith(f"+OK|{error}")
    assert "has not opened it" in refusal(cluster=addresses(source.nodes), leader_wait=0)
    source.migration("UNFENCE", "token")
    assert client.reply() == b":2\r\n" and client("RPUSH jobs job") == ":1"
    assert worker.reply().endswith(b"job\r\n")
    wait_ready(front)

    with target.nodes[0].frozen():
        source.fence(target)
        await_fence(front)
        assert Client(hasty)("INCR k").startswith(error)
        for one in source.nodes:
            one.kill()
    assert client("INCR k") == ":1"


def test_it_checks_the_cluster_name_after_an_aborted_fence_and_after_a_move(node, proxy):
    source, target = (Side([node(threads=1, cluster_name=name)]) for name in ("old", "new"))
    front = proxy(source.nodes, cluster_name="old", http=f"127.0.0.1:{free_port()}")

    def assert_refused_under_another_name(one, name):
        one.terminate()
        one.options["cluster_name"] = "other"
        one.restart()
        error = f'this node has cluster-name "{name}", and the other has cluster-name "other"'
        until(lambda: error in http_get(front)[1], "a refused link")
        one.ask("CONFIG", "SET", "cluster-name", name)
        wait_ready(front)

    target.claim(source)
    source.fence(target)
    await_fence(front)
    source.migration("UNFENCE", "token")
    wait_ready(front)
    assert_refused_under_another_name(source.nodes[0], "old")

    source.fence(target)
    await_fence(front)
    target.migration("OPEN", "token")
    assert front.ask("SET", "k", "v") and target.nodes[0].ask("GET", "k") == b"v"
    assert front.says("--cluster-name new")
    assert_refused_under_another_name(target.nodes[0], "new")
