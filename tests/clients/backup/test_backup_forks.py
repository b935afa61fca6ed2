"""Histories that fork because a disk was rolled back or a node was copied."""

import contextlib
import datetime
import json
import random
import shutil
import subprocess

import clusters
import pytest
from clusters import (
    cluster,  # noqa: F401
    node,  # noqa: F401
    until,
)
from harness.clusters.sharded import forwarding, sharded
from harness.clusters.topologies import PresetCluster, cli, status
from harness.features.backups import archived, archiving, backup, forked, listing, refusal, restored, run, search
from harness.processes.data_files import clone, copy_data

pytestmark = pytest.mark.trefoil
__all__ = ["sharded"]


@pytest.fixture
def store(tmp_path):
    return tmp_path / "backups"


def take_snapshots(nodes, stop):
    """Stops the nodes with their method `stop`, copies their disks, and starts them again."""
    for server in nodes:
        getattr(server, stop)()
    for server in nodes:
        copy_data(server.data, server.folder / "snapshot")
        server.restart()


def roll_back(nodes):
    for server in nodes:
        server.kill()
    for server in nodes:
        copy_data(server.folder / "snapshot", server.data)
        server.restart()


def append(server, *texts):
    for text in texts:
        until(lambda: server.ask("EXISTS", "text") >= 0, "a node that serves")
        server.ask("APPEND", "text", text)


def text_in(tmp_path, store, *point):
    with restored(tmp_path, store, *point) as copy:
        return copy.ask("GET", "text").decode()


@pytest.mark.parametrize(("stop", "new_writes"), [("terminate", 1), ("terminate", 6), ("kill", 1), ("kill", 0)])
def test_a_rolled_back_node_gets_its_own_branch(tmp_path, store, node, stop, new_writes):
    server = node(**archiving(store))
    archived(server)
    append(server, "shared")
    take_snapshots([server], stop)
    append(server, "-a", "-a", "-a")
    archived(server)
    roll_back([server])
    append(server, *["-n"] * new_writes)
    branch, abandoned, live = forked(server), "shared-a-a-a", "shared" + "-n" * new_writes

    assert f"forked, and this cluster writes to branch {branch}" in status(server)
    for words in [["verify"], ["restore", "--data-dir", tmp_path / "x"], ["undo", "-p", server.port, "--match", "*"]]:
        error = refusal(*words, "--from", store)
        assert "the archive has forked" in error
        assert branch in error
    assert [row["state"] for row in listing(store)["branches"]] == ["undecided"] * 2
    assert text_in(tmp_path, store, "--branch", branch) == live
    assert text_in(tmp_path, store, "--backup", listing(store)["backups"][0]["backup"], "--time", "0s") == abandoned

    backup("choose", "--from", store, "--branch", branch)
    archived(server)
    server.terminate()
    server.restart()
    append(server, "-last")
    archived(server)
    backup("create", "-p", server.port, "--to", store)
    backup("verify", "--from", store)
    assert {row["branch"] for row in search(store, "--key", "text")} == {branch}
    assert text_in(tmp_path, store) == live + "-last"
    assert text_in(tmp_path, store, "--branch", "main") == abandoned

    backup("prune", "--from", store, "--keep", "0s")
    backup("verify", "--from", store)
    assert [row["branch"] for row in listing(store)["ranges"]] == [branch]
    assert text_in(tmp_path, store) == live + "-last"


def test_pruning_keeps_the_points_before_a_recent_fork(tmp_path, store, node):
    server = node(**archiving(store))
    append(server, "shared")
    take_snapshots([server], "terminate")
    append(server, "-a")
    archived(server)
    server.terminate()
    cutoff = datetime.datetime.now(datetime.UTC).isoformat()
    roll_back([server])
    append(server, "-n")
    backup("choose", "--from", store, "--branch", forked(server))
    backup("prune", "--from", store, "--keep", cutoff)
    assert text_in(tmp_path, store, "--branch", "main", "--time", cutoff) == "shared-a"


