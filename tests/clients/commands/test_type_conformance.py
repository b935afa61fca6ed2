"""What every registered data type must survive. A new type needs no code here.

DEBUG TYPES lists the types, and DEBUG TYPE-SAMPLE draws their write commands. Keys are named `TYPE:NUMBER`.
"""

import pytest
import redis
from clusters import (
    caught_up,
    cluster,  # noqa: F401
    follows,
    node,  # noqa: F401
    pairs,
    until,
)
from harness.clients.messages import events_until_marker, listening
from harness.clusters import sharded as sharding
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.features.backups import archived, archiving, backup, restored
from harness.workloads.log_fillers import fill_until_the_log_is_gone
from harness.workloads.type_samples import attempt, plain, samples, type_of
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil

KEYS_PER_TYPE = 6
YEAR_2100_MS = 4_102_444_800_000


def event_classes(one):
    return pairs(plain(one.one()).execute_command("DEBUG", "TYPES"))


def keys_of(one):
    return [f"{name}:{at}" for name in event_classes(one) for at in range(KEYS_PER_TYPE)]


def write(client, keys, count=20):
    """Runs `count` samples on each key, and more until it exists."""
    client, done = plain(client), []
    for key in keys:
        done += [attempt(client, *words) for words in samples(client, key, count)]
        for words in samples(client, key, 200) if not client.execute_command("EXISTS", key) else []:
            if attempt(client, *words) and client.execute_command("EXISTS", key):
                break
        assert client.execute_command("TYPE", key).decode() == type_of(key)
    assert sum(done) > len(done) / 3, "most samples should succeed"


def populate(one):
    """Writes all keys, gives one of each type a deadline, and returns their names."""
    keys = keys_of(one)
    write(one.one(), keys)
    for key in keys[::KEYS_PER_TYPE]:
        assert one.ask("PEXPIREAT", key, YEAR_2100_MS)
    return keys


def stored(client, keys):
    """Everything that is stored of each key. Replicas and restarts must keep all of it."""
    return {key: (client.dump(key), client.pexpiretime(key)) for key in keys}


def visible(one, keys):
    """What clients see of each key. A copy must keep this, but may differ in bookkeeping."""
    client = plain(one.one())
    asked = (["TYPE"], ["PEXPIRETIME"], ["DEBUG", "DIGEST-VALUE"])
    return {key: [client.execute_command(*words, key) for words in asked] for key in keys}


def converged(nodes, keys):
    def agree():
        first, *others = [stored(one.local(), keys) for one in nodes]
        return all(other == first for other in others)

    until(agree, "equal replicas")


def test_the_registry_has_the_known_types(node):
    assert event_classes(node()).keys() >= {"stream", "document", "ReJSON-RL"}


@pytest.mark.parametrize("source", ["log", "snapshot", "snapshot and log"])
def test_recovery(node, source):
    one = node()
    keys = populate(one)
    if source != "log":
        assert one.ask("SAVE")
    if source == "snapshot and log":
        write(one.one(), keys)
    for _ in range(2):
        before = stored(one.one(), keys)
        one.kill()
        one.restart()
        assert stored(one.one(), keys) == before
        write(one.one(), keys, 5)


def test_a_follower_gets_values_by_log_and_by_full_sync(cluster):
    leader, follower = cluster(2, max_retained_log="1mb")
    keys = populate(leader)
    converged([leader, follower], keys)
    follower.kill()
    write(leader.one(), keys)
    fill_until_the_log_is_gone(leader, 60)
    follower.restart()
    write(leader.one(), keys, 5)
    until(lambda: follows(follower, leader), "a follower that has caught up")
    assert leader.info("stats")["sync_full"] >= 1
    converged([leader, follower], keys)
    write(follower.one(), keys, 5)
    caught_up(leader, follower)
    converged([leader, follower], keys)


def test_slot_moves(sharded):
    shards = sharded(1, 1)
    first = shards.nodes[0]
    keys = populate(first)
    before = stored(first.one(), keys)
    shards.add_shard()
    shards.rebalance()
    assert {type_of(key) for key in keys if shards.shard_of(key) == 1} == set(event_classes(first))
    assert stored(sharding.forwarding(first), keys) == before
    write(sharding.forwarding(first), keys, 5)
    before = stored(sharding.forwarding(first), keys)
    assert shards.ask("CLUSTER", "REMOVE-SHARD", 1) == b"OK"
    until(lambda: all(shards.shard_of(key) == 0 for key in keys), "all slots on the first shard")
    assert until(lambda: stored(first.one(), keys)) == before


def test_backup_and_restore(node, tmp_path):
    location = tmp_path / "backups"
    one = node(**archiving(location))
    keys = populate(one)
    backup("create", "-p", one.port, "--to", location)
    write(one.one(), keys)
    archived(one)
    with restored(tmp_path, location) as copy:
        assert visible(copy, keys) == visible(one, keys)
        write(copy.one(), keys, 5)


