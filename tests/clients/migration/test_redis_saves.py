"""Backup jobs that were written for Redis: BGSAVE, wait for LASTSAVE, and copy dump.rdb."""

import shutil
import time

import pytest
import redis
from clusters import Node, caught_up, cluster, fill, node, until
from conftest import command_line, free_port
from harness.clusters.sharded import forwarding, sharded
from harness.reference.redis_clusters import keys_on
from redis_servers import assert_same_data, data_of, populate, start_redis, trefoil, writing

__all__ = ["cluster", "node", "sharded", "start_redis"]
pytestmark = pytest.mark.trefoil


@pytest.fixture
def take_over(tmp_path):
    """Starts Trefoil on a copy of a server's directory."""
    nodes = []

    def start(source):
        source.ask("SAVE")
        shutil.copytree(source.data, tmp_path / "data")
        nodes.append(Node(tmp_path, {}))
        return nodes[0]

    yield start
    for server in nodes:
        server.kill()


def backup_job(server):
    before = server.ask("LASTSAVE")
    until(lambda: time.time() > before.timestamp() + 1, "another second")
    server.ask("BGSAVE")
    until(lambda: server.ask("LASTSAVE") != before, "a finished save")
    return server.data / "dump.rdb"


@pytest.mark.parametrize("kind", ["valkey", "redis8"])
def test_the_job_gets_current_data_and_the_original_is_kept(kind, start_redis, take_over):
    source = start_redis(kind)
    populate(source)
    server = take_over(source)
    for day in range(2):
        server.ask("SET", "day", day)
        assert_same_data(server, start_redis(kind, rdb=backup_job(server)))
        assert server.says("no data was loaded from") == (day == 1)
        server.terminate()
        server.restart()
    assert server.files("dump") == ["dump.rdb", "dump.rdb.original"]
    assert (server.data / "dump.rdb.original").read_bytes() == (source.data / "dump.rdb").read_bytes()


def test_a_node_that_lost_its_data_does_not_load_the_original_again(start_redis, take_over):
    source = start_redis("valkey")
    source.ask("SET", "outdated", 1)
    server = take_over(source)
    server.ask("DEL", "outdated")
    server.kill()
    for path in [*server.data.glob("snap-*"), *server.data.glob("wal-*")]:
        path.unlink()
    # The node logs the data's origin, and its downtime shortly after its first write.
    output = trefoil("log", "repair", "--data-dir", server.data).stdout
    assert "lost records 1 to 3\n" in output or "lost records 1 to 4\n" in output, output
    server.restart()
    assert (server.files("dump"), server.ask("DBSIZE")) == (["dump.rdb"], 0)


def test_a_follower_saves_a_point_in_time_under_writes(start_redis, node):
    leader, follower, keys = node(), node(dbfilename="dump.rdb"), [b"key:%d" % at for at in range(40)]
    fill(leader, 10_000)
    follower.follow(leader)
    with writing(leader, lambda _: [[b"MULTI"], *([b"APPEND", key, b"x"] for key in keys), [b"EXEC"]] * 10) as wait:
        wait()
        caught_up(leader, follower)
        follower.ask("SAVE")
    copy = start_redis(rdb=follower.data / "dump.rdb")
    assert copy.ask("DBSIZE") == leader.ask("DBSIZE")
    assert len(set(copy.ask("MGET", *keys))) == 1


def test_a_follower_saves_only_committed_writes(start_redis, cluster):
    leader, follower, other = cluster(3, acks="sync", dbfilename="dump.rdb")
    leader.ask("SET", "committed", 1)
    caught_up(leader, follower)
    other.freeze()
    last, client = follower.info("persistence")["log_durable_lsn"], leader.one()
    client.connection.send_command("SET", "pending", 1)
    until(lambda: follower.info("persistence")["log_durable_lsn"] > last, "a replicated write")
    follower.ask("SAVE")
    assert start_redis(rdb=follower.data / "dump.rdb").ask("KEYS", "*") == [b"committed"]

    # Recovery applies the whole log, and only a leader can tell how much of it is committed.
    leader.kill()
    follower.kill()
    follower.restart()
    with pytest.raises(redis.ResponseError):
        follower.ask("SAVE")
    assert follower.says("has not caught up")


