"""The memcached listener of one node: real clients, shared data, persistence and access control."""

import socket
import ssl
import subprocess
import sys
import time

import pymemcache
import pytest
import tools
from clusters import until
from conftest import Server, binary
from django.core.cache.backends.memcached import PyLibMCCache, PyMemcacheCache
from harness.clients.memcached_client import ANY_PORT, Binary, Text, packet, port_of
from harness.processes.certificates import localhost_tls

pytestmark = pytest.mark.trefoil


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    running = Server(tmp_path_factory.mktemp("server"), {"memcache": ANY_PORT})
    yield running
    running.kill()


@pytest.fixture
def port(server):
    assert Text(port_of(server))("flush_all") == "OK"
    return port_of(server)


@pytest.mark.needs("libmemcached")
def test_memccapable(port):
    words = ["memccapable", "-h", "127.0.0.1", "-p", str(port), "-t", "20"]
    ran = subprocess.run(words, capture_output=True, text=True)
    assert ran.returncode == 0 and "All tests passed" in ran.stdout, ran.stdout + ran.stderr


def test_pymemcache(port):
    client = pymemcache.Client(("127.0.0.1", port), serde=pymemcache.serde.pickle_serde)
    values = {f"key:{at}": [at, str(at), {"at": at}][at % 3] for at in range(3_000)} | {"large": bytes(900_000)}
    assert client.set_many(values) == []
    assert client.get_many([*values, "missing"]) == values
    _, token = client.gets("key:0")
    assert [client.cas(key, 5, token) for key in ("key:0", "key:0", "missing")] == [True, False, None]
    assert (client.incr("key:0", 2), client.get("key:0")) == (7, 7)
    assert client.stats()[b"curr_items"] == len(values)


@pytest.mark.parametrize("is_binary", [False, True], ids=["text", "binary"])
def test_pylibmc(port, is_binary):
    pylibmc = tools.native_client("pylibmc")
    client = pylibmc.Client([f"127.0.0.1:{port}"], binary=is_binary, behaviors={"cas": True})
    values = {"number": 1, "text": "é", "object": {"a": [1]}, "large": bytes(500_000)}
    assert client.set_multi(values) == []
    assert client.get_multi([*values, "missing"]) == values
    _, token = client.gets("text")
    assert client.cas("text", "b", token) and not client.cas("text", "x", token)
    assert client.prepend("text", "a") and client.append("text", "c") and client.get("text") == "abc"
    assert (client.incr("number", 4), client.decr("number", 9)) == (5, 0)
    assert client.touch("text", 100) and not client.add("text", 1) and client.delete("text")
    with pytest.raises(pylibmc.TooBig):
        client.set("huge", bytes(2 << 20))
    assert int(client.get_stats()[0][1]["curr_items"]) == 3


@pytest.mark.parametrize(
    "backend", [PyMemcacheCache, pytest.param(PyLibMCCache, marks=pytest.mark.needs("native-clients"))]
)
def test_django(port, backend):
    cache = backend(f"127.0.0.1:{port}", {})
    assert cache.get_or_set("user", {"name": "Ada"}, timeout=40 * 24 * 3600) == {"name": "Ada"}
    assert cache.add("hits", 1) and not cache.add("hits", 9)
    assert (cache.incr("hits", 10), cache.decr("hits")) == (11, 10)
    assert cache.set_many({"gone": 1}, timeout=1) == []
    until(lambda: not cache.has_key("gone"), "expiry")
    assert cache.get_many(["user", "hits", "gone"]) == {"user": {"name": "Ada"}, "hits": 10}
    assert cache.touch("hits", None) and cache.delete("hits") and not cache.delete("hits")
    cache.clear()
    assert cache.get("user") is None


def test_resp_clients_share_the_data(server, port):
    text, resp = Text(port), server.client()
    assert text("set item 5 100 2|10") == "STORED"
    assert resp.get("item") == b"10" and 50 < resp.ttl("item") <= 100
    resp.rename("item", "k")
    changes = [("INCR", "k"), ("APPEND", "k", "x" * 20_000), ("SETRANGE", "k", 0, "9"), *[("SET", "k", "v")] * 2]
    for change in changes:
        token = text.cas("k")
        resp.execute_command(*change)
        assert text(f"cas k 0 0 1 {token}|x|mg k f") == f"EXISTS|HD f{0 if change[0] == 'SET' else 5}", change
    assert text(f"cas k 0 0 1 {text.cas('k')}|x") == "STORED"
    resp.rpush("list", "a")
    assert text("get list|mg list N30|add list 0 0 1|x") == "END|EN|NOT_STORED"
    assert text("incr list 1").startswith("CLIENT_ERROR WRONGTYPE")
    assert text("stats cachedump 1 0") == "ITEM k [1 b; 0 s]|END"
    assert text("lru_crawler metadump all").startswith("key=k exp=-1 la=")


def test_a_client_that_reads_late_and_half_closes_gets_every_response(port):
    text, value = Text(port), "v" * 100_000
    assert text(f"ms k {len(value)}|{value}") == "HD"
    text.socket.sendall(b"get k k\r\n" * 100 + b"ms k 1 q\r\nx\r\n" * 3_000 + b"mg k v\r\nget incomplete")
    text.socket.shutdown(socket.SHUT_WR)
    time.sleep(0.2)
    assert text.file.read().decode() == (f"VALUE k 0 100000\r\n{value}\r\n" * 2 + "END\r\n") * 100 + "VA 1\r\nx\r\n"


def test_a_delayed_flush_takes_everything_that_is_stored_before_it(port):
    text = Text(port)
    assert text("ms old 1|1|flush_all 4|ms new 1 T100|1|mg old|mg new") == "HD|OK|HD|HD|HD"
    until(lambda: text("get old new") == "END", "the flush")
    assert text("ms later 1|1|mg later t") == "HD|HD t-1"
    assert text("flush_all 500|flush_all|ms k 1|1|mg k t") == "OK|OK|HD|HD t-1"


