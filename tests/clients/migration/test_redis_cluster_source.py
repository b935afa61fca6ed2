"""Migrations from a real Valkey or Redis Cluster, into clusters with and without shards."""

import contextlib
import json
import subprocess

import pytest
import redis
from clusters import node, until
from conftest import free_port
from harness.clusters.sharded import forwarding, sharded
from harness.reference.redis_clusters import SourceCluster, assert_copied, keys_on
from redis.crc import key_slot
from redis_servers import LIBRARY, deployed, start_redis, trefoil

__all__ = ["node", "sharded", "start_redis"]
pytestmark = pytest.mark.trefoil


def sources_in_status(server):
    status = json.loads(trefoil("status", "--json", "-p", server.port).stdout or "{}")
    return [group["redis-source"] or {} for group in status.get("groups", [])]


def await_no_lag(source, leaders):
    """Waits until each leader has committed everything that its primaries have written."""
    offsets = {f"127.0.0.1:{it.port}": it.info()["master_repl_offset"] for it in source.primaries}

    def is_current(leader):
        info = leader.info()
        links = [info[f"source_primary{at}"] for at in range(info.get("source_primaries", 0))]
        is_reached = all(link["offset"] >= offsets.get(link["address"], 1 << 62) for link in links)
        return links and is_reached and info["source_lag_bytes"] == 0

    for leader in leaders:
        until(lambda leader=leader: is_current(leader), f"no lag\n{leader.log_tail()}\n")


def cut_over(leader):
    # Another shard's state takes a moment to arrive, and until then the command is refused.
    assert until(lambda: leader.ask("REPLICAOF", "NO", "ONE"), "a cutover") == b"OK"


def full_syncs(source):
    return [primary.info("stats")["sync_full"] for primary in source.primaries]


def test_three_shards_move_into_two_under_continuous_writes(start_redis, sharded):
    source, target = SourceCluster(start_redis), sharded(2, 1)
    leaders = [target.leader(0), target.leader(1)]
    source.write(0, 2000)
    for shard, leader in enumerate(leaders):
        leader.ask("SET", target.key_in(shard, "own"), 1)
    with source.writing() as wait:
        leaders[1].follow(source.primaries[0])
        until(lambda: [it.get("state") for it in sources_in_status(leaders[0])] == ["streaming"] * 2, "two shards")
        wait()
        for shard, leader in enumerate(leaders):
            with pytest.raises(redis.ReadOnlyError):
                leader.ask("SET", target.key_in(shard), 1)
        leaders[0].terminate()
        wait()
        leaders[0].restart()
        until(lambda: leaders[0].info().get("source_state") == "streaming", "links after a restart")
        wait()
    for primary in source.primaries:
        primary.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    await_no_lag(source, leaders)
    assert "shard 1: 127.0.0.1" in trefoil("status", "-p", leaders[0].port).stdout
    cut_over(leaders[0])

    expected = keys_on(source.primaries)
    assert len(expected) > 2000 and keys_on(leaders) == expected
    assert full_syncs(source) == [1, 2, 1], "a shard reads only the primaries of its slots, and resumes"
    for shard, leader in enumerate(leaders):
        assert leader.ask("FCALL", "answer", 0) == 42
        assert leader.ask("INCR", target.key_in(shard, "after")) == 1
        assert trefoil("import", "--check", *leader.data.glob("replaced-*.rdb")).stdout.startswith("found 1 keys")
    until(lambda: not any(primary.info()["connected_slaves"] for primary in source.primaries), "closed links")


