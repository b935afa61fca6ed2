"""No removal strands a policy unnoticed, and the advised way out succeeds."""

import re

import pytest
import redis
from clusters import cluster, node, until
from deployments import Deployment
from harness.clusters.live_members import fleet, trefoil
from harness.clusters.peer_network import members, node_id
from harness.clusters.sharded import start_sharded
from harness.clusters.zones import join, leads, settled

pytestmark = pytest.mark.trefoil
__all__ = ["cluster", "fleet", "node"]


@pytest.fixture
def world(tmp_path):
    started = Deployment(tmp_path, {"threads": 1})
    yield started
    for one in started.nodes:
        one.kill()


def refusal(asked, line):
    """The error for a RESP command, which is in upper case, or for a `trefoil cluster` command."""
    if line[0].islower():
        return trefoil("cluster", *line.split(), "-p", asked.port, code=1)
    with pytest.raises(redis.ResponseError) as raised:
        asked.ask(*line.split())
    return str(raised.value)


def advised(text):
    """The policy changes that a message advises."""
    return set(re.findall(r"`trefoil keyspace alter default ([^`]+)`", text))


def status(asked):
    return " ".join(trefoil("status", "-p", asked.port, code=None).split())


def alter(asked, change):
    trefoil("keyspace", "alter", "default", *change.split(), "-p", asked.port)


def test_every_removal_of_a_follower_is_checked_against_every_policy(world):
    leader, _, victim = nodes = [join(world, zone, node_name=f"db-{at}") for at, zone in enumerate("aab")]
    settled(nodes)
    leader.alter(failover="manual")
    name = node_id(victim)
    direct = [f"REPLICATION FORGET {name}", f"CLUSTER FORGET {name}", "remove db-2", "remove --force db-2"]
    for policy, remedy, planned in [
        ("acks=semi-sync:2", "acks=semi-sync:1", []),
        ("acks=cross-zone", "acks=semi-sync:1", ["scale --prefix db- --nodes 2"]),
        ("leader-zones=b", "leader-zones=any", ["drain db-2 --remove"]),
    ]:
        alter(leader, policy)
        for line in direct + planned:
            assert advised(refusal(leader, line)) == {remedy}, (policy, line)
        alter(leader, remedy)

    alter(leader, "acks=cross-zone")
    assert leader.ask("SET", "key", 1)
    victim.kill()
    until(lambda: "`, and then trefoil cluster remove db-2" in status(leader), "advice that starts with the policy")
    assert "first add a data node in another zone" in refusal(leader, "remove db-2")
    join(world, "b", peer=f"127.0.0.1:{victim.peer_port}")
    leads(leader)
    until(lambda: "was removed" in trefoil("cluster", "remove", name, "-p", leader.port, code=None), "the removal")
    assert len(members(leader)) == 3

    alter(leader, "acks=semi-sync:5")
    until(lambda: advised(status(leader)) == {"acks=semi-sync:2"}, "advice to lower acks")
    alter(leader, "acks=semi-sync:2")
    leads(leader)


def test_a_shard_counts_only_its_own_nodes(node):
    shards = start_sharded(node, shards=2, size=2)
    asked, victim = shards.leader(0), shards.follower(1)
    trefoil("cluster", "drain", node_id(shards.follower(0)), "--remove", "-p", asked.port)
    assert asked.ask("SET", shards.key_in(0), "the default policy adapts to the last node")
    alter(asked, "acks=sync")
    until(lambda: shards.leader(1).promise()["acks"] == "sync", "the policy")
    for line in (f"CLUSTER FORGET {node_id(victim)}", f"remove {node_id(victim)}"):
        assert advised(refusal(asked, line)) == {"acks=async"}, line


def test_a_region_loses_its_last_follower_only_after_acks_is_lowered(fleet):
    leader = fleet.start(mode="multi-leader", region="us")
    victim = fleet.start(via=leader, region="us")
    settled([leader, victim])
    alter(leader, "acks=sync")
    assert leader.ask("SET", "key", 1)
    victim.kill()
    name = node_id(victim)
    for line in (f"MEMBER REMOVE {name} FORCE", f"CLUSTER FORGET {name}", f"remove {name}"):
        assert advised(refusal(leader, line)) == {"acks=async"}, line
    alter(leader, "acks=async")
    until(lambda: leader.ask("REPLICATION", "FORGET", name) and leader.ask("SET", "key", 2), "a write")


def test_a_replicaof_leader_forgets_a_follower_after_acks_is_lowered(cluster):
    leader, _, victim = cluster(3, acks="semi-sync:2")
    leads(leader)
    victim.kill()
    (remedy,) = advised(refusal(leader, f"REPLICATION FORGET {node_id(victim)}"))
    alter(leader, remedy)
    until(lambda: leader.ask("REPLICATION", "FORGET", node_id(victim)), "the removal")
    leads(leader)


def test_numeric_quorums_stop_a_planned_removal_but_not_that_of_a_dead_node(fleet):
    asked, _, victim = fleet.bootstrap("abc", mode="leaderless")
    alter(asked, "r=3 w=3")
    for line in ("MEMBER REMOVE c", "remove c", "drain c --remove", "KEYSPACE ALTER default n 2"):
        assert advised(refusal(asked, line)) == {"r=2 w=2"}, line
    victim.kill()
    assert advised(trefoil("cluster", "remove", "--force", "c", "-p", asked.port)) == {"r=2 w=2"}
    until(lambda: "start the missing" not in status(asked), "advice that fits the members")
    assert advised(status(asked)) == {"r=2 w=2"}
    alter(asked, "r=2 w=2")
    leads(asked)


def test_the_status_advises_on_a_dead_raft_leader(world):
    leader, *followers = nodes = [join(world, zone, node_name=f"db-{at}") for at, zone in enumerate("aaa")]
    settled(nodes)
    pattern = r"db-([12]) .* leads the control plane"
    found = until(lambda: re.search(pattern, trefoil("cluster", "members", "-p", leader.port)), "a Raft leader")
    followers[int(found[1]) - 1].kill()
    until(lambda: f"trefoil cluster remove db-{found[1]}" in status(leader), "advice to remove it")
