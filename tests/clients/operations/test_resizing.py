"""Replacing a lost shard, capacity checks, and the smallest clusters."""

import random
import shutil
import subprocess

import pytest
from clusters import fill, node, until  # noqa: F401
from conftest import binary, free_port
from deployments import deploy
from harness.clusters.live_members import fleet, settle, trefoil  # noqa: F401
from harness.clusters.peer_network import members, node_id
from harness.clusters.sharded import error_of, forwarding, lose_shard, replace_shard, sharded  # noqa: F401
from harness.clusters.status_api import healthy, world  # noqa: F401
from harness.clusters.zones import in_zones, join, leads, settled
from harness.features.backups import archived, archiving, backup
from harness.workloads.loads import KeyLoad

pytestmark = pytest.mark.trefoil


def test_a_destroyed_shard_is_restored_from_its_backup_while_the_others_serve(sharded, tmp_path):
    cluster = sharded(3, 2, **archiving(tmp_path / "backups"))
    entry, tags = cluster.leader(0), [cluster.key_in(shard) for shard in range(3)]
    client = forwarding(entry)
    keys = [f"{{{tags[2]}}}:{at}" for at in range(500)]
    client.mset({key: key for key in keys})
    client.hset(f"{{{tags[2]}}}:hash", "field", "value")
    client.expire(f"{{{tags[2]}}}:hash", 10_000)
    archived(cluster.leader(2))
    assert "running" in replace_shard(cluster, 2, "--force", code=1)

    first = KeyLoad([cluster.leader(0)], reads_back=True, prefix=f"{{{tags[0]}}}")
    second = KeyLoad([cluster.leader(1)], reads_back=True, prefix=f"{{{tags[1]}}}")
    with first, second:
        for one in lose_shard(cluster, 2):
            shutil.rmtree(one.data)
        preview = replace_shard(cluster, 2, "--from", tmp_path / "backups", code=1)
        assert "The backup has 501 keys" in preview
        assert "no backups" in replace_shard(cluster, 2, "--from", tmp_path, "--force", code=1)
        heir = entry.ask("CLUSTER", "ADD-SHARD", 2)
        for _ in range(2):
            cluster.join(shard=heir)
        assert "Restored 501 keys" in replace_shard(cluster, 2, "--from", tmp_path / "backups", "--force")
        assert until(lambda: client.mget(keys)) == [key.encode() for key in keys]
        assert 0 < client.ttl(f"{{{tags[2]}}}:hash") <= 10_000
    for load in (first, second):
        assert load.errors == []
        load.assert_kept(load.nodes)
    until(lambda: trefoil("status", "-p", entry.port, code=None).startswith("HEALTHY"), "a healthy cluster")


def test_a_surviving_read_replica_is_saved_and_restored_where_it_fits(sharded, tmp_path):
    cluster = sharded(3, 1)
    heir, lost, key = cluster.leader(1), cluster.leader(2), cluster.key_in(2)
    replica = cluster.join(shard=2, member_kind="read-replica")
    lost.ask("SET", key, "x" * 5_000_000)
    until(lambda: replica.end() >= lost.end())
    lost.kill()
    until(lambda: "create --allow-stale" in replace_shard(cluster, 2, "--force", code=1), "a refusal")
    backup("create", "-p", replica.port, "--to", tmp_path / "saved", "--allow-stale")
    lose_shard(cluster, 2)

    heir.ask("CONFIG", "SET", "maxmemory", "4mb")
    words = [2, "--with", 1, "--from", tmp_path / "saved", "--force"]
    assert "would not fit" in replace_shard(cluster, *words, code=1)
    heir.ask("CONFIG", "SET", "maxmemory", "0")
    assert "Restored 1 keys" in replace_shard(cluster, *words)
    assert until(lambda: heir.ask("STRLEN", key)) == 5_000_000


def test_an_interrupted_replacement_keeps_the_slots_closed_and_leaves_no_keys(sharded):
    cluster = sharded(3, 1)
    heir, own, key = cluster.leader(1), cluster.key_in(1), cluster.key_in(2)
    heir.ask("SET", own, "kept")
    lose_shard(cluster, 2)
    heir.ask("CLUSTER", "REPLACE-SHARD", 2, "WITH", 1, "FORCE")
    until(lambda: heir.one(db=3).restore(key, 0, heir.one().dump(own)))
    for words in (["GET", key], ["SET", key, 1], ["MGET", key], ["EVAL", "return 1", 1, key]):
        assert "being restored" in error_of(heir.one(), *words)
    assert "replace-shard 2" in trefoil("status", "-p", heir.port, code=None)
    replace_shard(cluster, 2, "--force")
    assert until(lambda: heir.one(db=3).set(key, "new", nx=True))
    assert heir.ask("GET", own) == b"kept"


