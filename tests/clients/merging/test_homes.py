"""Homed keys in a healthy cluster, through every kind of entry point."""

import concurrent.futures
import itertools
import threading

import pytest
from clusters import until
from deployments import deploy, send, wait_ready
from harness.clients.raw_client import Client
from harness.clusters.home_rules import PATIENT, calls, regions, rules, set_home
from harness.clusters.proxies import Proxy, addresses
from harness.matrix.topologies import led_by

pytestmark = pytest.mark.trefoil


@pytest.fixture
def entries(tmp_path):
    """Region n0 has every kind of node. `near:` is at home there, and `far:` and database 1 in n1."""
    with regions(tmp_path, 3, 1, **PATIENT) as (deployment, (near, (far,))):
        near[0].alter(failover_timeout=30_000)
        led_by(deployment, near[0], [], near).confirm_victim()
        found = {"leader": near[0], "follower": near[1], "far": far}
        for name, nodes, options in [("proxy", near, {"read_from": "replica"}), ("far-proxy", [far], {})]:
            (tmp_path / name).mkdir()
            found[name] = Proxy(tmp_path / name, {"cluster": addresses(nodes), "threads": 2, **PATIENT, **options})
            deployment.nodes.append(found[name])
        nodes = list(found.values())
        set_home(nodes, "", "n1", db=1)
        set_home(nodes[1:] + nodes[:1], "near:", "n0")
        set_home(nodes[::-1], "far:", "n1")
        until(lambda: all(node.ask("HOME", "OF", "far:") == b"n1" for node in nodes), "the proxies' tables")
        yield found


def check_commands(client, other, key, plain):
    assert client(f"SET {key} 1 NX", f"INCR {key}", f"GET {key}") == "+OK|:2|$1 2"
    assert other(f"SET {key} 1 NX", f"INCR {key}") == "$-1|:3"
    mixed = [f"INCR {key}", f"SET {plain} 1", "PING", f"GET {key}", f"GET {plain}"]
    assert client(*mixed) == ":4|+OK|+PONG|$1 4|$1 1"
    assert client("MULTI", f"INCR {key}", f"INCR {key}:2", "EXEC").endswith("*2 :5 :1")
    assert client(f"ONCE id INCR {key}") == other(f"ONCE id INCR {key}") == ":6"
    sha = client("""SCRIPT LOAD "return redis.call('incr', KEYS[1] .. ':2')" """).split()[1]
    assert client(f"EVALSHA {sha} 1 {key}") == ":2"
    transaction = ["MULTI", f"INCR {key}", "EXEC"]
    assert client(f"WATCH {key}", f"GET {plain}", f"GET {key}", *transaction).endswith("*1 :7")
    assert client(f"WATCH {key}") + other(f"INCR {key}") == "+OK:8"
    assert client(*transaction).endswith("*-1")
    for ending in (["UNWATCH"], ["MULTI", "DISCARD"]):
        assert client(f"WATCH {key}", *ending).endswith("+OK")
        assert other(f"SET {key} 8") == "+OK"
        assert client(*transaction).endswith("*1 :9")
    send(client, f"BLPOP {key}:queue 0")
    assert other(f"RPUSH {key}:queue job") == ":1"
    assert client.reply().endswith(b"job\r\n")
    assert client(f"BLPOP {key}:queue 0.01") == "*-1"


def test_every_kind_of_command_runs_in_the_home(entries):
    leaders = {"near": entries["leader"], "far": entries["far"]}
    for (name, entry), home, level in itertools.product(entries.items(), leaders, ["SESSION", "W 2", "QUORUM"]):
        print(name, home, level)
        key = f"{home}:{name}:{level[0]}"
        with Client(entry, f"CONSISTENCY {level}") as client, Client(leaders[home]) as other:
            before = {region: calls(leader, "setnx") for region, leader in leaders.items()}
            assert client(f"SETNX {key}:lock 1") == ":1"
            before[home] += 1
            assert {region: calls(leader, "setnx") for region, leader in leaders.items()} == before
            check_commands(client, other, key, f"plain:{key}")
    # WAIT counts the replicas of the region that ran the last write.
    with Client(entries["far"]) as client:
        assert client("SET near:k 1", "WAIT 2 0", "SET k 1", "WAIT 1 1") == "+OK|:2|+OK|:0"
    assert [leader.ask("CONFLICT", "LOG") for leader in leaders.values()] == [[], []]


