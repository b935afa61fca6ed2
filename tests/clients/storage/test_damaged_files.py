"""Every kind of file, damaged in four ways, on every role in every mode. Most cases are in the third tier."""

import itertools

import pytest
from clusters import caught_up, until
from harness.clusters.damaged import KEYS, ROLES, Cluster, damage, files_of, may_rejoin, resume_manual_group
from harness.clusters.live_members import trefoil
from harness.processes.starting import new_node  # noqa: F401

pytestmark = pytest.mark.trefoil

FAULTS = ["flipped", "truncated", "deleted", "older"]
TABLE = [(*role, fault, file) for role, fault, file in itertools.product(ROLES, FAULTS, ["wal", "snap"])]


@pytest.mark.parametrize(("topology", "role", "fault", "file"), TABLE)
def test_no_acknowledged_write_is_lost(new_node, topology, role, fault, file):
    cluster = Cluster(new_node, topology)
    cluster.age()
    small_files = "other" if file == "wal" else "copies"
    for group in (small_files, file):
        node = cluster.damage(role, group, fault, stopped=False)
        trefoil("scrub", "-p", cluster.nodes[0].port)
    cluster.restart(node)
    node = cluster.damage(role, small_files, fault, stopped=True)
    cluster.restart(node)
    if topology != "lone" and (topology, role) != ("replicaof", "leader"):
        until(lambda: may_rejoin(node), "the files for a rejoin")
    cluster.assert_kept(cluster.keys)

    node = cluster.damage(role, file, fault, stopped=True)
    if topology == "lone":
        assert "accept the loss with `trefoil log repair" in trefoil(*node.words(node.options)[1:], code=1)
        trefoil("log", "verify", "--data-dir", node.data, code=1)
        assert "this node has lost records" in trefoil("log", "repair", "--data-dir", node.data)
        cluster.keys = cluster.keys[:-KEYS] if file == "wal" else []
    node.start()
    if topology == "replicaof" and role == "leader":
        resume_manual_group(cluster)
    cluster.await_health()
    cluster.write()
    cluster.assert_kept(cluster.keys)


@pytest.mark.parametrize("repairs", [True, False], ids=["repaired", "truncated"])
def test_a_leader_that_lost_records_is_not_elected_with_a_lagging_follower(new_node, repairs):
    cluster = Cluster(new_node, "cluster")
    leader, current, lagging = cluster.nodes
    cluster.write()
    caught_up(*cluster.nodes)
    lagging.kill()
    cluster.data_nodes = [current, leader]
    cluster.write()
    current.kill()
    leader.stop()
    damage(*files_of(leader, "wal"), "flipped" if repairs else "truncated")
    lagging.start()
    if repairs:
        trefoil("log", "repair", "--data-dir", leader.data)
        leader.start()
        until(lambda: any(it.says("known to have intact logs") for it in (leader, lagging)), "a blocked election")
    else:
        leader.start().assert_alive_and_unready("records are missing")
    current.start()
    cluster.await_health()
    cluster.data_nodes = cluster.nodes
    cluster.assert_kept(cluster.keys)