def test_dump_restore_copy_and_rename(node):
    one = node()
    keys, client = populate(one), one.one()
    before = visible(one, keys)
    for key in keys:
        payload, deadline = client.dump(key), max(client.pexpiretime(key), 0)
        assert client.restore(key, deadline, payload, replace=True, absttl=True)
        assert client.copy(key, "copy") and client.rename("copy", key)
        with pytest.raises(redis.ResponseError):
            client.restore("damaged", 0, payload[:-12] + payload[-10:])
    assert visible(one, keys) == before
    # A copy shares nothing with its original.
    for key in keys:
        assert client.copy(key, f"{key}:copy")
    write(one.one(), [f"{key}:copy" for key in keys], 5)
    assert visible(one, keys) == before


def test_rdb_export_and_import(node, tmp_path):
    source, target, file = node(), node(), tmp_path / "out.rdb"
    keys = populate(source)
    for words in (("export", file, "-p", source.port), ("import", file, "-p", target.port)):
        ran = trefoil(*words)
        assert ran.returncode == 0, ran.stderr
    folder = node.new_folder()
    (folder / "data").mkdir()
    file.rename(folder / "data" / "dump.rdb")
    for copy in (target, node(folder=folder)):
        assert visible(copy, keys) == visible(source, keys)
        write(copy.one(), keys, 5)


def test_a_deadline_outlives_writes_and_ends_the_key(node):
    one = node()
    keys, client = populate(one), one.one()
    for key in keys:
        assert client.pexpireat(key, YEAR_2100_MS)
        for words in samples(plain(one.one()), key, 10):
            attempt(client, *words)
            if not client.exists(key):
                break
            assert client.pexpiretime(key) == YEAR_2100_MS, words
        client.pexpire(key, 20)
    until(lambda: client.dbsize() == 0, "active expiry")
    write(one.one(), keys, 5)
    assert {client.ttl(key) for key in keys} == {-1}


def test_memory_is_counted_and_released(node):
    one = node()
    client = one.one()

    def used():
        return one.info("memory")["used_memory"]

    for name in event_classes(one):
        keys = [key for key in keys_of(one) if type_of(key) == name]
        # The first keys also allocate tables, which stay.
        write(one.one(), keys)
        client.delete(*keys)
        empty = used()
        write(one.one(), keys, 40)
        sizes = [client.memory_usage(key) for key in keys]
        assert all(size > len(client.dump(key)) / 2 for key, size in zip(keys, sizes, strict=True))
        assert used() - empty >= sum(sizes) / 2
        client.delete(*keys)
        until(lambda empty=empty: used() <= empty, f"the release of all memory of {name}")


def test_eviction_and_the_memory_limit(node):
    one = node()
    client = one.one()
    for name in event_classes(one):
        keys = [f"{name}:{at}" for at in range(60)]
        write(one.one(), keys, 5)
        limit = one.info("memory")["used_memory_dataset"] // 2
        client.config_set("maxmemory-policy", "noeviction", "maxmemory", limit)
        for words in samples(plain(one.one()), f"{name}:new", 50):
            attempt(client, *words)
        assert not client.exists(f"{name}:new") and client.dbsize() == len(keys)
        client.config_set("maxmemory-policy", "allkeys-lru")
        until(lambda limit=limit: client.set("pressure", 1) and one.info("memory")["used_memory"] <= limit + 1_000)
        assert 0 < client.exists(*keys) < len(keys)
        client.config_set("maxmemory", 0)
        client.flushall()


def test_keyspace_notifications_on_the_leader_and_a_follower(cluster):
    nodes = cluster(2)
    writer = nodes[0].one()
    for name, letter in event_classes(nodes[0]).items():
        key = f"{name}:0"
        for classes in (letter, "A", ""):
            with listening(nodes[0], classes) as here, listening(nodes[1], classes) as there:
                write(nodes[0].one(), [key])
                assert writer.delete(key)
                events = [event for event in events_until_marker(here, writer) if event[0] != "marker"]
                assert [event for event in events_until_marker(there, writer) if event[0] != "marker"] == events
            assert events[-1] == (key, "del") and {event[0] for event in events} == {key}
            assert any(event != "del" for _, event in events) == bool(classes)


@pytest.mark.parametrize("quorums", [{}, {"r": 1, "w": 1}], ids=["multi-leader", "leaderless"])
def test_convergence_after_a_partition(regions, quorums, tmp_path):
    location = tmp_path / "backups"
    world = regions(local=True, **quorums)
    keys = keys_of(world.nodes[0])
    # The other half is created concurrently.
    write(world.nodes[0].one(), keys[::2])
    converged(world.nodes, keys)
    world.sever(0)
    for one in world.nodes:
        write(one.one(), keys, 10)
    world.nodes[0].one().delete(*keys[::3])
    world.nodes[0].kill()
    world.nodes[0].restart()
    world.mend()
    converged(world.nodes, keys)
    for one in world.nodes:
        write(one.one(), keys, 5)
    converged(world.nodes, keys)
    # A backup of merged values can be restored to a node that does not merge.
    backup("create", "-p", world.nodes[0].port, "--to", location)
    with restored(tmp_path, location) as copy:
        assert visible(copy, keys) == visible(world.nodes[0], keys)
        write(copy.one(), keys, 5)