def test_the_nodes_of_a_replaced_shard_are_fenced(sharded):
    cluster = sharded(3, 1)
    key, client = cluster.key_in(2), forwarding(cluster.leader(0))
    client.set(key, "old")
    (old,) = lose_shard(cluster, 2)
    assert "All keys in these slots are lost" in replace_shard(cluster, 2, "--with", 1, "--force")
    assert until(lambda: client.set(key, "new", nx=True))
    old.becomes_ready = lambda: True
    old.start()
    assert old.process.wait(60) == 1
    old.start()
    assert old.process.wait(60) == 1
    assert client.get(key) == b"new"


def test_a_shard_is_not_removed_if_its_keys_would_not_fit(sharded):
    cluster = sharded(2, 1, maxmemory="48mb")
    with cluster.client() as client:
        for at in range(600):
            client.set(f"key:{at}", "x" * 100_000)
    port = cluster.nodes[0].port
    until(lambda: all(one.info("memory")["used_memory"] > 25 << 20 for one in cluster.nodes))
    refused = trefoil("cluster", "remove-shard", 1, "-p", port, code=1)
    assert "would not fit" in refused and "maxmemory is 48.0mb" in refused
    assert not any(row["draining"] for row in cluster.status()["shards"])
    cluster.nodes[0].ask("CONFIG", "SET", "maxmemory", "200mb")
    until(lambda: "would not fit" not in trefoil("cluster", "remove-shard", 1, "-p", port, code=None))
    assert cluster.nodes[0].ask("DBSIZE") == 600


def test_a_dry_run_predicts_that_a_rebalance_would_not_fit(sharded):
    cluster = sharded(2, 1)
    first = cluster.leader(0)
    with cluster.client() as client:
        for at in range(300):
            client.set(f"key:{at}", "x" * 100_000)
    first.ask("CLUSTER", "REBALANCE", "AUTO", "no")
    new = cluster.join(shard=first.ask("CLUSTER", "ADD-SHARD", 1), maxmemory="4mb")

    def rebalance(*words, code=0):
        return trefoil("cluster", "rebalance", *words, "-p", first.port, code=code)

    until(lambda: "would be refused" in rebalance("--dry-run"), "a predicted refusal")
    assert "maxmemory is 4.0mb" in rebalance("--dry-run")
    assert "maxmemory is 4.0mb" in rebalance(code=1)
    new.ask("CONFIG", "SET", "maxmemory", "0")
    until(lambda: "would be refused" not in rebalance("--dry-run"), "a plan that fits")
    assert new.ask("DBSIZE") == 0
    assert "The slots are balanced" in rebalance()


@pytest.mark.parametrize(("others", "kind"), [(1, "data"), (3, "data"), (1, "read-replica")])
def test_a_follower_is_admitted_only_with_room_for_the_data(world, others, kind):
    leader = in_zones(world, " " * others)[0]
    fill(leader, 100, size=100_000)
    new = join(world, "", maxmemory="4mb", member_kind=kind)
    until(lambda: "would not fit" in new.log_tail() and "maxmemory is 4.0mb" in new.log_tail(), "a refusal")
    assert len(members(leader)) == others
    new.ask("CONFIG", "SET", "maxmemory", "50mb")
    until(lambda: new.ask("DBSIZE") == 100, "the data")


def test_a_full_leader_admits_a_follower_with_the_same_limit(world):
    leader = join(world, "")
    fill(leader, 100, size=100_000)
    leader.ask("CONFIG", "SET", "maxmemory", "4mb")
    new = join(world, "", maxmemory="4mb")
    until(lambda: new.ask("DBSIZE") == 100, "the data")


def test_a_recovery_is_refused_if_the_data_would_not_fit(fleet):
    nodes = fleet.bootstrap("abcd", mode="leaderless", n=2, maxmemory="40mb")
    fill(nodes[0], 500, size=100_000)
    for one in nodes[2:]:
        one.kill()
    words = ["cluster", "remove", "--recover", "c", "d", "-p", nodes[0].port]
    until(lambda: "would not fit" in trefoil(*words, code=1), "a refusal")
    for one in nodes[:2]:
        one.ask("CONFIG", "SET", "maxmemory", "200mb")
    trefoil(*words)
    settle(nodes[:2])


