"""Every listener of every kind of node, secured in every way: without credentials nothing is read or changed."""

import contextlib
import itertools
import re
import socket
import ssl
import urllib.error
import urllib.request

import psycopg
import pytest
import redis
from clusters import Node, until
from conftest import REPLY_SECONDS, binary, free_port
from harness.clients.memcached_client import packet
from harness.clients.peer_probe import KINDS, refusal
from harness.clusters.founding import live_flags, start_together, static_flags
from harness.clusters.levels import NEW, OLD
from harness.clusters.peer_network import Authority, free_addresses, logs, members

pytestmark = pytest.mark.trefoil

PASSWORD = "right-password"
KEY, VALUE = "private-key", "private-value"
ADMIN = f"admin on >{PASSWORD} ~* &* +@all"


class Secured(Node):
    """A node with all listeners, whose `one` is an authorized client."""

    def __init__(self, folder, options, login):
        self.login = login
        self.ports = {name: free_port() for name in ("http", "sentinel", "memcache", "sql")}
        self.is_cache = options.get("persistence") == "no"
        super().__init__(folder, options)

    def words(self, options):
        own = {"port": 0, "tls_port": self.port} if "tls_cert_file" in options else {"port": self.port}
        own |= {name: f"127.0.0.1:{self.ports[name]}" for name in ("http", "memcache", "sql")}
        own |= {"sentinel_port": self.ports["sentinel"], "unixsocket": "socket", "data_dir": self.data}
        flags = [("--" + name.replace("_", "-"), str(value)) for name, value in (own | options).items()]
        return [binary(), "server", *itertools.chain(*flags)]

    def start(self):
        self.starts = self.log.read_text().count("\nready ") if self.log.exists() else 0
        super().start()

    def becomes_ready(self):
        until(lambda: self.process.poll() is not None or self.log.read_text().count("\nready ") > self.starts)
        return self.process.poll() is None

    def one(self, **arguments):
        arguments |= self.login
        return redis.Redis("localhost", self.port, socket_timeout=REPLY_SECONDS, **arguments)


class World:
    """Starts nodes that are secured in one way."""

    def __init__(self, folder, way):
        self.folder, self.way, self.nodes, self.numbers = folder, way, [], itertools.count()
        self.options, self.login = {}, {}
        if way in ("requirepass", "requirepass and peer-secret"):
            self.options, self.login = {"requirepass": PASSWORD, "masterauth": PASSWORD}, {"password": PASSWORD}
            self.options |= {"peer_secret": "cluster"} if "peer-secret" in way else {}
        elif way == "aclfile":
            (folder / "users.acl").write_text(f"user default off\nuser {ADMIN}\n")
            self.options = {"aclfile": folder / "users.acl", "masteruser": "admin", "masterauth": PASSWORD}
            self.login = {"username": "admin", "password": PASSWORD}
        elif way == "certificates":
            flags = Authority(folder / "ca").issue("localhost")
            self.options = {name: path for name, path in flags.items() if name.startswith("tls")}
            files = {"ssl_certfile": "tls_cert_file", "ssl_keyfile": "tls_key_file", "ssl_ca_certs": "tls_ca_cert_file"}
            self.login = {"ssl": True} | {name: flags[flag] for name, flag in files.items()}

    def start(self, is_stranger=False, **options):
        folder = self.folder / f"node-{next(self.numbers)}"
        folder.mkdir()
        node = Secured(folder, options, {}) if is_stranger else Secured(folder, self.options | options, self.login)
        self.nodes.append(node)
        return node

    def store_users(self, nodes):
        """Secures an open cluster while a member is down, and restarts the others, so that every link is new."""
        away = nodes[1:][-1:]
        for node in away:
            assert node.terminate() == 0
        with nodes[0].one(single_connection_client=True) as client:
            for rules in (ADMIN, "default off"):
                until(lambda rules=rules: client.execute_command("ACL", "SETUSER", *rules.split()), "a stored user")
        self.login |= {"username": "admin", "password": PASSWORD}
        for node in away:
            # Such a follower first logs in to the client port.
            node.options |= {"masteruser": "admin", "masterauth": PASSWORD} if "replicaof" in node.options else {}
            node.start()
        for node in nodes:
            until(lambda node=node: b"NOAUTH" in exchange(node.port, b"PING\r\n"), "the new users")
        for node in [node for node in nodes if not node.is_cache]:
            assert node.terminate() == 0
            node.start()


