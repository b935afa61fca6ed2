"""MEMORY STATS, and the INFO fields that monitoring tools read."""

import pytest
import redis
from clusters import until
from harness.reference.valkey import valkey

pytestmark = pytest.mark.trefoil
__all__ = ["valkey"]

MONITORED = {
    "server": "redis_git_sha1 redis_git_dirty redis_build_id io_threads_active",
    "memory": "used_memory_overhead used_memory_startup used_memory_dataset_perc used_memory_lua mem_clients_normal"
    " mem_replication_backlog active_defrag_running lazyfree_pending_objects lazyfreed_objects",
    "persistence": "rdb_saves aof_last_rewrite_time_sec aof_current_rewrite_time_sec",
    "stats": "migrate_cached_sockets",
}


@pytest.mark.parametrize("section", MONITORED)
def test_monitored_fields_are_in_valkeys_sections(server, valkey, section):
    for port in (server.port, valkey):
        with redis.Redis(port=port) as client:
            assert set(MONITORED[section].split()) <= client.info(section).keys()


def test_memory_stats_has_valkeys_types_and_agrees_with_info(client, valkey, protocol):
    with redis.Redis(port=valkey, protocol=protocol) as other:
        for each in (client, other):
            each.set("a", "x" * 100_000)
            each.set("b", "x", ex=1_000)
        ours, theirs = client.memory_stats(), other.memory_stats()
    assert {name: type(ours[name]) for name in ours} == {name: type(theirs[name]) for name in ours}
    assert ours["keys.count"] == 2
    assert ours["total.allocated"] == client.info("memory")["used_memory"] > 100_000
    assert ours["dataset.bytes"] == client.memory_usage("a") + client.memory_usage("b") + sum(ours["db.0"].values())


def test_lazily_freed_collections_and_snapshots_are_counted(start_server):
    client = start_server().client()
    client.rpush("large", *["x" * 1_000] * 200)
    client.rpush("small", "x")
    client.unlink("large", "small")
    until(lambda: client.info()["lazyfreed_objects"] == 1, "the lazy free")
    assert client.info()["lazyfree_pending_objects"] == 0
    client.config_resetstat()
    assert (client.info()["lazyfreed_objects"], client.info()["rdb_saves"]) == (0, 0)
    client.save()
    assert client.info()["rdb_saves"] == 1