def test_attributes_and_a_scheduled_flush_survive_a_crash(start_server):
    server = start_server(memcache=ANY_PORT, fsync="always")
    text, keys = Text(port_of(server)), []
    for part in ("snapshot", "log"):
        text(f"ms {part}:a 1 F9|x|ms {part}:b 20000 F7|{'v' * 20_000}|ms {part}:c 1|x|md {part}:c I|mg {part}:c")
        server.client().set(f"{part}:d", "resp")
        server.client().append(f"{part}:b", "more")
        keys += [f"{part}:{name}" for name in "abcd"]
        if part == "snapshot":
            server.client().save()
    assert text("flush_all 5000") == "OK"
    requests = "|".join(f"mg {key} c f v" for key in keys)
    before = text(requests)
    assert before.count("Z X") == 2
    server.kill()
    server.restart()
    assert Text(port_of(server))(f"{requests}|ms new 1 q|x") == before
    assert 4000 < server.client().ttl("new") <= 5000


def log_in(text, credentials):
    return text(f"set auth 0 0 {len(credentials)}|{credentials}")


def test_a_password_is_required_in_every_protocol(start_server):
    server = start_server(memcache=ANY_PORT, requirepass="secret")
    port, resp = port_of(server), server.client(password="secret")
    resp.set("k", "v")
    text, packets = Text(port), Binary(port)
    for request in "get k k,mg k v,ms k 1|x,delete k,flush_all,flush_all 1,stats,stats cachedump 1 0".split(","):
        assert text(request) == "CLIENT_ERROR unauthenticated", request
    assert text(f"set k 0 0 9000|{'x' * 9000}").startswith("SERVER_ERROR")
    assert text("set a 0 0 9|default x|ms k 1|x") == "CLIENT_ERROR authentication failure|CLIENT_ERROR unauthenticated"
    assert log_in(text, "default secret") == "STORED"
    assert text("mg k v t") == "VA 1 t-1|v" and resp.keys() == [b"k"]
    for password, status in ((b"wrong", 0x20), (b"secret", 0)):
        responses = packets(packet(0x21, b"PLAIN", value=b"\0default\0" + password) + packet(0, b"k"))
        assert [response.status for response in responses] == [status, status]


@pytest.mark.needs("libmemcached")
def test_libmemcached_logs_in_with_sasl(start_server):
    server = start_server(memcache=ANY_PORT, requirepass="secret")
    server.client(password="secret").set("k", "v")
    port = port_of(server)
    words = ["memccat", f"--servers=127.0.0.1:{port}", "--binary", "--username=default", "--password=secret", "k"]
    assert subprocess.run(words, capture_output=True, timeout=30).stdout.strip() == b"v"


def test_acl_rules_apply(start_server):
    server = start_server(memcache=ANY_PORT, requirepass="secret", persistence="no")
    resp, text = server.client(password="secret"), Text(port_of(server))
    resp.execute_command("ACL SETUSER app on >pw ~app:* +@all")
    assert log_in(text, "app pw") == "STORED"
    assert text("ms app:k 1|1|md app:k I") == "HD|HD"
    denials = {
        "+@all": ["get other", "mg b3RoZXI= b", "ms other 1|x"],
        "-get": ["get app:k"],
        "-set": ["ms app:k 1|x", "add app:new 0 0 1|x"],
        "-del": ["delete app:k", "md app:k I"],
        "-flushdb": ["flush_all", "flush_all 5"],
        "-@dangerous": ["flush_all 5", "stats", "stats reset", "cache_memlimit 9", "lru_crawler metadump all"],
        "-@write": ["touch app:k 1", "incr app:k 1", "mg app:new N30", "append app:k 0 0 1|x", "flush_all 5"],
    }
    for rule, requests in denials.items():
        resp.execute_command(f"ACL SETUSER app +@all {rule}")
        for request in requests:
            assert text(request).startswith("CLIENT_ERROR NOPERM"), (rule, request)
    # A user who cannot write is served the stale item, but not the token to recache it.
    resp.execute_command("ACL SETUSER app -@all +get")
    assert text("mg app:k v t") == "VA 1 t-1 X|1"


# Runs in a private network namespace, where the loopback interface also has a public address.
REMOTE_CLIENT = """
import socket, subprocess, sys
subprocess.run("ip link set lo up && ip address add 192.0.2.1/32 dev lo", shell=True, check=True)
server = subprocess.Popen([sys.argv[1], "memcached", "-l", "192.0.2.1"], stdout=subprocess.PIPE)
try:
    server.stdout.readline()
    print(socket.create_connection(("192.0.2.1", 11211), 20).makefile().read())
finally:
    server.kill()
"""


@pytest.mark.needs("namespaces")
def test_protected_mode_refuses_remote_clients():
    words = ["unshare", "-rn", sys.executable, "-c", REMOTE_CLIENT, binary()]
    ran = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert ran.stdout.startswith("SERVER_ERROR DENIED"), ran.stderr


def test_the_listener_uses_tls_if_the_node_does(start_server, tmp_path):
    tls = localhost_tls(tmp_path)
    port = port_of(start_server(memcache=ANY_PORT, persistence="no", **tls))
    with pytest.raises(ConnectionError):
        Text(port)("get k")
    context = ssl.create_default_context(cafile=tls["tls_cert_file"])
    text, value = Text(context.wrap_socket(Text(port).socket, server_hostname="localhost")), "v" * 500_000
    assert text(f"ms k {len(value)}|{value}|mg k v") == f"HD|VA {len(value)}|{value}"