def standalone(world):
    return [world.start()]


def cache(world):
    return [world.start(persistence="no", peer="off", http="off", sql="off")]


def single_leader(world):
    leader = world.start()
    seed = f"127.0.0.1:{leader.peer_port}"
    kinds = ("data", "witness", "read-replica")
    nodes = [leader, *(world.start(join=seed, member_kind=kind) for kind in kinds)]
    until(lambda: [row["vote"] for row in members(leader)].count("voter") == 3, "three voters")
    until(lambda: len(members(leader)) == 4 and nodes[-1].ask("SET", "formed", 1), "a read replica")
    return nodes


def replicaof(world):
    leader = world.start()
    return [leader, world.start(replicaof=f"127.0.0.1 {leader.port}")]


def shards(world):
    first = world.start(shards=2, shard_size=1)
    return [first, world.start(join=f"127.0.0.1:{first.peer_port}")]


def merging(flags, options):
    def start(world):
        peers = free_addresses(3)
        each = zip(flags(["a", "b", "c"], peers, options), peers, strict=True)
        return start_together(world.start, [{**own, "peer": peer} for own, peer in each])

    return start


TOPOLOGIES = {
    "standalone": standalone,
    "cache": cache,
    "single-leader": single_leader,
    "replicaof": replicaof,
    "shards": shards,
    "multi-leader": merging(live_flags, {}),
    "static leaderless": merging(static_flags, {"r": 2, "w": 2}),
}
WAYS = ("requirepass", "requirepass and peer-secret", "aclfile", "stored users", "certificates")
# REPLICAOF asks for the peer port over plaintext.
CASES = [case for case in itertools.product(TOPOLOGIES, WAYS) if case != ("replicaof", "certificates")]


def exchange(target, request, is_tls=False):
    """Everything that a server answers until it closes the connection or has had nothing more to say."""
    answer = b""
    with socket.socket(socket.AF_INET if isinstance(target, int) else socket.AF_UNIX) as plain:
        plain.settimeout(30)
        plain.connect(("127.0.0.1", target) if isinstance(target, int) else target)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            with context.wrap_socket(plain) if is_tls else plain as connection:
                connection.sendall(request)
                if not is_tls:
                    connection.shutdown(socket.SHUT_WR)
                while received := connection.recv(1 << 16):
                    answer += received
    return answer


def probe_redis_ports(node, is_tls):
    lines = [f"GET {KEY}", f"SET {KEY} changed", "CONFIG GET *", "INFO", "SYNC", "SENTINEL FAILOVER mymaster"]
    lines += ["SESSION USER default x", "REPLICATION PEER", "REPLICATION BACKUP", "HELLO 3", "AUTH wrong", "FLUSHALL"]
    request = "".join(f"{line}\r\n" for line in lines).encode()
    for port in (node.port, node.ports["sentinel"]):
        if is_tls:
            assert exchange(port, request, is_tls=True) == b"" and b"\r\n" not in exchange(port, request)
        else:
            assert [line[:1] for line in exchange(port, request).splitlines()] == [b"-"] * len(lines)
    # File permissions, and not certificates, protect a Unix socket.
    if not is_tls:
        with contextlib.chdir(node.folder):
            assert [line[:1] for line in exchange("socket", request).splitlines()] == [b"-"] * len(lines)


def probe_memcached(node, is_tls):
    text = f"get {KEY}\r\nmg {KEY} v\r\nms {KEY} 1\r\nx\r\nstats\r\nlru_crawler metadump all\r\nflush_all\r\n".encode()
    packets = packet(0, KEY.encode()) + packet(4, KEY.encode()) + packet(8) + packet(0x10)
    for request in (text, packets):
        answer = exchange(node.ports["memcache"], request, is_tls)
        assert (answer == b"") == is_tls and not re.search(rb"private|STAT|OK|HD|uptime", answer), answer


