"""Limits on what a client can make a node run, show and keep in memory."""

# ruff: noqa: F811

import re
import socket

import pytest
import redis
from clusters import cluster, node, until  # noqa: F401
from harness.clients.acl_client import OK, Client, login
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil

MEGABYTE = 1 << 20


@pytest.mark.parametrize("head", [b"POST / HTTP/1.1\r\n", b"PUT / HTTP/1.1\r\nhOsT: localhost\r\n"])
def test_the_body_of_an_http_request_does_not_run(node, head):
    server = node(requirepass="pw", memcache=ANY_PORT)
    for _ in range(3):
        with RawConnection(server.port) as connection:
            answer = connection.everything_after(head + b"\r\nAUTH pw\r\nSET a 1\r\n")
        assert b"+OK" not in answer
    with RawConnection(port_of(server)) as connection:
        assert connection.everything_after(head + b"\r\nset u 0 0 10\r\ndefault pw\r\nset a 0 0 1\r\n1\r\n") == b""
    assert server.ask("DBSIZE") == 0
    assert 1 <= server.log.read_text().count("sent HTTP to the Redis port") <= 2


def test_hiding_a_command_names_its_equivalents(node, tmp_path):
    config = tmp_path / "hardened.conf"
    config.write_text('rename-command CONFIG ""\nrename-command FAILOVER other\nrename-command CLUSTER ""\n')
    server = node(config=config)
    assert server.says("hides CONFIG, but clients can get the same effect from KEYSPACE ALTER;")
    assert server.says("hides FAILOVER, but clients can get the same effect from SENTINEL FAILOVER;")
    config.write_text('rename-command CONFIG ""\nrename-command KEYSPACE ""\n')
    assert not node(config=config).says("same effect")


def test_key_names_outside_a_users_patterns_stay_hidden(node):
    server = node()
    admin = Client(server.port)
    assert admin("ACL SETUSER app on >pw ~{t}app* +cluster +client +hello") == OK
    app = login(server.port, "app")
    app("HELLO 3")
    assert app("CLIENT TRACKING ON BCAST") == admin("MSET {t}a 1 {t}b 1 {t}app 1 {t}z 1") == OK
    assert app.read() == ">2 $10 invalidate *1 $6 {t}app"
    slot = admin("CLUSTER KEYSLOT t")[1:]
    assert app(f"CLUSTER GETKEYSINSLOT {slot} 1") == app(f"CLUSTER GETKEYSINSLOT {slot} 9") == "*1 $6 {t}app"
    assert admin(f"CLUSTER GETKEYSINSLOT {slot} 9").startswith("*4")


def test_the_slow_log_keeps_no_password_of_a_refused_command(node):
    client = Client(node(slowlog_log_slower_than=0).port)
    lines = ["SENTINEL SET mymaster auth-pass hunter2", "SENTINEL CONFIG SET sentinel-pass hunter2"]
    lines += ["CONFIG SET requirepas hunter2", "CONFIG SET requirepass two hunter2", "CONFIG SET peer-secret hunter2"]
    lines += ["CONFIG SET peer-secret-alternate hunter2", "CONFIG SET backup-to s3://key:hunter2@bucket"]
    for line in lines:
        assert client(line).startswith("-ERR"), line
    slow_log = client("SLOWLOG GET 100")
    assert "hunter2" not in slow_log and slow_log.count("(redacted)") >= len(lines)


def test_control_characters_in_a_user_name_are_escaped(node):
    server = node()
    assert Client(server.port)("ACL SETUSER é\x1b[2J\x9b on >pw +client") == OK
    client = login(server.port, "é\x1b[2J\x9b")
    for reply in (client("CLIENT LIST"), client("CLIENT INFO"), client("PING")):
        assert r"é\x1b[2J\xc2\x9b " in reply and "\x1b" not in reply


