"""Certificates, secrets and passwords change while nodes run, without a signal."""

import concurrent.futures
import contextlib
import hashlib
import os
import pathlib
import signal
import socket
import ssl
import struct
import subprocess
import tempfile
import threading
import time

import pytest
import redis
from clusters import BRIEF, Node, until
from conftest import binary, free_port
from deployments import HttpNode, deploy, http_get
from harness.clusters import proxies
from harness.clusters.founding import live_flags, start_together
from harness.clusters.peer_network import Authority, free_addresses, logs
from harness.processes.certificates import DAY, issue, mount

pytestmark = pytest.mark.trefoil

TLS_FILES = {"cert_file": "mount/cert", "key_file": "mount/key", "ca_cert_file": "mount/ca"}
TLS = {f"{prefix}_{name}": path for prefix in ("tls", "peer_tls") for name, path in TLS_FILES.items()}
PASSWORDS = {"requirepass_file": "mount/password", "requirepass_alternate_file": "mount/password2"}
PEER_SECRETS = {"peer_secret_file": "mount/secret", "peer_secret_alternate_file": "mount/secret2"}


class Member(HttpNode):
    """A node that knows its current password."""

    def one(self, **arguments):
        path = self.folder / "mount/password"
        return super().one(**{"password": path.read_text().strip() if path.exists() else None, **arguments})


class ProxyMember(proxies.Proxy, Member):
    pass


class TlsOnly(Member):
    def words(self, options):
        words = super().words(options)
        words[words.index("--port") + 1] = "0"
        return words

    def becomes_ready(self):
        return until(lambda: self.says("accepting connections"), "the listener")


@pytest.fixture
def start(tmp_path):
    started = []

    def start(files, kind=Member, prefix=(), **options):
        folder = pathlib.Path(tempfile.mkdtemp(dir=tmp_path))
        mount(folder, files)
        options |= {"tls_port": free_port()} if "tls_cert_file" in options else {}
        started.append(node := kind(folder, {"http": f"127.0.0.1:{free_port()}", **options}, prefix))
        return node

    yield start
    for node in started:
        node.kill()


def context_for(files):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=files["ca"])
    with tempfile.NamedTemporaryFile("w") as pair:
        print(files["cert"], files["key"], sep="", file=pair, flush=True)
        context.load_cert_chain(pair.name)
    return context


@contextlib.contextmanager
def connect(node, context):
    """Yields a function that runs a command with a one-line reply."""
    plain = socket.create_connection(("127.0.0.1", node.options["tls_port"]), 60)
    with context.wrap_socket(plain, server_hostname="localhost") as secure, secure.makefile() as replies:

        def call(line):
            secure.sendall(line.encode() + b"\r\n")
            return replies.readline().strip()

        yield call


