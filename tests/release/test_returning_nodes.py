"""A node of the previous release that returns after the feature level has risen must stop serving."""

import contextlib
import subprocess

import starting_points
from clusters import until
from conftest import command_line
from harness.clusters.levels import reach_new_level
from harness.clusters.live_members import fleet, trefoil  # noqa: F401
from harness.workloads.release_samples import retry
from releases import old  # noqa: F401
from upgrades import LeaderlessUpgrade, Upgrade, using


@contextlib.contextmanager
def launched(node):
    """Starts a stopped node without waiting for it to serve, since it may exit first."""
    with node.log.open("ab") as log:
        process = subprocess.Popen(command_line(node.port, node.data, node.options), stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def test_old_members_are_fenced_after_a_recovery(fleet, old):
    with using(old):
        survivor, *others = nodes = starting_points.single_leader(fleet)
    Upgrade(nodes, nodes).await_health()
    until(lambda: all(node.info("cluster")["cluster_voters"] == 3 for node in nodes), "three voters")
    for node in nodes:
        node.kill()
    trefoil("cluster", "recover", "--data-dir", survivor.data, "--force")
    survivor.restart()
    reach_new_level([survivor])
    for node in others:
        with using(old), launched(node) as process:
            assert process.wait(60) == 1 and (node.data / "node.fenced").exists()


def test_a_removed_old_node_learns_of_its_removal(fleet, old):
    with using(old):
        *others, removed = nodes = starting_points.leaderless_live(fleet)
    upgrade = LeaderlessUpgrade(nodes, nodes)
    for node in others:
        assert node.terminate() == 0
        node.restart()
        upgrade.await_health()
    removed.kill()
    retry(lambda: others[0].ask("MEMBER", "REMOVE", removed.options["region"], "FORCE"))
    reach_new_level(others)
    with using(old), launched(removed):
        until(lambda: "was removed from the cluster" in removed.log.read_text(), "a notice of the removal")
