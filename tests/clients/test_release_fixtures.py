"""The data directories that release 0.2.0 wrote open with all their contents. See tests/release/write_fixtures.py."""

import json
import subprocess

import pytest
from clusters import pairs, until
from conftest import free_port
from live_members import fleet, settle, table  # noqa: F401
from memcached_client import ANY_PORT
from release_samples import assert_samples, connect, memcached, retry, write_sample
from sharded import Sharded
from topologies import FIXTURES

pytestmark = pytest.mark.trefoil

MEMBERS = {"leaderless": ["a", "b", "c", "d"], "multi-leader": ["eu", "us", "us"]}


def start_moved(fleet):
    """Starts every unpacked node on new ports. All other settings come from the data directories."""
    folders = sorted(fleet.folder.glob("node-*"))
    peers = [f"127.0.0.1:{free_port()}" for _ in folders]
    common = {"join": " ".join(peers), "memcache": ANY_PORT}
    each = [{"folder": folder, "peer": peer, **common} for folder, peer in zip(folders, peers, strict=True)]
    return fleet.start_together(*each)


def has_own_level(node):
    info = node.info("server")
    return info["feature_level"] == info["feature_level_supported"]


def assert_sessions_resume(node, tokens):
    with connect(node) as client:
        for token in tokens:
            assert client.execute_command("SESSION", "RESUME", token) == "OK"
            assert client.get("log:counter") == "7"


def assert_cluster_client_reads(cluster):
    with cluster.client(decode_responses=True) as client:
        assert [client.get(f"log:key:{at}") for at in range(8)] == [str(at) for at in range(8)]


def assert_topology(kind, nodes):
    if kind == "sharded":
        cluster = Sharded(start=None, size=2, options={})
        cluster.nodes = nodes
        cluster.await_nodes()
        assert [len(cluster.members(shard)) for shard in (0, 1)] == [2, 2]
        assert pairs(nodes[0].ask("KEYSPACE", "INFO"))["acks"] == "semi-sync:1"
        retry(lambda: assert_cluster_client_reads(cluster))
    else:
        members = table(settle(nodes)[0])
        assert members["mode"] == kind
        assert sorted(row["name"] for row in members["nodes"]) == MEMBERS[kind]


def assert_clients_continue(node, part, cas_values):
    """A consumer group continues where it stopped, and a CAS value that the old release issued matches once."""
    with connect(node) as client:
        client.xreadgroup("workers", "carol", {f"{part}:stream": ">"})
        ((_, entries),) = client.xreadgroup("workers", "carol", {f"{part}:stream": "0"})
        assert [fields["number"] for _, fields in entries] == ["5", "6"]
    with memcached(node) as client:
        for key, cas in cas_values.items():
            client.cas(key, "third", cas)
            assert client.cas(key, "fourth", cas) is False
            assert client.get(key) == ("third", 0)


@pytest.mark.parametrize("kind", ["sharded", "leaderless", "multi-leader"])
def test_a_cluster_of_release_0_2_0_opens_whole_and_takes_new_writes(fleet, kind):
    subprocess.run(["tar", "-xzf", FIXTURES / "0.2.0" / f"{kind}.tar.gz", "-C", fleet.folder], check=True)
    expected = json.loads((fleet.folder / "expected.json").read_text())
    samples = expected["samples"]
    assert set(samples) == {"snapshot", "both", "log"}
    nodes = start_moved(fleet)
    assert_topology(kind, nodes)
    assert_samples(nodes, samples)
    for node in nodes:
        retry(lambda node=node: assert_sessions_resume(node, expected["tokens"]))

    until(lambda: all(map(has_own_level, nodes)), "the feature level of this release")
    samples["new"] = write_sample(nodes[-1], "new")
    assert_samples(nodes, {"new": samples["new"]})
    # One node restarts from a snapshot of its own, and the others from the old snapshot and a log of both versions.
    assert nodes[0].ask("SAVE")
    for node in nodes:
        node.process.terminate()
    assert [node.process.wait(timeout=60) for node in nodes] == [0] * len(nodes)
    nodes = start_moved(fleet)
    assert_samples(nodes, samples)
    retry(lambda: assert_clients_continue(nodes[-1], "both", samples["both"]))
