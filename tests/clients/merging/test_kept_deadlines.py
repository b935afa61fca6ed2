"""A write that survives a concurrent delete keeps the deadline that its writer saw (P18)."""

import itertools

import pytest
from clusters import node, until  # noqa: F401
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.regions import regions  # noqa: F401
from harness.workloads.concurrent_writes import DEADLINE_MS, merged, run_pairs

pytestmark = pytest.mark.trefoil

MODES = {"regions": {}, "leaderless": {"r": 1, "w": 1}}

# A value, a write to it, and the removals that only its type has.
RACES = [
    ("INCR {}", "INCR {}", ["GETDEL {}"]),
    ("SET {} a", "APPEND {} b", []),
    ("SET {} a", "SETRANGE {} 0 b", []),
    ("SET {} a", "SET {} b KEEPTTL", []),
    ("HSET {} a 1", "HSET {} b 2", ["HDEL {} a"]),
    ("SADD {} a", "SADD {} b", ["SREM {} a"]),
    ("ZADD {} 1 a", "ZINCRBY {} 2 a", ["ZREM {} a"]),
    ("RPUSH {} a", "RPUSH {} b", ["LPOP {}"]),
    ("XADD {} 1 f a", "XADD {} 2 f b", []),
    ("PFADD {} a", "PFADD {} b c", []),
    ("JSON.SET {} $ 1", "JSON.SET {} $ 2", []),
    ("SADD {} a", "EVAL redis.call('SADD',KEYS[1],'b') 1 {}", []),
]
REMOVALS = ["DEL {}", "UNLINK {}", "RENAME {0} {{{0}}}:renamed"]


@pytest.fixture(params=MODES)
def world(request, regions):  # noqa: F811
    return regions(memcache=ANY_PORT, local=True, **MODES[request.param])


def test_every_rate_limiter_resets_after_a_delete_has_raced_an_increment(world):
    keys = [f"limit:{at}" for at in range(100)]
    first, second, _ = world.nodes
    run_pairs(first, itertools.product(["INCR {}", "PEXPIRE {} 600000"], keys))
    before = world.agree()
    world.sever(0)
    assert run_pairs(first, itertools.product(["DEL {}"], keys)) == [1] * 100
    assert run_pairs(second, itertools.product(["INCR {}"], keys)) == [2] * 100
    after = merged(world)
    assert [after[key] for key in keys] == [(b"1", before[key.encode()][1]) for key in keys]


def test_every_type_keeps_its_deadline_through_restarts_and_compaction(world):
    cases = [(value, write, removal) for value, write, own in RACES for removal in REMOVALS + own]
    cases = {f"key{at}": case for at, case in enumerate(cases)}
    remover, writer, _ = world.nodes
    run_pairs(remover, [(value, key) for key, (value, _, _) in cases.items()])
    assert Text(port_of(remover))("set item 7 0 1|a|set count 0 0 1|5") == "STORED|STORED"
    keys = [*cases, "item", "count"]
    run_pairs(remover, itertools.product([f"PEXPIREAT {{}} {DEADLINE_MS}"], keys))
    run_pairs(remover, [(f"HSETEX {{}} PXAT {DEADLINE_MS} FIELDS 1 a 5", "fields")])
    world.agree()
    world.settle()

    world.sever(0)
    run_pairs(writer, [(write, key) for key, (_, write, _) in cases.items()] + [("HINCRBY {} a 1", "fields")])
    assert Text(port_of(writer))("append item 0 0 1|b|incr count 1") == "STORED|6"
    run_pairs(remover, [(removal, key) for key, (_, _, removal) in cases.items()] + [("HDEL {} a", "fields")])
    assert Text(port_of(remover))("delete item|delete count") == "DELETED|DELETED"
    assert writer.ask("SAVE")
    assert writer.terminate() == 0
    writer.restart()

    after = merged(world)
    assert {key: after[key][1] for key in keys} == dict.fromkeys(keys, DEADLINE_MS)
    world.settle()
    for one in world.nodes:
        assert one.ask("HPEXPIRETIME", "fields", "FIELDS", 1, "a") == [DEADLINE_MS]
    assert merged(world) == after


def test_a_flush_leaves_the_deadline_unless_the_key_is_written_anew(world):
    cases = {
        "flushed": ([], (b"1", DEADLINE_MS)),
        "set": (["SET {} 10"], (b"11", -1)),
        "counted": (["INCR {}"], (b"2", -1)),
        "next-window": (["INCR {}", f"PEXPIREAT {{}} {DEADLINE_MS - 1}"], (b"2", DEADLINE_MS - 1)),
    }
    remover, writer, _ = world.nodes
    run_pairs(remover, itertools.product([f"SET {{}} 5 PXAT {DEADLINE_MS}"], cases))
    world.agree()
    world.sever(0)
    run_pairs(remover, [("FLUSHDB", ""), *((line, key) for key, (lines, _) in cases.items() for line in lines)])
    run_pairs(writer, itertools.product(["INCR {}"], cases))
    after = merged(world)
    assert {key: after[key] for key in cases} == {key: expected for key, (_, expected) in cases.items()}
