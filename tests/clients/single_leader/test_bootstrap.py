"""Nodes that all start with the same --join list form exactly one cluster."""

import shutil
import subprocess

import pytest
import redis
from clusters import node, until  # noqa: F401
from conftest import command_line, free_port
from harness.clusters.peer_network import formed, free_addresses, logs

pytestmark = pytest.mark.trefoil


def test_one_template_forms_one_cluster_and_wiped_nodes_never_form_another(node):
    peers = free_addresses(3)
    nodes = [node(peer=peer, join=" ".join(peers), leader_wait=100) for peer in peers]
    founder = formed(nodes)
    assert sum(one.says("founding cluster") for one in nodes) == 1
    until(lambda: founder.ask("SET", "k", "v"), "a write")

    others = [one for one in nodes if one is not founder]
    for one in nodes:
        one.kill()
    shutil.rmtree(founder.data)
    others[0].data.rename(others[0].folder / "kept")
    for one in (founder, others[0]):
        one.log.unlink()
        one.start()
    for one in (founder, others[0]):
        logs(one, f"still trying to join the cluster: waiting for {others[1].options['peer']}")
        with pytest.raises(redis.ResponseError):
            one.ask("SET", "k", "second cluster")

    others[0].kill()
    shutil.rmtree(others[0].data)
    (others[0].folder / "kept").rename(others[0].data)
    for one in others:
        one.start()
    until(lambda: founder.ask("GET", "k") == b"v", "a rejoined node")
    assert not founder.says("founding cluster")


def test_a_standalone_node_keeps_its_data_when_it_adopts_the_template(node):
    peers = free_addresses(3)
    first = node(peer=peers[0])
    first.ask("SET", "k", "v")
    first.terminate()
    first.options["join"] = ",".join(peers)
    first.start()
    nodes = [first, *(node(peer=peer, join=",".join(peers)) for peer in peers[1:])]
    formed(nodes)
    until(lambda: [one.ask("GET", "k") for one in nodes] == [b"v"] * 3, "the data on every node")


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ({"bootstrap_expect": 3}, "--bootstrap-expect needs --join"),
        ({"bootstrap_expect": 1}, "at least 2"),
        ({"join": "no-port"}, "--join no-port: expected HOST:PORT"),
        ({"peer_announce": "0.0.0.0:1"}, "an address that other hosts can connect to"),
        ({"client_announce": "a/b"}, "--client-announce a/b: expected HOST:PORT"),
    ],
)
def test_bad_flags_are_refused_before_any_file_is_created(tmp_path, flags, error):
    words = command_line(free_port(), tmp_path / "data", {"peer": "127.0.0.1:0", **flags})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1 and error in ran.stderr
    assert not (tmp_path / "data").exists()
