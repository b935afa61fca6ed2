"""Replacing voters, and reviving a cluster with `trefoil cluster recover`."""

import subprocess

import pytest
from clusters import caught_up, pairs, until
from conftest import command_line, free_port
from deployments import deploy, wait_ready
from harness.clusters.topologies import fingerprint, status

pytestmark = pytest.mark.trefoil


def recover(node, *flags, data=None):
    command = [node.process.args[0], "cluster", "recover", "--data-dir", data or node.data, *flags]
    return subprocess.run(command, capture_output=True, text=True, timeout=30)


def peer(node):
    return f"127.0.0.1:{node.peer_port}"


def members(node):
    return {row["peers"]: row for row in map(pairs, node.ask("CLUSTER", "MEMBERS"))}


def electable(node):
    return set(pairs(pairs(node.ask("CLUSTER", "VIEW"))["shards"][0])["electable"])


def leader_first(nodes):
    leader = until(lambda: next((node for node in nodes if node.info()["role"] == "master"), None), "a leader")
    return [leader, *(node for node in nodes if node is not leader)]


def assert_fenced(node):
    words = command_line(free_port(), node.data, {"peer": peer(node)})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1
    assert "this node is fenced" in ran.stdout + ran.stderr


def test_every_node_is_replaced_in_turn_without_an_operator(tmp_path):
    with deploy("follower", tmp_path) as cluster:
        leader, *followers = leader_first(cluster.nodes)
        until(lambda: leader.ask("SET", "key", "kept"), "a write")
        fresh = []
        for old in followers:
            old.kill()
            fresh.append(cluster.add(join=peer(leader)))
            wait_ready(fresh[-1])
            votes = {address: row["vote"] for address, row in members(fresh[-1]).items()}
            assert (votes[peer(fresh[-1])], votes[peer(old)]) == ("voter", "learner")
        alive = {members(leader)[peer(node)]["node"] for node in [leader, *fresh]}
        until(lambda: electable(leader) == alive, "an electable set without the replaced nodes")
        leader.kill()
        until(lambda: fresh[0].ask("SET", "after", 1), "a failover")
        assert until(lambda: fresh[1].ask("GET", "key")) == b"kept"


def test_a_spare_node_becomes_ready_without_a_vote(tmp_path):
    with deploy("follower", tmp_path) as cluster:
        spare = cluster.add(join=peer(cluster.origin))
        wait_ready(spare)
        assert sorted(row["vote"] for row in members(spare).values()) == ["learner", "voter", "voter", "voter"]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_one_survivor_of_three_is_recovered_and_fences_the_others(tmp_path, role):
    with deploy("follower", tmp_path) as cluster:
        lost = leader_first(cluster.nodes)
        until(lambda: lost[0].ask("SET", "key", "kept"), "a write")
        caught_up(*lost)
        survivor = lost.pop(0 if role == "leader" else 1)
        for node in lost:
            node.kill()
        until(lambda: "trefoil cluster recover" in status(survivor), "advice to recover")
        assert "must be stopped" in recover(survivor, "--force").stderr
        survivor.kill()

        log = (survivor.data / "control.log").read_bytes()
        plan = recover(survivor)
        assert plan.returncode == 1 and "--force" in plan.stderr
        assert "What may be lost" in plan.stdout and all(peer(node) in plan.stdout for node in lost)
        assert (survivor.data / "control.log").read_bytes() == log

        assert recover(survivor, "--force").returncode == 0
        survivor.start()
        wait_ready(survivor)
        until(lambda: survivor.ask("SET", "after", "recovery"), "a write")
        assert list(members(survivor)) == [peer(survivor)]
        assert_fenced(lost[0])
        survivor.kill()
        assert_fenced(lost[0])

        survivor.start()
        fresh = [cluster.add(join=peer(survivor)) for _ in range(2)]
        until(lambda: status(survivor).startswith("HEALTHY  3 of 3"), "a healthy cluster")
        until(lambda: all(node.info("cluster")["cluster_voters"] == 3 for node in fresh), "three voters")
        assert_fenced(lost[1])
        survivor.kill()
        assert until(lambda: fresh[0].ask("MGET", "key", "after"), "a failover") == [b"kept", b"recovery"]


def test_a_lagging_follower_is_recovered_after_the_only_electable_node_is_lost(tmp_path):
    with deploy("alone", tmp_path) as cluster:
        leader = cluster.origin
        leader.ask("SET", "key", "kept")
        follower = cluster.add(join=peer(leader))
        witness = cluster.add(join=peer(leader), member_kind="witness")
        leader.alter(failover="manual")
        caught_up(leader, follower)
        until(lambda: follower.info("cluster")["cluster_voters"] == 3, "three voters")
        name = members(leader)[peer(follower)]["node"]
        until(lambda: name in electable(witness), "an electable follower")
        follower.kill()
        until(lambda: leader.ask("REPLICATION", "FORGET", name), "a follower that is not electable")
        until(lambda: len(electable(witness)) == 1, "one electable node")
        until(lambda: leader.ask("SET", "key", "lost"), "a write")
        leader.kill()
        generation = members(witness)[peer(follower)]["generation"]
        follower.start()
        page = until(lambda: "all electable nodes are unreachable" in (it := status(follower)) and it, "the alert")
        assert "trefoil cluster recover" in page
        # The restart commits only once the follower has stored the whole control log.
        until(lambda: members(witness)[peer(follower)]["generation"] > generation, "a registered restart")
        follower.kill()

        assert "Any number of acknowledged writes" in recover(follower, "--force").stdout
        follower.start()
        assert until(lambda: follower.ask("GETSET", "key", "new"), "a write") == b"kept"
        assert witness.process.wait(timeout=30) == 1 and witness.says("this node is fenced")
        assert "holds none of the cluster's data" in recover(witness, "--force").stderr


def test_recovery_refuses_directories_without_a_cluster(tmp_path):
    with deploy("alone", tmp_path) as cluster:
        node = cluster.origin
        node.kill()
        before = fingerprint(node.data)
        assert "not a member of a cluster" in recover(node, "--force").stderr
        assert fingerprint(node.data) == before
        assert "not a node's data directory" in recover(node, "--force", data=tmp_path / "typo").stderr
        assert not (tmp_path / "typo").exists()