def presented(port, is_sql=False):
    """The certificate of a listener."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with socket.create_connection(("127.0.0.1", port), 60) as plain:
        if is_sql:
            plain.sendall(struct.pack(">II", 8, 80877103))
            assert plain.recv(1) == b"S"
        with context.wrap_socket(plain) as secure:
            return ssl.DER_cert_to_PEM_cert(secure.getpeercert(binary_form=True))


def metrics(node, name):
    """The samples of a metric, by their first label."""
    lines = [line for line in http_get(node, "/metrics")[1].splitlines() if line.startswith(name + "{")]
    return {line.split('"')[1]: float(line.split()[-1]) for line in lines}


def problems(node):
    found = metrics(node, "trefoil_problem")
    return {cause for cause in found if found[cause] and ("certificate" in cause or "credentials" in cause)}


def accepts(node, password):
    with contextlib.suppress(redis.AuthenticationError), Node.one(node, password=password, **BRIEF) as client:
        return client.ping()
    return False


def renew(nodes, files, groups):
    """Mounts the files, and waits until the nodes have loaded that many groups of them."""

    def counts():
        return [node.log.read_text().count("reloaded the ") for node in nodes]

    expected = [count + groups for count in counts()]
    for node in nodes:
        mount(node.folder, files)
    until(lambda: counts() == expected, "reloaded files")


class Logins:
    """Writes through every node, on a connection that stays open and on new ones. Any error ends it."""

    def __init__(self, nodes, files, password):
        self.nodes, self.login = nodes, (context_for(files), password)
        self.rounds, self.stop = 0, threading.Event()
        self.future = concurrent.futures.ThreadPoolExecutor(1).submit(self.run)

    def run(self):
        with contextlib.ExitStack() as stack:
            lasting = [stack.enter_context(connect(node, self.login[0])) for node in self.nodes]
            assert {call(f"AUTH {self.login[1]}") for call in lasting} == {"+OK"}
            while not self.stop.wait(0.05):
                context, password = self.login
                for node, old in zip(self.nodes, lasting, strict=True):
                    with connect(node, context) as new:
                        replies = [new(f"AUTH {password}"), new("INCR n"), old("INCR n")]
                    assert [reply[:1] for reply in replies] == ["+", ":", ":"], replies
                self.rounds += 1

    def await_rounds(self):
        goal = self.rounds + 2
        until(lambda: self.rounds >= goal or self.future.done(), "further logins")
        if self.future.done():
            self.future.result()


@pytest.mark.parametrize("mode", ["single-leader", "multi-leader", "leaderless"])
def test_all_credentials_are_replaced_under_load(start, tmp_path, mode):
    old, new = (
        issue(Authority(tmp_path / name)) | {"password": f"{name}\n", "secret": f"{name}-peer"}
        for name in ("old", "new")
    )

    def with_both(main, other):
        return main | {"ca": old["ca"] + new["ca"], "password2": other["password"], "secret2": other["secret"]}

    flags = TLS | PASSWORDS | PEER_SECRETS
    peers = free_addresses(2 if mode == "multi-leader" else 3, "localhost")
    each = live_flags("abc"[: len(peers)], peers, {"r": 2, "w": 2} if mode == "leaderless" else {})
    if mode == "single-leader":
        each = [{}, {"join": peers[0]}, {"join": peers[0], "member_kind": "witness"}]
    nodes = start_together(start, [{"files": old, "peer": p, **flags, **it} for p, it in zip(peers, each, strict=True)])
    nodes.append(start(old, ProxyMember, cluster_peers=peers[0], **flags))
    serving = [node for node in nodes if "member_kind" not in node.options]
    until(lambda: all(http_get(node, "/healthz")[0] == 200 for node in nodes), "healthy nodes")

    load = Logins(serving, with_both(old, new), "old")
    try:
        load.await_rounds()
        for files in (with_both(old, new), with_both(new, old), new):
            renew(nodes[1::2], files, groups=4)
            load.await_rounds()
            # This opens new links between a process that has taken the step and one that has not.
            newcomer = start(files, ProxyMember, cluster_peers=peers[0], **flags)
            until(lambda it=newcomer: it.one(password=load.login[1]).set("new", 1), "a new proxy")
            newcomer.kill()
            renew(nodes[::2], files, groups=4)
            until(lambda: accepts(nodes[-1], "new"), "the leader's password on the proxy")
            load.login = (context_for(with_both(new, old)), "new")
            load.await_rounds()
    finally:
        load.stop.set()
    load.future.result()

    assert nodes[1].terminate() == 0
    nodes[1].start()
    until(lambda: nodes[1].ask("SET", "restarted", 1), "links with only the new credentials")
    expected = [b"%d" % (2 * len(serving) * load.rounds), b"1"]
    until(lambda: all([it.ask("GET", "n"), it.ask("GET", "restarted")] == expected for it in serving), "every write")
    for node in nodes:
        until(lambda node=node: not accepts(node, "old"), "the end of the old password")
        assert presented(node.options["tls_port"]) == new["cert"] and not problems(node)
        with contextlib.suppress(OSError), connect(node, context_for(with_both(old, new))) as call:
            assert call("AUTH new") == ""


def test_every_listener_keeps_its_certificate_until_the_new_one_is_valid(start, tmp_path):
    authority = Authority(tmp_path / "ca")
    old, new = issue(authority), issue(authority)
    ports = {name: free_port() for name in ("memcache", "websocket", "sql")}
    node = start(old, **TLS, **{name: f"127.0.0.1:{port}" for name, port in ports.items()})
    ports |= {"resp": node.options["tls_port"], "peer": node.peer_port}

    def certificates():
        return {presented(port, is_sql=name == "sql") for name, port in ports.items()}

    for files, reason in [
        (new | {"cert": new["cert"][:300]}, "it is incomplete or not PEM"),
        (old | {"cert": new["cert"]}, " tls-key-file does not match"),
        (new | {"ca": ""}, "contains no certificate"),
        (issue(authority, -2 * DAY, -DAY), "the certificate has expired"),
        (issue(authority, DAY), "the certificate is not valid yet"),
    ]:
        mount(node.folder, files)
        logs(node, reason)
        until(lambda: problems(node) == {"credentials-not-reloaded"}, "a problem")
        assert certificates() == {old["cert"]} and http_get(node)[0] == 200
    renew([node], new, groups=2)
    assert certificates() == {new["cert"]}
    until(lambda: not problems(node), "the end of the problem")


def test_a_certificate_that_its_users_would_refuse_is_not_loaded_and_is_reported_at_a_start(start, tmp_path):
    authority, names = Authority(tmp_path / "ca"), "IP:127.0.0.1,DNS:localhost,DNS:unused.test"
    old = issue(authority, names=names)
    first = start(old, **TLS)
    node = start(old, join=f"127.0.0.1:{first.peer_port}", **TLS)
    with connect(node, context_for(old)) as call:
        assert call("PING") == "+PONG"
    (tmp_path / "impostor").mkdir()
    impostor = issue(Authority(tmp_path / "impostor" / "ca"), names=names) | {"ca": old["ca"]}
    no_address, client_only = issue(authority), issue(authority, names=names, usage="clientAuth")
    for files, reason in [
        (no_address, "peers would refuse it: it is not valid for 127.0.0.1"),
        (client_only, "peers would refuse it: it does not allow server use"),
        (impostor, "clients would refuse it: it does not lead to a CA"),
    ]:
        mount(node.folder, files)
        logs(node, reason)
        until(lambda: problems(node) == {"credentials-not-reloaded"}, "a problem")
        assert {presented(node.options["tls_port"]), presented(node.peer_port)} == {old["cert"]}
    mount(tmp_path, issue(authority, names="IP:127.0.0.1"))
    with pytest.raises(redis.ResponseError, match="clients would refuse it: it is not valid for localhost"):
        node.ask("CONFIG", "SET", "tls-cert-file", f"{tmp_path}/mount/cert", "tls-key-file", f"{tmp_path}/mount/key")
    renew([node], issue(authority, names="IP:127.0.0.1,DNS:localhost"), groups=2)
    until(lambda: not problems(node), "the end of the problem")

    node.kill()
    mount(node.folder, issue(authority, names="URI:trefoil:node"))
    node.start()
    until(lambda: "is not valid for 127.0.0.1, which this node announces" in tool(node, "status").stdout, "an alert")


def test_credentials_that_another_member_refuses_are_reported_while_the_links_are_still_open(start, tmp_path):
    old = issue(Authority(tmp_path / "old"), names="IP:127.0.0.1") | {"secret": "old"}
    flags = {name: path for name, path in TLS.items() if name.startswith("peer")} | PEER_SECRETS
    first = start(old, **flags)
    second = start(old, join=f"127.0.0.1:{first.peer_port}", **flags)
    until(lambda: second.ask("SET", "formed", 1), "a cluster")
    other_ca = old | issue(Authority(tmp_path / "new"), names="IP:127.0.0.1")
    for files in (other_ca, other_ca | {"secret": "new"}):
        renew([second], files, groups=1)
        until(lambda: problems(second) == {"credentials-refused"}, "a problem")
        renew([first], files, groups=1)
        until(lambda: not problems(first) and not problems(second), "the end of the problem")


def test_config_set_switches_all_tls_files_or_none(start, tmp_path):
    authority = Authority(tmp_path / "ca")
    old, new = issue(authority), issue(Authority(tmp_path / "other"))
    node = start(old, **TLS)
    mount(tmp_path, new)
    os.mkfifo(tmp_path / "pipe")
    words = [word for name, path in TLS.items() for word in (name.replace("_", "-"), str(tmp_path / path))]

    def certificates():
        return {presented(node.options["tls_port"]), presented(node.peer_port)}

    for refused, reason in [
        (words[:2], "does not match"),
        (words[:-2], "peers would refuse it"),
        ([*words, "maxmemory", "much"], "maxmemory"),
        (["tls-key-file", ""], "needs tls-key-file"),
        (["tls-key-file", "missing"], "No such file"),
        (["tls-key-file", str(tmp_path / "pipe")], "not a regular file"),
        (["peer-tls-cert-file", ""], "on or off"),
    ]:
        with pytest.raises(redis.ResponseError, match=reason):
            node.ask("CONFIG", "SET", *refused)
        assert certificates() == {old["cert"]}
        assert set(node.one().config_get("*tls-cert-file").values()) == {"mount/cert"}
    assert node.ask("CONFIG", "SET", *words)
    assert certificates() == {new["cert"]}
    mount(tmp_path, renewed := issue(authority))
    until(lambda: certificates() == {renewed["cert"]}, "a reload from the new paths")


def test_expiry_is_announced_and_makes_a_node_without_a_plaintext_port_unready(start, tmp_path):
    authority = Authority(tmp_path / "ca")
    expired = issue(authority, -2 * DAY, -DAY)
    only_tls, also_plain = nodes = [start(expired, kind, **TLS) for kind in (TlsOnly, Member)]
    until(lambda: http_get(only_tls) == (503, "clients need TLS, and the certificate has expired\n"), "unready")
    until(lambda: http_get(also_plain)[0] == 200, "readiness")
    assert problems(also_plain) == {"certificate-expired"}
    logs(only_tls, "has expired: renew it")

    # An expired certificate in the bundle that has issued nothing is no problem.
    renew(nodes, issue(authority, -85 * DAY, 5 * DAY + 3_600) | {"ca": expired["ca"] + expired["cert"]}, groups=2)
    until(lambda: all(problems(node) == {"certificate-expiring"} for node in nodes), "a warning")
    assert http_get(only_tls)[0] == 200
    until(lambda: "expires in 5 days" in tool(also_plain, "status").stdout, "a note in the status")
    expiry = metrics(only_tls, "trefoil_certificate_expiry_timestamp_seconds")
    days = {name: round((seconds - time.time()) / DAY) for name, seconds in expiry.items()}
    assert days == {"server": 5, "peer": 5, "server-ca": 30, "peer-ca": 30}


def tool(node, *words, text=None, **variables):
    command, environment = [binary(), *words, "-p", str(node.port)], os.environ | variables
    return subprocess.run(command, env=environment, input=text, capture_output=True, text=True, timeout=60)


def test_a_final_newline_is_not_part_of_a_password(start):
    from_file = start({"password": "pw\n"}, **PASSWORDS)
    path = str(from_file.folder / "mount/password")
    from_variable = start({}, prefix=["env", "TREFOIL_REQUIREPASS=pw\n"], join=f"127.0.0.1:{from_file.peer_port}")
    until(lambda: from_variable.one(password="pw").set("k", "v"), "a forwarded write")
    for node in (from_file, from_variable):
        assert [it for it in ("pw", "pw\n", "pw\r\n", "pw ", "\n") if accepts(node, it)] == ["pw", "pw\n", "pw\r\n"]
        for words, arguments in [
            ([], {"TREFOIL_PASSWORD": "pw\n"}),
            ([], {"TREFOIL_PASSWORD_FILE": path}),
            (["--password-file", path], {"TREFOIL_PASSWORD": "wrong"}),
            (["--password-file", "/dev/stdin"], {"text": "pw\n"}),
        ]:
            ran = tool(node, "keyspace", "show", *words, **arguments)
            assert ran.returncode == 0, ran.stderr
    assert "cannot read password-file" in tool(from_file, "status", "--password-file", path + "-missing").stderr


def test_a_secret_changes_only_when_its_file_has_a_new_valid_value(start):
    node = start({"password": "one", "editors": "a" * 16}, websocket_secret_file="mount/editors", **PASSWORDS)
    client = node.one()
    assert client.config_set("requirepass", "by-hand")
    node.process.send_signal(signal.SIGHUP)
    logs(node, "reloaded the WebSocket secrets")
    mount(node.folder, {"password": "\n", "password2": "two", "editors": "short"})
    logs(node, "keeping the previous passwords")
    logs(node, "keeping the previous WebSocket secrets")
    assert [it for it in ("one", "by-hand", "two") if accepts(node, it)] == ["by-hand"]
    renew([node], {"password": "two", "editors": "b" * 16}, groups=2)
    assert client.config_get("requirepass", "websocket-secret") == {"requirepass": "two", "websocket-secret": "b" * 16}

    assert client.execute_command("ACL SETUSER default resetpass >stored")
    mount(node.folder, {"password": "three", "editors": "b" * 16})
    logs(node, "requirepass is ignored")
    with pytest.raises(redis.ResponseError, match="ACL SETUSER default"):
        client.config_set("requirepass-alternate", "four")


def test_config_set_replaces_the_password_of_nodes_without_a_peer_secret(tmp_path):
    with deploy("follower", tmp_path, requirepass="old") as world:
        admins = [node.one() for node in world.nodes]
        with pytest.raises(redis.ResponseError, match="needs requirepass"):
            admins[0].config_set("requirepass", "", "requirepass-alternate", "new")
        for main, alternate in [("old", "new"), ("new", "old"), ("new", "")]:
            for admin in admins:
                assert admin.config_set("requirepass", main, "requirepass-alternate", alternate)
                assert all(node.one(password=main).incr("n") for node in world.nodes)
        assert not any(accepts(node, "old") for node in world.nodes)
        assert admins[0].acl_getuser("default")["passwords"] == [hashlib.sha256(b"new").hexdigest()]