def probe_monitoring(node, is_tls):
    scheme, unverified = "https" if is_tls else "http", ssl._create_unverified_context()
    for path in ("/api/status", "/api/lag-history", "/api/nodes", "/api/targets"):
        for headers in ({}, {"Authorization": "Basic ZGVmYXVsdDp4"}):
            request = urllib.request.Request(f"{scheme}://127.0.0.1:{node.ports['http']}{path}", headers=headers)
            with pytest.raises(urllib.error.HTTPError, match="401"):
                urllib.request.urlopen(request, timeout=30, context=unverified)
    assert b"private" not in urllib.request.urlopen(f"http://127.0.0.1:{node.ports['http']}/metrics").read()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed|certificate|requires TLS"):
        psycopg.connect(host="127.0.0.1", port=node.ports["sql"], user="default", password="wrong")


def peer_port(node):
    return int(node.options.get("peer", f":{node.peer_port}").rpartition(":")[2])


def probe_peer_port(node):
    # Without a member table, a node closes membership links.
    for kind, version in itertools.product(set(KINDS) - {"membership"}, (OLD, NEW)):
        reason = refusal(peer_port(node), kind, version)
        assert re.search("no credential|has a cluster secret|no common protocol", reason or ""), (kind, version)


def probe_with_nodes(world, nodes):
    """Real nodes that know the addresses and the flags, but have no password or a wrong one."""
    target = nodes[0].options
    if "mode" in target:
        # A node of live membership opens no client port until it is admitted.
        assert re.search("no credential|has a cluster secret", refusal(peer_port(nodes[0]), "membership", NEW))
        return
    if "regions" in target:
        assert nodes[-1].terminate() == 0
        flags = {name: nodes[-1].options[name] for name in ("region", "regions", "r", "w")}
        flags["peer"] = nodes[-1].options["peer"]
    else:
        flags = {"join": f"127.0.0.1:{peer_port(nodes[0])}"}
    for password in ({}, {"requirepass": "wrong", "masterauth": "wrong"}):
        stranger = world.start(is_stranger=True, **flags, **password)
        if "regions" in target:
            # The members dial it, and must not merge what its clients write.
            with stranger.one(single_connection_client=True, password=password.get("requirepass")) as client:
                client.execute_command("CONSISTENCY", "R", 1, "W", 1)
                assert client.set("planted", 1)
            until(lambda: re.search("credential|secret", str(nodes[0].info())), "a member's refusal")
            assert not nodes[0].ask("EXISTS", "planted")
        logs(stranger, "has no cluster secret" if "peer_secret" in target else "no credential that it accepts")
        stranger.kill()
        assert all(VALUE.encode() not in file.read_bytes() for file in stranger.data.iterdir() if file.is_file())


@pytest.mark.parametrize(("topology", "way"), CASES)
def test_nothing_is_read_or_changed_without_credentials(tmp_path, topology, way):
    world = World(tmp_path, way)
    try:
        nodes = TOPOLOGIES[topology](world)
        holders = [node for node in nodes if node.options.get("member_kind") != "witness"]

        def write_reaches_all(value):
            def ask(node, *words):
                with node.one(single_connection_client=True) as client:
                    client.execute_command("SESSION", "ROUTING", "FORWARD")
                    return client.execute_command(*words)

            until(lambda: ask(holders[-1], "SET", KEY, value), f"a write\n{holders[-1].log_tail()}\n")
            until(lambda: all(ask(node, "GET", KEY) == value.encode() for node in holders), "its replication")
            return lambda: all(ask(node, "GET", KEY) == value.encode() for node in holders)

        if way == "stored users":
            write_reaches_all("open")
            world.store_users(nodes)
        is_unchanged = write_reaches_all(VALUE)
        for node in nodes:
            probe_redis_ports(node, way == "certificates")
            probe_memcached(node, way == "certificates")
            if not node.is_cache:
                probe_monitoring(node, way == "certificates")
                probe_peer_port(node)
        until(is_unchanged, "the same value")
        if topology != "cache":
            probe_with_nodes(world, nodes)
    finally:
        for node in world.nodes:
            node.kill()