def test_a_follower_does_not_keep_the_names_of_closed_clients(cluster):
    _, follower = cluster(2, slowlog_log_slower_than=0)
    for at in range(100):
        with follower.one(client_name=str(at).ljust(MEGABYTE, "x")) as client:
            assert client.set("k", at) and client.get("k") == b"%d" % at
    until(lambda: follower.info("memory")["mem_clients_normal"] < MEGABYTE, "the end of the connections")
    assert 100 * 16 < follower.info("memory")["mem_client_sessions"] < 100 * 1_000
    with RawConnection(follower.port) as connection:
        assert len(connection.ask([[b"SLOWLOG", b"GET", b"-1"]])[0]) < MEGABYTE


HOARDS = {
    "name": lambda data: [[b"CLIENT", b"SETNAME", data], [b"CLIENT", b"SETINFO", b"LIB-NAME", data]],
    "watches": lambda data: [[b"WATCH", data + b"1"], [b"WATCH", data + b"2"]],
    "subscriptions": lambda data: [[b"SUBSCRIBE", data], [b"PSUBSCRIBE", data]],
    "prefixes": lambda data: [[b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", it + data] for it in (b"a", b"b")],
    "transaction": lambda data: [[b"MULTI"], [b"ECHO", data], [b"ECHO", data]],
}


@pytest.mark.parametrize("hoard", HOARDS)
@pytest.mark.parametrize("limit", ["maxmemory-clients", "client-query-buffer-limit"])
def test_the_memory_of_a_connection_is_counted_and_bounded(node, hoard, limit):
    server = node()
    admin, hoarder = Client(server.port), Client(server.port)
    hoarder.ask(HOARDS[hoard](b"x" * MEGABYTE), at_once=1)
    until(lambda: server.info("memory")["mem_clients_normal"] >= 2 * MEGABYTE, "counted memory")
    assert max(map(int, re.findall(r"tot-mem=(\d+)", admin("CLIENT LIST")))) >= 2 * MEGABYTE
    until(lambda: int(re.findall(r"tot-mem=(\d+)", admin("CLIENT INFO"))[0]) < MEGABYTE, "freed buffers")
    with Client(server.port) as other:
        assert other("CLIENT NO-EVICT on") == other(f"CONFIG SET {limit} 1500kb") == OK
    assert hoarder.gets_closed() and Client(server.port)("PING") == "+PONG"
    assert (server.info("stats")["evicted_clients"] > 0) == (limit == "maxmemory-clients")


def test_maxmemory_clients_takes_a_percentage_and_spares_no_evict_clients(node):
    server = node(maxmemory="10mb", maxmemory_clients="10%")
    spared, evicted = Client(server.port), Client(server.port)
    assert spared("CLIENT NO-EVICT on") == OK
    for client in (spared, evicted):
        client.ask([[b"CLIENT", b"SETNAME", b"x" * 2 * MEGABYTE]])
    assert evicted.gets_closed() and spared("CONFIG GET maxmemory-clients").endswith("10%")
    for value in ("101%", "much", "-1"):
        with pytest.raises(redis.ResponseError, match="maxmemory-clients"):
            server.ask("CONFIG", "SET", "maxmemory-clients", value)


def test_cached_scripts_and_tracked_keys_are_counted_and_bounded(node):
    server = node(tracking_table_max_keys=1_000)
    with server.one(protocol=3) as client:
        for at in range(20):
            assert client.eval(f"return {at} --".ljust(4 * MEGABYTE, "x"), 0) == at
    assert server.info("memory")["used_memory_scripts"] == 64 * MEGABYTE
    tracker = Client(server.port)
    assert tracker("CLIENT TRACKING ON") == OK
    tracker.ask([[b"GET", b"%d" % at + b"x" * 100_000] for at in range(100)], at_once=1)
    until(lambda: 100_000 < server.info("memory")["mem_tracking_table"] < 2 * MEGABYTE, "a trimmed table")


def test_a_memcached_line_without_an_end_is_waited_for_only_if_it_is_a_retrieval(node):
    port = port_of(node(memcache=ANY_PORT))
    for start in (b"set ", b"mg ", b"getx", b""):
        with socket.create_connection(("127.0.0.1", port), 30) as connection:
            connection.sendall(start + b"a" * 2_100)
            assert connection.makefile("rb").read() == b"CLIENT_ERROR line is longer than 2048 bytes\r\n"
    client = Text(port)
    client.socket.sendall(b"gets" + b" key" * 5_000)
    assert client("") == "END"