def test_a_replacement_without_room_is_not_admitted(fleet):
    nodes = fleet.bootstrap("abc", mode="leaderless", n=2)
    fill(nodes[0], 100, size=100_000)
    nodes[2].kill()
    nodes[0].ask("MEMBER", "REPLACE", "c")
    words = ["server", "--port", 0, "--peer", f"127.0.0.1:{free_port()}", "--http", "off", "--maxmemory", "2mb"]
    words += ["--data-dir", fleet.folder / "small", "--join", nodes[0].options["peer"]]
    log = fleet.folder / "small.log"
    with log.open("w") as out, subprocess.Popen([binary(), *map(str, words)], stdout=out, stderr=out) as small:
        try:
            until(lambda: "would not fit" in log.read_text(), "a refusal")
        finally:
            small.kill()
    settle([*nodes[:2], fleet.start(via=nodes[0])])


def test_a_leaderless_node_is_not_removed_or_added_if_the_data_would_not_fit(fleet):
    nodes = fleet.bootstrap("abc", mode="leaderless", n=2, maxmemory="48mb")
    fill(nodes[0], 500, size=100_000)
    for words in (["cluster", "remove", "c"], ["keyspace", "alter", "default", "n=3"]):
        refused = trefoil(*words, "-p", nodes[0].port, code=1)
        assert "would not fit" in refused and "maxmemory is 48.0mb" in refused
    assert nodes[0].ask("SET", "k", "v")

    for one in nodes:
        one.ask("CONFIG", "SET", "maxmemory", "200mb")
    trefoil("cluster", "remove", "c", "-p", nodes[0].port)
    settle(nodes[:2])
    assert nodes[1].ask("SET", "k", "w")


@pytest.mark.parametrize("survivor", [0, 2])
def test_a_cluster_shrinks_from_three_nodes_to_one(world, survivor):
    nodes = in_zones(world, "   ")
    last = nodes[survivor]
    fill(last, 100)

    def remove(one):
        trefoil("cluster", "remove", node_id(one), "-p", last.port, code=None)
        return node_id(one) not in [row["node"] for row in members(last)]

    for one in nodes:
        if one is not last:
            assert one.terminate() == 0
            until(lambda one=one: remove(one))
            until(lambda: last.ask("SET", "probe", 1), "a write")
    for stop in (last.kill, last.terminate):
        stop()
        last.start()
        leads(last)
    assert (len(members(last)), last.ask("DBSIZE")) == (1, 101)
    healthy(last, 1)
    shutil.rmtree(nodes[1].data)
    nodes[1].options["join"] = f"127.0.0.1:{last.peer_port}"
    nodes[1].start()
    healthy(last, 2)


def test_either_node_of_a_pair_can_be_stopped_after_a_handover(world):
    nodes = in_zones(world, "  ")
    for at, (stopped, serving) in enumerate([nodes, nodes[::-1]]):
        trefoil("failover", "--to", node_id(serving), "-p", stopped.port)
        stopped.kill()
        fill(serving, 100, prefix=at)
        serving.kill()
        serving.start()
        leads(serving)
        stopped.start()
        settled(nodes)
    assert nodes[1].terminate() == 0
    nodes[1].start()
    settled(nodes)
    assert nodes[0].terminate() == 0
    leads(nodes[1])
    assert nodes[1].ask("DBSIZE") == 201


def test_shards_without_a_surviving_replica_need_no_room(fleet):
    nodes = fleet.bootstrap("abcdef", mode="leaderless", n=2, maxmemory="52mb")
    fill(nodes[0], 600, size=100_000)
    for one in nodes[2:]:
        one.kill()
    trefoil("cluster", "remove", "--recover", *"cdef", "-p", nodes[0].port)
    settle(nodes[:2])
    assert nodes[0].ask("SET", "k", "v")


def test_scripts_run_while_a_leaderless_cluster_shrinks_to_n_nodes(tmp_path):
    # The limit keeps every node from having all partitions. An election would lift it, so the key has its primary.
    script = ["EVAL", "return redis.call('INCR', KEYS[1])", 1, "x"]
    options = {"n": 3, "threads": 1, "move_bandwidth": 4096, "ack_timeout": 20_000}
    with deploy("sharded", tmp_path, **options) as world, world.nodes[1].one() as client:
        for number in range(300):
            client.set(f"k{number}", random.randbytes(20_000))
        assert client.execute_command(*script) == 1
        client.execute_command("MEMBER", "REMOVE", "n0")
        until(lambda: all(node.says("is leaving") for node in world.nodes), "the new member table")
        assert [client.execute_command(*script) for _ in range(3)] == [2, 3, 4]
