"""Live replication from and to real Redis and Valkey servers, and the migration guide."""

import contextlib
import json
import socket
import subprocess
from pathlib import Path

import clusters
import pytest
import redis
from clusters import (
    SlowLink,
    node,  # noqa: F401
    until,
)
from conftest import binary, free_port
from harness.clusters import status_api
from harness.manual.manual_examples import Terminal, parse
from harness.reference.redis_replication import is_up, reaches, syncs
from raw_resp import RawConnection, encode
from redis_servers import (
    DATABASES,
    assert_same_data,
    deployed,
    leader_first,
    populate,
    program,
    start_redis,  # noqa: F401
    trefoil,
    writing,
)
from tools import ROOT

pytestmark = pytest.mark.trefoil


@contextlib.contextmanager
def link_to(server):
    with contextlib.closing(SlowLink(None)) as link:
        link.target = server.port
        yield link


def await_mistake(server, cause, text):
    """Waits for the problem of a link that has copied nothing."""

    def found():
        problems = map(clusters.pairs, clusters.pairs(server.ask("REPLICATION", "STATUS"))["problems"])
        return [str(it) for it in problems if cause in str(it["cause"]) and text in str(it["text"])]

    [problem] = until(found, f"{cause}: {text}")
    assert "do not cut over" in problem and "NO ONE" not in problem


def counting(seed):
    return [[b"INCR", b"counter"], [b"RPUSH", b"history", b"%d" % seed]] * 5


def test_valkey_to_trefoil_to_valkey_across_broken_links(start_redis, node):
    source, middle, back = start_redis(), node(), start_redis(propagation_error_behavior="panic")
    populate(source)
    with link_to(source) as inbound, link_to(middle) as outbound:
        with writing(source) as wait:
            middle.follow(inbound)
            reaches(middle)
            back.follow(outbound)
            until(lambda: is_up(back))
            for link, primary in ((inbound, source), (outbound, middle)):
                wait()
                link.sever()
                wait()
                link.mend()
                until(lambda primary=primary: syncs(primary) == [1, 1], "a partial resync")
        assert_same_data(source, middle, back)
        # Equal HyperLogLogs can differ in their bytes. Their counts were just compared.
        for db in DATABASES:
            source.one(db=db).delete("hll")
        until(lambda: len({server.ask("DEBUG", "DIGEST") for server in (source, middle, back)}) == 1, "equal digests")
        until(lambda: middle.info()["source_lag_bytes"] == 0)
        middle.lead()
        with writing(middle) as wait:
            wait()
            middle.ask("SWAPDB", 0, 3)
            middle.one(db=15).flushdb()
            wait()
        assert_same_data(middle, back)
        until(lambda: middle.info()["redis_replica0"]["lag_records"] == 0)
        assert syncs(middle) == [1, 1]


@pytest.mark.parametrize(("kind", "diskless"), [("redis7", "no"), ("redis8", "yes")])
def test_redis_in_and_out_across_a_crash(kind, diskless, start_redis, node):
    source = start_redis(kind, repl_diskless_sync=diskless, repl_backlog_size="64mb")
    populate(source, field_expiry=kind != "redis7")
    middle, back = node(replicaof=f"127.0.0.1 {source.port}"), start_redis(kind)
    with writing(source) as wait:
        until(lambda: middle.info().get("source_offset"))
        middle.kill()
        middle.restart()
        back.follow(middle)
        until(lambda: is_up(back))
        wait()
    if kind == "redis8":
        for line in ["SET fresh 1 IFNE 2", "XADD events KEEPREF IDMP p i MAXLEN 5 * idmp b", "DELEX fresh IFEQ 9"]:
            source.ask(*line.split())
        assert source.ask("DELEX", "fresh") == 1
    assert_same_data(source, middle, back)
    assert syncs(source) == [1, 1]


