"""The tools find every node once, on the right port, if the nodes have a plain and a TLS port."""

import json
import os
import subprocess
from unittest import mock

import pytest
from clusters import caught_up, until
from conftest import binary, free_port
from deployments import Deployment, http_get, wait_ready
from harness.clusters.founding import live_flags
from harness.clusters.peer_network import Authority
from harness.clusters.sharded import start_sharded
from harness.clusters.zones import settled
from harness.processes.starting import StartingNode

pytestmark = pytest.mark.trefoil


class BothPorts(Deployment):
    def launch(self, number, **options):
        return super().launch(number, tls_port=free_port(), **options)

    def start(self, mode):
        if mode == "pair":
            leader, follower = self.add(), self.add()
            follower.follow(leader)
            caught_up(leader, follower)
        elif mode == "regions":
            self.add_peers(2)
            for leader in list(self.nodes):
                self.add_followers(leader, 1)
                settled([leader, self.entry])
        else:
            self.add_peers(3, n=2, r=2, w=2)
        wait_ready(*self.nodes)

    def run(self, node, tls, *words):
        flags = ["--tls", "--tls-ca-cert-file", self.options["tls_ca_cert_file"]] if tls else []
        command = [binary(), *words, "-p", port_of(node, tls), *flags]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120)

    def tool(self, node, tls, *words):
        ran = self.run(node, tls, *words)
        assert ran.returncode == 0, (words, ran.stdout, ran.stderr)
        return ran.stdout


def port_of(node, tls):
    return node.options["tls_port"] if tls else node.port


@pytest.fixture
def empty_world(tmp_path):
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1,IP:127.0.0.2"]
    certificate, key = Authority(tmp_path / "ca").request("node", *extensions)
    options = {"tls_cert_file": certificate, "tls_key_file": key, "tls_ca_cert_file": certificate}
    world = BothPorts(tmp_path, {"threads": 1, "tls_auth_clients": "no", **options})
    yield world
    for node in world.nodes:
        node.kill()


@pytest.fixture(params=["pair", "regions", "leaderless"])
def world(request, empty_world):
    empty_world.start(request.param)
    return empty_world


def previous_release():
    """Starts nodes of PREVIOUS_RELEASE, if that is set."""
    return mock.patch.dict(os.environ, SERVER_UNDER_TEST=os.path.abspath(os.environ.get("PREVIOUS_RELEASE", binary())))


def test_the_tools_reach_each_node_once_through_any_node(world, tmp_path):
    until(lambda: all(world.run(node, False, "status").returncode == 0 for node in world.nodes), "health")
    for tls in (True, False):
        expected = sorted((f"127.0.0.1:{port_of(node, tls)}", None) for node in world.nodes)
        for node in world.nodes:
            listed = json.loads(world.run(node, tls, "status", "--json").stdout)["nodes"]
            assert sorted((it["address"], it["error"]) for it in listed) == expected
            value = port_of(node, tls)
            world.tool(node, tls, "config", "set", "slowlog-max-len", value)
            for other in world.nodes:
                assert other.one().config_get("slowlog-max-len") == {"slowlog-max-len": str(value)}
    for words in (["scrub"], ["backup", "create", "--to", tmp_path / "backups"]):
        world.tool(world.entry, True, *words)
    if "region" not in world.entry.options:
        world.tool(world.entry, True, "repair")
    if "n" in world.entry.options:
        world.tool(world.origin, True, "cluster", "remove", f"127.0.0.1:{port_of(world.entry, True)}")


def test_before_an_upgrade_the_tools_reach_other_shards(empty_world, tmp_path):
    world = empty_world
    with previous_release():
        start_sharded(world.add, 2, 1)
    assert "covers all slots" in world.tool(world.origin, True, "backup", "create", "--to", tmp_path / "backups")


def test_before_an_upgrade_the_tools_reach_regions_that_have_the_same_ports(empty_world, tmp_path):
    world, hosts = empty_world, ["127.0.0.1", "127.0.0.2"]
    port, tls_port = free_port(), free_port()
    peers = [f"{host}:{free_port()}" for host in hosts]
    for host, peer, own in zip(hosts, peers, live_flags(["us", "eu"], peers, world.options), strict=True):
        options = {**own, "bind": host, "peer": peer, "tls_port": tls_port, "node_name": own["region"]}
        node = StartingNode(tmp_path / host, options)
        node.port = port
        with previous_release():
            world.nodes.append(node.start())
    wait_ready(*world.nodes)
    world.tool(world.origin, True, "status", "--wait", "--nodes", 2)
    assert "[2/2]" in world.tool(world.origin, True, "config", "set", "slowlog-max-len", 7)
    world.tool(world.origin, True, "scrub")
    world.tool(world.origin, True, "cluster", "drain", "eu", "--force")
    assert [http_get(node)[0] for node in world.nodes] == [200, 503]
