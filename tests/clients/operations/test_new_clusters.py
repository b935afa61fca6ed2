"""A new cluster gets its nodes' feature level however it is founded, also while members of a static list are absent."""

import pytest
from clusters import caught_up, node, until
from conftest import free_port
from harness.clusters.founding import live_flags, start_together, static_flags
from harness.clusters.levels import NEW, OLD, level, reach_new_level
from harness.clusters.local import client, local_cluster
from harness.features.backups import backup
from ports import CLUSTER_PORT_OFFSETS, free_base_port

__all__ = ["node"]

pytestmark = pytest.mark.trefoil

QUORUMS = {"r": 2, "w": 2}


def two_static_regions(peers):
    flags = static_flags(["us", "eu"] * 3, peers, {})
    return [{**own, "join": " ".join(peers[at % 2 :: 2])} for at, own in enumerate(flags)]


def around_a_founder(peers, first, others):
    return [first, *({"join": peers[0], **own} for own in others)]


# The flags of each node, given six peer addresses.
FOUNDINGS = {
    "founder": lambda peers: around_a_founder(peers, {}, [{}, {"member_kind": "read-replica"}]),
    "common-seeds": lambda peers: [{"join": " ".join(peers[:3])}] * 3,
    "shards": lambda peers: (
        [{"join": " ".join(peers[:2]), "shards": 2, "shard_size": 1, "shard_routing": "forward"}] * 2
    ),
    "first-region": lambda peers: around_a_founder(
        peers, {"mode": "multi-leader", "region": "us"}, [{"mode": "multi-leader", "region": "eu"}]
    ),
    "regions": lambda peers: live_flags(["us", "eu"], peers[:2], {}),
    "regions-of-three": lambda peers: live_flags(["us", "eu"] * 3, peers, {}),
    "leaderless": lambda peers: live_flags("abc", peers[:3], {"n": 2, **QUORUMS}),
    "static-region-alone": lambda peers: static_flags(["us", "eu"], peers[:2], {})[:1],
    "static-regions-of-three": two_static_regions,
    "static-region-of-three-alone": lambda peers: static_flags(
        ["us", "us", "us", "eu"], peers[:4], {"join": " ".join(peers[:3])}
    )[:3],
    "static-leaderless-without-one": lambda peers: static_flags("abc", peers[:3], QUORUMS)[:2],
}


def start_all(node, flags_for):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(6)]
    shared = {"threads": 1, "leader_wait": 60_000}
    return start_together(node, [{"peer": peers[at], **shared, **own} for at, own in enumerate(flags_for(peers))])


@pytest.mark.parametrize("founding", FOUNDINGS)
def test_nodes_that_are_started_by_hand(node, founding):
    nodes = start_all(node, FOUNDINGS[founding])
    until(lambda: all(one.ask("SET", "k", "v") for one in nodes), "a write through each node")
    reach_new_level(nodes)


def test_founding_members_have_their_shards_without_copying_them(node):
    for one in start_all(node, lambda peers: live_flags("abcde", peers[:5], {"n": 3, **QUORUMS})):
        assert one.info()["shards_to_come"] == 0


def test_a_restored_static_list_without_its_other_member(node, tmp_path):
    source, peer = node(threads=1), f"127.0.0.1:{free_port()}"
    source.ask("SET", "k", "v")
    backup("create", "-p", source.port, "--to", tmp_path / "backups")
    folder, regions = node.new_folder(), f"us={peer},eu=127.0.0.1:{free_port()}"
    member = ["--data-dir", folder / "data", "--region", "us", "--regions", regions]
    backup("restore", "--from", tmp_path / "backups", *member)
    restored = node(folder=folder, peer=peer, region="us", regions=regions, threads=1)
    assert (level(restored), restored.ask("GET", "k")) == (NEW, b"v")


def test_a_member_with_a_wrong_secret_does_not_take_its_cluster_for_a_new_one(node):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    secrets = ["the-secret-of-the-cluster", "a-secret-with-a-typing-error"]
    each = zip(peers, secrets, static_flags("ab", peers, {"threads": 1}), strict=True)
    first, mistyped = [node(peer=peer, peer_secret=secret, **flags) for peer, secret, flags in each]
    assert (level(first), level(mistyped)) == (NEW, OLD)
    assert mistyped.terminate() == 0
    mistyped.options["peer_secret"] = secrets[0]
    mistyped.restart()
    reach_new_level([first, mistyped])


def test_replicaof_followers(node):
    leader, by_command = node(threads=1), node(threads=1)
    by_flag = node(threads=1, replicaof=f"127.0.0.1 {leader.port}")
    by_command.follow(leader)
    caught_up(leader, by_flag, by_command)
    reach_new_level([leader, by_flag, by_command])


@pytest.mark.parametrize("round_trip", ["0", "2000"])
def test_local_regions(tmp_path, round_trip):
    base = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, base, "--regions", "us,eu", "--round-trip", round_trip):
        for port in (base, base + 1):
            assert client(port).info("server")["feature_level"] == NEW
            assert client(port).execute_command("JSON.SET", "j", "$", "1")