def test_only_the_source_changes_keys_until_the_cutover(start_redis, node):
    source, target = start_redis(), node()
    target.ask("SET", "own", 1)
    with link_to(source) as link:
        target.follow(link)
        reaches(target)
        assert target.ask("ROLE")[:4] == [b"slave", b"127.0.0.1", link.port, b"connected"]
        assert trefoil("import", "--check", *target.data.glob("replaced-*.rdb")).stdout.startswith("found 1 keys")
        for command in (["SET", "a", 1], ["EVAL", "redis.call('SET', 'a', 1)", 0], ["FUNCTION", "FLUSH"]):
            with pytest.raises(redis.ReadOnlyError):
                target.ask(*command)
        writer = source.one()
        writer.set("lease", 1, px=6000)
        assert writer.wait(1, 0) == 1
        link.sever()
        assert writer.persist("lease")
        until(lambda: target.ask("GET", "lease") is None, "a hidden key")
        for read in ("TTL", "EXISTS", "TYPE", "DUMP", "TOUCH", "STRLEN", "SORT_RO", "PFCOUNT", "WATCH", "XLEN"):
            target.ask(read, "lease")
        target.ask("CONFIG", "SET", "replica-serve-stale-data", "no")
        with pytest.raises(redis.ResponseError, match="replica-serve-stale-data"):
            target.ask("GET", "lease")
        link.mend()
        until(lambda: target.ask("GET", "lease") == b"1", "a key that was kept")
        target.lead()
        until(lambda: source.info()["connected_slaves"] == 0)
    target.terminate()
    target.restart()
    assert target.ask("INCR", "lease") == 2


def test_the_status_names_the_settings_that_stay_behind(start_redis, node):
    source = start_redis(maxmemory=50_000_000, maxmemory_policy="allkeys-lru", notify_keyspace_events="Exm")
    target = node()
    target.follow(source)
    missing = until(lambda: target.info().get("source_settings_missing"))
    assert missing == "maxmemory 50000000 maxmemory-policy allkeys-lru notify-keyspace-events xE"
    assert missing in trefoil("status", "--port", target.port).stdout and missing in target.log.read_text()
    target.ask("CONFIG", "SET", *missing.split())
    assert "source_settings_missing" not in target.info()
    source.ask("ACL SETUSER default -config")
    source.ask("CLIENT KILL TYPE replica")
    until(lambda: target.info().get("source_settings_unknown") == "notify-keyspace-events")


def test_subscribers_and_blocked_readers_see_the_source(start_redis, node):
    source, target = start_redis(), node(notify_keyspace_events="KA")
    target.follow(source)
    reaches(target)
    subscriber, reader = target.client().pubsub(), redis.Connection(port=target.port, socket_timeout=20)
    subscriber.psubscribe("*")
    until(subscriber.get_message)
    reader.send_command("XREAD", "BLOCK", 0, "STREAMS", "events", 0)
    until(lambda: target.info("clients")["blocked_clients"])
    source.ask("XADD", "events", "7-7", "a", "b")
    source.ask("PUBLISH", "news", "hello")
    assert [until(subscriber.get_message)["data"] for _ in range(2)] == [b"xadd", b"hello"]
    assert "7-7" in str(reader.read_response())


def test_unsupported_data_stops_the_link(start_redis, node):
    source, target = start_redis("redis8"), node()
    target.ask("SET", "own", 1)
    source.ask("VADD", "first", "VALUES", 1, 1, "element")
    target.follow(source)
    reaches(target, "stopped")
    assert target.says('key "first"')
    assert target.ask("GET", "own") == b"1"
    source.ask("DEL", "first")
    target.follow(source)
    reaches(target)
    source.one().pipeline().incr("n").execute_command("VADD", "second", "VALUES", 1, 1, "element").execute()
    reaches(target, "stopped")
    assert '"VADD" "second"' in target.info()["source_error"]
    target.ask("CONFIG", "SET", "import-skip-unsupported", "yes")
    until(lambda: target.ask("GET", "n") == b"1" and target.info()["source_skipped"] == 1)