@pytest.mark.parametrize("original_writes", ["never", "first", "at once"])
def test_a_running_copy_does_not_replace_the_original(tmp_path, store, node, original_writes):
    original = node(**archiving(store))
    archived(original)
    append(original, "shared")
    archived(original)
    copy = clone(node, original, **archiving(store))
    archived(copy)
    expected = "shared"
    if original_writes == "first":
        append(original, "-original")
        expected += "-original"
        forked(copy)
    for _ in range(5):
        append(copy, "-copy")
        if original_writes == "at once":
            append(original, "-original")
            expected += "-original"
    branches = forked(original), forked(copy)
    assert "forked" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")

    backup("choose", "--from", store, "--branch", branches[0])
    archived(original)
    assert forked(copy) == branches[1]
    copy.terminate()
    backup("verify", "--from", store)
    assert text_in(tmp_path, store) == expected
    assert text_in(tmp_path, store, "--branch", branches[1]) == "shared" + "-copy" * 5


def test_a_fork_is_found_after_the_node_has_overtaken_the_archive(tmp_path, store, node):
    server = node(**archiving(store))
    archived(server)
    append(server, "shared")
    take_snapshots([server], "terminate")
    append(server, "-a")
    archived(server)
    options, server.options = server.options, {}
    roll_back([server])
    append(server, "-n", "-n", "-n")
    server.kill()
    server.options = options
    server.restart()
    assert text_in(tmp_path, store, "--branch", forked(server)) == "shared-n-n-n"


def test_manual_backups_of_a_rolled_back_node_fork_too(tmp_path, store, node):
    server = node()
    append(server, "shared")
    take_snapshots([server], "terminate")
    append(server, "-a", "-a")
    assert "fork" not in backup("create", "-p", server.port, "--to", store).replace(str(store), "")
    roll_back([server])
    for _ in range(3):
        append(server, "-n")
        assert "has forked" in backup("create", "-p", server.port, "--to", store)
    assert "has forked" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")
    _, new = listing(store)["branches"]
    backup("choose", "--from", store, "--branch", new["branch"])
    assert text_in(tmp_path, store) == "shared-n-n-n"


def test_a_manual_backup_of_a_copy_is_noticed_by_the_original(tmp_path, store, node):
    original = node(**archiving(store))
    append(original, "shared")
    archived(original)
    copy = clone(node, original)
    append(copy, "-copy")
    backup("create", "-p", copy.port, "--to", store)
    assert text_in(tmp_path, store, "--branch", forked(original)) == "shared"


def test_histories_that_are_already_mixed_are_refused(tmp_path, store, node):
    """Builds what release 0.2.0 left behind: both histories' segments in one folder."""
    server = node(**archiving(store))
    archived(server)
    append(server, "shared")
    archived(server)
    server.terminate()
    copy_data(store, tmp_path / "at-the-fork")
    take_snapshots([server], "terminate")
    for _ in range(3):
        append(server, "-a")
        archived(server)
    server.terminate()
    store.rename(tmp_path / "abandoned")
    (tmp_path / "at-the-fork").rename(store)
    roll_back([server])
    append(server, "-n")
    archived(server)
    server.terminate()
    shutil.copytree(tmp_path / "abandoned/log", store / "log", dirs_exist_ok=True)
    next(store.glob("log/*/claim")).unlink()

    assert "mixes two histories" in refusal("verify", "--from", store)
    assert "mixes two histories" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")
    for row in search(store, "--key", "text"):
        if run("restore", "--from", store, "--data-dir", tmp_path / "x", "--position", row["position"]).returncode == 0:
            shutil.rmtree(tmp_path / "x")
            assert "-n-a" not in text_in(tmp_path, store, "--position", row["position"])


@pytest.mark.parametrize("topology", ["cluster", "regions", "partitioned"])
def test_a_whole_cluster_that_was_rolled_back_never_restores_the_abandoned_writes(tmp_path, store, topology):
    deployment = PresetCluster(tmp_path, topology, static=True)
    with contextlib.ExitStack() as stack:
        stack.callback(deployment.kill)
        nodes = deployment.start(**archiving(store), backup_late_after=1000, threads=1)

        def write(*texts):
            append(nodes[0], *texts)
            value = nodes[0].ask("GET", "text")
            until(lambda: all(server.ask("GET", "text") == value for server in nodes), "replication")

        def leaders():
            return until(lambda: [server for server in nodes if server.info()["role"] == "master"], "a leader")

        write("shared")
        archived(*leaders())
        take_snapshots(nodes, "kill")
        write("-a", "-a", "-a")
        archived(*leaders())
        roll_back(nodes)
        write("-n")

        def is_settled(server):
            info = server.info("persistence")
            if info["backup_state"] == "forked":
                run("choose", "--from", store, "--branch", info["backup_branch"])
            return info["backup_state"] == "ok"

        for server in leaders():
            until(lambda server=server: is_settled(server), "a chosen branch")
        archived(*leaders())
    backup("verify", "--from", store)
    assert text_in(tmp_path, store) == "shared-n"


