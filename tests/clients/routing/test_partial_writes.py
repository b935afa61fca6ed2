"""An error that means "not executed" is given only if the command has changed nothing."""

import shutil

import pytest
import redis
from clusters import node, until
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.leaderless import Replicas
from harness.clusters.regions import regions
from harness.clusters.sharded import error_of, forwarding, sharded

__all__ = ["node", "sharded", "regions"]
pytestmark = pytest.mark.trefoil

WRONG_ARITY = "wrong number of arguments for 'mset' command"


def check_split_writes(client, stored, refused, code):
    """The node of the key `stored` accepts writes, and the node of `refused` fails them with `code`."""

    def assert_partial(*words):
        error = error_of(client, *words)
        assert error.startswith("UNKNOWN ") and code in error and "nothing was done" not in error, (words, error)

    for keys in ([stored, refused], [refused, stored]):
        for delete in (["DEL", *keys], ["UNLINK", *keys], ["FLUSHDB"], ["FLUSHALL"]):
            assert_partial("MSET", keys[0], "new", keys[1], "new")
            assert client.get(stored) == b"new"
            assert_partial(*delete)
            assert client.get(stored) is None


def key_missing_on(one, world):
    """A key that every node but `one` stores."""
    client = one.one()
    client.config_set("follower-writes", "moved")
    keys = (f"key-{at}" for at in range(1_000))
    key = next(key for key in keys if (error_of(client, "GET", key) or "").startswith("MOVED"))
    client.config_set("follower-writes", "forward")
    assert all(other.one().get(key) is None for other in world.nodes)
    return key


def test_a_leaderless_write_that_lacks_a_quorum_in_one_shard(node):
    world = Replicas(node, 3, {"n": 2, "r": 2, "w": 2, "memcache": ANY_PORT})
    strict, lenient, dead = world.nodes
    until(lambda: all(one.one().dbsize() == 0 for one in world.nodes), "quorums for all shards")
    stored, refused = key_missing_on(strict, world), key_missing_on(lenient, world)
    client, memcached = strict.one(), Text(port_of(strict))
    dead.kill()
    until(lambda: all(one.info()["replicas_reachable"] == 1 for one in (strict, lenient)), "a failed link")

    for words in (["MSET", stored, 1, refused, 1], ["DEL", stored, refused], ["FLUSHALL"]):
        assert error_of(client, *words).startswith("NOQUORUM ")
    assert memcached("flush_all").startswith("SERVER_ERROR NOQUORUM ")

    assert lenient.ask("CONFIG", "SET", "r", 1, "w", 1) == b"OK"
    assert client.get(stored) is None
    unknown = client.info("stats")["replies_unknown"]
    check_split_writes(client, stored, refused, "NOQUORUM")
    assert client.info("stats")["replies_unknown"] == unknown + 16
    for read in ("MGET", "EXISTS", "TOUCH"):
        assert error_of(client, read, stored, refused).startswith("NOQUORUM ")
    assert error_of(client, "DBSIZE").startswith("NOQUORUM ")

    assert error_of(client, "MSET", stored, "new", refused) == WRONG_ARITY
    assert client.get(stored) is None

    assert client.set(stored, "new")
    assert memcached("flush_all").startswith("SERVER_ERROR UNKNOWN ")
    assert client.get(stored) is None


def test_a_sharded_write_that_one_shard_refuses(sharded):
    cluster = sharded(2, 2, memcache=ANY_PORT, leader_wait=0)
    leaders, entry = [cluster.leader(0), cluster.leader(1)], cluster.follower(0)
    leaders[0].alter(acks="semi-sync:1")
    stored, refused = cluster.key_in(0), cluster.key_in(1)
    client = forwarding(entry)
    until(lambda: client.mset({stored: "old", refused: "old"}), "writes in both shards")

    assert error_of(client, "MSET", stored, "new", refused) == WRONG_ARITY
    assert client.mget(stored, refused) == [b"old", b"old"]

    leaders[1].one().config_set("maxmemory", 1)
    assert error_of(client, "MSET", stored, "new", refused, "new").startswith("UNKNOWN ")
    leaders[0].one().config_set("maxmemory", 1)
    with pytest.raises(redis.OutOfMemoryError):
        client.mset({stored: "newer", refused: "newer"})
    assert client.mget(stored, refused) == [b"new", b"old"]
    for leader in leaders:
        leader.one().config_set("maxmemory", 0)

    cluster.follower(1).kill()
    until(lambda: (error_of(client, "DEL", f"{{{refused}}}absent") or "").startswith("NOREPLICAS "), "refusals")
    for one in (entry, leaders[0]):
        check_split_writes(forwarding(one), stored, refused, "NOREPLICAS")
    assert client.set(stored, "new")
    assert Text(port_of(entry))(f"gat 500 {refused} {stored}").startswith("SERVER_ERROR UNKNOWN ")
    assert client.ttl(stored) > 0
    assert client.get(refused) == b"old"


WRITES_UNTIL_REFUSED = """
redis.call('SET', KEYS[1], 'written')
local deadline = redis.call('TIME')[1] + 30
while redis.call('TIME')[1] + 0 < deadline do redis.call('DEL', KEYS[2]) end
"""


def test_a_script_whose_node_starts_to_refuse_writes(regions):
    world = regions(static=True, busy_reply_threshold=1)
    emptied = world.nodes[0]
    assert emptied.one().set("lost", 1)
    world.agree()
    world.settle()
    emptied.kill()
    world.sever(0)
    shutil.rmtree(emptied.data)
    emptied.start()

    client = emptied.one()
    client.connection.send_command("EVAL", WRITES_UNTIL_REFUSED, 2, "{k}", "{k}absent")
    until(lambda: emptied.says("has run for"), "a running script")
    # Its peers now tell the node that it has lost data.
    world.mend()
    with pytest.raises(redis.ResponseError, match="^UNKNOWN .*MISCONF this node has lost data"):
        client.connection.read_response()
    assert client.get("{k}") == b"written"
    assert error_of(client, "EVAL", "redis.call('SET', KEYS[1], 1)", 1, "{k}").startswith("MISCONF ")
    assert client.eval("return redis.call('EXISTS', KEYS[1])", 1, "{k}absent") == 0