def test_a_cluster_follows_across_a_failover(start_redis, tmp_path):
    source = start_redis()
    populate(source)
    with deployed(tmp_path, "cluster") as (leader, *others):
        with pytest.raises(redis.ResponseError, match=f"send REPLICAOF to 127.0.0.1:{leader.port}"):
            others[0].follow(source)
        leader.follow(source)
        assert_same_data(source, *others)
        with writing(source, counting) as wait:
            wait()
            leader.kill()
            until(lambda: any(it.info().get("source_state") == "streaming" for it in others), "a successor")
            successor, _ = leader_first(others)
            reaches(successor)
        assert_same_data(source, *others)
        assert syncs(source)[0] == 1
        for member in others:
            with pytest.raises(redis.ReadOnlyError):
                member.ask("INCR", "after")
        successor.lead()
        assert [member.ask("INCR", "after") for member in others] == [1, 2]


@pytest.mark.parametrize("topology", ["regions", "leaderless"])
def test_several_writers_follow_through_one_node(topology, start_redis, tmp_path):
    source = start_redis()
    populate(source)
    with deployed(tmp_path, topology) as nodes:
        with pytest.raises(redis.ResponseError, match="cannot follow a Redis server at .*refused"):
            nodes[0].ask("REPLICAOF", "127.0.0.1", free_port())
        with writing(source, counting):
            nodes[0].follow(source)
            reaches(nodes[0])
            source.ask("FLUSHDB")
            source.one(db=3).xreadgroup("group", "bob", {"stream": ">"}, count=2)
        assert_same_data(source, *nodes)
        with pytest.raises(redis.ReadOnlyError):
            nodes[1].ask("SET", "after", 1)
        nodes[0].lead()
        until(lambda: nodes[1].ask("SET", "after", 1))


@pytest.mark.needs("openssl")
def test_both_directions_with_passwords_and_mutual_tls(start_redis, node, tmp_path):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    extensions = " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run([*(request + extensions).split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
    tls = {"tls_cert_file": cert, "tls_key_file": key, "tls_ca_cert_file": cert, "tls_replication": "yes"}
    source = start_redis("redis7", tls_port=free_port(), requirepass="first", **tls)
    source.ask("ACL", "SETUSER", "mover", "on", ">secret", "+psync", "+replconf")
    populate(source, field_expiry=False)
    middle = node(tls_port=free_port(), requirepass="second", masteruser="mover", masterauth="wrong", **tls)
    for port, uses_tls, cure in [(source.options["tls_port"], "no", "yes"), (source.port, "yes", "no")]:
        middle.ask("CONFIG", "SET", "tls-replication", uses_tls)
        middle.ask("REPLICAOF", "127.0.0.1", port)
        await_mistake(middle, "never-synced", f"set tls-replication {cure}")
        middle.lead()
    middle.ask("REPLICAOF", "127.0.0.1", source.options["tls_port"])
    until(lambda: middle.says("WRONGPASS"))
    middle.ask("CONFIG", "SET", "source-user", "mover", "source-auth", "secret")
    back = start_redis("redis7", masterauth="second", **tls)
    back.ask("REPLICAOF", "127.0.0.1", middle.options["tls_port"])
    assert_same_data(source, middle, back)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(20)
        node(masterauth="secret", replicaof=f"127.0.0.1 {listener.getsockname()[1]}", **tls)
        with listener.accept()[0] as first:
            assert first.recv(2, socket.MSG_WAITALL) == b"\x16\x03", "a TLS handshake, not AUTH in plaintext"


