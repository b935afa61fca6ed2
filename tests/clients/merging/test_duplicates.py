"""Jobs that two replicas both pop, and locks that both grant, are conflicts and raise an alert."""

import json

import pytest
from clusters import node, pairs, until
from deployments import deploy, http_get
from harness.clusters.live_members import trefoil
from harness.clusters.regions import regions
from harness.clusters.status_api import cli_status
from harness.workloads.concurrent_writes import race_in_regions

__all__ = ["node", "regions"]
pytestmark = pytest.mark.trefoil

POP, LOCK = "duplicate-pop", "duplicate-lock"
GROUP = "XADD {0} 1-1 f v; XGROUP CREATE {0} g 0"
# Like BullMQ's scripts, this one finds a key's name as it runs.
MOVE = """EVAL "redis.call('HSET', redis.call('RPOPLPUSH', KEYS[1], KEYS[2]), 'at', 1)" 2 {0} {0}:active"""
PROMOTE = """EVAL "redis.call('ZREM', KEYS[1], unpack(redis.call('ZRANGE', KEYS[1], 0, -1)))" 1 {0}"""

# For each key: the commands before the partition, those that two regions both run, and the conflicts as (kind, name).
CASES = {
    "lpop": ("RPUSH {0} a b c", "LPOP {0}", [(POP, "a")]),
    "rpop": ("RPUSH {0} a b c", "RPOP {0} 2", [(POP, "b"), (POP, "c")]),
    "last": ("RPUSH {0} a", "BRPOP none {0} 0", [(POP, "a")]),
    "equal": ("RPUSH {0} a a", "LMPOP 1 {0} LEFT COUNT 9", [(POP, "a")] * 2),
    "blmove": ("RPUSH {0} a", "BLMOVE {0} {0}:busy LEFT LEFT 0", [(POP, "a")]),
    "lrem": ("RPUSH {0} a b", "LREM {0} 1 b", [(POP, "b")]),
    "multi": ("RPUSH {0} a", "MULTI; LPOP {0}; INCR done; EXEC", [(POP, "a")]),
    "script": ("RPUSH {0} job:1", MOVE, [(POP, "job:1")]),
    "spop": ("SADD {0} a", "SPOP {0}", [(POP, "a")]),
    "smove": ("SADD {0} a b", "SMOVE {0} {0}:busy a", [(POP, "a")]),
    "zpop": ("ZADD {0} 1 a 2 b", "ZPOPMIN {0}", [(POP, "a")]),
    "bzpop": ("ZADD {0} 1 a 2 b", "BZPOPMAX {0} 0", [(POP, "b")]),
    "zrem": ("ZADD {0} 1 a", "ZREM {0} a", [(POP, "a")]),
    "promote": ("ZADD {0} 1 a 2 b", PROMOTE, [(POP, "a"), (POP, "b")]),
    "getdel": ("SET {0} v", "GETDEL {0}", [(POP, "")]),
    "hgetdel": ("HSET {0} f v", "HGETDEL {0} FIELDS 1 f", [(POP, "f")]),
    "stream": (GROUP, "XREADGROUP GROUP g c STREAMS {0} >; XACK {0} g 1-1", [(POP, "1-1 g")]),
    "noack": (GROUP, "XREADGROUP GROUP g c NOACK STREAMS {0} >", [(POP, "1-1 g")]),
    "xclaim": (f"{GROUP}; XREADGROUP GROUP g c STREAMS {{0}} >", "XAUTOCLAIM {0} g d 0 0", [(POP, "1-1 g")]),
    "setnx": ("", "SETNX {0} same", [(LOCK, "")]),
    "released": ("", "SET {0} same NX PX 60000; DEL {0}", [(LOCK, "")]),
    "msetnx": ("", "MSETNX {0} same", [(LOCK, "")]),
    "hsetnx": ("", "HSETNX {0} f same", [(LOCK, "f")]),
    "add": ("", "MC.CAS {0} same ME", [(LOCK, "")]),
}
HARMLESS = {
    "del": ("RPUSH {0} a", "DEL {0}"),
    "ltrim": ("RPUSH {0} a b", "LTRIM {0} 1 -1"),
    "expiry": ("SET {0} v", "PEXPIREAT {0} 1"),
    "srem": ("SADD {0} a", "SREM {0} a"),
    "hdel": ("HSET {0} f v", "HDEL {0} f"),
    "cleanup": ("ZADD {0} 1 a 2 b", "ZREM {0} a b"),
    "window": ("ZADD {0} 1 a 2 b", "ZREMRANGEBYSCORE {0} 0 1"),
    "absent": ("ZADD {0} 1 a", "ZREM {0} b"),
    "own-job": ("", "RPUSH {0} a; LPOP {0}"),
    "own-member": ("", "SADD {0} a; SPOP {0}"),
    "history": (f"{GROUP}; XREADGROUP GROUP g c STREAMS {{0}} >", "XREADGROUP GROUP g c STREAMS {0} 0"),
    "refused": ("SET {0} held", "SET {0} mine NX"),
    "limiter": ("", "SET {0} 0 NX EX 600; INCR {0}"),
    "cache": ("", f"SETNX {{0}} {'v' * 300}"),
}


