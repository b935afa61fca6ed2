"""Keys that come and go during an outage cost no lasting memory."""

import itertools
import json
import os

import pytest
from clusters import node, until  # noqa: F401
from harness.clusters.regions import regions  # noqa: F401
from harness.processes.memory import DEADLINE_SECONDS, MB, metadata, send_batches, wait_until_stable
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil

LIMIT = int(os.environ.get("MAXMEMORY_MB", "4")) * MB
MODES = {"regions": {}, "leaderless": {"r": 2, "w": 2, "ack_timeout": 60_000}}
MERGING_INCREMENTS = {"regions": {"local": True}, "leaderless": {"ordered_writes": "conditional"}}
VALUE = "v" * 1_000
LIMITER = "redis.call('INCR',KEYS[1])redis.call('PEXPIRE',KEYS[1],50)"
WORKLOADS = {
    "string": ["SET string:{0} value PX 50"],
    "renewed string": ["SET renewed:{0} value PX 60000", "PEXPIRE renewed:{0} 50"],
    "expired lock": ["SET lock:{0} owner NX PX 50"],
    "released lock": ["SET released:{0} owner NX PX 60000", "DEL released:{0}"],
    "session": ["HSET session:{0} user 1 cart 2", "PEXPIRE session:{0} 50"],
    "hash field": ["HSETEX fields:{0} PX 50 FIELDS 1 field value"],
    "rate limiter": ["INCR limiter:{0}", "PEXPIRE limiter:{0} 50"],
    "scripted limiter": [f'EVAL "{LIMITER}" 1 scripted:{{0}}'],
    "deleted counter": ["INCR counter:{0}", "DEL counter:{0}"],
    "deleted field counter": ["HINCRBY counters {0} 1", "HDEL counters {0}"],
    "deadline in the past": ["SET past:{0} value", "PEXPIREAT past:{0} 1"],
    "set": ["SADD set:{0} a b", "PEXPIRE set:{0} 50"],
    "sorted set": ["ZINCRBY sorted:{0} 1 a", "PEXPIRE sorted:{0} 50"],
    "list": ["RPUSH list:{0} a b", "PEXPIRE list:{0} 50"],
    "bitmap": ["SETBIT bits:{0} 100 1", "PEXPIRE bits:{0} 50"],
    "HyperLogLog": ["PFADD sketch:{0} a b", "PEXPIRE sketch:{0} 50"],
    "stream": ["XADD stream:{0} * field value", "PEXPIRE stream:{0} 50"],
    "JSON": ["JSON.SET json:{0} $ [1]", "JSON.ARRAPPEND json:{0} $ 2", "PEXPIRE json:{0} 50"],
}
# The number of keys that are created at a time.
BATCH = 400


def begin_outage(world):
    """Cuts the last member off, and waits until its peers purge what is created from now on."""
    world.agree()
    world.settle()
    world.sever(2)
    first, second, _ = world.nodes
    numbers = itertools.count()

    def is_purging():
        before = metadata(first)
        first.ask("SET", f"probe:{next(numbers)}", 1, "PX", 1)
        until(lambda: not first.local().keys("probe:*"), "an expiry")
        try:
            return until(lambda: metadata(first) <= before, "a purge", 3)
        except AssertionError:
            return False

    until(is_purging, "purges", DEADLINE_SECONDS)
    return first, second


@pytest.mark.parametrize("increments", ["ordered", "merging"])
@pytest.mark.parametrize("mode", MODES)
def test_no_kind_of_key_leaves_metadata(regions, mode, increments):  # noqa: F811
    options = MODES[mode] | (MERGING_INCREMENTS[mode] if increments == "merging" else {})
    world = regions(maxmemory=100 * MB, **options)
    survivors = begin_outage(world)
    for name, templates in WORKLOADS.items():
        before = [metadata(server) for server in survivors]
        assert send_batches(survivors[0], templates, range(100)) is None, name
        assert send_batches(survivors[1], templates, range(100, 120)) is None, name
        until(lambda before=before: all(metadata(it) <= old for it, old in zip(survivors, before, strict=True)), name)
    world.mend()
    assert world.agree() == {}
    world.settle()


@pytest.mark.parametrize("mode", MODES)
def test_an_outage_with_ten_times_maxmemory_of_expiring_keys_ends_converged(regions, mode):  # noqa: F811
    world = regions(maxmemory=LIMIT, max_retained_log="1mb", active_expire_effort=10, **MODES[mode])
    absent = world.nodes[2].one(decode_responses=True)
    absent.execute_command("CONSISTENCY", "R", 1, "W", 1)
    world.nodes[0].one().mset({"deleted": 1, "renewed": "session"})
    survivors = begin_outage(world)
    # The survivors expire a key that the absent member renews later.
    survivors[0].ask("PEXPIRE", "renewed", 50)
    survivors[0].ask("DEL", "deleted")
    assert absent.expire("renewed", 3_600) and absent.expire("deleted", 3_600) and absent.set("own", "write")
    templates = [f"SET session:{{:032}} {VALUE} PX 100"]
    for first in range(0, 10 * LIMIT // len(VALUE), BATCH):
        until(lambda: all(it.info("memory")["used_memory"] < LIMIT * 0.7 for it in survivors), "room", DEADLINE_SECONDS)
        assert send_batches(survivors[0], templates, range(first, first + BATCH)) is None
    until(lambda: all(metadata(it) < 20_000 for it in survivors), "purged tombstones", DEADLINE_SECONDS)
    print(f"{first + BATCH} keys left {[metadata(it) for it in survivors]} bytes")
    assert "metadata-retained" not in trefoil("status", "--json", "-p", survivors[0].port).stdout
    for server in survivors:
        until(lambda it=server: it.one(socket_timeout=DEADLINE_SECONDS).save(), "a snapshot", DEADLINE_SECONDS)
    world.mend()
    wait_until_stable(*world.nodes)
    state = world.agree()
    assert sorted(state) == [b"marker", b"own", b"renewed"] and state[b"renewed"][0] == b"session"


def test_status_names_the_absent_member_when_metadata_fills_the_memory(regions):  # noqa: F811
    world = regions(maxmemory=LIMIT)
    first, _ = begin_outage(world)
    assert send_batches(first, [f"SET key:{{}} {VALUE}"], range(LIMIT // 100)).startswith("OOM")

    def alerts():
        found = json.loads(trefoil("status", "--json", "-p", first.port).stdout)["alerts"]
        return [it for it in found if it["cause"] in ("out-of-memory", "memory-low", "metadata-retained")]

    found = until(lambda: any(it["cause"] == "out-of-memory" for it in alerts()) and alerts(), "the refusal")
    for alert in found:
        assert "CRDT metadata are kept for unreachable replicas: ap" in alert["text"], alert
        assert "delete keys" not in alert["advice"], alert
