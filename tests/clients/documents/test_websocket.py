"""The WebSocket listener at the level of its messages: every mode, failures, access and limits."""

import os
import ssl
import subprocess
import sys

import pytest
import redis
from clusters import node, until  # noqa: F401
from conftest import binary
from deployments import MODES, deploy
from harness.clients.raw_websocket import (
    AUTH,
    AWARENESS,
    CLOSE,
    SECRET,
    STEP1,
    STEP2,
    STORED,
    UPDATE,
    Socket,
    await_text,
    collaborate,
    editor,
    frame,
    jwt,
    presence,
    sized,
    typed,
)
from harness.clusters.sharded import sharded  # noqa: F401
from harness.processes.certificates import localhost_tls

pytestmark = pytest.mark.trefoil
ON = {"websocket": "127.0.0.1:0"}


@pytest.fixture
def server(node):  # noqa: F811
    return node(threads=2, **ON)


@pytest.fixture
def guarded(node):  # noqa: F811
    return node(websocket_secret=SECRET, requirepass="password", **ON)


def clients(one, name):
    return one.info("clients")[f"websocket_{name}"]


@pytest.mark.parametrize("mode", MODES)
def test_edits_presence_and_deletion_reach_editors_on_other_nodes(mode, tmp_path):
    with deploy(mode, tmp_path, threads=2, **ON) as deployment:
        near = deployment.nodes[1] if mode == "region-follower" else deployment.origin
        collaborate(near, deployment.entry, deployment.remote("notes"))


def test_any_shard_serves_any_document(sharded):  # noqa: F811
    cluster = sharded(2, 1, **ON)
    owner, other, key = cluster.leader(0), cluster.leader(1), cluster.key_in(0)
    # The other shard redirects Redis clients, but not editors.
    other.ask = owner.ask
    collaborate(owner, other, key)


def test_editing_on_a_follower_continues_through_a_failover(tmp_path):
    with deploy("follower", tmp_path, **ON) as deployment:
        leader, one, other = deployment.nodes
        until(lambda: leader.ask("DOC.SET", "notes", ""), "documents")
        writer, observer = editor(one, "notes"), editor(other, "notes")
        writer.edit(typed(1, 0, b"before "))
        observer.expect(UPDATE, b"before ")
        leader.kill()
        writer.edit(typed(1, 7, b"during"))
        while b"during" not in (message := writer.receive()):
            if message.startswith(STEP1):
                writer.send(STEP2 + sized(typed(1, 0, b"before during")))
        observer.expect(UPDATE, b"during")
        await_text(other, "notes", b"before during")


def test_a_refused_edit_is_asked_for_again_and_acknowledged_only_when_stored(server):
    client = editor(server, "", name="notes")
    assert client.expect(STORED) == STORED + b"\1"
    server.ask("SET", "filler", "x" * 100_000)
    server.ask("CONFIG", "SET", "maxmemory", 1)
    client.edit(typed(1, 0, b"kept"))
    assert client.receive().startswith(STEP1)
    server.ask("CONFIG", "SET", "maxmemory", 0)
    client.send(STEP2 + sized(typed(1, 0, b"kept")))
    assert client.expect(STORED) == STORED + b"\1"
    assert server.ask("DOC.GET", "notes") == b"kept"


def test_queued_edits_are_not_acknowledged_before_the_rest_of_the_copy(server):
    client = Socket(server, name="notes")
    client.send(STEP1 + sized(b"\0"))
    client.edit(typed(1, 0, b"queued"))
    await_text(server, "notes", b"queued")
    server.ask("DOC.APPEND", "notes", "barrier")
    while b"barrier" not in (message := client.receive()):
        assert not message.startswith(STORED)
    client.send(STEP2 + sized(typed(2, 0, b"the rest")))
    assert client.expect(STORED) == STORED + b"\1"
    assert b"the rest" in server.ask("DOC.GET", "notes")


