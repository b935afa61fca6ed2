"""The calls that a partitioned cluster would refuse are counted, and shown before the cluster grows."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import node, until
from deployments import deploy, http_get
from harness.clusters.live_members import fleet, table, trefoil
from harness.clusters.numbered import numbered, scale

__all__ = ["fleet", "node", "numbered"]
pytestmark = pytest.mark.trefoil

# Calls that a sharded cluster refuses, with the command and the keys of their sample.
REFUSED = [
    ("BRPOP a b 0.01", "brpop", ["a", "b"]),
    ("LMOVE {a}1 b LEFT LEFT", "lmove", ["{a}1", "b"]),
    ("MSETNX {a}x 1 {a}y 1 {b}z 1", "msetnx", ["{a}x", "{b}z"]),
    ("SORT a BY weight:*", "sort", ["a"]),
    ("MULTI; GET a; GET b; EXEC", "multi", ["a", "b"]),
    ("MULTI; MGET a b; EXEC", "multi", ["a", "b"]),
    ("WATCH a b", "watch", ["a", "b"]),
    ("ONCE id DEL a b", "once", ["a", "b"]),
    ("EVAL 'return 1' 2 a b", "eval", ["a", "b"]),
]
# These fail there once their slots are in different shards.
FRAGILE = [
    ("WATCH a; MULTI; GET b; EXEC", "multi", ["a", "b"]),
    ("""EVAL 'redis.call("GET", ARGV[1]) redis.call("DEL", "c")' 1 a b""", "eval", ["a", "b"]),
    ("""EVAL 'redis.call("GET", "b")' 0""", "eval", ["b"]),
    ("""EVAL 'redis.call("KEYS", "*")' 0""", "eval", []),
]
SAFE = [
    "GET a",
    "MGET a b; MSET c 1 d 2; EXISTS a b; TOUCH a b; DEL c d; UNLINK c d",
    "DBSIZE; KEYS *; SCAN 0",
    "BRPOP {q}a {q}b 0.01; RPOPLPUSH a a; SORT {q}a BY {q}w:*",
    "WATCH {q}a {q}b; MULTI; GET {q}a; PING; PUBLISH b m; GET {q}b; EXEC",
    "MULTI; GET a; GET b; DISCARD",
    """EVAL 'redis.call("GET", "{q}b") redis.call("TIME") redis.call("PUBLISH", "b", "m")' 1 {q}a""",
    "EVAL 'return 1' 0",
]


def run(one, lines):
    with one.one(protocol=2) as client:
        for line in lines.split("; "):
            client.connection.send_command(*shlex.split(line))
            client.connection.read_response()


def status(one):
    return json.loads(trefoil("status", "--json", "-p", one.port, code=None))


def test_exactly_the_calls_that_sharding_breaks_are_counted(node):
    one = node()
    for lines in SAFE:
        run(one, lines)
    assert status(one)["cross-slot"] is None
    assert one.info("stats")["cross_slot_last_ms_ago"] == -1
    assert "No node that answered" in trefoil("cluster", "add-shard", "--dry-run", "-p", one.port)
    for lines, command, keys in REFUSED + FRAGILE:
        one.ask("CONFIG", "RESETSTAT")
        run(one, lines)
        seen = status(one)
        samples = [(it["command"], it["keys"], it["calls"]) for it in seen["cross-slot"]["samples"]]
        assert samples == [(command, keys, 1)], lines
        assert (seen["health"], one.info("stats")["cross_slot_calls"]) == ("healthy", 1)

    one.ask("SUNION", "x\x1b[2J", "y" * 10_000)
    for words in (["status"], ["cluster", "add-shard", "--dry-run"], ["cluster", "add-shard"]):
        assert not one.says("cross-slot calls")
        output = trefoil(*words, "-p", one.port)
        assert "2 calls had keys in different slots" in output and "with a second shard" in output
        assert f'SUNION "x\\u{{1b}}[2J" "{"y" * 128}": 1 call' in output and "{tag}" in output
    until(lambda: one.says("cross-slot calls, the last one") and one.says('SUNION "x\\x1b[2J"'), "the warning")
    assert "the cluster is sharded" in trefoil("cluster", "rebalance", "--dry-run", "-p", one.port)

    one.ask("CONFIG", "SET", "shard-routing", "forward")
    for lines in SAFE:
        run(one, lines)
    for lines, *_ in REFUSED:
        with pytest.raises(redis.RedisError, match="same slot|cluster mode"):
            run(one, lines)


def test_the_calls_of_followers_and_leaders_are_added_up(tmp_path):
    with deploy("follower", tmp_path) as world:
        run(world.entry, "SUNION a b; RPOPLPUSH a b")
        run(world.origin, "SUNION a b")
        found = status(world.entry)["cross-slot"]
        assert {it["command"]: it["calls"] for it in found["samples"]} == {"sunion": 2, "rpoplpush": 1}
        assert (found["calls"], found["partitioned"]) == (3, False)
        metrics = http_get(world.origin, "/metrics")[1]
        assert f"trefoil_cross_slot_calls_total {world.origin.info('stats')['cross_slot_calls']}\n" in metrics
        assert "trefoil_cross_slot_last_call_age_seconds " in metrics


def test_scaling_to_shards_shows_the_calls(numbered):
    (one,) = numbered.grow(1)
    run(one, "RPOPLPUSH a b")
    assert 'RPOPLPUSH "a" "b"' in scale(one, 2, "--shards", 2, "--dry-run")
    assert scale(one, 3) == "Nothing to change.\n"


def test_a_leaderless_cluster_warns_when_it_outgrows_n(numbered):
    first, sample = numbered.add(mode="leaderless", n=2), 'BRPOP "celery" "celery:high"'
    run(first, "BRPOP celery celery:high 0.01")
    assert sample not in scale(first, 2)
    (second,) = numbered.grow(1)
    found = status(second)["cross-slot"]
    assert (found["calls"], found["partitioned"]) == (1, False) and "n all" in found["advice"]
    assert sample in scale(first, 3)
    assert not any(one.says("the cluster is partitioned") for one in (first, second))

    third = numbered.add(force_join="yes")
    until(lambda: first.says(sample), "the warning")
    until(lambda: third.says("the cluster is partitioned"), "the new node's message")
    assert "the cluster has more nodes than n" in trefoil("status", "-p", first.port, code=None)


def test_calls_on_any_node_keep_a_new_node_out_but_not_a_replacement(numbered):
    first = numbered.add(mode="leaderless", n=3)
    _, lost = numbered.grow(2)
    # A read runs on the node that gets it, and new nodes ask the first.
    run(numbered.nodes[1], "SUNION a b")
    lost.kill()
    numbered.add(name="db-2")
    numbered.settle()
    log = numbered.fleet.folder / "refused" / "server.log"
    with ThreadPoolExecutor() as pool:
        joining = pool.submit(numbered.add, folder=log.parent)
        until(lambda: log.exists() and "--force-join yes" in log.read_text(), "the refusal")
        assert "db-1 has run one" in log.read_text() and "minutes: SUNION. " in log.read_text()
        assert len(table(first)["nodes"]) == 3
        numbered.nodes[1].ask("CONFIG", "RESETSTAT")
        joining.result()
    numbered.settle()


def test_lowering_n_is_refused_unless_it_is_forced(fleet):
    first, _, last = fleet.bootstrap(["a", "b", "c"], mode="leaderless", n=3)
    run(last, "RPOPLPUSH a b")
    assert "RPOPLPUSH" not in trefoil("keyspace", "alter", "default", "n=3", "-p", first.port)
    for one in (first, last):
        with pytest.raises(redis.ResponseError, match="minutes: RPOPLPUSH. .*--force"):
            one.ask("KEYSPACE", "ALTER", "default", "n", 2)
    assert 'RPOPLPUSH "a" "b"' in trefoil("keyspace", "alter", "default", "n=2", "--force", "-p", first.port)
    with pytest.raises(redis.RedisError, match="same slot"):
        run(last, "RPOPLPUSH a b")


def test_regions_count_nothing_because_they_are_never_partitioned(tmp_path):
    with deploy("region", tmp_path) as world:
        for lines, *_ in REFUSED + FRAGILE:
            run(world.entry, lines)
        assert status(world.entry)["cross-slot"] is None
