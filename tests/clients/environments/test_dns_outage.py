"""Failovers, probes and restarts while the name server is silent.

A lookup then takes 150 seconds, which is longer than any wait in these tests, so a step fails if it waits for one.
"""

import http.client
import json
import pathlib
import socket
import struct
import subprocess
import sys
import threading

import pytest
from clusters import Node, until
from conftest import free_port
from harness.clusters.peer_network import formed, members, node_id
from harness.clusters.proxies import Proxy
from harness.processes.namespaces import run, run_isolated
from redis_servers import program

pytestmark = [pytest.mark.trefoil, pytest.mark.needs("namespaces")]

COMMON = {"peer_secret": "shared", "cluster_name": "test/dns", "threads": 1}


@pytest.mark.parametrize("mode", ["single_leader", "multi_leader", "leaderless"])
def test_a_cluster_fails_over_and_a_node_restarts_while_dns_is_silent(tmp_path, mode):
    run_isolated(__file__, tmp_path, mode)


def test_replicaof_reconnects_while_dns_is_silent(tmp_path):
    run_isolated(__file__, tmp_path, "replicaof", program("valkey"))


class Network:
    """Nodes on the namespace's loopback addresses, and the only name server that they know.

    All connections come from 127.0.0.1, as through a gateway, so an incoming one does not reveal a node's address.
    """

    def __init__(self, folder):
        self.folder, self.records, self.is_silent = folder, {}, False
        run("ip link set lo up", "mount -t tmpfs tmpfs /run")
        files = {
            "hosts": "127.0.0.1 localhost",
            "nsswitch.conf": "hosts: files dns",
            "resolv.conf": "nameserver 127.0.0.1\noptions timeout:30 attempts:5",
        }
        for name, text in files.items():
            (folder / name).write_text(f"{text}\n")
            target = pathlib.Path("/etc", name).resolve()
            if target.is_relative_to("/run"):
                target.parent.mkdir(parents=True, exist_ok=True)
                target.touch()
            subprocess.run(["mount", "--bind", folder / name, target], check=True)
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            query, sender = self.socket.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            address = self.records.get(question[1 : 1 + question[0]].decode())
            has_answer = address is not None and question[-4:-2] == b"\0\1"
            reply = query[:2] + struct.pack(">5H", 0x8180 if address else 0x8183, 1, has_answer, 0, 0) + question
            if has_answer:
                reply += struct.pack(">3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
            if not self.is_silent:
                self.socket.sendto(reply, sender)

    def new_host(self):
        label = f"db-{len(self.records)}"
        self.records[label] = f"127.0.1.{len(self.records) + 1}"
        (self.folder / label).mkdir()
        return f"{label}.test", self.folder / label

    def add(self, seed=None, **options):
        host, folder = self.new_host()
        options |= {"bind": f"127.0.0.1 {host}", "peer": f"{host}:7379", "http": f"127.0.0.1:{free_port()}"}
        options |= {"join": seed.options["peer"]} if seed else {}
        node = Node(folder, COMMON | options | {"failover_per_minute_max": 0})
        node.host = host
        until(lambda: is_ready(node), f"a ready {host}")
        return node

    def add_proxy(self, seed):
        options = {"cluster_peers": seed.options["peer"], "http": f"127.0.0.1:{free_port()}", "leader_wait": 30_000}
        return Proxy(self.new_host()[1], COMMON | options)

    def silence(self, nodes):
        """Stops answering once each node has stored the addresses of all."""
        addresses = [socket.inet_aton(socket.gethostbyname(node.host)) for node in nodes]
        files = [node.data / "node.addresses" for node in nodes]
        until(lambda: all(it in file.read_bytes() for file in files for it in addresses), "stored addresses")
        self.is_silent = True


def get(node, path):
    connection = http.client.HTTPConnection(node.options["http"], timeout=30)
    connection.request("GET", path)
    return connection.getresponse()


def is_ready(node):
    # A witness serves no clients, so it is only ever healthy.
    return get(node, "/healthz" if node.options.get("member_kind") == "witness" else "/readyz").status == 200


def serve(nodes, value):
    """Waits until each node is ready, and the writes through it can be read through the next."""
    for writer, reader in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        until(lambda node=writer: is_ready(node), f"a ready {writer.folder.name}")
        for at in range(4):
            replicate(writer, reader, f"{writer.port}:{at}", value)


def replicate(writer, reader, key, value):
    until(lambda: writer.ask("SET", key, value), f"a write on {writer.folder.name}")
    until(lambda: reader.ask("GET", key) == value, f"a read on {reader.folder.name}")


def lose_and_restart(victim, nodes):
    victim.kill()
    serve([node for node in nodes if node is not victim], b"failed over")
    victim.start()
    serve(nodes, b"restarted")
    until(lambda: json.load(get(victim, "/api/status"))["health"] == "healthy", "a healthy cluster")


def single_leader(network):
    first = network.add()
    data = [first, network.add(first), network.add(first)]
    formed(data)
    witness, replica = (network.add(first, member_kind=kind) for kind in ("witness", "read-replica"))
    entries = [*data, replica, network.add_proxy(first)]
    serve(entries, b"before")
    network.silence([*data, witness, replica])
    leader = next(row["node"] for row in members(first) if row["leads"])
    lose_and_restart(next(node for node in data if node_id(node) == leader), entries)
    witness.kill()
    witness.start()
    until(lambda: is_ready(witness), "a ready witness")


def multi_leader(network):
    first = network.add(mode="multi-leader", region="eu")
    nodes = [first, *(network.add(first, mode="multi-leader", region=region) for region in ("eu", "eu", "us"))]
    leader = formed(nodes[:3])
    serve(nodes, b"before")
    network.silence(nodes)
    lose_and_restart(leader, nodes)


def leaderless(network):
    first = network.add(mode="leaderless", n=3)
    nodes = [first, *(network.add(first, mode="leaderless") for _ in range(3))]
    entries = [*nodes, network.add_proxy(first)]
    serve(entries, b"before")
    network.silence(nodes)
    lose_and_restart(first, entries)


def replicaof(network, valkey):
    class Source(Node):
        def words(self, options):
            return [valkey, "--port", str(self.port), "--save", "", "--repl-diskless-sync-delay", "0"]

    host, folder = network.new_host()
    source, leader = Source(folder, {}), network.add()
    links = {
        source: network.add(replicaof=f"{host} {source.port}"),
        leader: network.add(replicaof=f"{leader.host} {leader.port}"),
    }
    for primary, follower in links.items():
        replicate(primary, follower, "k", b"before")
    network.silence([leader])
    assert source.ask("CLIENT", "KILL", "TYPE", "replica") == 1
    assert leader.terminate() == 0
    leader.start()
    for primary, follower in links.items():
        replicate(primary, follower, "k", b"after")


if __name__ == "__main__":
    globals()[sys.argv[2]](Network(pathlib.Path(sys.argv[1])), *sys.argv[3:])
