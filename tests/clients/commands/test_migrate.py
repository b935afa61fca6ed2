"""MIGRATE moves keys between servers without blocking other clients or losing their writes."""

import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, cluster, node, same_contents, until
from harness.clusters.leaderless import replicas
from harness.reference.side_by_side import both, words
from harness.reference.valkey import valkey
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["both", "cluster", "node", "replicas", "valkey"]

HOST = "127.0.0.1"
TIMEOUT_MS = 20_000


def migrate(source, port, *options, key="k", db=0, timeout=TIMEOUT_MS):
    with RawConnection(source.port) as connection:
        return connection.ask([words(["MIGRATE", HOST, port, key, db, timeout, *options])])[0].decode().strip()


@contextlib.contextmanager
def stalled_migration(source, target, *options):
    """Holds a MIGRATE of the key "k" between its snapshot and the target's acknowledgement."""
    target.ask("CLIENT", "PAUSE", TIMEOUT_MS, "WRITE")
    with ThreadPoolExecutor(1) as pool:
        reply = pool.submit(migrate, source, target.port, *options)
        until(lambda: target.info("clients")["blocked_clients"], "a RESTORE at the target")
        try:
            yield reply
        finally:
            target.ask("CLIENT", "UNPAUSE")


def test_keys_move_to_valkey_and_back(server, client, valkey):
    client.set("string", "x" * 100_000, ex=1_000)
    client.rpush("list", *range(3_000))
    client.hset("hash", "f", "v")
    client.sadd("set", "a")
    client.geoadd("geo", [1, 2, "a"])
    client.pfadd("hll", "a")
    client.mset({f"k{n}": n for n in range(1_100)})
    dumps = {key: client.dump(key) for key in client.keys()}
    assert migrate(server, valkey, "KEYS", *dumps, "missing", "set", key="", db=3) == "+OK"
    assert client.dbsize() == 0
    with redis.Redis(port=valkey, db=3) as target:
        target.migrate(HOST, server.port, list(dumps), 0, TIMEOUT_MS)
    assert {key: client.dump(key) for key in client.keys()} == dumps
    assert 0 < client.ttl("string") <= 1_000
    assert client.ttl("list") == -1


def test_arguments_are_checked_as_in_valkey(both, server):
    start = ["MIGRATE", HOST, server.port]
    for rest in ["k 0 0", "k x 0", "k 0 x", "k 0 0 AUTH", "k 0 0 AUTH2 a", "k 0 0 KEYS a", "k 0 0 WHAT", "k 0"]:
        both.check([*start, *rest.split()])
    for rest in [["k", 0, 0], ["", 0, 0, "AUTH", "KEYS", "KEYS", "a", "KEYS"]]:
        both.check([*start, *rest], ["COMMAND", "GETKEYS", *start, *rest])


def test_only_keys_that_the_target_accepts_are_deleted(node):
    source, target = node(slowlog_log_slower_than=0), node(requirepass="secret")
    source.ask("MSET", "k", "new", "other", "v")
    target.ask("SET", "k", "old")
    auth = ["AUTH2", "default", "secret"]
    assert "NOAUTH" in migrate(source, target.port)
    assert "WRONGPASS" in migrate(source, target.port, "AUTH", "no-secret")
    assert "out of range" in migrate(source, target.port, *auth, "REPLACE", db=99)
    assert "BUSYKEY" in migrate(source, target.port, *auth, "KEYS", "k", "other", key="")
    assert [server.ask("MGET", "k", "other") for server in (source, target)] == [[b"new", None], [b"old", b"v"]]
    assert migrate(source, target.port, *auth, "COPY", "REPLACE") == "+OK"
    assert source.ask("GET", "k") == target.ask("GET", "k") == b"new"
    slow_log = str(source.one().slowlog_get(100))
    assert "MIGRATE" in slow_log
    assert "secret" not in slow_log


def test_a_failing_target_loses_nothing(server, client):
    client.set("k", "v")
    with socket.socket() as listener, ThreadPoolExecutor(1) as pool:
        listener.bind((HOST, 0))
        listener.settimeout(TIMEOUT_MS / 1_000)
        port = listener.getsockname()[1]
        assert migrate(server, port).startswith("-IOERR error or timeout connecting")
        listener.listen()
        for answer in [b"+OK\r\n", b"+OK\r\n:1\r\n", b"+" * 10_000]:
            reply = pool.submit(migrate, server, port)
            with listener.accept()[0] as connection:
                connection.sendall(answer)
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_WR)
                assert reply.result().startswith("-IOERR")
        assert migrate(server, port, timeout=50).endswith("timed out")
    assert migrate(server, server.port, "REPLACE").startswith("-TRYAGAIN")
    with pytest.raises(redis.ResponseError, match="not allowed inside"):
        client.pipeline().migrate(HOST, server.port, "k", 1, TIMEOUT_MS).execute()
    assert client.get("k") == b"v"


@pytest.mark.parametrize(
    ("write", "options", "status", "values"),
    [
        ("APPEND k 2", [], "-TRYAGAIN", [b"12", b"1"]),
        ("APPEND k 2", ["REPLACE"], "+OK", [None, b"12"]),
        ("DEL k", ["REPLACE"], "-TRYAGAIN", [None, b"1"]),
        ("SET other 2", [], "+OK", [None, b"1"]),
    ],
)
def test_a_write_during_the_transfer_is_served_and_kept(node, write, options, status, values):
    source, target = node(threads=1), node()
    source.ask("SET", "k", "1")
    with stalled_migration(source, target, *options) as reply:
        assert source.ask(*write.split())
        assert not reply.done()
    assert reply.result().split()[0] == status
    assert [source.ask("GET", "k"), target.ask("GET", "k")] == values


def test_a_demoted_leader_keeps_the_key(cluster, node):
    (leader, follower), target = cluster(2), node()
    leader.ask("SET", "k", "v")
    caught_up(leader, follower)
    with stalled_migration(leader, target) as reply:
        follower.lead()
        leader.follow(follower)
        until(lambda: leader.info()["role"] == "slave", "the demotion")
    assert "stopped accepting writes" in reply.result()
    assert same_contents(follower, leader) == 1


@pytest.mark.parametrize("mode", ["follower", "leaderless"])
def test_the_deletion_replicates(cluster, replicas, node, mode):
    nodes, target = cluster(2) if mode == "follower" else replicas().nodes, node()
    nodes[0].ask("SET", "k", "v")
    assert migrate(nodes[1], target.port) == "+OK"
    assert target.ask("GET", "k") == b"v"
    until(lambda: not any(member.ask("EXISTS", "k") for member in nodes), "the deletion on every node")