@pytest.mark.parametrize("secret", [{}, {"websocket_secret": SECRET}], ids=["no-tokens", "create-claim"])
def test_a_copy_may_restore_a_missing_document(node, secret):  # noqa: F811
    server, token = node(**secret, **ON), jwt(key="notes", create=True)
    server.ask("DOC.SET", "notes", "")
    client = Socket(server, "notes", token)
    client.send(STEP1 + sized(b"\0"))
    watermark = client.expect(UPDATE)[3:]
    client.close()
    until(lambda: clients(server, "documents") == 0, "no editors")
    server.ask("DEL", "notes")
    Socket(server, "notes", token).sync(b"\2" + watermark[1:-1] + typed(1, 0, b"restored")[1:])
    await_text(server, "notes", b"restored")


def test_an_edit_after_a_gap_starts_a_resync(server):
    client = editor(server, "notes")
    client.edit(typed(1, 5, b" world"))
    client.answer_resync(typed(1, 0, b"hello world"))
    await_text(server, "notes", b"hello world")


def test_edits_sent_just_before_leaving_are_stored(server):
    client = Socket(server, "notes")
    client.edit(*[typed(1, at, b"x") for at in range(1500)])
    client.socket.sendall(frame(b"", first=0x88))
    assert client.end() == 1000
    assert server.ask("DOC.GET", "notes") == b"x" * 1500
    until(lambda: clients(server, "clients") == clients(server, "documents") == 0, "no editors")
    until(lambda: "websocket" not in str(server.ask("CLIENT LIST")), "no sessions")


def test_presence_is_not_logged_and_opening_creates_no_key(server):
    before = server.end()
    client = editor(server, "notes")
    client.send(presence(1, 1, b'"cursor"'))
    client.expect(AWARENESS, b"cursor")
    assert (server.end(), server.ask("EXISTS", "notes")) == (before, 0)


def test_a_stopping_node_says_so_and_keeps_the_edits(server):
    client = editor(server, "notes")
    client.edit(typed(1, 0, b"durable"))
    client.expect(UPDATE, b"durable")
    assert server.terminate() == 0 and client.end() == 1001
    server.restart()
    assert b"durable" in editor(server, "notes").state


def test_bad_input_closes_only_its_own_connection(server):
    server.ask("SET", "string", "x")
    server.ask("CONFIG", "SET", "websocket-max-message-size", "64kb")
    bystander = editor(server, "notes")
    bystander.edit(typed(1, 0, b"safe"))
    bystander.expect(UPDATE, b"safe")
    deep = b"\1\1\2\0\x08\1" + sized(b"list") + b"\1" + b"\x75\1" * 20_000 + b"\x7e\0"
    cases = [
        (frame(UPDATE + sized(b"\1\1\xff")), 4400),
        (frame(UPDATE + sized(deep)), 4400),
        (frame(UPDATE + b"\x7f"), 4400),
        (frame(STEP1 + sized(b"\xff")), 4400),
        (frame(presence(9, 1, b"{")), 4400),
        (frame(b"text", first=0x81), 4400),
        (frame(b"x" * 70_000), 4413),
        (b"\x82\xff" + b"\x7f" * 12, 4413),
        (b"\x82\x00", 1002),
    ]
    for data, code in cases:
        client = Socket(server, "notes")
        client.socket.sendall(data)
        assert client.end() == code, data[:20]
    assert Socket(server, "string").end() == 4409
    assert Socket(server, "k" * 1025).end() == 4400
    assert Socket(server, "k" * 40_000).status == 431
    bystander.edit(typed(1, 4, b"r"))
    await_text(server, "notes", b"safer")


def test_the_rate_limit_delays_messages_and_loses_none(server):
    server.ask("CONFIG", "SET", "websocket-rate-limit", 1)
    flooder = Socket(server, "notes")
    flooder.edit(*[typed(1, at, b"x") for at in range(500)])
    until(lambda: server.ask("DOC.GET", "notes"), "the first edit")
    assert server.ask("DOC.LEN", "notes") < 100
    server.ask("CONFIG", "SET", "websocket-rate-limit", 0)
    await_text(server, "notes", b"x" * 500)


def test_a_slow_reader_is_dropped_and_the_others_are_not(server):
    server.ask("CONFIG", "SET", "websocket-output-limit", "64kb")
    slow, quick = editor(server, "notes", receive_buffer=4096), editor(server, "notes")
    for _ in range(60):
        text = os.urandom(100_000).hex()
        server.ask("DOC.APPEND", "notes", text)
        quick.expect(UPDATE, text.encode())
        if clients(server, "slow_disconnections"):
            break
    assert clients(server, "slow_disconnections") == 1 and slow.end() == 0
    assert len(editor(server, "notes").state) > 200_000


