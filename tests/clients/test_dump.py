"""Values move between Valkey and the server under test as payloads of DUMP, in both directions."""

import pytest
import redis
from harness.reference.valkey import valkey  # noqa: F401 (a fixture)

pytestmark = pytest.mark.trefoil

WORDS = [b"", b"a", b"007", b"1.5", b"\x00\xff\r\n", b"-1", b"12", b"4096", b"9223372036854775807", b"x" * 300, b"y" * 20_000]
MANY = [b"element:%d" % number for number in range(1000)]
SCORES = {b"least": float("-inf"), b"tenth": 0.1, b"zero": 0, b"large": 1e300, b"most": float("inf")}

VALUES = {
    "text": lambda client, key: client.set(key, b"hello\r\n\x00"),
    "integer": lambda client, key: client.set(key, -1234),
    "long text": lambda client, key: client.set(key, b"abc" * 100_000),
    "short list": lambda client, key: client.rpush(key, *WORDS),
    "long list": lambda client, key: client.rpush(key, *MANY),
    "integers": lambda client, key: client.sadd(key, -1, 5, 70_000),
    "short set": lambda client, key: client.sadd(key, *WORDS),
    "long set": lambda client, key: client.sadd(key, *MANY),
    "short hash": lambda client, key: client.hset(key, mapping=dict.fromkeys(WORDS[:9], b"value")),
    "long hash": lambda client, key: client.hset(key, mapping=dict(zip(MANY, MANY))),
    "short sorted set": lambda client, key: client.zadd(key, SCORES),
    "long sorted set": lambda client, key: client.zadd(key, {name: at / 2 for at, name in enumerate(MANY)}),
}

READERS = {
    b"string": lambda client, key: client.get(key),
    b"list": lambda client, key: client.lrange(key, 0, -1),
    b"set": lambda client, key: set(client.smembers(key)),
    b"hash": lambda client, key: client.hgetall(key),
    b"zset": lambda client, key: list(map(tuple, client.zrange(key, 0, -1, withscores=True))),
}


def contents(client, key):
    kind = client.type(key)
    return kind, READERS[kind](client, key)


@pytest.fixture
def other(valkey):  # noqa: F811
    connection = redis.Redis(port=valkey)
    connection.flushall()
    yield connection
    connection.close()


@pytest.mark.parametrize("value", VALUES)
def test_a_value_of_valkey_comes_back_as_it_went(client, other, value):
    VALUES[value](other, "sent")
    assert client.restore("here", 0, other.dump("sent"))
    assert other.restore("returned", 0, client.dump("here"))
    assert contents(other, "returned") == contents(other, "sent")


@pytest.mark.parametrize("value", VALUES)
def test_a_value_is_the_same_on_both(client, other, value):
    VALUES[value](client, "here")
    assert other.restore("there", 0, client.dump("here"))
    assert contents(other, "there") == contents(client, "here")


def test_fields_keep_their_deadlines(client, other):
    other.hset("sent", mapping={"stays": 1, "goes": 2})
    other.execute_command("HPEXPIREAT", "sent", 4_102_444_800_123, "FIELDS", 1, "goes")
    assert client.restore("here", 0, other.dump("sent"))
    assert other.restore("returned", 0, client.dump("here"))
    assert other.execute_command("HPEXPIRETIME", "returned", "FIELDS", 2, "stays", "goes") == [-1, 4_102_444_800_123]


def test_a_restored_value_survives_a_restart(start_server, other):
    server = start_server()
    other.rpush("sent", *MANY)
    with server.client() as client:
        client.restore("here", 0, other.dump("sent"))
    assert server.terminate() == 0
    server.restart()
    with server.client() as client:
        assert client.sort("here", by="nosort") == MANY