def test_each_shard_saves_its_own_keys(start_redis, sharded):
    cluster = sharded(2, 1, save_rdb="valkey")
    forwarding(cluster.nodes[0]).mset({f"key:{at}": at for at in range(200)})
    for server in cluster.nodes:
        server.ask("SAVE")
        assert keys_on([start_redis(rdb=server.data / "dump.rdb")]) == keys_on([server]) != {}


def test_save_points_write_the_file_only_where_it_is_wanted(node):
    plain, off = node(), node(dbfilename="dump.rdb", save_rdb="no")
    saving = node(dbfilename="dump.rdb", save="1 1")
    saving.ask("SET", "key", 1)
    until(lambda: trefoil("import", "--check", saving.data / "dump.rdb").stdout.startswith("found 1 keys"))
    for server in (plain, off):
        server.ask("SAVE")
        assert server.files("dump") == []


def test_a_save_that_cannot_write_the_file_fails(node):
    server = node(dbfilename="dump.rdb")
    before, identity = server.ask("LASTSAVE"), (server.data / "node.id").read_bytes()
    (server.data / "notes.rdb").write_text("not an RDB")
    for name in ["../outside.rdb", "node.id", "import.incomplete", "notes.rdb"]:
        server.ask("CONFIG", "SET", "dbfilename", name)
        with pytest.raises(redis.ResponseError, match="see the server log"):
            server.ask("SAVE")
    assert (server.data / "notes.rdb").read_text() == "not an RDB" and not (server.folder / "outside.rdb").exists()
    assert (server.data / "node.id").read_bytes() == identity
    assert (server.ask("LASTSAVE"), server.info("persistence")["rdb_last_bgsave_status"]) == (before, "err")
    assert "RDB file is outdated" in trefoil("status", "-p", server.port).stdout
    server.ask("CONFIG", "SET", "dbfilename", "other.rdb")
    server.ask("SAVE")
    assert server.files("other") == ["other.rdb"] and trefoil("status", "-p", server.port).returncode == 0


def test_a_node_that_cannot_write_the_file_refuses_the_setting(tmp_path):
    options = {"peer": "off", "save_rdb": "redis", "dbfilename": "sub/dump.rdb"}
    ran = trefoil(*command_line(free_port(), tmp_path / "data", options)[1:])
    assert ran.returncode == 1 and "dbfilename must be a file name" in ran.stderr


def test_a_rewritten_dbfilename_cannot_create_one_of_the_nodes_files(node):
    # CONFIG SET and CONFIG REWRITE lead to such a start. This file marks the data as incomplete.
    server = node(dbfilename="import.incomplete")
    server.ask("SET", "key", 1)
    assert server.ask("SAVE") and server.says("dbfilename must end in .rdb")
    for setting in [("dir", str(server.folder)), ("save-rdb", "redis")]:
        with pytest.raises(redis.ResponseError):
            server.ask("CONFIG", "SET", *setting)
    server.terminate()
    server.restart()
    assert (server.ask("GET", "key"), server.files("import")) == (b"1", [])


def test_shutdown_save_replaces_an_rdb_with_any_name(start_redis, node):
    server = node(dbfilename="redis.db")
    source = start_redis()
    source.ask("SAVE")
    server.terminate()
    shutil.copy(source.data / "dump.rdb", server.data / "redis.db")
    server.restart()
    populate(server)
    expected = data_of(server)
    server.one().shutdown(save=True)
    assert server.process.wait(timeout=60) == 0
    assert data_of(start_redis(rdb=server.data / "redis.db")) == expected
    assert server.files("redis") == ["redis.db", "redis.db.original"]
