"""A cluster of each kind is upgraded from an earlier release, one node at a time and under writes.

`cargo xtask release-check` sets PREVIOUS_RELEASE and SERVER_UNDER_TEST to the two binaries.
"""

import contextlib
import functools

import feature_levels as levels
import pytest
import starting_points
from clusters import until
from harness.clusters.live_members import fleet, table  # noqa: F401
from releases import new, old, old_level  # noqa: F401
from upgrades import LeaderlessUpgrade, ReplicaofUpgrade, Upgrade, WitnessUpgrade, binary_of, using

KINDS = {
    "single-leader": (starting_points.single_leader, Upgrade),
    "witness": (starting_points.witness, WitnessUpgrade),
    "sharded": (starting_points.sharded, Upgrade),
    "replicaof": (starting_points.replicaof, ReplicaofUpgrade),
    "multi-leader-static": (starting_points.multi_leader_static, Upgrade),
    "multi-leader-live": (starting_points.multi_leader_live, Upgrade),
    "leaderless-static": (starting_points.leaderless_static, LeaderlessUpgrade),
    "leaderless-live": (starting_points.leaderless_live, LeaderlessUpgrade),
}


@pytest.fixture(params=KINDS)
def upgrade(request, fleet, old):
    start, procedure = KINDS[request.param]
    with using(old):
        group = start(fleet)
    with contextlib.closing(procedure(fleet.nodes, group)) as running:
        running.begin()
        yield running


def test_a_rolling_upgrade_loses_no_acknowledged_write(upgrade, old, new, tmp_path):
    # The canary is upgraded first, rolled back, and upgraded last. The others must forget that it once was new.
    other, canary = upgrade.group[:2]
    upgrade.make_leader(other)
    upgrade.write_sample(other)
    try_one_node_and_roll_back(upgrade, canary, other, old, new)
    upgrade_all_but_one(upgrade, canary, other, new)
    upgrade.restart(canary, new)
    upgrade.write_sample(canary)
    level = levels.assert_finished(upgrade, new)
    restart_all_and_refuse_rollback(upgrade, level, old, new)
    levels.assert_old_newcomer_is_refused(upgrade, old, tmp_path / "newcomer")
    upgrade.write_sample(other)
    upgrade.close()
    upgrade.assert_nothing_lost(upgrade.data_nodes)


def try_one_node_and_roll_back(upgrade, canary, other, old, new):
    upgrade.restart(canary, new)
    upgrade.write_sample(canary)
    upgrade.make_leader(canary)
    upgrade.write_sample(other)
    levels.assert_unfinished(upgrade, new)
    # Only old nodes can take over from this new leader.
    upgrade.kill_as_leader(canary)
    upgrade.start(canary, new)
    # The old release has to open a snapshot and log records that the new one wrote.
    assert canary.ask("SAVE")
    upgrade.write_sample(canary)
    upgrade.restart(canary, old)
    upgrade.assert_nothing_lost([canary])


def upgrade_all_but_one(upgrade, last, other, new):
    for node in upgrade.nodes:
        if node is not last:
            upgrade.restart(node, new)
    upgrade.make_leader(other)
    upgrade.make_leader(last)
    upgrade.write_sample(other)
    levels.assert_unfinished(upgrade, new)
    # Only new nodes can take over from this old leader.
    upgrade.kill_as_leader(last)
    levels.assert_level_stays(upgrade, new)
    levels.assert_unfinished(upgrade, new)
    upgrade.start(last, binary_of(last))
    # New nodes lead the Raft groups now. With three voters, the next election needs the old node too.
    if other.info("cluster").get("cluster_voters", 0) >= 3:
        upgrade.crash_raft_leader(lambda node: node.info("cluster")["cluster_control_leader"])
    if "mode" in upgrade.nodes[0].options:
        upgrade.crash_raft_leader(lambda node: table(node)["raft-leader"])
    upgrade.write_sample(last)
    upgrade.assert_nothing_lost([last])


def restart_all_and_refuse_rollback(upgrade, level, old, new):
    upgrade.stop_all()
    for node in upgrade.nodes:
        levels.assert_no_rollback(node, old)
        with using(new):
            node.restart()
        # The nodes that are still down could not agree on the level again, so it comes from the data directory.
        assert levels.level_of(node) == level
    upgrade.await_health()
    upgrade.await_writes()


@pytest.mark.parametrize("kind", ["witness", "multi-leader-live", "leaderless-static"])
@pytest.mark.parametrize("way", ["requirepass", "stored password"])
def test_a_local_cluster_with_only_a_password_is_upgraded_node_by_node(fleet, old, new, kind, way):
    with using(old):
        KINDS[kind][0](fleet)
    nodes = list(fleet.nodes)
    data_nodes = [node for node in nodes if "member_kind" not in node.options]
    if way == "stored password":
        until(lambda: data_nodes[0].ask("SET", "formed", 1), "a cluster that accepts writes")
        assert data_nodes[0].ask("ACL", "SETUSER", "default", ">secret")
    for node in nodes:
        if way == "requirepass":
            assert node.ask("CONFIG", "SET", "requirepass", "secret", "masterauth", "secret")
            node.options |= {"requirepass": "secret", "masterauth": "secret"}
        node.one = functools.partial(node.one, password="secret", username="default")

    def assert_replicates(value):
        for writer in data_nodes:
            until(lambda writer=writer: writer.ask("SET", writer.port, value), f"a write\n{writer.log_tail()}\n")
            for reader in data_nodes:
                until(lambda pair=(reader, writer): pair[0].ask("GET", pair[1].port) == value, "its replication")

    for at, node in enumerate(nodes * 2):
        assert node.terminate() == 0
        with using(new):
            node.restart()
        assert_replicates(b"%d" % at)
    until(lambda: all(levels.level_of(node) > old_level() for node in nodes), "the end of the upgrade")