@pytest.mark.parametrize("kind", ["valkey", "redis7", "redis8"])
def test_one_node_copies_all_primaries_and_flushes_only_one(kind, start_redis, node):
    source = SourceCluster(start_redis, kind)
    source.write(0, 500)
    target = node(replicaof=f"127.0.0.1 {source.primaries[2].port}")
    with source.writing() as wait:
        until(lambda: target.info().get("source_primaries") == 3 and target.info().get("source_state") == "streaming")
        source.primaries[1].ask("FLUSHALL")
        wait()
        source.primaries[0].one().pipeline().set("{b}gone", 1).flushdb().set("{b}kept", 1).execute()
    source.primaries[1].ask("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(7))
    await_no_lag(source, [target])
    cut_over(target)
    assert keys_on([target]) == keys_on(source.primaries)
    assert (target.ask("FCALL", "answer", 0), target.ask("INCR", "{b}kept"), full_syncs(source)) == (7, 2, [1] * 3)


def test_both_sides_fail_over_and_the_named_node_is_gone(start_redis, sharded):
    source, target = SourceCluster(start_redis), sharded(1, 3)
    first, leader = source.primaries[0], target.leader(0)
    replica = source.add_replica(first)
    with source.writing() as wait:
        leader.follow(first)
        until(lambda: leader.info().get("source_state") == "streaming")
        wait()
    source.fail_over(first, replica)
    with source.writing() as wait:
        until(lambda: f":{replica.port}" in str(leader.info()) and leader.info().get("source_state") == "streaming")
        wait()
        leader.kill()
        successor = target.leader(0)
        until(lambda: successor.info().get("source_state") == "streaming", "links on the next leader")
        wait()
    await_no_lag(source, [successor])
    cut_over(successor)
    assert keys_on([successor]) == keys_on(source.primaries)


def test_no_cutover_while_the_source_moves_a_slot(start_redis, sharded):
    source, target = SourceCluster(start_redis), sharded(2, 1)
    leaders, slot = [target.leader(0), target.leader(1)], key_slot(b"b")
    old, new = source.owners[slot], source.primaries[2]
    source.write(0, 300)
    old.ask("MSET", "{b}1", 1, "{b}2", 2)
    leaders[0].follow(old)
    await_no_lag(source, leaders)

    new.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", old.ask("CLUSTER", "MYID"))
    old.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", new.ask("CLUSTER", "MYID"))
    old.ask("MIGRATE", "127.0.0.1", new.port, "", 0, 5000, "KEYS", *old.ask("CLUSTER", "GETKEYSINSLOT", slot, 100))
    until(lambda: all(leader.says("it is moving slots") for leader in leaders))
    assert trefoil("status", "-p", leaders[0].port).returncode == 1
    with pytest.raises(redis.ResponseError, match="is not current"):
        leaders[0].lead()

    for server in (new, old, source.primaries[1]):
        server.ask("CLUSTER", "SETSLOT", slot, "NODE", new.ask("CLUSTER", "MYID"))
    new.ask("INCR", "{b}2")
    assert_copied(source, leaders)
    await_no_lag(source, leaders)
    cut_over(leaders[1])
    assert forwarding(leaders[0]).mget("{b}1", "{b}2") == [b"1", b"3"]


def test_an_atomic_slot_migration_and_several_databases(start_redis, node):
    source, target = SourceCluster(start_redis, cluster_databases=4), node()
    old, new = source.primaries[:2]
    source.write(0, 500)
    old.one(db=3).set("{b}", "other database")
    target.follow(old)
    await_no_lag(source, [target])
    old.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1000, 4000, "NODE", new.ask("CLUSTER", "MYID"))
    until(lambda: new.one(db=3).get("{b}") and not old.one(db=3).dbsize(), "moved slots")
    assert_copied(source, [target])
    until(lambda: keys_on([target], db=3) == keys_on(source.primaries, db=3))
    assert target.info("cluster")["cluster_data_origin"] == "cluster"


def test_the_target_rebalances_while_it_follows(start_redis, sharded):
    source, target = SourceCluster(start_redis), sharded(2, 1)
    source.write(0, 500)
    target.leader(0).follow(source.primaries[0])
    await_no_lag(source, [target.leader(0), target.leader(1)])
    with source.writing() as wait:
        target.ask("CLUSTER", "REMOVE-SHARD", 1)
        leader = target.nodes[0]
        until(lambda: [row["slots"] for row in target.status(leader)["shards"]] == ["0-16383"], "one shard")
        wait()
    assert_copied(source, [leader])
    await_no_lag(source, [leader])
    cut_over(leader)


def test_a_primary_that_cannot_be_copied_blocks_the_cutover(start_redis, sharded):
    source, target = SourceCluster(start_redis, "redis8"), sharded(2, 1)
    leader, other = target.leader(0), target.leader(1)
    source.write(0, 100)
    source.ask("VADD", target.key_in(1), "VALUES", 1, 1, "element")
    leader.follow(source.primaries[0])
    until(lambda: leader.info().get("source_state") == "streaming" and other.info().get("source_state") == "stopped")
    assert "module data" in trefoil("status", "-p", leader.port).stdout
    with pytest.raises(redis.ResponseError, match=r"slots \d.* is not current.*cutover-allow-incomplete"):
        leader.lead()
    leader.ask("CONFIG", "SET", "cutover-allow-incomplete", "yes")
    leader.lead()
    assert other.ask("INCR", target.key_in(1)) == 1


