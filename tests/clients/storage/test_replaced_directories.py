"""Whole sets of files are deleted, truncated or replaced under a running node, on every role in every mode."""

import os
import shutil
from pathlib import Path

import pytest
import redis
from clusters import fill, until
from deployments import http_get
from harness.clusters.damaged import KEYS, ROLES, Cluster, may_rejoin, resume_manual_group
from harness.clusters.live_members import trefoil
from harness.processes.starting import StartingNode, new_node  # noqa: F401

pytestmark = pytest.mark.trefoil

VOLUME_KEYS = 3_000


def volume_of(node: StartingNode) -> Path:
    """Fills a lone node, so that it needs its snapshot and its log, and stops it."""
    node.start().listening()
    fill(node, VOLUME_KEYS - 1_000, prefix="saved")
    node.ask("SAVE")
    fill(node, 1_000, prefix="logged")
    node.stop()
    return node.data


def contents(folder: Path) -> dict[str, bytes]:
    return {it.name: it.read_bytes() for it in folder.iterdir() if it.is_file() and it.name != "LOCK"}


def copy_files(source: Path, target: Path) -> None:
    """Overwrites in place, as `cp` does."""
    target.mkdir(exist_ok=True)
    for name, content in contents(source).items():
        (target / name).write_bytes(content)


def copy_of(node: StartingNode) -> Path:
    with node.frozen():
        copy_files(node.data, node.folder / "older")
    return node.folder / "older"


def is_restartable(node: StartingNode, repairs: int) -> bool:
    check = node.info("persistence")["scrub_files"]
    return check["found"] == check["repaired"] > repairs and (node.data / "control.log").exists()


def write_to_log(cluster: Cluster, node: StartingNode) -> None:
    """A follower can answer reads through its leader before its own log has the writes."""
    cluster.write()
    values = [f"value:{key}".encode() for key in cluster.keys[-KEYS:]]
    if node in cluster.data_nodes:
        until(lambda: any(it in max(node.data.glob("wal-*")).read_bytes() for it in values), "the logged writes")


def assert_repairs(cluster: Cluster, role: str, change) -> None:
    """Without a request, the node rewrites its files, and survives a crash."""
    node = cluster.node_in(role)
    write_to_log(cluster, node)
    older = copy_of(node)
    write_to_log(cluster, node)
    repairs = node.info("persistence")["scrub_files"]["repaired"]
    with node.frozen():
        change(node.data, older)
    cluster.write()
    if node in cluster.data_nodes:
        until(lambda: is_restartable(node, repairs), "the repair")
    # This waits for the rest of the repair.
    trefoil("scrub", "-p", cluster.nodes[0].port)
    cluster.restart(node)
    cluster.assert_kept(cluster.keys)
    shutil.rmtree(older)


def assert_refuses(node: StartingNode) -> None:
    until(lambda: "data directory" in http_get(node, "/healthz")[1], "the reason for being unhealthy")
    assert "directory-replaced" in str(node.ask("REPLICATION", "STATUS"))


def assert_leaves_alone(cluster: Cluster, role: str, other: Path | None, moves_files: bool) -> None:
    """Other files take the place of the node's. Both sets are whole after a scrub, a snapshot and a stop."""
    node = cluster.node_in(role)
    other = other or copy_of(node)
    cluster.write()
    expected, own = contents(other), node.folder / "own"
    with node.frozen():
        if moves_files:
            shutil.rmtree(node.data)
        else:
            node.data.rename(own)
        copy_files(other, node.data)
    assert_refuses(node)
    node.ask("REPLICATION", "SCRUB")
    if node in cluster.data_nodes:
        until(lambda: node.ask("SAVE"), "a snapshot")
    node.process.terminate()
    assert node.process.wait(60) == 0, node.log_tail()
    assert contents(node.data) == expected
    if moves_files:
        (node.data / "displaced").rename(own)
    shutil.rmtree(node.data)
    own.rename(node.data)
    cluster.restart(node)
    cluster.assert_kept(cluster.keys)
    shutil.rmtree(node.folder / "older", ignore_errors=True)


CHANGES = [
    lambda data, _: [os.truncate(it, 0) for it in data.glob("*.log")],
    lambda data, _: shutil.rmtree(data),
    lambda data, older: copy_files(older, data),
]


