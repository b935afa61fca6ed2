"""A sample of everything that release 0.2.0 can store, for the tests of old data directories and of upgrades.

All names in a sample start with its `part`, so a cluster can hold several. The archives in tests/fixtures contain
these samples, so their contents must not change.
"""

import contextlib
import time

import pymemcache
import redis
from clusters import DEADLINE_SECONDS, pairs
from conftest import REPLY_SECONDS
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.clients.memcached_client import port_of
from harness.clusters.topologies import YEAR_2100_MS

KEYS = ["string", "counter", "list", "hash", "set", "zset", "stream", "deleted", *(f"key:{at}" for at in range(8))]
EXPIRING = ["string", "list", "hash", "set", "zset", "stream"]
ITEM_FLAGS = [0, 7, 2**32 - 1]


def retry(action, seconds=DEADLINE_SECONDS):
    """Returns the result of `action` once it succeeds. At the deadline, raises its last error."""
    begun = time.monotonic()
    while (waited := time.monotonic() - begun) < seconds:
        with contextlib.suppress(AssertionError, OSError, redis.RedisError, pymemcache.MemcacheError):
            return action()
        time.sleep(min(0.1 + waited / 4, 1))
    return action()


def connect(node, *setup, **arguments):
    """A redis-py client that can use the keys of all shards and never repeats a command."""

    def prepare(connection):
        connection.on_connect()
        for line in ("SESSION ROUTING FORWARD", *setup):
            connection.send_command(*line.split())
            connection.read_response()

    defaults = {"protocol": 2, "decode_responses": True, "retry": Retry(NoBackoff(), 0)}
    return node.one(redis_connect_func=prepare, **defaults, **arguments)


def connect_to_replica(node):
    """A client that reads the node's own copy of each key that it stores."""
    is_leaderless = pairs(node.ask("KEYSPACE", "INFO"))["mode"] == "leaderless"
    return connect(node, "CONSISTENCY R 1" if is_leaderless else "CONSISTENCY EVENTUAL")


class WithFlags:
    """Makes pymemcache return an item's flags with its value."""

    def serialize(self, _key, value):
        return value, 0

    def deserialize(self, _key, value, flags):
        return value.decode(), flags


def memcached(node):
    address = ("127.0.0.1", port_of(node))
    return contextlib.closing(pymemcache.Client(address, WithFlags(), timeout=REPLY_SECONDS, default_noreply=False))


def library(part, result):
    return f"#!lua name={part}\nredis.register_function('{part}_result', function() return '{result}' end)"