def duplicates(one):
    found = {}
    for row in map(pairs, reversed(one.ask("CONFLICT", "LOG", -1))):
        if row["kind"] != "value":
            found.setdefault(row["key"], []).append((row["kind"], row["name"]))
    return found


def alerts(one):
    return {alert["kind"]: alert for alert in cli_status(one)["alerts"] if alert["kind"].startswith("duplicate")}


def test_pops_and_lock_grants_are_logged_and_other_removals_are_not(regions):
    world = regions(local=True)
    race_in_regions(world, CASES | HARMLESS)
    expected = {key: case[2] for key, case in CASES.items()}
    kinds = [kind for case in expected.values() for kind, _ in case]
    us, eu, _ = world.nodes
    # One node reads its conflicts from a snapshot, and another from its WAL.
    assert us.ask("SAVE")
    for one in (us, eu):
        assert one.terminate() == 0
        one.start()
    for one in world.nodes:
        assert duplicates(one) == expected
        info = one.info()
        assert (info["region_duplicate_pops"], info["region_duplicate_locks"]) == (kinds.count(POP), kinds.count(LOCK))
    world.agree()


def test_the_alert_names_the_keys_but_no_job_until_it_is_reset(regions):
    world = regions(local=True)
    us = world.nodes[0]
    listener = us.client().pubsub(ignore_subscribe_messages=True)
    listener.subscribe("__trefoil__:conflicts")
    jobs = " ".join(f"secret-{at}" for at in range(100))
    hostile = "lock\x1b[2J"
    race_in_regions(
        world, {"jobs": (f"RPUSH jobs {jobs}", "; ".join(["LPOP jobs"] * 100)), hostile: ("", "SETNX {0} 1")}
    )
    message = until(listener.get_message, "a message")["data"]
    assert message == b"kind=duplicate-pop kept=us lost=eu db=0 field= key=jobs"

    seen, found = cli_status(us), alerts(us)
    assert {(it["kind"], it["key"], it["count"]) for it in seen["conflicts"]["duplicates"]} == {
        (POP, "jobs", 100),
        (LOCK, hostile, 1),
    }
    assert '"jobs" (100)' in found[POP]["text"] and "one region" in found[POP]["advice"]
    assert found[POP]["health"] == found[LOCK]["health"] == seen["health"] == "degraded"
    assert "secret" not in json.dumps(seen)
    page = trefoil("status", "-p", us.port, code=1)
    assert "jobs may have run twice" in page and "\x1b" not in page
    # A rollout does not wait for the application.
    trefoil("status", "--wait", "--timeout", 60, "-p", us.port)

    for one in world.nodes:
        one.ask("CONFLICT", "RESET")
    assert alerts(us) == {}
    assert us.info()["region_duplicate_pops"] == 100
    until(lambda: us.info("memory")["mem_conflict_log"] == 0, "that stable claims are forgotten")


def test_blocked_workers_on_leaderless_nodes_need_majority_quorums(tmp_path):
    with deploy("leaderless", tmp_path) as world:
        first, *workers = world.nodes

        def serve_two_workers(key, pushes):
            """Returns how many of them got the first job."""
            connections = [one.one().connection for one in workers]
            for connection in connections:
                connection.send_command("BLPOP", key, 0)
            until(lambda: sum(one.info("clients")["blocked_clients"] for one in world.nodes) >= 2, "the workers")
            first.ask("RPUSH", key, *range(pushes))
            return [connection.read_response()[1] for connection in connections].count(b"0")

        assert [serve_two_workers("ordered", 2) for _ in range(3)] == [1] * 3
        first.alter(r=1, w=1)
        until(lambda: all(pairs(one.ask("KEYSPACE", "INFO"))["w"] in (1, "1") for one in world.nodes), "the policy")
        until(lambda: first.ask("DEL", "jobs") >= 0 and serve_two_workers("jobs", 2) == 2, "a job that runs twice")
        until(lambda: duplicates(first), "the conflict")
        assert list(duplicates(first)) == ["jobs"]
        assert "majority quorums" in alerts(first)[POP]["advice"]
        metrics = http_get(first, "/metrics")[1]
        assert 'trefoil_region_duplicate_keys{kind="duplicate-pop"} 1\n' in metrics
        assert 'trefoil_region_duplicates_total{kind="duplicate-lock"} 0\n' in metrics
