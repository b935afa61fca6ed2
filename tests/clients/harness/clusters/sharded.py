"""Sharded clusters of real processes. Import the fixtures `node` and `sharded`."""

import pytest
import redis
from clusters import node, pairs, until
from conftest import REPLY_SECONDS
from redis.crc import key_slot

from harness.clusters.live_members import trefoil

__all__ = ["node"]


class Sharded:
    """A single-leader cluster that can grow by shards of `size` nodes."""

    def __init__(self, start, size, options):
        self.start, self.size, self.options = start, size, {"threads": 2, **options}
        self.nodes = []

    def join(self, **options):
        seeds = ",".join(f"127.0.0.1:{one.peer_port}" for one in self.running()[:3])
        started = self.start(**{**self.options, **({"join": seeds} if seeds else {}), **options})
        self.nodes.append(started)
        return started

    def running(self):
        return [one for one in self.nodes if one.process.poll() is None]

    def ask(self, *words):
        return self.running()[-1].ask(*words)

    def status(self, one=None):
        """CLUSTER REBALANCE STATUS as a dictionary."""
        status = pairs((one or self.running()[-1]).ask("CLUSTER", "REBALANCE", "STATUS"))
        return {**status, **{name: [pairs(row) for row in status[name]] for name in ("shards", "plan")}}

    def add_shard(self, **options):
        """Adds a shard with its nodes, but moves no slots. Returns its number."""
        shard = self.ask("CLUSTER", "ADD-SHARD", self.size)
        for _ in range(self.size):
            self.join(**options)
        self.await_nodes()
        return shard

    def await_nodes(self):
        def are_complete():
            shards = self.status()["shards"]
            return shards and all(row["electable"] >= self.size and row["granted"] for row in shards)

        until(are_complete, "complete shards")

    def await_balance(self):
        """Waits until every node knows that the rebalance is over."""
        for one in self.running():
            until(lambda one=one: self.is_balanced(one), f"a finished rebalance\n{one.log_tail()}\n", seconds=120)

    def is_balanced(self, one):
        status = self.status(one)
        return status["sharded"] and not status["running"] and not status["plan"]

    def rebalance(self):
        assert self.ask("CLUSTER", "REBALANCE", "START") == b"OK"
        self.await_balance()

    def members(self, shard):
        return [one for one in self.running() if one.info("cluster").get("cluster_shard", 0) == shard]

    def leader(self, shard):
        def find():
            return next((one for one in self.members(shard) if one.info("cluster")["cluster_lease"] == "held"), None)

        return until(find, f"a leader of shard {shard}")

    def follower(self, shard):
        leader = self.leader(shard)
        return next(one for one in self.members(shard) if one is not leader)

    def shard_of(self, key):
        slot = key_slot(key.encode())
        for row in self.status()["shards"]:
            for first, last in (part.split("-") for part in row["slots"].split(",") if part):
                if int(first) <= slot <= int(last):
                    return row["shard"]
        raise AssertionError(f"slot {slot} has no owner")

    def key_in(self, shard, prefix="key"):
        return next(key for key in (f"{prefix}:{at}" for at in range(1_000)) if self.shard_of(key) == shard)

    def client(self, **arguments):
        """redis-py's cluster client."""
        arguments.setdefault("socket_timeout", REPLY_SECONDS)
        return redis.RedisCluster("127.0.0.1", self.running()[-1].port, **arguments)


def forwarding(one, **arguments):
    """A client without cluster support, whose commands `one` forwards to the right shard."""

    def connect(connection):
        connection.on_connect()
        connection.send_command("SESSION", "ROUTING", "FORWARD")
        connection.read_response()

    return one.one(redis_connect_func=connect, **arguments)


def error_of(client, *words):
    """The raw error reply to a command, or None."""
    connection = client.connection
    connection.send_command(*words)
    try:
        connection.read_response()
    except redis.exceptions.MovedError as error:
        return f"MOVED {error}"
    except redis.exceptions.ClusterCrossSlotError:
        return "CROSSSLOT"
    except redis.ResponseError as error:
        return str(error)
    return None


def start_sharded(start, shards, size, **options):
    """Starts a cluster with its slots spread out. With one shard it is an ordinary, unsharded one."""
    cluster = Sharded(start, size, options)
    cluster.join(**({"shards": shards, "shard_size": size} if shards > 1 else {}))
    for _ in range(shards * size - 1):
        cluster.join()
    if shards > 1:
        cluster.await_balance()
        cluster.await_nodes()
    elif size > 1:
        until(lambda: cluster.nodes[0].info()["members"] == size - 1, "electable followers")
    return cluster


@pytest.fixture
def sharded(node):
    """`sharded(shards, size, **options)` starts a cluster."""
    return lambda shards, size, **options: start_sharded(node, shards, size, **options)


def replace_shard(cluster, *words, code=0):
    return trefoil("cluster", "replace-shard", *words, "-p", cluster.leader(0).port, code=code)


def lose_shard(cluster, shard):
    lost = cluster.members(shard)
    for one in lost:
        one.kill()
    until(lambda: "nothing was changed" in replace_shard(cluster, shard, code=None), "a shard known to be lost")
    return lost
