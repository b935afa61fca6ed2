"""`cluster-name` keeps apart clusters that share a peer secret."""

import subprocess

import pytest
import redis
from clusters import Node, node, until  # noqa: F401
from conftest import free_port
from harness.clusters.peer_network import formed, free_addresses, logs, members
from harness.clusters.proxies import proxy, proxy_words  # noqa: F401

pytestmark = pytest.mark.trefoil

COMMON = {"peer_secret": "shared", "threads": 1}
MODES = ["single-leader", "multi-leader", "leaderless"]


class Waiting(Node):
    """A node that may not get as far as opening its client port."""

    def becomes_ready(self):
        return True


@pytest.fixture
def launch(node):
    started = []

    def start(name, **options):
        started.append(Waiting(node.new_folder(), COMMON | options | {"cluster_name": name}))
        return started[-1]

    yield start
    for one in started:
        one.kill()


def refusal(*names):
    own, other = (f'cluster-name "{name}"' if name else "no cluster-name" for name in names)
    return f"wrong cluster: this node has {own}, and the other has {other}; check the address"


def rename(one, name):
    until(lambda: one.ask("CONFIG", "SET", "cluster-name", name), "a new name")
    assert one.info("server")["cluster_name"] == name


def restart(one, name):
    one.terminate()
    one.options["cluster_name"] = name
    one.start()


def replicates(writer, reader, value):
    until(lambda: writer.ask("SET", "k", value), "a write")
    until(lambda: reader.ask("GET", "k") == value, "a replicated write")


@pytest.mark.parametrize("mode", MODES)
def test_a_node_joins_only_under_the_clusters_name_and_members_can_change_it(launch, mode):
    first = launch("", mode=mode, region="eu")
    second = launch("prod/a", mode=mode, region="us", join=f"127.0.0.1:{first.peer_port}")
    logs(second, refusal("prod/a", ""))
    rename(first, "prod/b")
    logs(second, refusal("prod/a", "prod/b"))
    logs(first, refusal("prod/b", "prod/a"))
    # Its directory is no longer empty, but it has still not joined.
    restart(second, "")
    logs(second, refusal("", "prod/b"))

    rename(first, "")
    replicates(first, second, b"joined")
    replicates(second, first, b"a member")
    for one, other in ((second, first), (first, second)):
        restart(one, "prod/a")
        replicates(one, other, b"from %d" % one.port)
        replicates(other, one, b"to %d" % one.port)


def test_every_kind_of_node_checks_the_name(node, launch, proxy):
    leader = node(cluster_name="a", **COMMON)
    seed = f"127.0.0.1:{leader.peer_port}"
    strangers = {kind: launch(kind, join=seed, member_kind=kind) for kind in ("witness", "read-replica")}
    strangers["follower"] = launch("follower", replicaof=f"127.0.0.1 {leader.port}")
    for name, stranger in strangers.items():
        logs(stranger, refusal(name, "a"))
    words = proxy_words(free_port(), COMMON | {"cluster_peers": seed, "cluster_name": "b", "leader_wait": 4_000})
    result = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1 and refusal("b", "a") in result.stderr
    replicates(proxy([leader], **COMMON), leader, b"through a proxy without a name")
    assert (len(members(leader)), leader.info()["connected_slaves"]) == (1, 0)

    # A running proxy keeps its cluster while only one of the two has the name.
    front = proxy([leader], cluster_name="a", **COMMON)
    restart(leader, "")
    replicates(front, leader, b"v")
    for invalid in ("a b", "n" * 254):
        with pytest.raises(redis.ResponseError, match="up to 253 letters"):
            leader.ask("CONFIG", "SET", "cluster-name", invalid)


def test_bootstrap_waits_until_all_seeds_have_one_name(launch):
    seeds = free_addresses(3)
    nodes = [launch(name, peer=seed, join=" ".join(seeds)) for name, seed in zip("aab", seeds, strict=True)]
    logs(nodes[0], refusal("a", "b"))
    logs(nodes[2], refusal("b", "a"))
    assert not any(one.says("founding cluster") for one in nodes)
    for one in nodes:
        rename(one, "a")
    formed(nodes)


def test_regions_in_a_static_list_need_one_name(launch):
    peers = dict(zip(("eu", "us"), free_addresses(2), strict=True))
    regions = ",".join(f"{name}={peer}" for name, peer in peers.items())
    eu, us = (launch(name, region=name, regions=regions, peer=peer) for name, peer in peers.items())
    logs(eu, refusal("eu", "us"))
    rename(us, "eu")
    replicates(eu, us, b"v")