def create(node, part):
    """The first half of a sample. It replaces whatever an earlier attempt wrote."""
    with connect(node) as client:
        client.delete(*(f"{part}:{name}" for name in KEYS))
        for at in range(8):
            client.set(f"{part}:key:{at}", at)
        client.set(f"{part}:deleted", "value")
        client.set(f"{part}:string", "first")
        client.incrby(f"{part}:counter", 5)
        client.rpush(f"{part}:list", "a", "b", "c")
        client.hset(f"{part}:hash", mapping={"kept": "1", "expiring": "2", "deleted": "3"})
        client.hpexpireat(f"{part}:hash", YEAR_2100_MS - 1, "expiring")
        client.sadd(f"{part}:set", "a", "b")
        client.zadd(f"{part}:zset", {"a": 1.5, "b": 2})
        for at in range(1, 6):
            client.xadd(f"{part}:stream", {"number": at}, id=f"{at}-1")
        client.xgroup_create(f"{part}:stream", "workers", "0")
        client.xreadgroup("workers", "alice", {f"{part}:stream": ">"}, count=3)
        for name in EXPIRING:
            client.pexpireat(f"{part}:{name}", YEAR_2100_MS)
        client.function_load(library(part, "first"), replace=True)
        client.execute_command("ACL SETUSER", part, "reset", "on", f">{part}-password", "+session", "+get")
        client.execute_command("ACL SETUSER", f"{part}-deleted", "on")
    with memcached(node) as client:
        for flags in ITEM_FLAGS:
            assert client.set(f"{part}:item:{flags}", "first", expire=YEAR_2100_MS // 1000, flags=flags)


def change(node, part):
    """The second half of a sample, which changes what the first wrote. Returns the CAS value of each item."""
    with connect(node) as client:
        client.delete(f"{part}:deleted")
        client.append(f"{part}:string", " second")
        client.incrby(f"{part}:counter", 2)
        client.lpop(f"{part}:list")
        client.rpush(f"{part}:list", "d")
        client.hincrby(f"{part}:hash", "kept", 10)
        client.hdel(f"{part}:hash", "deleted")
        client.srem(f"{part}:set", "a")
        client.sadd(f"{part}:set", "c")
        client.zincrby(f"{part}:zset", 1, "a")
        client.xack(f"{part}:stream", "workers", "1-1")
        client.xdel(f"{part}:stream", "1-1")
        client.xclaim(f"{part}:stream", "workers", "bob", 0, ["3-1"])
        client.xreadgroup("workers", "bob", {f"{part}:stream": ">"}, count=1)
        client.xadd(f"{part}:stream", {"number": 6})
        client.function_load(library(part, "second"), replace=True)
        client.execute_command("ACL SETUSER", part, f"~{part}:*")
        client.acl_deluser(f"{part}-deleted")
    with memcached(node) as client:
        keys = [f"{part}:item:{flags}" for flags in ITEM_FLAGS]
        assert all(client.append(key, " second") for key in keys)
        return {key: int(client.gets(key)[1]) for key in keys}


def write_sample(node, part):
    """Writes a whole sample through `node`, and returns the CAS value of each item."""

    def attempt():
        create(node, part)
        return change(node, part)

    return retry(attempt)


def assert_samples(nodes, samples):
    """Waits until every node has every sample. `samples` maps each part to its CAS values."""
    for node in nodes:
        for part, cas_values in samples.items():
            retry(lambda node=node, part=part, cas_values=cas_values: assert_sample(node, part, cas_values))


def assert_sample(node, part, cas_values):
    with connect_to_replica(node) as client:
        assert_classic_types(client, part)
        assert_stream(client, f"{part}:stream")
        # Functions reach other shards asynchronously, so the list may still be empty.
        assert [row[-1] for row in client.function_list(part, withcode=True)] == [library(part, "second")]
        assert client.fcall(f"{part}_result", 1, f"{part}:string") == "second"
        assert f"{part}-deleted" not in client.acl_users()
        assert client.acl_dryrun(part, "SET", f"{part}:string", "value") != "OK"
        assert client.acl_dryrun(part, "GET", "other") != "OK"
        assert [client.pexpiretime(key) for key in cas_values] == [YEAR_2100_MS] * len(ITEM_FLAGS)
    with connect(node, username=part, password=f"{part}-password") as client:
        assert client.get(f"{part}:counter") == "7"
    with memcached(node) as client:
        for flags in ITEM_FLAGS:
            key = f"{part}:item:{flags}"
            assert client.gets(key) == (("first second", flags), b"%d" % cas_values[key])


def assert_classic_types(client, part):
    assert [client.get(f"{part}:key:{at}") for at in range(8)] == [str(at) for at in range(8)]
    assert client.get(f"{part}:deleted") is None
    assert client.get(f"{part}:string") == "first second"
    assert (client.get(f"{part}:counter"), client.ttl(f"{part}:counter")) == ("7", -1)
    assert client.lrange(f"{part}:list", 0, -1) == ["b", "c", "d"]
    assert client.hgetall(f"{part}:hash") == {"kept": "11", "expiring": "2"}
    assert client.hpexpiretime(f"{part}:hash", "kept", "expiring") == [-1, YEAR_2100_MS - 1]
    assert set(client.smembers(f"{part}:set")) == {"b", "c"}
    assert client.zrange(f"{part}:zset", 0, -1, withscores=True) == [("b", 2), ("a", 2.5)]
    assert [client.pexpiretime(f"{part}:{name}") for name in EXPIRING] == [YEAR_2100_MS] * len(EXPIRING)


def assert_stream(client, key):
    *explicit, (_, generated) = client.xrange(key)
    assert explicit == [(f"{at}-1", {"number": str(at)}) for at in range(2, 6)]
    assert generated == {"number": "6"}
    (group,) = client.xinfo_groups(key)
    assert (group["name"], group["consumers"], group["last-delivered-id"]) == ("workers", 2, "4-1")
    pending = client.xpending_range(key, "workers", "-", "+", 10)
    deliveries = [(entry["message_id"], entry["consumer"], entry["times_delivered"]) for entry in pending]
    assert deliveries == [("2-1", "alice", 1), ("3-1", "bob", 2), ("4-1", "bob", 1)]