@pytest.mark.parametrize(("topology", "role"), ROLES)
def test_no_only_copy_of_a_write_is_destroyed(new_node, topology, role):
    volume = volume_of(new_node(threads=1))
    cluster = Cluster(new_node, topology)
    cluster.save()
    for change in CHANGES:
        assert_repairs(cluster, role, change)
    for other, moves_files in [(None, False), (volume, False), (volume, True)]:
        assert_leaves_alone(cluster, role, other, moves_files)

    cluster.write()
    node = cluster.node_in(role)
    if topology != "lone" and (topology, role) != ("replicaof", "leader"):
        until(lambda: may_rejoin(node), "the files for a rejoin")
    node.kill()
    for path in [*node.data.glob("wal-*"), node.data / "log.end"]:
        path.unlink()
    if topology == "lone":
        assert "trefoil log repair" in trefoil(*node.words(node.options)[1:], code=1)
        return
    node.start()
    if (topology, role) == ("replicaof", "leader"):
        resume_manual_group(cluster)
    cluster.await_health()
    cluster.assert_kept(cluster.keys)


@pytest.mark.parametrize("start", ["empty", "older"])
def test_a_restart_serves_the_files_that_were_moved_in(new_node, start):
    real, node = new_node(threads=1), new_node(threads=1)
    if start == "older":
        real.start().listening().stop()
        copy_files(real.data, node.data)
    volume = volume_of(real)
    node.start().listening()
    node.ask("SET", "early", 1)
    node.ask("SAVE")
    # In a slow copy, the node sees the first files alone.
    for prefix in ["snap-" if start == "empty" else "node.generation", ""]:
        with node.frozen():
            for path in list(volume.glob(f"{prefix}*")):
                path.rename(node.data / path.name)
        assert_refuses(node)
    with pytest.raises(redis.ResponseError, match="^MISCONF The data directory was moved or replaced"):
        node.ask("SET", "late", 1)
    node.stop()
    assert node.start().listening().ask("DBSIZE") == VOLUME_KEYS
    node.stop()

    for path in contents(node.data):
        (node.data / path).unlink()
    assert "in its folder `displaced`" in trefoil(*node.words(node.options)[1:], code=1)
    copy_files(node.data / "displaced", node.data)
    assert node.start().listening().ask("KEYS", "*") == [b"early"]


def test_an_older_snapshot_of_another_node_is_set_aside_after_a_start(new_node):
    node, other = new_node(threads=1), new_node(threads=1).start().listening()
    other.ask("SAVE")
    snapshot = other.data / other.files("snap-")[0]
    shutil.copy(snapshot, volume_of(node))
    node.start().listening()
    until(lambda: node.files("damaged."), "the repair")
    assert (node.data / "damaged.snapshot").read_bytes() == snapshot.read_bytes()
    assert node.ask("SET", "key", 1)


def test_a_directory_stays_locked_without_its_lock_file(new_node):
    node, second = new_node(threads=1).start().listening(), new_node(threads=1)
    second.data = node.data
    with node.frozen():
        (node.data / "LOCK").unlink()
        assert "is in use by another process" in trefoil(*second.words(second.options)[1:], code=1)
    node.data.rename(node.folder / "moved")
    assert_refuses(node)
    (node.folder / "moved").rename(node.data)
    until(lambda: node.ask("SET", "key", 1), "a write")


def test_a_lone_node_does_not_start_without_its_latest_segment(new_node):
    node = new_node(threads=1)
    volume = volume_of(node)
    node.start().listening().ask("SET", "last", 1)
    node.kill()
    copy_files(volume, node.folder / "whole")
    newest = max(node.files("wal-"))
    for patterns in [
        [newest, "log.end"],
        [newest, "log.end*"],
        [newest, "log.*"],
        [newest, "log.end*", "manifest*"],
        ["wal-*", "log.end"],
        ["wal-*", "log.*", "*.copy*"],
        ["wal-*", "snap-*", "log.*"],
        ["wal-*", "log.*", "manifest*", "control.*", "node.generation*", "*.copy*"],
    ]:
        shutil.rmtree(volume)
        copy_files(node.folder / "whole", volume)
        for path in {path for pattern in patterns for path in volume.glob(pattern)}:
            path.unlink()
        assert "trefoil log repair" in trefoil(*node.words(node.options)[1:], code=1), patterns
    trefoil("log", "repair", "--data-dir", volume)
    assert node.start().listening().ask("DBSIZE") == VOLUME_KEYS - 1_000
