"""The tools find every node once, on the right port, if the nodes have a plain and a TLS port."""

import json
import subprocess

import pytest
from clusters import caught_up, until
from conftest import binary, free_port
from deployments import Deployment, wait_ready
from harness.clusters.peer_network import Authority
from harness.clusters.zones import settled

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


@pytest.fixture(params=["pair", "regions", "leaderless"])
def world(request, tmp_path):
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"]
    certificate, key = Authority(tmp_path / "ca").request("node", *extensions)
    options = {"tls_cert_file": certificate, "tls_key_file": key, "tls_ca_cert_file": certificate}
    world = BothPorts(tmp_path, {"threads": 1, "tls_auth_clients": "no", **options})
    try:
        world.start(request.param)
        yield world
    finally:
        for node in world.nodes:
            node.kill()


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
