"""A release before the previous one is upgraded by stopping all nodes. Any other attempt changes nothing."""

import hashlib

import pytest
import starting_points
from conftest import command_line
from feature_levels import assert_finished
from harness.clusters.levels import OLD
from harness.clusters.live_members import fleet, trefoil  # noqa: F401
from harness.workloads.release_samples import assert_samples, write_sample
from releases import new, older  # noqa: F401
from upgrades import Upgrade, using

KINDS = {
    "single-leader": starting_points.single_leader,
    "multi-leader-static": starting_points.multi_leader_static,
    "multi-leader-live": starting_points.multi_leader_live,
    "leaderless-static": starting_points.leaderless_static,
    "leaderless-live": starting_points.leaderless_live,
}


def digests(folder):
    """Unlike `fingerprint`, this reads every byte of the logs."""
    found = {}
    for path in folder.rglob("*"):
        with path.open("rb") as file:
            found[path.name] = hashlib.file_digest(file, "sha1").digest()
    return found


@pytest.mark.parametrize("kind", KINDS)
def test_one_node_refuses_to_go_ahead_and_all_together_keep_their_data(fleet, kind, older, new):
    with using(older):
        group = KINDS[kind](fleet)
    upgrade, nodes = Upgrade(fleet.nodes, group), fleet.nodes
    upgrade.await_health()
    samples = {"before": write_sample(nodes[0], "before")}
    with using(new):
        assert f"runs a release before 0.{OLD}.0" in trefoil("status", "-p", nodes[0].port, code=3)

    # The first node has no --join, and the last one is alone in its region if there are regions.
    for at, node in enumerate([nodes[0], nodes[-1]]):
        assert node.terminate() == 0
        before = digests(node.data)
        with using(new):
            assert "stop all nodes" in trefoil(*command_line(node.port, node.data, node.options)[1:], code=1)
        assert digests(node.data) == before
        with using(older):
            node.restart()
        upgrade.await_health()
        samples[f"refused{at}"] = write_sample(node, f"refused{at}")
    assert_samples(nodes, samples)

    upgrade.stop_all()
    with using(new):
        for node in nodes:
            node.restart()
    upgrade.await_health()
    assert_finished(upgrade, new)
    samples["after"] = write_sample(nodes[-1], "after")
    assert_samples(nodes, samples)
