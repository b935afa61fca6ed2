"""Stand-ins hand their hints over while clients keep writing."""

import contextlib
import threading

import pytest
from clusters import node, pairs, until
from deployments import http_get, wait_ready
from harness.clusters.leaderless import Replicas, are_same
from harness.clusters.status_api import world

__all__ = ["node", "world"]
pytestmark = pytest.mark.trefoil

# Enough keys to write to most shards.
KEYS = [f"key-{at}" for at in range(40)]


class Writer(threading.Thread):
    """Increments every key about 50 times a second, and keeps the errors."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client, self.stop, self.rounds, self.errors = client, threading.Event(), 0, []

    def run(self):
        while not self.stop.wait(0.02):
            pipeline = self.client.pipeline(transaction=False)
            for key in KEYS:
                pipeline.incr(key)
            self.errors += [reply for reply in pipeline.execute(raise_on_error=False) if isinstance(reply, Exception)]
            self.rounds += 1


@contextlib.contextmanager
def steady_writes(one):
    writer = Writer(one.one())
    writer.start()
    try:
        yield writer
        assert writer.is_alive()
    finally:
        writer.stop.set()
        writer.join()


def hints(nodes):
    return [pairs(row) for one in nodes for row in one.ask("HINTS")]


def test_hints_drain_under_steady_writes(node):
    world = Replicas(node, 4, {"n": 3, "r": 2, "w": 2, "sloppy": "yes", "ack_timeout": 30_000})
    entry, *_, restarted = world.nodes
    others = world.nodes[:-1]
    until(lambda: all(one.ask("DBSIZE") == 0 for one in world.nodes), "quorums for all shards")
    restarted.kill()
    until(lambda: all(one.info()["replicas_reachable"] == 3 for one in others), "stand-ins")
    with steady_writes(entry) as writer:
        until(lambda: any(row["records"] > 10 for row in hints(others)), "hints")
        restarted.start()
        until(lambda: not hints(world.nodes), "the end of the handoff", seconds=40)
        rounds = writer.rounds
        until(lambda: writer.rounds > rounds + 5, "writes after the handoff")
    assert not writer.errors
    until(lambda: are_same(world.nodes), "equal replicas")
    assert restarted.one().mget(KEYS) == [str(writer.rounds).encode()] * len(KEYS)


def test_sloppy_quorums_do_not_promise_fresh_reads(node):
    first = Replicas(node, 3, {"n": 2, "r": 2, "w": 2}).nodes[0]

    def promises():
        return " ".join(pairs(first.ask("REPLICATION", "PROMISE"))["acknowledged-writes-survive"])

    until(lambda: "P14" in promises())
    first.ask("KEYSPACE", "ALTER", "default", "sloppy", "yes")
    until(lambda: "P15" in promises() and "P14" not in promises())


def test_stand_ins_are_ready_while_each_key_has_a_replica(world):
    world.add_peers(4, static=True, n=2, r=2, w=2, sloppy="yes")
    wait_ready(*world.nodes)
    *left, gone = world.nodes
    gone.kill()
    until(lambda: all(one.ask("SET", key, 1) for one in left for key in KEYS), "sloppy writes")
    wait_ready(*left)
    left.pop().kill()
    until(lambda: all(http_get(one)[0] == 503 for one in left), "keys without a replica")