MIXED = [
    ["MSET near:a 1 far:a 1"],
    ["MGET far:a plain"],
    ["RENAME plain near:a"],
    ["BLPOP near:a far:a 0"],
    ["ONCE id MSET far:a 1 plain 1"],
    ["MULTI", "SET far:a 1", "SET plain 1", "EXEC"],
    ["MULTI", "SET near:a 1", "SELECT 1", "SET a 1", "EXEC"],
    ["WATCH far:a", "MULTI", "SET plain 1", "EXEC"],
    ["WATCH plain", "MULTI", "SET far:a 1", "EXEC"],
    ["WATCH far:a", "WATCH near:a"],
    ["EVAL 'return 1' 2 near:a plain"],
    ["""EVAL "redis.call('set', 'near:a', 1)" 0"""],
    ["""EVAL "redis.call('set', 'plain', 1)" 1 far:a"""],
    ["""EVAL "redis.call('select', 1) redis.call('set', 'a', 1)" 1 near:a"""],
    ["""EVAL "redis.call('flushall')" 0"""],
    ["SORT plain BY far:*"],
    ["SORT plain GET f*"],
    ["SORT plain STORE far:a"],
    ["MOVE near:a 1"],
    ["COPY plain a DB 1 REPLACE"],
    ["FLUSHDB"],
    ["FLUSHALL"],
    ["MULTI", "FLUSHDB", "EXEC"],
]


def test_keys_of_different_homes_do_not_mix(entries):
    for (name, entry), lines in itertools.product(entries.items(), MIXED):
        with Client(entry) as client:
            assert "CROSSSLOT" in client(*lines).split("|")[-1], (name, lines)
            assert client("UNWATCH", "GET far:a") == "+OK|$-1"
    assert entries["leader"].info("keyspace") == entries["far"].info("keyspace") == {}
    with Client(entries["follower"]) as client:
        assert client("RPUSH far:l 1", "SORT far:l BY far:w* GET # STORE far:s", "MOVE far:s 1") == ":1|:1|:1"
        assert client("SELECT 1", """EVAL "return redis.call('lpop', 'far:s')" 0""") == "+OK|$1 1"
        assert client("SELECT 2", "FLUSHDB") == "+OK|+OK"
    with Client(entries["far"], "SELECT 1") as client:
        assert client("FLUSHDB") == "+OK"


def test_eventual_reads_use_the_copy_and_only_the_home_expires_or_evicts(entries):
    leader, far = entries["leader"], entries["far"]
    assert leader.ask("SET", "far:k", "v")
    for name in ("leader", "follower", "proxy"):
        with Client(entries[name], "CONSISTENCY EVENTUAL") as client:
            until(lambda client=client: client("GET far:k") == "$1 v", "the copy")
            assert client("SET k 1", "GET far:k", "MULTI", "GET far:k", "EXEC") == "+OK|$1 v|+OK|+QUEUED|*1 $1 v"
    assert calls(far, "get") == 0

    assert leader.ask("SET", "far:brief", 1, "PX", 500)
    assert far.ask("CLIENT", "PAUSE", 60_000, "WRITE")
    assert leader.ask("SET", "brief", 1, "PX", 1_000)
    until(lambda: leader.local().get("brief") is None, "the later deadline")
    assert leader.local().get("far:brief") is None
    assert b"far:k" in leader.ask("KEYS", "*")
    assert far.ask("CLIENT", "UNPAUSE")
    until(lambda: leader.ask("DBSIZE") == 2, "both expiries")
    assert leader.info("stats")["expired_keys"] <= 1 <= far.info("stats")["expired_keys"]

    assert leader.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1)
    with Client(leader) as client:
        until(lambda: client("SET k 1").startswith("-OOM"), "nothing left to evict")
    assert leader.ask("KEYS", "*") == [b"far:k"]


def test_a_home_moves_under_load_without_an_error(entries):
    nodes, stop, counts = list(entries.values()), threading.Event(), []

    def produce(node):
        with Client(node) as client:
            while not stop.wait(0.005):
                replies = client("INCR far:q:n", "INCR far:q:n", "MULTI", "INCR far:q:n", "EXEC").split("|")
                numbers = [int(replies[at].rpartition(":")[2]) for at in (0, 1, 4)]
                assert numbers == sorted(numbers)
                assert client("RPUSH far:q:jobs " + " ".join(map(str, numbers))).startswith(":")
                counts.extend(numbers)

    def consume(node):
        with Client(node) as client:
            return list(iter(lambda: int(client("BLPOP far:q:jobs 0").split()[-1]), 0))

    with Client(nodes[1], "WATCH far:q:n") as watcher, concurrent.futures.ThreadPoolExecutor(12) as pool:
        producers, consumers = ([pool.submit(work, node) for node in nodes] for work in (produce, consume))
        try:
            for prefix, region in [("far:", "n0"), ("far:q:", "n1"), ("far:q:", None), ("far:", "n1")]:
                nodes = nodes[1:] + nodes[:1]
                set_home(nodes, prefix, region)
                goal = len(counts) + 200
                until(lambda goal=goal: len(counts) > goal, "progress")
        finally:
            stop.set()
            concurrent.futures.wait(producers)
            nodes[0].ask("RPUSH", "far:q:jobs", *[0] * len(consumers))
        assert [producer.result() for producer in producers] == [None] * len(nodes)
        jobs = [job for consumer in consumers for job in consumer.result()]
        assert watcher("MULTI", "DEL far:q:n", "EXEC").endswith("*-1")
    assert sorted(jobs) == sorted(counts) == list(range(1, len(counts) + 1))