def test_a_part_of_a_cluster_is_never_copied_silently(start_redis, node, sharded, tmp_path):
    source = SourceCluster(start_redis)
    source.write(0, 100)
    source.primaries[0].ask("ACL", "SETUSER", "mover", "on", ">secret", "+psync", "+replconf")
    limited = node(source_user="mover", source_auth="secret")
    with deployed(tmp_path, "leaderless") as (merging, *_):
        for target, reason in [(limited, "it refused CLUSTER NODES"), (merging, "only single-leader mode")]:
            target.ask("SET", "own", 1)
            target.follow(source.primaries[0])
            until(lambda target=target, reason=reason: reason in str(target.info().get("source_error")), reason)
            assert target.ask("GET", "own") == b"1"
    with pytest.raises(redis.ResponseError, match="can follow only a Redis Cluster"):
        sharded(2, 1).leader(0).follow(start_redis())


def test_the_files_of_all_primaries_import_with_the_same_functions(start_redis, sharded):
    source, target = SourceCluster(start_redis), sharded(2, 1)
    source.write(0, 500)
    for primary in source.primaries:
        primary.ask("SAVE")
        imported = trefoil("import", primary.data / "dump.rdb", "-p", target.nodes[0].port)
        assert imported.returncode == 0, imported.stderr
    assert keys_on(target.nodes) == keys_on(source.primaries)
    with contextlib.closing(source.primaries[0].one()) as client:
        client.flushall()
        client.function_load(LIBRARY.format(7), replace=True)
        client.save()
    conflict = trefoil("import", source.primaries[0].data / "dump.rdb", "-p", target.nodes[0].port)
    assert conflict.returncode == 1 and "already exists" in conflict.stderr


def test_a_sharded_cluster_with_followers_and_a_password_for_the_source(start_redis, sharded):
    source, target = SourceCluster(start_redis, requirepass="secret"), sharded(2, 2)
    leaders = [target.leader(0), target.leader(1)]
    source.write(0, 300)
    with pytest.raises(redis.ResponseError, match="needs a login"):
        leaders[0].follow(source.primaries[0])
    for member in target.nodes:
        member.ask("CONFIG", "SET", "source-auth", "secret")
    with source.writing() as wait:
        leaders[0].follow(source.primaries[0])
        until(lambda: leaders[1].info().get("source_state") == "streaming")
        successor = target.follower(1)
        leaders[1].ask("FAILOVER")
        until(lambda: successor.info().get("source_state") == "streaming", "links on the next leader")
        wait()
    await_no_lag(source, [leaders[0], successor])
    cut_over(successor)
    assert keys_on([leaders[0], successor]) == keys_on(source.primaries)
    assert forwarding(leaders[1]).incr(target.key_in(0)) == 1


@pytest.mark.parametrize("repeated_on", ["the same leader", "its successor", "the other shard"])
def test_a_shard_confirms_only_a_committed_cutover(start_redis, sharded, repeated_on):
    source, target = SourceCluster(start_redis), sharded(2, 2, acks="sync")
    leaders = [target.leader(0), target.leader(1)]
    source.write(0, 100)
    leaders[0].follow(source.primaries[0])
    await_no_lag(source, leaders)
    follower = next(it for it in target.nodes if it.info().get("master_port") == leaders[1].port)
    follower.freeze()

    def reply():
        try:
            return str(leaders[0].one(socket_timeout=60).execute_command("REPLICAOF", "NO", "ONE"))
        except redis.ResponseError as error:
            return "is not current" not in str(error) and str(error)

    assert "shard 1 has not confirmed" in until(reply, "a cutover that begins")
    if repeated_on == "its successor":
        old = leaders[0]
        leaders[0] = next(it for it in target.nodes if it is not follower and it.info().get("master_port") == old.port)
        until(lambda: old.ask("FAILOVER"), "a handover")
        until(lambda: leaders[0].info()["role"] == "master", "a successor")
    if repeated_on != "the other shard":
        assert "shard 1 has not confirmed" in reply()
    follower.thaw()
    cut_over(leaders[repeated_on == "the other shard"])
    assert_copied(source, leaders)


@pytest.mark.needs("openssl")
def test_a_cluster_is_followed_with_mutual_tls(start_redis, node, tmp_path):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    extensions = " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run([*(request + extensions).split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
    tls = {"tls_cert_file": cert, "tls_key_file": key, "tls_ca_cert_file": cert, "tls_replication": "yes"}

    def start(kind, **options):
        return start_redis(kind, tls_port=free_port(), tls_cluster="yes", **tls, **options)

    source, target = SourceCluster(start, "redis7"), node(**tls)
    source.write(0, 100)
    target.ask("REPLICAOF", "127.0.0.1", source.primaries[0].options["tls_port"])
    assert_copied(source, [target])
    cut_over(target)