@pytest.mark.needs("redis-cli")
def test_redis_cli_gets_a_point_in_time_rdb(start_redis, node, tmp_path):
    server, keys = node(save_rdb="valkey"), [b"key:%d" % at for at in range(40)]
    populate(server)
    clusters.fill(server, 10_000)
    with writing(server, lambda _: [[b"MULTI"], *([b"APPEND", key, b"x"] for key in keys), [b"EXEC"]] * 10) as wait:
        wait()
        subprocess.run(["redis-cli", "-p", str(server.port), "--rdb", tmp_path / "out.rdb"], check=True, timeout=60)
    copy = start_redis(rdb=tmp_path / "out.rdb")
    assert copy.ask("DBSIZE") == server.ask("DBSIZE")
    assert len(set(copy.ask("MGET", *keys))) == 1


@pytest.mark.parametrize("between", [0, 1])
def test_the_source_cannot_become_a_replica_before_the_cutover(between, start_redis, node):
    chain, target = [start_redis() for _ in range(between + 1)], node()
    clusters.fill(chain[0], 20_000)
    for primary, replica in zip(chain, [*chain[1:], target], strict=True):
        replica.follow(primary)
    reaches(target)
    chain[0].follow(target)
    until(lambda: chain[0].log.read_text().count("NOMASTERLINK") >= 3, "repeated refusals")
    assert target.says("refused the Redis replica") and target.info("stats")["sync_full"] == 0
    assert [server.ask("DBSIZE") for server in (*chain, target)] == [20_000] * (between + 2)
    target.lead()
    target.ask("SET", "after", 1)
    until(lambda: chain[-1].ask("DBSIZE") == 20_001, "the way back")


def test_a_cluster_does_not_follow_its_own_replica(start_redis, tmp_path):
    replica = start_redis()
    with deployed(tmp_path, "cluster") as (leader, *_):
        clusters.fill(leader, 2_000)
        replica.follow(leader)
        until(lambda: is_up(replica))
        leader.follow(replica)
        reaches(leader, "stopped")
        assert leader.says("would be a circle")
        assert leader.ask("DBSIZE") == replica.ask("DBSIZE") == 2_000


def test_the_link_is_part_of_the_health(start_redis, node):
    source = start_redis(repl_diskless_sync_delay=600)
    target = node(http=f"127.0.0.1:{free_port()}", max_lag_ms=500)
    clusters.fill(source, 20_000)

    def await_alerts(*causes):
        status = status_api.eventually(target, lambda it: [a["cause"] for a in it["alerts"]] == list(causes))
        assert status["health"] == ("degraded" if causes else "healthy")
        return status_api.get(target, "/metrics")[2].splitlines()

    target.follow(source)
    assert "trefoil_source_streaming 0" in await_alerts("source-syncing")
    source.ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    assert "trefoil_source_streaming 1" in await_alerts()
    until(lambda: "trefoil_source_lag_bytes 0" in await_alerts())
    until(lambda: f"127.0.0.1:{source.port}: streaming; lag: 0 bytes" in trefoil("status", "-p", target.port).stdout)
    [group] = json.loads(trefoil("status", "--json", "-p", target.port).stdout)["groups"]
    assert group["redis-source"]["state"] == "streaming"
    with source.frozen():
        await_alerts("source-lagging")
    target.ask("CONFIG", "SET", "maxmemory", "1mb", "maxmemory-policy", "allkeys-lru")
    await_alerts("source-too-large")
    target.ask("CONFIG", "SET", "maxmemory", 0)
    source.kill()
    assert "trefoil_source_streaming 0" in await_alerts("source-down")


