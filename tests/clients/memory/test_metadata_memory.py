"""CRDT metadata is counted, shown and bounded, and its memory is released.

All sizes follow from MAXMEMORY_MB. At 50, the outage test writes 1.8 million SET and DEL pairs and
the restart test loads 49 MB of data. Run with `-s` to see the measured memory.
"""

import os
import re

import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from conftest import free_port
from harness.clusters.leaderless import Replicas
from harness.processes.memory import DEADLINE_SECONDS, MB, metadata, peak_mb, send_batches, status_mb, wait_until_stable

pytestmark = pytest.mark.trefoil

LIMIT_MB = int(os.environ.get("MAXMEMORY_MB", "8"))
# Below about 13 MB, the link buffers would leave no margin. The executable's pages are not counted,
# because a debug build's are about twice as large. They take half of the manual's 30 MB.
RESIDENT_MB_MAX = 2 * max(LIMIT_MB, 13) + 15
OPTIONS = {"maxmemory": LIMIT_MB * MB, "threads": 2}
VALUE = "v" * 64


@pytest.fixture
def replicas(node):  # noqa: F811
    return lambda **options: Replicas(node, 3, {"r": 2, "w": 2, "ack_timeout": 60_000, **OPTIONS, **options}).nodes


def check_peaks(phase, *servers):
    peaks = [peak_mb(server) for server in servers]
    print(f"{phase}: peak {peaks} MB, now {[status_mb(server, 'VmRSS') for server in servers]} MB")
    assert max(peaks) < RESIDENT_MB_MAX, phase


def stop(absent, survivor):
    absent.kill()
    until(lambda: any(row["state"] != "streaming" for row in survivor.lag()), "a link that is down")


def restart(server):
    assert server.terminate() == 0
    server.restart()
    until(lambda: server.local().dbsize() >= 0, "the end of recovery", DEADLINE_SECONDS)


def test_keys_created_and_deleted_during_an_outage_cost_nothing(replicas):
    first, second, absent = nodes = replicas()
    first.ask("SET", "key:0", "deleted during the outage")
    wait_until_stable(*nodes)
    stop(absent, first)
    assert send_batches(first, [f"SET key:{{}} {VALUE}", "DEL key:{}"], range(36_000 * LIMIT_MB)) is None
    check_peaks("outage", first, second)
    restart(first)
    absent.restart()
    wait_until_stable(*nodes)
    check_peaks("restart and return", *nodes)
    assert [server.local().keys() for server in nodes] == [[b"marker"]] * 3
    assert [metadata(server) for server in nodes] == [0] * 3


def test_churn_in_collections_and_overwrites_do_not_accumulate(replicas):
    first, second, absent = replicas(maxmemory=MB)
    stop(absent, first)
    for add, remove in [
        ("HSET hash {} value", "HDEL hash {}"),
        ("SADD set {}", "SREM set {}"),
        ("ZADD zset 1 {}", "ZREM zset {}"),
        ("RPUSH queue {}", "LPOP queue"),
        ("HSET session:{} field value", "DEL session:{}"),
        ("INCR counter:{}", "DEL counter:{}"),
        ("SET string {}", "INCR counter"),
    ]:
        assert send_batches(first, [add], ["stays"]) is None
        assert send_batches(first, [add, remove], range(500 * LIMIT_MB)) is None
    until(lambda: max(metadata(first), metadata(second)) < 10_000, "compaction")


@pytest.mark.parametrize(
    "templates",
    [[f"SET key:{{}} {VALUE}"], ["SADD set " + " ".join(f"{{0}}:{at}" for at in range(10))]],
    ids=["strings", "members"],
)
def test_metadata_that_must_stay_refuses_writes_until_the_replica_returns(replicas, templates):
    first, second, absent = nodes = replicas()
    wait_until_stable(*nodes)
    stop(absent, first)
    error = send_batches(first, templates, range(20_000 * LIMIT_MB))
    assert re.match(r"OOM .* CRDT metadata .* unreachable replicas: n2\.", error or "")
    memory = first.info("memory")
    assert memory["used_memory"] == memory["used_memory_dataset"] + memory["used_memory_crdt_metadata"]
    assert memory["used_memory"] == pytest.approx(LIMIT_MB * MB, rel=0.02)
    until(lambda: second.one(socket_timeout=DEADLINE_SECONDS).save(), "a snapshot", DEADLINE_SECONDS)
    check_peaks("outage", first, second)
    restart(second)
    assert metadata(second) == pytest.approx(metadata(first), abs=MB)
    absent.restart()
    wait_until_stable(*nodes)
    check_peaks("restart and return", *nodes)
    assert len({(server.local().dbsize(), server.local().scard("set")) for server in nodes}) == 1
    assert [metadata(server) for server in nodes] == [0] * 3


