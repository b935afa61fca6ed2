"""Editors, and clients that have not logged in, cannot take the application's memory or connections."""

import contextlib
import socket

import pytest
from clusters import node, until  # noqa: F401
from deployments import deploy, http_get
from harness.clients import memcached_client
from harness.clients.raw_websocket import (
    AUTH,
    SECRET,
    STEP1,
    STEP2,
    UPDATE,
    ClosedError,
    Socket,
    editor,
    frame,
    jwt,
    presence,
    sized,
)
from harness.processes.memory import peak_mb

pytestmark = pytest.mark.trefoil
MB = 1 << 20
ANY_PORT = memcached_client.ANY_PORT


@pytest.fixture
def server(node):  # noqa: F811
    listeners = {"websocket": ANY_PORT, "websocket_secret": SECRET, "memcache": ANY_PORT}
    return node(threads=2, requirepass="password", websocket_rate_limit=0, **listeners)


def memory(server):
    return server.info("memory")["mem_clients_normal"]


def evicted(server):
    return server.info("stats")["evicted_clients"]


def offer(connection, data):
    """Sends data that the server may answer by closing the connection."""
    with contextlib.suppress(ConnectionError):
        connection.sendall(data)
    return connection


def fragment_without_a_token(server, _):
    return offer(Socket(server).socket, frame(b"x" * 60_000, first=0x02))


def incomplete_message(server, _):
    return offer(Socket(server, "notes", jwt(key="notes")).socket, frame(b"x" * 100_000)[:-1])


def large_presence(server, at):
    client = Socket(server, f"notes{at}", jwt(key=f"notes{at}", access="read"))
    return offer(client.socket, b"".join(frame(presence(it, 1, b'"%s"' % (b"x" * 16_000))) for it in range(4)))


def many_documents(server, _):
    token = sized(jwt(key="notes", access="read").encode())
    opening = [frame(sized(b"notes\0%d" % it) + AUTH + b"\0" + token) for it in range(64)]
    return offer(Socket(server).socket, b"".join(opening))


def command_without_a_login(server, _):
    return offer(socket.create_connection(("127.0.0.1", server.port)), b"x" * 60_000)


@pytest.mark.parametrize(
    "hold", [fragment_without_a_token, incomplete_message, large_presence, many_documents, command_without_a_login]
)
def test_their_memory_counts_and_they_are_closed_before_a_larger_client(server, hold):
    application, bystander = server.one(), editor(server, "quiet", token=jwt(key="quiet"))
    application.client_setname("x" * 300_000)
    until(lambda: 300_000 < memory(server) < 500_000, "the application's memory")
    server.ask("CONFIG", "SET", "maxmemory-clients", MB)
    with contextlib.ExitStack() as held:
        for at in range(25):
            held.enter_context(hold(server, at))
        until(lambda: evicted(server) >= 5 and memory(server) <= MB, "evictions")
        assert len(application.client_getname()) == 300_000
        # Other anonymous clients may leave no memory for editors.
        if hold is not command_without_a_login:
            server.ask("DOC.SET", "quiet", "served")
            bystander.expect(UPDATE, b"served")


def test_a_connection_without_a_token_gets_little_output(server):
    requests = [frame(b"x" * 125, first=0x89) * 1_000, frame(sized(b"n" * 30_000) + AUTH + b"\0\0") * 4]
    for data in requests:
        offer((client := Socket(server)).socket, data)
        assert client.end() == 0
    assert server.info("clients")["websocket_slow_disconnections"] == len(requests)


def test_one_update_is_not_buffered_for_every_slow_editor(server):
    server.ask("CONFIG", "SET", "maxmemory-clients", 16 * MB)
    readers = [Socket(server, "notes", jwt(key="notes", access="read"), receive_buffer=4096) for _ in range(60)]
    for reader in readers:
        reader.send(STEP1 + sized(b"\0"))
        reader.expect(STEP2)
    server.ask("DOC.SET", "notes", "x" * 5 * MB)
    until(lambda: evicted(server) >= 50, "evictions")
    assert peak_mb(server) < 200


def test_editors_give_way_to_other_clients_and_to_other_tokens(server):
    server.ask("CONFIG", "SET", "maxclients", 40)
    # The first connection that a full node would close.
    unused = socket.create_connection(("127.0.0.1", server.port), 60)
    token, crowd = jwt(key="notes", access="read"), []
    for _ in range(60):
        with contextlib.suppress(ConnectionError, ClosedError):
            if (client := Socket(server, name="notes", token=token)).status == 101:
                client.send(STEP1 + sized(b"\0"))
                client.expect(STEP2)
                crowd.append(client)
    until(lambda: server.info("clients")["connected_clients"] <= 30, "a quarter of the places")
    assert len(crowd) >= 25

    before = server.info("clients")["websocket_refusals"]
    others = [editor(server, "notes", token=jwt(key="notes", jti=at)) for at in range(4)]
    until(lambda: server.info("clients")["websocket_refusals"] > before, "displaced connections")
    server.ask("DOC.SET", "notes", "served")
    assert all(it.expect(UPDATE, b"served") for it in [*others, crowd[0]])

    application = [server.one() for _ in range(35)]
    assert all(it.ping() for it in application)
    assert {it.end() for it in others} == {1013} and Socket(server).status == 503
    unused.sendall(b"AUTH password\r\n")
    assert unused.recv(100) == b"+OK\r\n"


def test_memcached_buffers_need_a_login_and_count(server):
    port, login = memcached_client.port_of(server), "set auth 0 0 16|default password"
    stranger = memcached_client.Text(port)
    offer(stranger.socket, b"set auth 0 0 3\r\nu p\r\nget " + b"k " * 200_000)
    until(lambda: server.info("stats")["acl_access_denied_auth"] == 1, "the failed login")
    until(lambda: "cmd=auth" not in str(server.ask("CLIENT", "LIST")), "the end of its connection")

    client = memcached_client.Text(port)
    assert client(f"{login}|set k 0 0 900000|{'x' * 900_000}") == "STORED|STORED"
    client.socket.sendall(b"get " + b"k " * (3 * MB // 2))
    until(lambda: memory(server) > 3 * MB, "the incomplete request")
    server.ask("CONFIG", "SET", "maxmemory-clients", MB)
    until(lambda: evicted(server) == 1, "its eviction")


def test_http_headers_are_small(tmp_path):
    with deploy("alone", tmp_path) as deployment:
        host, port = deployment.entry.options["http"].split(":")
        client = offer(socket.create_connection((host, port), 60), b"GET /livez HTTP/1.1\r\nX: ".ljust(64 << 10, b"x"))
        assert client.recv(100).startswith(b"HTTP/1.1 431")
        assert http_get(deployment.entry, "/livez?" + "x" * 30_000)[0] == 200