def test_rules_are_checked_and_survive_a_restart_and_a_join(tmp_path):
    with regions(tmp_path, 1, 1, **PATIENT) as (deployment, ((one,), (other,))), Client(one) as client:
        assert client("HOME LIST", "HOME OF k", "HOME DEL k") == "*0|$-1|:0"
        set_home([one, other], "a", "n1")
        set_home([one, other], "ab", "n0")
        assert client("HOME OF abc", "HOME OF ac", "HOME OF b") == "$2 n0|$2 n1|$-1"
        before = rules(one)
        for line, reply in [
            ("HOME SET a n1", "+OK"),
            ("HOME SET a mars", 'no region "mars"; the regions are n0, n1'),
            ("HOME SET a n0 DB 16", "out of range"),
            ("HOME SET a n0 DB", "syntax"),
            ("HOME SET a n0 WITHOUT", "syntax"),
            ("HOME SET a n0 WITHOUT n1 WITHOUT", "syntax"),
            ("HOME DEL a WITHOUT n1 WITHOUT n0", "cannot name"),
            ("HOME DEL absent WITHOUT n1 WITHOUT n1", ":0"),
            ("HOME DEL a n1", "syntax"),
            ("HOME DEFAULT n0 WITHOUT n1", "+OK"),
            ("HOME DEFAULT", "$2 db $-1 $6 region $2 n0 $5 state $6 active $10 changed-ms :0"),
            ("HOME DEFAULT mars", 'no region "mars"'),
            ("HOME DEFAULT n1 DB 0", "syntax"),
            ("HOME DEFAULT LOCAL WITHOUT n0", "cannot name"),
            ("HOME SET b n1 WITHOUT n1", "cannot name"),
            ("HOME DEL a WITHOUT n0", "cannot name"),
            (f"HOME SET {'x' * 1025} n0", "at most 1024 bytes"),
            ("KEYSPACE ALTER default w 2", "homed keys need r 1 and w 1"),
        ]:
            assert reply in client(line), line
        assert rules(one) == before
        for at in range(254):
            until(lambda at=at: one.ask("HOME", "SET", f"p{at}", "n0"), "a change of the rules")
        assert "at most 256 rules" in client("HOME SET more n0")
        assert "at most 256 rules" in client("HOME SET more LOCAL")
        for line, field in [
            ("HOME SET ab local", "HOME LIST"),
            ("HOME DEFAULT *", "HOME DEFAULT"),
        ]:
            assert client(line, "HOME OF abc") == "+OK|$-1"
            until(lambda field=field: "$5 local :1" in client(field), "a local rule")
        assert client("HOME DEFAULT n1") == "+OK"
        until(lambda: "$2 n1 $5 state $6 active" in client("HOME DEFAULT"), "the move")
        set_home([one], "p0", None)
        set_home([one], "more", "n0")
        assert client("INCR a", "INCR more", "SAVE") == ":1|:1|+OK"
        for node in (one, other):
            node.kill()
            node.start()
        joined = deployment.add(mode="multi-leader", region="n2", join=one.options["peer"])
        wait_ready(one, other, joined)
        assert [node.ask("INCR", "a") for node in (joined, one, other)] == [2, 3, 4]
        set_home([joined, one, other], "a", "n2")
        assert (one.ask("INCR", "a"), calls(joined, "incr")) == (5, 1)
        with Client(one) as consumer:
            send(consumer, "BLPOP a:jobs 0")
            until(lambda: joined.info("clients")["blocked_clients"] == 1, "a pop in the home")
            set_home([joined, one, other], "a", None)
            assert one.ask("RPUSH", "a:jobs", "job") == 1
            assert consumer.reply().endswith(b"job\r\n")
            assert calls(other, "blpop") == 1, "the default home has taken over"
        assert (one.ask("INCR", "a"), calls(other, "incr")) == (6, 4)


@pytest.mark.parametrize("mode", ["alone", "leaderless"])
def test_other_modes_refuse_rules(tmp_path, mode):
    with deploy(mode, tmp_path) as deployment, Client(deployment.entry) as client:
        assert client("HOME SET a n0").startswith("-ERR homes need multi-leader mode")
        assert client("HOME DEFAULT n0").startswith("-ERR homes need multi-leader mode")
        assert client("HOME LIST", "HOME OF a", "HOME DEFAULT") == "*0|$-1|$-1"