def test_memory_is_released_after_an_outage(replicas):
    first, second, absent = nodes = replicas(maxmemory=0)
    wait_until_stable(*nodes)
    stop(absent, first)
    # Values and their metadata fall into the same allocator size class.
    assert send_batches(first, [f"SET key:{{}} {'v' * 1_100}"], range(50_000)) is None
    until(lambda: second.one(socket_timeout=DEADLINE_SECONDS).save(), "a snapshot", DEADLINE_SECONDS)
    restart(second)
    assert min(metadata(first), metadata(second)) > 50 * MB
    absent.restart()
    wait_until_stable(*nodes)
    data_mb = first.info("memory")["used_memory_dataset"] // MB
    # Unreleased metadata would add about 70 MB. Unreleased catch-up buffers would add 20 to 30 MB.
    try:
        until(lambda: all(status_mb(one, "RssAnon") < data_mb + 25 for one in nodes), "released memory")
    finally:
        print(f"heap for {data_mb} MB of data: {[status_mb(server, 'RssAnon') for server in nodes]} MB")


def test_a_replica_that_hangs_is_named(replicas):
    first, _, hung = nodes = replicas(repl_timeout=600)
    wait_until_stable(*nodes)

    def is_named_alone():
        error = send_batches(first, [f"SET key:{{}} {VALUE * 10}"], range(2_000 * LIMIT_MB))
        return re.match(r"OOM .* (lagging|unreachable) replicas: n2\.", error or "")

    with hung.frozen():
        # The other replica is named too, until it has caught up.
        until(is_named_alone, "an error that names the hung replica")
    wait_until_stable(*nodes)


def test_eviction_keeps_half_of_maxmemory_for_data(replicas):
    """Acknowledged stream entries leave metadata behind when they are deleted."""
    first, _, absent = nodes = replicas(maxmemory=2 * MB, maxmemory_policy="volatile-random")
    first.ask("XGROUP", "CREATE", "jobs", "group", 0, "MKSTREAM")
    assert send_batches(first, [f"SET key:{{}} {VALUE * 10} EX 3600"], range(4_000)) is None
    wait_until_stable(*nodes)
    assert first.info("memory")["used_memory_dataset"] > 1.9 * MB
    stop(absent, first)
    job = ["XADD jobs {}-1 a b", "XREADGROUP GROUP group me STREAMS jobs >", "XACK jobs group {}-1", "XDEL jobs {}-1"]
    error = send_batches(first, job, range(100_000))
    assert "unreachable replicas: n2" in (error or "")
    with pytest.raises(redis.ResponseError, match="unreachable replicas: n2"):
        first.client().pipeline().set("a", VALUE * 1_000).execute()
        first.client().pipeline().set("b", VALUE).execute()
    assert first.info("memory")["used_memory_dataset"] > 0.95 * MB


def test_a_full_region_restarts_within_the_bound(node):  # noqa: F811
    peers = {name: f"127.0.0.1:{free_port()}" for name in ("us", "eu")}
    options = {"regions": ",".join(f"{name}={peer}" for name, peer in peers.items()), **OPTIONS}
    us, eu = (node(region=name, peer=peer, **options) for name, peer in peers.items())
    follower = node(region="us", replicaof=f"127.0.0.1 {us.port}", **options)
    caught_up(us, follower)
    wait_until_stable(us, eu, follower)
    command = [f"SET key:{{:012}} {VALUE}"]
    assert send_batches(us, command, range(1_000)) is None
    keys = int(0.98 * LIMIT_MB * MB / us.info("memory")["used_memory_dataset"] * 1_000)
    assert send_batches(us, command, range(keys)) is None, "short-lived metadata refuses no write"
    loaded = max(peak_mb(server) for server in (us, eu, follower))
    for server in (us, eu, follower):
        restart(server)
    wait_until_stable(us, eu, follower)
    check_peaks(f"restart after a load that peaked at {loaded} MB", us, eu, follower)
    assert loaded < RESIDENT_MB_MAX
    assert [server.local().dbsize() for server in (us, eu, follower)] == [keys + 1] * 3
