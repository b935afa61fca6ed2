"""A leaderless node forwards a pipeline of transactions without waiting for each of them."""

import random

import pytest
import redis
from clusters import node, until
from harness.clusters.leaderless import primary_of, replicas

__all__ = ["node", "replicas"]

pytestmark = pytest.mark.trefoil

WATCHED = ["WATCH {t}n", "GET {t}n", "MULTI", "INCR {t}n", "EXEC"]
UNWATCHED = ["MULTI", "GET {t}n", "INCR {t}n", "EXEC"]
FRAGMENTS = [
    WATCHED,
    UNWATCHED,
    ["WATCH {t}n", "INCR {t}n", "MULTI", "INCR {t}n", "EXEC"],
    ["WATCH {t}n", "MULTI", "INCR {t}n", "DISCARD"],
    ["WATCH {t}n", "MULTI", "INCR {t}n", "GET", "INCR {t}n", "EXEC"],
    ["WATCH {t}n", "MULTI", "EXEC"],
    ["MULTI", "INCR {t}n", "EXEC"],
    ["MULTI", "INCR {t}n", "MULTI", "WATCH {t}n", "EXEC"],
    ["MULTI", "SELECT 1", "SETNX {t}n 7", "EXEC"],
    ["MULTI", "SETNX {t}big " + "x" * 40_000, "SETNX {t}big " + "y" * 40_000, "EXEC"],
    ["SELECT 0"],
    ["GETSET {t}n 1", "INCR a", "INCR b"],
]


class Pipe:
    """A connection that sends commands in one write, and returns errors as text."""

    def __init__(self, server):
        self.connection = redis.Connection(
            host="127.0.0.1", port=server.port, protocol=2, socket_timeout=60, decode_responses=True
        )

    def send(self, commands):
        self.connection.send_packed_command([b"".join(self.connection.pack_commands(map(str.split, commands)))])

    def read_one(self):
        try:
            return self.connection.read_response()
        except redis.ResponseError as error:
            return str(error).split()[0]

    def read(self, count):
        return [self.read_one() for _ in range(count)]

    def run(self, commands):
        self.send(commands)
        return self.read(len(commands))


@pytest.mark.parametrize("shape", [{"count": 3}, {"count": 4, "n": 3}], ids=["whole", "sharded"])
def test_every_node_answers_like_a_lone_one(replicas, node, shape):
    lone = node()
    for member in replicas(**shape).nodes:
        commands = [command for fragment in random.choices(FRAGMENTS, k=80) for command in fragment]
        assert Pipe(member).run(commands) == Pipe(lone).run(commands)


def test_transactions_in_flight_keep_their_replies_when_the_primary_is_lost(replicas):
    world = replicas()
    assert world.clients()[0].set("{t}n", 0, nx=True)
    primary = primary_of(world.nodes)
    entry = next(it for it in world.nodes if it is not primary)
    # Only a connection that has used the primary has a stream on which its commands leave.
    sent, unsent = Pipe(entry), Pipe(entry)
    assert sent.run(["SETNX {t}n 1"]) == [0]
    assert unsent.run(["PING"]) == ["PONG"]
    primary.freeze()
    commands = [*UNWATCHED, *WATCHED, *UNWATCHED, "MULTI", "INCR {t}n"]
    unsent.send(commands)
    sent.send(["SELECT 1", *commands])
    until(lambda: entry.info("commandstats").get("cmdstat_multi", {}).get("calls", 0) >= 8, "all MULTIs")
    primary.kill()

    def replies(first, watch, second, third):
        queued = ["OK", "QUEUED", "QUEUED"]
        return [*queued, first, *watch, *queued[:2], second, *queued, third, *queued[:2]]

    retried = replies(["0", 1], ["OK", "1"], [2], ["2", 3])
    assert unsent.read(len(commands)) == retried
    assert unsent.run(["EXEC"]) == [[4]]
    assert sent.read_one() == "OK"
    # A slow test can send its commands after the primary has been replaced.
    assert (sent.read(len(commands)), sent.run(["EXEC"])) in [
        (replies("UNKNOWN", ["cannot"] * 2, "UNKNOWN", "UNKNOWN"), [[1]]),
        (replies([None, 1], ["OK", "1"], [2], ["2", 3]), [[4]]),
    ]


def test_a_lost_watch_aborts_exec_on_a_node_without_the_key(replicas):
    world = replicas(count=4, n=3)
    assert world.clients()[0].set("k", 0, nx=True)
    primary = primary_of(world.nodes)
    pipes = [Pipe(it) for it in world.nodes if it is not primary]
    for pipe in pipes:
        assert pipe.run(["WATCH k"]) == ["OK"]
    primary.kill()
    for pipe in pipes:
        until(lambda pipe=pipe: pipe.run(["GET k"]) == ["0"], "a read from another replica")
        assert pipe.run(["MULTI", "SET k 1", "EXEC"]) == ["OK", "QUEUED", None]
