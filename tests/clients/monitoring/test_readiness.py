"""/readyz and REPLICATION PROMISE agree with what clients experience."""

import pytest
from clusters import until
from deployments import call, deploy, http_get, wait_ready
from harness.clusters.peer_network import formed
from harness.clusters.status_api import alert_for, eventually
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil


def wait_not_ready(node, reason=""):
    def refuses():
        status, text = http_get(node)
        return status == 503 and reason in text

    until(refuses, f"503 {reason}")
    assert http_get(node, "/livez")[0] == 200


def write(node, key="k"):
    with RawConnection(node.port) as client:
        return call(client, f"SET {key} v")


def leader_first(world):
    """Makes `origin` the leader and `entry` a follower."""
    leader = formed(world.nodes)
    world.nodes.sort(key=lambda node: node is not leader)


@pytest.mark.parametrize("survivor", [0, 2], ids=["leader", "follower"])
def test_a_node_without_a_majority_is_not_ready(survivor, tmp_path):
    with deploy("follower", tmp_path, leader_wait=200, forward_timeout=1000) as world:
        node = world.nodes[survivor]
        one, two = (other for other in world.nodes if other is not node)
        with one.frozen(), two.frozen():
            wait_not_ready(node)
            assert write(node).startswith(b"-")
            assert node.promise()["writes"] != "accepted"
        wait_ready(*world.nodes)


def test_no_node_is_ready_while_the_leader_refuses_writes(tmp_path):
    with deploy("follower", tmp_path, leader_wait=200) as world:
        leader_first(world)
        world.origin.ask("CONFIG", "SET", "min-replicas-to-write", 3)
        for node in world.nodes:
            wait_not_ready(node, "too few followers")
            assert write(node).startswith(b"-NOREPLICAS")
        world.entry.ask("CONFIG", "SET", "follower-writes", "readonly")
        wait_ready(world.entry)
        world.origin.ask("CONFIG", "SET", "min-replicas-to-write", 0)
        # The short wait is only for the writes that must fail.
        world.nodes[1].ask("CONFIG", "SET", "leader-wait", 5000)
        wait_ready(*world.nodes)
        assert write(world.nodes[1]) == b"+OK\r\n"


@pytest.mark.parametrize("mode", ["follower", "sharded"])
def test_a_node_that_replicates_but_cannot_forward_is_not_ready(mode, tmp_path):
    with deploy(mode, tmp_path, leader_wait=200) as world:
        if mode == "follower":
            leader_first(world)
        key = world.remote("k")
        admins = [node.one() for node in world.nodes[:-1]]
        for admin in admins:
            admin.config_set("requirepass", "secret")
        wait_not_ready(world.entry, "can't be forwarded")
        assert write(world.entry, key).startswith(b"-")
        for admin in admins:
            admin.config_set("requirepass", "")
        # The short wait is only for the write that must fail.
        world.entry.ask("CONFIG", "SET", "leader-wait", 5000)
        wait_ready(world.entry)
        assert write(world.entry, key) == b"+OK\r\n"


@pytest.mark.parametrize("mode", ["follower", "sharded"])
def test_failed_forwarding_raises_an_alert_without_readiness_probes(mode, tmp_path):
    with deploy(mode, tmp_path, leader_wait=200) as world:
        if mode == "follower":
            leader_first(world)
        key = world.remote("k")
        admins = [node.one() for node in world.nodes[:-1]]
        for admin in admins:
            admin.config_set("requirepass", "secret")
        assert write(world.entry, key).startswith(b"-")
        assert "can't be forwarded" in alert_for(world.entry, "forwarding-failed")["text"]
        for admin in admins:
            admin.config_set("requirepass", "")
        eventually(world.entry, lambda it: it["health"] == "healthy")


def test_a_sharded_cluster_is_not_ready_while_some_keys_lack_a_quorum(tmp_path):
    with deploy("sharded", tmp_path, sloppy="no") as world:
        world.origin.kill()
        for node in world.nodes[1:]:
            wait_not_ready(node, "2 of 2")
        assert any(write(world.entry, at).startswith(b"-NOQUORUM") for at in range(100))


def test_a_follower_with_the_wrong_masterauth_is_not_ready(tmp_path):
    with deploy("follower", tmp_path, requirepass="secret", masterauth="secret") as world:
        leader_first(world)
        world.entry.ask("CONFIG", "SET", "masterauth", "wrong")
        wait_not_ready(world.entry, "WRONGPASS")


def test_a_witness_is_healthy_but_not_ready(tmp_path):
    with deploy("alone", tmp_path) as world:
        witness = world.add(member_kind="witness", join=f"127.0.0.1:{world.origin.peer_port}")
        until(lambda: http_get(witness, "/healthz")[0] == 200, "a healthy witness")
        wait_not_ready(witness, "witness")


def test_a_paused_node_is_healthy_but_not_ready(tmp_path):
    with deploy("alone", tmp_path) as world:
        world.entry.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        wait_not_ready(world.entry, "paused")
        assert http_get(world.entry, "/healthz")[0] == 200
        world.entry.ask("CLIENT", "UNPAUSE")
        wait_ready(world.entry)


@pytest.mark.parametrize(
    ("mode", "scope", "sentence"),
    [
        ("alone", "cluster", "linearizable"),
        ("region-follower", "region", "linearizable within this region only"),
        ("leaderless", "none", "not linearizable"),
    ],
)
def test_the_promise_states_the_scope_of_linearizable(mode, scope, sentence, tmp_path):
    with deploy(mode, tmp_path) as world:
        for node in world.nodes:
            promise = node.promise()
            assert promise["reads-offered"][-1].startswith(sentence)
            assert promise["linearizable-scope"] == scope
