"""CONFLICT LOG records every value that a merge hides (P12)."""

import time

import pytest
from clusters import node, pairs, until
from harness.clients.raw_client import Client
from harness.clusters.regions import regions
from raw_resp import Closed

__all__ = ["node", "regions"]
pytestmark = pytest.mark.trefoil

# For each key: a write, a later concurrent one, and the entries as (name, lost, lost-type, kept, kept-type).
CASES = {
    "string": ("SET string v", "SADD string m", [("", "v", "string", "m", "set")]),
    "counter": ("INCRBY counter 4", "RPUSH counter x", [("", "4", "string", "x", "list")]),
    "set": ("SADD set a b", "SET set v", [("a", "a", "set", "v", "string"), ("b", "b", "set", "v", "string")]),
    "hash": ("HSET hash f 1", "ZADD hash 2 m", [("f", "1", "hash", "2", "zset")]),
    "zset": ("ZADD zset 1.5 m", "HSET zset f v", [("m", "1.5", "zset", "v", "hash")]),
    "list": ("RPUSH list x x", "SET list v", [("", "x", "list", "v", "string")] * 2),
    "stream": ("XADD stream 1-1 f v", "SET stream v", [("1-1", "f v", "stream", "v", "string")]),
    "group": ("XGROUP CREATE group g $ MKSTREAM", "SET group v", [("", "", "stream", "v", "string")]),
    "text": ("SET text v", "PFADD text a", [("", "v", "string", "", "hyperloglog")]),
    "long": ("SADD long m", f"SET long {'v' * 1_000}", [("m", "m", "set", "v" * 256, "string")]),
    "entry": ("XADD entry 1-1 f a", "XADD entry 1-1 f b", [("1-1", "f a", "", "f b", "")]),
    "increment": ("INCRBY increment 3", "SET increment v", [("", "3", "", "v", "")]),
    "field": ("HINCRBY field f 3", "HSET field f v", [("f", "3", "", "v", "")]),
    "merged": ("SADD merged a", "SADD merged b", []),
}


def entries(one, key):
    rows = [row for row in one.ask("CONFLICT", "LOG", -1) if row[b"key"] == key.encode()]
    return rows[::-1]


def summaries(one, key):
    names = ("name", "lost", "lost-type", "kept", "kept-type")
    return [tuple(pairs(row).get(name) for name in names) for row in entries(one, key)]


def check_log(one):
    assert {key: summaries(one, key) for key in CASES} == {key: case[2] for key, case in CASES.items()}
    (sketch,) = entries(one, "sketch")
    assert (sketch[b"lost-type"], sketch[b"lost-region"], sketch[b"kept-region"]) == (b"hyperloglog", b"us", b"eu")
    return sketch[b"lost"]


def write_concurrently(world):
    us, eu, _ = world.nodes
    world.sever(0)
    for first, _, _ in [*CASES.values(), ("PFADD sketch a b c", "", [])]:
        us.ask(*first.split())
    # Timestamps have a resolution of one millisecond.
    time.sleep(0.005)
    for _, second, _ in [*CASES.values(), ("", "SET sketch v", [])]:
        eu.ask(*second.split())


def test_hidden_values_are_logged_and_survive_a_restart(regions):
    world = regions(local=True)
    write_concurrently(world)
    world.mend()
    world.agree()
    for one in world.nodes:
        sketch = check_log(one)
    us, eu, _ = world.nodes
    assert us.ask("SET", "recovered", sketch) and us.ask("PFCOUNT", "recovered") == 3

    # One node reads its log of conflicts from a snapshot, and the other rebuilds it from its WAL.
    assert us.ask("SAVE")
    for one in (us, eu):
        assert one.terminate() == 0
        one.start()
        check_log(one)


def test_values_that_a_state_transfer_hides_are_logged(regions):
    world = regions(local=True)
    write_concurrently(world)
    us, eu, ap = world.nodes
    # A node sends its state if that is much smaller than the log that its peer lacks.
    for _ in range(100):
        eu.ask("SET", "padding", bytes(1 << 20))
    eu.ask("DEL", "padding")
    eu.ask("SET", "padded", 1)
    until(lambda: ap.ask("GET", "padded"), "the padding")
    us.ask("CONFIG", "SET", "notify-keyspace-events", "E$")
    with Client(us) as subscriber:
        subscriber("SUBSCRIBE __keyevent@0__:never")
        world.mend()
        # The transfer raises no keyspace events, so it closes their subscribers.
        with pytest.raises((Closed, ConnectionResetError)):
            subscriber.reply()
    world.agree()
    until(lambda: any(row["heard-states"] for row in us.lag()), "a state transfer", seconds=20)
    for one in world.nodes:
        check_log(one)


def test_a_sibling_is_logged_when_a_delete_removes_its_later_twin(regions):
    world = regions()
    us, eu, ap = world.nodes
    for at in range(3):
        world.sever(at)
    for one, value in ((us, "twin"), (eu, "other"), (ap, "twin")):
        one.ask("SET", "k", value)
        time.sleep(0.005)
    ap.ask("SET", "ap", 1)
    # Only us receives anything, and the latest write first.
    world.cables[0, 2].mend()
    until(lambda: us.ask("GET", "ap"), "the writes of ap")
    world.cables[0, 1].mend()
    until(lambda: entries(us, "k"), "the first conflict")
    assert ap.ask("DEL", "k") == 1
    ap.ask("DEL", "ap")
    until(lambda: not us.ask("GET", "ap"), "the deletes")
    assert us.ask("GET", "k") == b"other"
    assert [(row[b"lost"], row[b"kept"]) for row in entries(us, "k")] == [(b"other", b"twin"), (b"twin", b"other")]
