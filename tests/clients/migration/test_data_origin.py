"""The answers to Cluster discovery follow the data's origin, and stay with the data (ADR 81)."""

import json
import shutil
import subprocess

import pytest
import redis
import tools
from clusters import caught_up, node, until  # noqa: F401
from conftest import free_port
from harness.clients.library_probes import (
    FINDINGS,
    NO_CLUSTER,
    assert_origin,
    assert_probes_find_a_standalone_server,
    findings,
)
from harness.clients.raw_client import Client
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.topologies import unpack
from harness.features.backups import backup, restored
from harness.features.migrations import PATIENT, migrate
from redis_servers import start_redis, trefoil  # noqa: F401
from tools import APPS

pytestmark = pytest.mark.trefoil


def run(*words):
    ran = trefoil(*words)
    assert ran.returncode == 0 and "note:" not in ran.stderr, ran.stdout + ran.stderr


def test_data_from_a_standalone_server_stays_standalone(node, start_redis, tmp_path):
    source, leader = start_redis(), node()
    assert_origin("native", leader)
    client = Client(leader, "SELECT 1")
    assert client("CLUSTER SLOTS") == NO_CLUSTER and client("SENTINEL MASTERS").startswith("*1 ")
    source.ask("SET", "key", "value")
    leader.follow(source)
    until(lambda: leader.info().get("source_state") == "streaming", "a link")
    assert_origin("standalone", leader)
    # A later full sync keeps an operator's choice.
    Client(leader, "MIGRATION ORIGIN cluster")
    leader.follow(other := start_redis())
    other.ask("MSET", "key", "value", "other", 1)
    until(lambda: leader.ask("EXISTS", "other"), "a second sync")
    assert_origin("cluster", leader)
    Client(leader, "MIGRATION ORIGIN standalone")
    leader.lead()
    caught_up(leader, follower := node(join=f"127.0.0.1:{leader.peer_port}"))
    assert_origin("standalone", leader, follower)
    assert findings(source) == FINDINGS["standalone"]
    assert_probes_find_a_standalone_server(follower)
    with redis.RedisCluster("127.0.0.1", follower.port) as cluster:
        assert cluster.get("key") == b"value"
    assert redis.Sentinel([("127.0.0.1", follower.port)]).master_for("mymaster").get("key") == b"value"
    script = ["node", APPS / "cluster_client.js", str(follower.port)]
    assert json.loads(subprocess.check_output(script, env=tools.node_environment(), timeout=60))["matches"]
    for name, value, default in (("emulate-topology", "yes", "auto"), ("follower-writes", "moved", "forward")):
        follower.ask("CONFIG", "SET", name, value)
        assert findings(follower) == FINDINGS["cluster"]
        follower.ask("CONFIG", "SET", name, default)

    run("cluster", "members", "-p", follower.port)
    backup("create", "-p", leader.port, "--to", tmp_path / "backups")
    with restored(tmp_path, tmp_path / "backups") as copy:
        assert_origin("standalone", copy)


def test_files_give_their_origin_to_an_empty_store(node, proxy, start_redis, tmp_path):
    plain, cluster = start_redis(), start_redis(cluster_enabled="yes", cluster_port=free_port())
    cluster.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for name, source in (("standalone", plain), ("cluster", cluster)):
        assert until(lambda source=source: source.ask("SET", "key", "value")) and source.ask("SAVE")
        shutil.copy(source.data / "dump.rdb", tmp_path / name)
    shutil.copytree(plain.data, (folder := node.new_folder()) / "data")
    one = node(folder=folder)
    assert_origin("standalone", one)
    front = proxy([one])
    run("export", tmp_path / "exported", "-p", one.port)
    assert Client(one)("MOVE key 15") == ":1"
    run("import", tmp_path / "cluster", "-p", one.port)
    assert_origin("standalone", one)
    for file, origin in (("cluster", "cluster"), ("exported", "cluster"), ("standalone", "standalone")):
        one.ask("FLUSHALL")
        run("import", tmp_path / file, "-p", front.port)
        assert_origin(origin, one)
        assert findings(front) == FINDINGS["standalone"]
    assert "must be native" in Client(one)("MIGRATION ORIGIN other")
    Client(front, "MIGRATION ORIGIN NATIVE")
    assert_origin("native", one)


def test_data_of_an_earlier_release_keeps_its_answers_wherever_it_goes(node, tmp_path):
    (tmp_path / "old").mkdir()
    old = node(folder=unpack(tmp_path / "old", "alone").folders[0])
    caught_up(old, follower := node(replicaof=f"127.0.0.1 {old.port}"))
    assert_origin("cluster", old, follower)
    assert follower.terminate() == 0
    run("convert", "--data-dir", follower.data, "--to", (folder := node.new_folder()) / "data", "--region", "us")
    region, target = node(folder=folder), node()
    migrate([region], [target], "--cutover", *PATIENT)
    assert_origin("cluster", region, target)

    # A stored origin outranks the one that the old cluster id implies.
    old.alter(acks="async")
    Client(old, "MIGRATION ORIGIN standalone")
    backup("create", "-p", old.port, "--to", tmp_path / "backups")
    with restored(tmp_path, tmp_path / "backups") as copy:
        assert_origin("standalone", copy)