def test_a_link_that_never_synced_names_the_mistake_and_can_be_undone(start_redis, node):
    http = free_port()
    source, target = start_redis(requirepass="secret"), node(http=f"127.0.0.1:{http}")
    source.ask("ACL", "SETUSER", "app", "on", ">app", "+get")
    source.ask("SET", "theirs", 1)
    target.ask("SET", "own", 1)
    for port, settings, cause, text in [
        (free_port(), [], "never-synced", "Connection refused"),
        (http, [], "never-synced", "client port"),
        (source.port, [], "never-synced", "set masterauth"),
        (source.port, ["masterauth", "wrong"], "never-synced", "rejected masterauth"),
        (source.port, ["source-auth", "app"], "never-synced", "rejected source-auth"),
        (source.port, ["source-user", "app"], "source-down", "+psync"),
    ]:
        if settings:
            target.ask("CONFIG", "SET", *settings)
        target.ask("REPLICAOF", "127.0.0.1", port)
        await_mistake(target, cause, text)
        status = trefoil("status", "-p", target.port)
        assert text in status.stdout and "NO ONE" not in status.stdout, status
        target.lead()
        assert target.ask("KEYS", "*") == [b"own"]
    until(lambda: target.says("nothing was copied"))
    target.ask("CONFIG", "SET", "source-auth", "")
    target.follow(source)
    target.kill()
    target.restart()
    await_mistake(target, "never-synced", f"127.0.0.1:{source.port}")
    target.ask("CONFIG", "SET", "masterauth", "secret")
    assert_same_data(source, target)


def test_no_cutover_after_an_interrupted_full_sync(start_redis, node):
    source, target = start_redis(), node(http=f"127.0.0.1:{free_port()}")
    source.ask("DEBUG", "POPULATE", 1_000_000)
    target.follow(source)
    reaches(target, "loading")
    # The state is reported before the load has changed anything in the log.
    until(lambda: target.info("all")["log_bytes_written"] > 100_000, "logged keys")
    target.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    target.kill()
    source.kill()
    target.restart()
    assert status_api.get(target, "/readyz")[0] == 503
    with pytest.raises(redis.ResponseError, match="the data is incomplete"):
        target.lead()
    target.ask("CONFIG", "SET", "cutover-allow-incomplete", "yes")
    target.lead()
    assert target.ask("DBSIZE") < 1_000_000


def test_keys_are_left_out_by_name(start_redis, node):
    source, target = start_redis("redis8"), node(import_skip_keys="vectors secret")
    source.ask("MSET", "secret", 1, "kept", 1)
    source.ask("VADD", "vectors", "VALUES", 1, 1, "first")
    target.follow(source)
    reaches(target)
    for line in ["VADD vectors VALUES 1 2 second", "INCR secret", "INCR kept", "RENAME secret kept"]:
        source.ask(*line.split())
    reaches(target, "stopped")
    assert target.says("also uses a key that is left out")
    assert (target.ask("KEYS", "*"), target.ask("GET", "kept"), target.info()["source_skipped"]) == ([b"kept"], b"2", 4)


def test_a_client_that_has_not_acknowledged_the_rdb_gets_writes(node):
    server = node()
    with RawConnection(server.port) as connection:
        connection.socket.sendall(encode([b"PSYNC", b"?", b"-1"]))
        while b"REDIS" not in connection.buffer:
            connection.receive()
        # Far more than the socket's buffers hold, while the client reads nothing.
        clusters.fill(server, 300, size=100_000)
        server.ask("SET", "last", "the end")
        while b"the end" not in connection.buffer[-(2 << 20) :]:
            connection.receive()
        assert connection.buffer.count(b"x" * 99_990) == 300


@pytest.mark.needs("redis-cli")
def test_redis_cli_gets_an_rdb_of_the_functions(start_redis, node, tmp_path):
    server = node()
    populate(server)
    words = ["redis-cli", "-p", str(server.port), "--functions-rdb", tmp_path / "out.rdb"]
    subprocess.run(words, check=True, timeout=60)
    copy = start_redis(rdb=tmp_path / "out.rdb")
    assert (copy.ask("FCALL", "answer", 0), copy.info("keyspace")) == (42, {})


def test_the_migration_guide(tmp_path):
    with contextlib.closing(Terminal(tmp_path, Path(binary()).resolve())) as terminal:
        (tmp_path / "bin/valkey-server").symlink_to(program("valkey"))
        terminal.network.ports[6380] = free_port()
        for example in parse(ROOT / "docs/migration.md"):
            terminal.run(example)