@pytest.mark.parametrize("acks", ["semi-sync:1", "async"])
def test_a_rolled_back_cluster_forks_under_another_leader(tmp_path, store, sharded, acks):
    group = sharded(1, 3, acks=acks, **archiving(store))
    until(lambda: "3 voters" in status(group.nodes[0]), "three voters")
    old = group.leader(0)
    others = [server for server in group.nodes if server is not old]
    append(old, "shared")
    clusters.caught_up(old, *others)
    archived(old)
    # Without a restart, the abandoned writes stay in the snapshot's epoch.
    with contextlib.ExitStack() as stack:
        for server in group.nodes:
            stack.enter_context(server.frozen())
        for server in group.nodes:
            copy_data(server.data, server.folder / "snapshot")
    append(old, "-a", "-a", "-a")
    archived(group.leader(0))
    old.kill()
    roll_back(others)
    branch = forked(group.leader(0))

    assert f"forked, and this cluster writes to branch {branch}" in status(group.leader(0))
    assert "has forked" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")
    assert text_in(tmp_path, store, "--branch", "main") == "shared-a-a-a"
    backup("choose", "--from", store, "--branch", branch)
    assert text_in(tmp_path, store) == "shared"

    roll_back([old])
    append(old, "-n")
    backup("create", "-p", old.port, "--to", store)
    archived(group.leader(0))
    backup("verify", "--from", store)
    assert len(listing(store)["branches"]) == 2
    assert text_in(tmp_path, store) == "shared-n"


@pytest.mark.parametrize("is_manual", [False, True])
def test_a_lossy_election_of_a_running_follower_is_no_fork(tmp_path, store, sharded, is_manual):
    group = sharded(1, 2, acks="async", **({} if is_manual else archiving(store)))
    old, new = group.nodes
    group.join(member_kind="witness")
    until(lambda: "3 voters" in status(old), "three voters")
    append(old, "shared")
    clusters.caught_up(old, new)

    def back_up(leader):
        if is_manual:
            backup("create", "-p", leader.port, "--to", store)
        else:
            archived(leader)

    with new.frozen():
        # More than the sockets can buffer.
        clusters.fill(old, 400, size=100_000)
        append(old, "-lost")
        back_up(old)
        old.kill()
    until(lambda: new.info()["role"] == "master" and new.ask("GET", "text") == b"shared", "a lossy failover")
    back_up(new)
    assert listing(store)["branches"] == []
    assert text_in(tmp_path, store) == "shared"


def test_a_lossless_election_explains_no_lost_record(sharded):
    group = sharded(1, 3, acks="semi-sync:1")
    old = group.leader(0)
    until(lambda: "3 voters" in status(old), "three voters")
    epoch, future_hlc = old.info()["epoch"], 1 << 62
    old.kill()
    reply = group.leader(0).ask("REPLICATION", "BACKUP", "LOST", epoch, 1_000, future_hlc, 0)
    assert clusters.pairs(reply) == {"failover": 0}


def pair_with_an_unmounted_follower(tmp_path, store, node):
    """A leader, a follower that cannot reach the location, and a function that lets it."""
    mount = tmp_path / "mount"
    mount.touch()
    old = node(acks="async", **archiving(store))
    new = node(acks="async", replicaof=f"127.0.0.1 {old.port}", **archiving(mount / store.name))
    append(old, "shared")
    clusters.caught_up(old, new)
    archived(old)

    def attach():
        (tmp_path / "link").symlink_to(tmp_path)
        (tmp_path / "link").replace(mount)

    return old, new, attach


def test_a_late_upload_of_a_deposed_leader_is_no_mix(tmp_path, store, node):
    old, new, attach = pair_with_an_unmounted_follower(tmp_path, store, node)
    new.lead()
    append(new, "-new")
    append(old, "-late", "-late")
    archived(old)
    old.follow(new)
    attach()
    archived(new)
    backup("verify", "--from", store)
    assert text_in(tmp_path, store) == "shared-new"


