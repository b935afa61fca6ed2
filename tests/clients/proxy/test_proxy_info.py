"""A proxy's INFO describes the cluster behind it, and it answers what monitoring agents ask."""

import pytest
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.clients.raw_client import Client
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.clusters.topologies import deployed

pytestmark = pytest.mark.trefoil

KEYS, VALUE_BYTES, MAXMEMORY = 200, 10_000, 1 << 30
# The commands of one scrape by redis_exporter, and those of the job queues' dashboards.
SCRAPE = [
    "CLIENT SETNAME redis_exporter",
    "CONFIG GET *",
    "INFO ALL",
    "LATENCY LATEST",
    "LATENCY HISTOGRAM",
    "SLOWLOG LEN",
    "SLOWLOG GET 1",
    "COMMANDLOG LEN slow",
    "CLIENT LIST",
    "MEMORY STATS",
    "LASTSAVE",
    "COMMAND COUNT",
    "TIME",
    "ROLE",
]


@pytest.fixture(params=["unsharded", "sharded", "leaderless", "partitioned"])
def nodes(request, sharded, tmp_path):
    if request.param.endswith("sharded"):
        yield sharded(*((1, 2) if request.param == "unsharded" else (2, 1)), shard_routing="forward").nodes
    else:
        with deployed(tmp_path, request.param, static=True) as members:
            yield members


def test_each_key_counts_once_also_during_an_outage(nodes, proxy):
    for one in nodes:
        one.ask("CONFIG", "SET", "maxmemory", MAXMEMORY, "maxmemory-policy", "volatile-lru")
    front = proxy(nodes, leader_wait=3_000, reported_redis_version="6.2.14")
    client = front.plain()
    assert all("6.2.14" in str(front.ask(*line.split())) for line in ("INFO server", "HELLO", "LOLWUT"))
    client.flushall()
    for at in range(KEYS):
        assert client.set(f"key:{at}", "x" * VALUE_BYTES, ex=None if at % 4 else 1_000) and client.get(f"key:{at}")
    Client(front, "SELECT 3", "SET other 1")
    keyspace = {
        "db0": {"keys": KEYS, "expires": KEYS // 4, "avg_ttl": 0},
        "db3": {"keys": 1, "expires": 0, "avg_ttl": 0},
    }

    def describes_cluster():
        info = front.info("everything")
        counts = (info.get("cmdstat_get", {}).get("calls"), info["keyspace_hits"])
        is_one_copy = 0.7 * KEYS * VALUE_BYTES < info.get("used_memory_dataset", 0) < 1.5 * KEYS * VALUE_BYTES
        return front.info("keyspace") == keyspace and counts == (KEYS, KEYS) and is_one_copy and info

    info = until(describes_cluster, "the cluster's figures")
    assert (info["maxmemory_policy"], info["rdb_last_bgsave_status"], info["loading"]) == ("volatile-lru", "ok", 0)
    assert info["maxmemory"] >= MAXMEMORY and info["total_commands_processed"] > 2 * KEYS
    for one in nodes:
        assert one.info("memory").keys() == front.info("memory").keys()
        assert one.info("stats").keys() == front.info("stats").keys()
    scraper = Client(front)
    assert [line for line in SCRAPE if scraper(line).startswith("-")] == []

    nodes[0].freeze()
    for one in nodes[1:]:
        one.kill()
    until(lambda: front.info("proxy")["proxy_data_age_ms"] > 1_000 and describes_cluster(), "the last figures")
    nodes[0].kill()