def test_one_connection_loads_more_documents_than_fit_its_output_limit(server):
    server.ask("CONFIG", "SET", "websocket-output-limit", "128kb")
    server.ask("DOC.SET", "notes", "x" * 100_000)
    client, names = Socket(server), [sized(b"notes\0%d" % session) for session in range(10)]
    client.send(*[name + message for name in names for message in (AUTH + b"\0\0", STEP1 + sized(b"\0"))])
    assert all(len(client.expect(name + STEP2)) > 100_000 for name in names)


def test_connections_without_a_document_leave_room_for_other_clients(node):  # noqa: F811
    server = node(maxclients=40, threads=1, **ON)
    client, idle = editor(server, "notes"), [Socket(server) for _ in range(60)]
    assert clients(server, "clients") <= 11 and idle[0].end() == 0
    client.edit(typed(1, 0, b"served"))
    await_text(server, "notes", b"served")


def test_editors_outlast_a_paused_replica_of_their_document(tmp_path):
    with deploy("sharded", tmp_path, n=3, **ON) as deployment:
        entry, keys = deployment.entry, [deployment.remote(f"notes-{at}") for at in range(3)]
        until(lambda: all(entry.ask("DOC.SET", key, "") for key in keys), "documents")
        observers = [editor(entry, key) for key in keys]
        with deployment.origin.frozen():
            until(lambda: all(entry.ask("DOC.SET", key, "moved") for key in keys), "writes")
            for observer in observers:
                observer.expect(UPDATE, b"moved")


def test_origins_are_checked(server):
    def status(origin):
        return Socket(server, "notes", origin=origin).status

    assert [status(it) for it in (None, "http://localhost:5173", "https://app.example")] == [101, 101, 403]
    server.ask("CONFIG", "SET", "websocket-origins", "https://app.example")
    assert [status(it) for it in ("https://app.example", "https://app.example.org", "http://localhost")] == [
        101,
        403,
        403,
    ]
    with pytest.raises(redis.ResponseError, match="origins such as"):
        server.ask("CONFIG", "SET", "websocket-origins", "app.example")


def test_a_password_without_a_secret_admits_nobody(server):
    client = editor(server, "notes")
    with pytest.raises(redis.ResponseError, match="websocket-secret"):
        server.ask("DOC.TOKEN", "notes", "READ")
    with pytest.raises(redis.ResponseError, match="16 bytes"):
        server.ask("CONFIG", "SET", "websocket-secret", "short")
    server.ask("CONFIG", "SET", "requirepass", "password")
    assert client.end() == Socket(server, "notes").end() == 4401


def test_a_token_opens_one_document(guarded):
    refused = {
        "": 4401,
        jwt(secret="another-secret-entirely", key="notes"): 4401,
        jwt(alg="none", key="notes"): 4401,
        jwt(key="notes", exp=1): 4401,
        jwt(key="notes", nbf=2**40): 4401,
        jwt(key="notes", access="all"): 4401,
        jwt(key="other"): 4403,
        jwt(key="notes", user="nobody"): 4403,
    }
    assert {token: Socket(guarded, "notes", token).end() for token in refused} == refused
    assert Socket(guarded, name="notes", token=jwt(key="other")).receive().startswith(AUTH + b"\1")

    reader = Socket(guarded, "notes", guarded.ask("DOC.TOKEN", "notes", "READ").decode())
    reader.send(STEP1 + sized(b"\0"))
    reader.edit(typed(2, 0, b"vandal"))
    reader.expect(AUTH, b"only read")
    for at, token in enumerate([jwt(key="notes"), guarded.ask("DOC.TOKEN", "notes", "WRITE").decode()]):
        editor(guarded, "notes", token=token).edit(typed(1, 3 * at, b"ok%d" % at))
        reader.expect(UPDATE, b"ok%d" % at)
    assert guarded.ask("DOC.GET", "notes") == b"ok0ok1"