def test_a_failback_after_a_lossy_failover_is_no_fork(tmp_path, store, node):
    old, new, _ = pair_with_an_unmounted_follower(tmp_path, store, node)
    new.lead()
    append(old, "-lost")
    archived(old)
    old.follow(new)
    append(new, "-new")
    clusters.caught_up(new, old)
    new.kill()
    old.lead()
    until(lambda: old.says("a failover has lost archived writes") or old.says("have forked"), "a verdict")
    assert listing(store)["branches"] == []
    archived(old)
    backup("verify", "--from", store)
    assert text_in(tmp_path, store) == "shared-new"


def test_a_fork_of_one_shard_leaves_the_others_alone(tmp_path, store, sharded):
    shards = sharded(2, 1, **archiving(store))
    first, second = shards.nodes
    keys = [shards.key_in(shard) for shard in (0, 1)]

    def write(text):
        until(lambda: forwarding(first).mget(keys), "a cluster that serves")
        for key in keys:
            forwarding(first).append(key, text)

    write("shared")
    archived(first, second)
    take_snapshots([second], "terminate")
    write("-a")
    archived(first, second)
    # The other shard's node would refuse a member whose control log has gone back too.
    assert second.terminate() == 0
    for name in second.files("control.log") + second.files("node.generation"):
        shutil.copy(second.data / name, second.folder / "snapshot")
    roll_back([second])
    write("-n")
    branch = forked(second)
    archived(first)
    assert "has forked" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")
    backup("restore", "--from", store, "--data-dir", tmp_path / "x", "--shard", 0)
    assert any(alert["kind"] == "backup" for alert in json.loads(cli(first, "status", "--json"))["alerts"])
    backup("choose", "--from", store, "--branch", branch)
    with restored(tmp_path, store) as copy:
        assert copy.ask("MGET", *keys) == [b"shared-a-n", b"shared-n"]


@pytest.mark.parametrize("topology", ["alone", "cluster", "regions", "partitioned"])
def test_crashes_restarts_and_manual_backups_are_no_forks(tmp_path, store, topology):
    deployment, rng = PresetCluster(tmp_path, topology, static=True), random.Random(1)
    with contextlib.ExitStack() as stack:
        stack.callback(deployment.kill)
        nodes = deployment.start(**archiving(store), failover_per_minute_max=0, threads=1)

        def leaders():
            return until(lambda: [server for server in nodes if server.info()["role"] == "master"], "a leader")

        archived(*leaders())
        for step in range(8):
            server = rng.choice(leaders())
            until(lambda server=server, step=step: server.ask("SET", f"key:{step}", step), "a write")
            if rng.random() < 0.4:
                until(lambda server=server: run("create", "-p", server.port, "--to", store).returncode == 0)
            if rng.random() < 0.4:
                server.ask("SAVE")
            rng.choice([server.kill, server.terminate])()
            server.restart()
        until(lambda: nodes[0].ask("SET", "text", "last"), "a write")
        until(lambda: all(server.ask("GET", "text") for server in nodes), "replication")
        archived(*leaders())
    assert listing(store)["branches"] == []
    assert not any(server.says("has a gap") for server in nodes)
    backup("verify", "--from", store)
    assert text_in(tmp_path, store) == "last"


def test_a_manual_switchover_is_no_fork(tmp_path, store, cluster):
    old, new = cluster(2, **archiving(store))
    append(old, "shared")
    archived(old)
    clusters.caught_up(old, new)
    new.lead()
    append(new, "-new")
    until(lambda: "also leads" in str(old.info("persistence")["backup_last_error"]), "two leaders")
    old.follow(new)
    archived(new, old)
    assert listing(store)["branches"] == []
    assert text_in(tmp_path, store) == "shared-new"


def test_only_one_of_two_clusters_gets_a_location(store, node):
    servers = [node() for _ in range(2)]
    words = [servers[0].process.args[0], "backup", "create", "--to", store, "-p"]
    creates = [subprocess.Popen([*words, str(server.port)]) for server in servers]
    assert sorted(create.wait(60) for create in creates) == [0, 1]
    assert len(listing(store)["backups"]) == 1
