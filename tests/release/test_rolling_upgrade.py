"""A cluster of each kind is upgraded from the previous release, one node at a time and under writes.

`cargo xtask release-check` sets PREVIOUS_RELEASE and SERVER_UNDER_TEST to the two binaries.
"""

import contextlib
import functools

import feature_levels as levels
import pytest
import starting_points
from clusters import until
from harness.clusters.levels import NEW, OLD, level, reach_new_level
from harness.clusters.live_members import fleet, table  # noqa: F401
from harness.clusters.proxies import Proxy, addresses
from harness.features.backups import backup, restored
from harness.workloads import level3_samples
from releases import new, old, start  # noqa: F401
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


@pytest.fixture
def begin(fleet, old, monkeypatch):
    """Starts a cluster of the previous release, and a writing client on each data node."""
    monkeypatch.setenv("TREFOIL_ONCE_TTL", str(level3_samples.OPTIONS["once_ttl"]))
    with contextlib.ExitStack() as stack:

        def begin_upgrade(start_cluster, procedure):
            with using(old):
                group = start_cluster(fleet)
            upgrade = stack.enter_context(contextlib.closing(procedure(fleet.nodes, group)))
            upgrade.begin()
            return upgrade

        yield begin_upgrade


@pytest.mark.parametrize("kind", KINDS)
def test_a_rolling_upgrade_loses_no_acknowledged_write(begin, kind, old, new, tmp_path):
    roll_back_and_upgrade(begin(*KINDS[kind]), old, new, tmp_path)


@pytest.mark.parametrize("kind", ["single-leader", "sharded", "multi-leader-live", "leaderless-live"])
def test_proxies_of_both_releases_serve_throughout(start, begin, kind, old, new, tmp_path):
    upgrade = begin(*KINDS[kind])
    for release in (old, new):
        upgrade.write_through(start(release, Proxy, cluster=addresses(upgrade.group)))
    roll_back_and_upgrade(upgrade, old, new, tmp_path)


def roll_back_and_upgrade(upgrade, old, new, tmp_path):
    # The canary is upgraded first, rolled back, and upgraded last. The others must forget that it once was new.
    other, canary = upgrade.group[:2]
    upgrade.make_leader(other)
    upgrade.write_sample(other)
    try_one_node_and_roll_back(upgrade, canary, other, old, new)
    upgrade_all_but_one(upgrade, canary, other, new)
    upgrade.restart(canary, new)
    upgrade.write_sample(canary)
    levels.assert_finished(upgrade, new)
    restart_all_and_refuse_rollback(upgrade, old, new)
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


def restart_all_and_refuse_rollback(upgrade, old, new):
    upgrade.stop_all()
    for node in upgrade.nodes:
        levels.assert_no_rollback(node, old)
        with using(new):
            node.restart()
        # The nodes that are still down could not agree on the level again, so it comes from the data directory.
        assert level(node) == NEW
    upgrade.await_health()
    upgrade.await_writes()


def test_a_lone_node_is_upgraded_at_once_and_goes_back_through_a_backup(begin, old, new, tmp_path):
    upgrade = begin(starting_points.lone, Upgrade)
    (node,), store = upgrade.nodes, tmp_path / "backups"
    upgrade.write_sample(node)
    saved = list(upgrade.loads[node].acknowledged)
    with using(old):
        backup("create", "-p", node.port, "--to", store)
    upgrade.restart(node, new)
    levels.assert_finished(upgrade, new)
    upgrade.write_sample(node)
    restart_all_and_refuse_rollback(upgrade, old, new)
    upgrade.close()
    upgrade.assert_nothing_lost([node])
    with using(old), restored(tmp_path, store) as copy:
        assert copy.ask("EXISTS", *saved) == len(saved)


def test_a_pair_is_rolled_back_and_upgraded_with_planned_failovers(begin, old, new):
    """A pair without a witness has no automatic failover, so no leader is killed."""
    upgrade = begin(starting_points.pair, Upgrade)
    other, canary = upgrade.group
    upgrade.restart(canary, new)
    upgrade.make_leader(canary)
    upgrade.write_sample(canary)
    levels.assert_unfinished(upgrade, new)
    assert canary.ask("SAVE")
    upgrade.write_sample(other)
    upgrade.make_leader(other)
    upgrade.restart(canary, old)
    upgrade.assert_nothing_lost([canary])

    upgrade.restart(canary, new)
    upgrade.make_leader(canary)
    upgrade.restart(other, new)
    levels.assert_finished(upgrade, new)
    restart_all_and_refuse_rollback(upgrade, old, new)
    upgrade.write_sample(other)
    upgrade.close()
    upgrade.assert_nothing_lost(upgrade.data_nodes)


# The flags that a further node needs beside those that name its group.
NEWCOMERS = {
    "single-leader": {},
    "sharded": {"shard_routing": "forward"},
    "replicaof": {},
    "multi-leader-static": {},
    "multi-leader-live": {"region": "ap"},
    "leaderless-live": {"region": "e"},
}


@pytest.mark.parametrize("kind", NEWCOMERS)
def test_a_new_node_of_the_previous_release_joins_a_half_upgraded_cluster(begin, fleet, kind, old, new):
    upgrade = begin(*KINDS[kind])
    seed, last = upgrade.group[:2]
    for node in upgrade.nodes:
        if node is not last:
            upgrade.restart(node, new)
    upgrade.make_leader(seed)
    upgrade.write_sample(seed)
    with using(old):
        newcomer = starting_points.start(fleet, **upgrade.newcomer_options(), **NEWCOMERS[kind])
    upgrade.add(newcomer)
    upgrade.write_sample(newcomer)
    # From here on, only the newcomer holds the level back.
    upgrade.restart(last, new)
    levels.assert_level_stays(upgrade, new)
    assert level(newcomer) == OLD
    upgrade.assert_nothing_lost([newcomer])
    upgrade.restart(newcomer, new)
    levels.assert_finished(upgrade, new)
    upgrade.close()
    upgrade.assert_nothing_lost(upgrade.data_nodes)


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
    reach_new_level(nodes)