def test_tokens_expire_unless_hocuspocus_renews_them(guarded):
    token = guarded.ask("DOC.TOKEN", "notes", "WRITE", "EX", 6).decode()
    missing = Socket(guarded, "gone", guarded.ask("DOC.TOKEN", "gone", "WRITE", "NOCREATE").decode())
    plain, renewing = Socket(guarded, "notes", token), editor(guarded, "", name="notes", token=token)
    late = editor(guarded, "", name="notes", token=token)
    missing.edit(typed(1, 0, b"back"))
    renewing.expect(AUTH + b"\0")
    renewing.offer(jwt(key="notes"))
    assert plain.end() == 4401
    late.expect(CLOSE, b"expired")
    late.offer(jwt(key="notes"))
    renewing.edit(typed(1, 0, b"renewed"))
    await_text(guarded, "notes", b"renewed")
    assert missing.end() == 4404 and not guarded.ask("EXISTS", "gone")
    late.expect(b"\0", b"renewed")


def test_acl_changes_and_a_new_secret_revoke_open_documents(guarded):
    guarded.ask("ACL", "SETUSER", "app", "on", ">pw", "+@all", "%R~public:*", "~team:*")
    app = guarded.client(username="app", password="pw")
    for key, access in [("private", "READ"), ("public:1", "WRITE")]:
        with pytest.raises(redis.exceptions.NoPermissionError):
            app.execute_command("DOC.TOKEN", key, access)
    assert Socket(guarded, "public:1", jwt(key="public:1", user="app")).end() == 4403
    token = app.execute_command("DOC.TOKEN", "team:1", "WRITE").decode()
    member, multiplexed = editor(guarded, "team:1", token=token), editor(guarded, "", name="team:1", token=token)
    owner = editor(guarded, "team:1", token=jwt(key="team:1"))
    guarded.ask("ACL", "SETUSER", "app", "resetkeys")
    assert member.end() == 4403
    multiplexed.expect(CLOSE, b"ACL")
    guarded.ask("DOC.APPEND", "team:1", "after")
    owner.expect(UPDATE, b"after")

    guarded.ask("CONFIG", "SET", "websocket-secret", f"the-next-secret-in-line {SECRET}")
    successor = editor(guarded, "team:1", token=guarded.ask("DOC.TOKEN", "team:1", "WRITE").decode())
    successor.edit(typed(1, 0, b"both"))
    owner.expect(UPDATE, b"both")
    guarded.ask("CONFIG", "SET", "websocket-secret", "the-next-secret-in-line")
    assert owner.end() == 4401
    successor.edit(typed(1, 4, b"last"))
    successor.expect(UPDATE, b"last")


def test_the_listener_uses_tls_if_the_node_does(node, tmp_path):  # noqa: F811
    tls, secret = localhost_tls(tmp_path), tmp_path / "secret"
    secret.write_text(SECRET + "\n")
    server = node(websocket_secret_file=secret, **tls, **ON)
    with pytest.raises((IndexError, ConnectionError)):
        Socket(server, "notes")
    context, text = ssl.create_default_context(cafile=tls["tls_cert_file"]), b"v" * 2_000_000
    assert Socket(server, "notes", tls=context).end() == 4401
    client = editor(server, "notes", token=jwt(key="notes"), tls=context)
    client.edit(typed(1, 0, text))
    client.expect(UPDATE, text)


REMOTE_CLIENT = """
import socket, subprocess, sys, time
for words in ("ip link set lo up", "ip addr add 192.0.2.1/32 dev lo"):
    subprocess.run(words.split(), check=True)
words = "server --persistence no --http off --websocket 0.0.0.0:1234".split()
server = subprocess.Popen([sys.argv[1], *words, *sys.argv[2:]], stdout=sys.stderr)
try:
    while (connection := socket.socket()).connect_ex(("192.0.2.1", 1234)):
        time.sleep(0.05)
    connection.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
    print(connection.recv(500).decode())
finally:
    server.kill()
"""


@pytest.mark.needs("namespaces")
def test_protected_mode_refuses_remote_editors_unless_tokens_are_required():
    def response(*flags):
        words = ["unshare", "-rn", sys.executable, "-c", REMOTE_CLIENT, binary(), *flags]
        return subprocess.run(words, capture_output=True, text=True, timeout=60).stdout

    assert "protected mode" in response()
    assert "serves Yjs editors" in response("--websocket-secret", SECRET)
