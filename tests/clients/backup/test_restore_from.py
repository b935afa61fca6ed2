"""A new cluster whose nodes all have `restore-from` starts with the backup's data, exactly once."""

import os
import shutil
import subprocess

import pytest
from clusters import until
from conftest import free_port
from deployments import HttpNode, http_get, wait_ready
from harness.clusters.live_members import refusal, settle, trefoil
from harness.clusters.peer_network import free_addresses
from harness.clusters.sharded import forwarding, node, sharded  # noqa: F401
from harness.clusters.status_api import eventually, healthy
from harness.clusters.topologies import PresetCluster
from harness.features import backups
from harness.features.backups import (
    archived,
    archiving,
    assert_everything,
    backup,
    fill_everything,
    listing,
    restored,
    search,
)

pytestmark = pytest.mark.trefoil

KEY, OTHER_KEY = "0123456789abcdef" * 4, "fedcba9876543210" * 4
RESTORING = "restoring the backup in restore-from"
MODES = {
    "alone": (1, {}),
    "single-leader": (3, {}),
    "sharded": (4, {"shards": 2, "shard_size": 2, "shard": "by-name", "shard_routing": "forward"}),
    "multi-leader": (3, {"mode": "multi-leader", "region": "us"}),
    "leaderless": (4, {"mode": "leaderless"}),
}


class Pod(HttpNode):
    """A node whose start does not wait for anything."""

    def start(self):
        self.port = getattr(self, "port", None) or free_port()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.words(self.options), cwd=self.folder, stdout=log, stderr=log)

    def is_ready(self):
        try:
            return http_get(self)[0] == 200
        except OSError:
            return False

    def wipe(self):
        self.kill()
        shutil.rmtree(self.data)
        self.log.unlink()


@pytest.fixture
def pods(tmp_path):
    """Starts nodes in parallel with the same options. `first` has further ones for the first node."""
    started = []

    def start(count, first=None, **options):
        peers = free_addresses(count)
        shared = {"threads": 1, **({"join": " ".join(peers)} if count > 1 else {}), **options}
        for peer in peers:
            folder = tmp_path / f"pod-{len(started)}"
            folder.mkdir()
            own = first if first and peer == peers[0] else {}
            own = {**own, "node_name": folder.name, "peer": peer, "http": f"127.0.0.1:{free_port()}"}
            started.append(Pod(folder, {**shared, **own}))
        return started[-count:]

    yield start
    for pod in started:
        pod.kill()


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """An encrypted archive of every data type, whose last write sets `late`."""
    folder = tmp_path_factory.mktemp("original")
    (folder / "keys").write_text(KEY)
    deployment = PresetCluster(folder, "alone")
    try:
        # The base backup must come after a write. Otherwise the restored log is complete, and needs no full sync.
        deployment.start()
        deployment.stop()
        (node,) = deployment.start(**archiving(folder / "backups"), backup_key_file=folder / "keys")
        archived(node)
        fill_everything(deployment)
        node.ask("SET", "late", "1")
        archived(node)
        keys = node.ask("DBSIZE")
        deployment.stop()
    finally:
        deployment.kill()
    return folder, keys


@pytest.fixture
def source(original, tmp_path):
    """The options that restore a private copy of that archive."""
    shutil.copytree(original[0] / "backups", tmp_path / "backups")
    shutil.copy(original[0] / "keys", tmp_path / "keys")
    return {"restore_from": tmp_path / "backups", "backup_key_file": tmp_path / "keys"}


def await_data(nodes, late=b"1"):
    """Checks each node for the backup's last write as soon as it reports ready."""
    waiting = set(nodes)

    def all_have_it():
        for pod in [pod for pod in waiting if pod.is_ready()]:
            assert pod.ask("GET", "late") == late
            waiting.remove(pod)
        assert all(pod.process.poll() is None for pod in nodes)
        return not waiting

    until(all_have_it, "ready nodes", 180)


def await_complete(nodes, mode):
    if mode in ("multi-leader", "leaderless"):
        settle(nodes)
    healthy(nodes[0], len(nodes))
    if mode == "sharded":
        eventually(nodes[0], lambda status: [it["slot-count"] for it in status["sharding"]["shards"]] == [8192] * 2)


def restorers(nodes):
    return [pod for pod in nodes if pod.says(RESTORING)]


def failed(nodes):
    pod = until(lambda: next((pod for pod in nodes if pod.process.poll() is not None), None), "a failed restore")
    assert pod.process.wait() == 1
    assert not any(other.is_ready() for other in nodes)
    assert not pod.files("restore") + pod.files("snap-") + pod.files("wal-")
    return pod


def test_empty_followers_are_not_said_to_lag(pods, source):
    nodes = pods(3, **source)
    await_data(nodes)
    await_complete(nodes, "single-leader")
    assert not any(pod.says("lags by more than max-retained-log") for pod in nodes)
    assert any(pod.says("needs a full sync, because it lacks data") for pod in nodes)


@pytest.mark.parametrize("mode", MODES)
def test_a_new_cluster_restores_once_and_archives_to_a_new_branch(pods, original, source, tmp_path, mode):
    (count, options), location = MODES[mode], source["restore_from"]
    key = ["--backup-key-file", source["backup_key_file"]]
    nodes = pods(count, **options, **source, **archiving(location))
    await_data(nodes)
    await_complete(nodes, mode)
    assert len(restorers(nodes)) == 1
    for pod in nodes:
        assert_everything(pod)
        assert pod.ask("DBSIZE") == original[1]

    nodes[0].ask("SET", "late", "2")
    for pod in nodes:
        assert pod.terminate() == 0
        pod.log.unlink()
    for pod in nodes:
        pod.start()
    wait_ready(*nodes)
    await_complete(nodes, mode)
    join = " ".join(pod.options["peer"] for pod in nodes)
    nodes += pods(1, **{**options, "shard": "auto"}, **source, **archiving(location), join=join)
    until(lambda: all(pod.ask("GET", "late") == b"2" for pod in nodes), "the newer value", 180)
    assert restorers(nodes) == []

    eventually(nodes[0], lambda status: status["health"] == "healthy")
    archived(*(pod for pod in nodes if pod.info("persistence")["backup_state"] != "standby"))
    old, new = listing(location, *key)["clusters"]
    assert (old, new["state"]) == ({"branch": "original", "state": "available"}, "default")
    assert new["branch"] in {pod.info("persistence").get("backup_branch") for pod in nodes}
    assert f"restored/{new['branch']}" in backup("create", "-p", nodes[0].port, "--to", location, *key)
    assert backup("verify", "--from", location, *key).count("are intact") == 2
    with restored(tmp_path, location, *key, "--branch", "original") as copy:
        assert copy.ask("GET", "late") == b"1"

    for pod in nodes:
        pod.kill()
    successors = pods(2, **source)
    await_data(successors, b"2")
    assert_everything(successors[1])


@pytest.mark.parametrize("mode", ["single-leader", "multi-leader", "leaderless"])
def test_a_node_that_returns_empty_waits_for_its_cluster(pods, source, mode):
    nodes = pods(3, **MODES[mode][1], **source)
    await_data(nodes)
    await_complete(nodes, mode)
    nodes[0].ask("SET", "late", "2")
    until(lambda: all(pod.local().get("late") == b"2" for pod in nodes), "replication")
    (founder,) = restorers(nodes)
    for pod in nodes:
        pod.kill()
    founder.wipe()
    founder.start()
    until(lambda: "check that it is running" in http_get(founder)[1], "a waiting node")
    for pod in set(nodes) - {founder}:
        pod.start()
    until(lambda: founder.ask("GET", "late") == b"2", "a rejoined node", 180)
    assert restorers([founder]) == []


def test_a_restored_node_without_keys_is_not_restored_again_when_it_adopts_a_join_list(pods, source):
    (first,) = pods(1, **source)
    await_data([first])
    first.ask("FLUSHALL")
    first.terminate()
    others = pods(2, **source)
    join = " ".join(pod.options["peer"] for pod in [first, *others])
    for pod in others:
        pod.wipe()
    for pod in [first, *others]:
        pod.options["join"] = join
        pod.start()
    wait_ready(first, *others)
    healthy(first, 3)
    assert restorers(others) == []
    assert [(pod.ask("DBSIZE"), pod.ask("FCALL", "answer", 0)) for pod in others] == [(0, 42)] * 2


@pytest.mark.parametrize("mode", ["single-leader", "leaderless"])
def test_one_node_with_the_parameter_is_enough(pods, source, mode):
    nodes = pods(3, first=source, **MODES[mode][1])
    await_data(nodes)
    assert restorers(nodes) == nodes[:1]


@pytest.mark.parametrize("mode", ["alone", "single-leader", "leaderless"])
def test_a_failed_restore_says_why_and_the_next_start_tries_again(pods, source, tmp_path, mode):
    location, keys = source["restore_from"], source["backup_key_file"]
    location.rename(tmp_path / "away")
    count, options = MODES[mode]
    nodes = pods(count, **options, **source)

    def fails_again(pod, reason):
        pod.log.unlink()
        pod.start()
        assert failed(nodes) is pod and pod.says(reason), pod.log_tail()

    pod = failed(nodes)
    assert pod.says(f"there are no backups in {location}")
    location.mkdir()
    fails_again(pod, "there are no backups")
    (tmp_path / "away").rename(location)
    keys.write_text(OTHER_KEY)
    fails_again(pod, "which is not in the key file")
    keys.write_text(KEY)
    segment = max(location.glob("log/*/0*"))
    content = segment.read_bytes()
    segment.write_bytes(content[:-1])
    fails_again(pod, f"{segment.name} is truncated")
    segment.write_bytes(content)
    pod.start()
    await_data(nodes)


@pytest.mark.parametrize("signal", ["SIGKILL", "SIGTERM"])
@pytest.mark.parametrize("mode", ["alone", "single-leader", "multi-leader"])
def test_a_restore_that_is_killed_half_way_starts_over(pods, source, mode, signal):
    # Reading the last segment blocks, as a stalled download would.
    segment = max(source["restore_from"].glob("log/*/0*"))
    content = segment.read_bytes()
    segment.unlink()
    os.mkfifo(segment)
    count, options = MODES[mode]
    nodes = pods(count, **options, **source)
    (pod,) = until(lambda: restorers(nodes), "a restore")
    until(lambda: list(pod.data.glob("restore.incomplete/**/wal-*")), "a partial restore")
    until(lambda: "restoring a backup" in http_get(pod)[1], "the progress")
    for other in set(nodes) - {pod}:
        until(lambda other=other: "to restore the backup" in http_get(other)[1], "the reason for waiting")
    assert [(one.is_ready(), http_get(one, "/livez")[0]) for one in nodes] == [(False, 200)] * count

    if signal == "SIGTERM":
        assert pod.terminate() == 0
    pod.kill()
    segment.unlink()
    segment.write_bytes(content)
    pod.start()
    await_data(nodes)
    assert pod.says("a restore that did not finish") and not pod.files("restore")
    assert_everything(pod)


def test_a_restore_point_and_a_branch_select_the_state(pods, source, tmp_path):
    location, key = source["restore_from"], ["--backup-key-file", source["backup_key_file"]]
    position = search(location, *key, "--key", "late")[0]["position"]
    shared = {**source, **archiving(location), "backup_late_after": 2000}
    (first,) = pods(1, **shared, restore_point=f"before={position}")
    wait_ready(first)
    assert first.ask("GET", "late") is None
    assert_everything(first)
    archived(first)

    # The first cluster still runs, and must not lose its place in the archive silently.
    (second,) = pods(1, **shared, restore_point="branch=original")
    await_data([second])
    archived(second)
    until(lambda: first.info("persistence")["backup_state"] == "forked", "an alert")
    backup("choose", "--from", location, *key, "--branch", first.info("persistence")["backup_branch"])
    first.ask("SET", "late", "3")
    archived(first)
    until(lambda: second.info("persistence")["backup_state"] == "forked", "an alert")
    for pod in (first, second):
        pod.terminate()

    keys = source["backup_key_file"]
    keys.write_text(f"{OTHER_KEY}\n{KEY}")
    backup("rekey", "--from", location, *key)
    keys.write_text(OTHER_KEY)
    backup("prune", "--from", location, *key, "--keep", "0s")
    assert backup("verify", "--from", location, *key).count("are intact") == 3
    (third,) = pods(1, **source)
    await_data([third], b"3")


def branch_of(pod):
    return pod.info("persistence")["backup_branch"]


def start_copy(pods, location, **options):
    """A node that is restored from a location, and has archived to it."""
    (pod,) = pods(1, restore_from=location, **archiving(location), **options)
    wait_ready(pod)
    archived(pod)
    return pod


@pytest.fixture
def twins(pods, tmp_path):
    """A location, its original cluster, and a restored one that is the default. They differ in `late`."""
    location = tmp_path / "shared"
    (old,) = pods(1, **archiving(location), backup_late_after=600_000)
    wait_ready(old)
    archived(old)
    old.ask("SET", "late", "old")
    archived(old)
    new = start_copy(pods, location, backup_late_after=2000)
    new.ask("SET", "late", "new")
    archived(new)
    return location, old, new


def test_undo_uses_the_branch_of_the_cluster_that_it_writes_to(pods, twins):
    location, old, new = twins
    undo = ["undo", "--from", location, "--match", "late", "--overwrite", "-p"]
    for pod, value in [(old, b"old"), (new, b"new")]:
        backup(*undo, pod.port)
        assert pod.ask("GET", "late") == value
    (stranger,) = pods(1)
    wait_ready(stranger)
    assert f"--branch with one of: original, {branch_of(new)}" in backups.refusal(*undo, stranger.port)
    backup(*undo, stranger.port, "--branch", branch_of(new))
    assert stranger.ask("GET", "late") == b"new"


def test_a_lost_shard_is_replaced_from_its_own_clusters_branch(pods, sharded, tmp_path):
    location = tmp_path / "shared"
    cluster = sharded(3, 1, **archiving(location))
    entry, lost, key = cluster.leader(0), cluster.leader(2), cluster.key_in(2)
    lost.ask("SET", key, "old")
    archived(*cluster.nodes)
    start_copy(pods, location)
    lost.kill()
    replace = ["cluster", "replace-shard", 2, "-p", entry.port]
    until(lambda: "nothing was changed" in trefoil(*replace, code=None), "a shard known to be lost")
    assert "Restored 1 keys" in trefoil(*replace, "--with", 1, "--from", location, "--force")
    assert until(lambda: forwarding(entry).get(key)) == b"old"


def test_a_restore_is_refused_if_another_backup_to_has_later_backups(pods, source, tmp_path):
    (pod,) = pods(1, **source, **archiving(tmp_path / "later"))
    await_data([pod])
    pod.ask("SET", "late", "2")
    archived(pod)
    pod.wipe()
    pod.start()
    assert failed([pod]).says(f"set restore-from to {tmp_path / 'later'}")
    pod.options["restore_from"] = tmp_path / "later"
    pod.start()
    await_data([pod], b"2")


def test_a_bad_or_abandoned_branch_does_not_hide_the_others(pods, twins, tmp_path):
    location, old, new = twins
    name = branch_of(new)
    for pod in (old, new):
        pod.terminate()
    max(location.glob("log/*/0*")).write_bytes(b"damaged")
    output = backups.refusal("verify", "--from", location)
    assert "branch original: bad files" in output and output.count("are intact") == 1

    keys = tmp_path / "new.keys"
    keys.write_text(f"{KEY}\nunencrypted")
    key = ["--backup-key-file", keys]
    assert "branch original: unreadable files" in backups.refusal("rekey", "--from", location, *key)
    keys.write_text(KEY)
    with restored(tmp_path, location, *key) as copy:
        assert copy.ask("GET", "late") == b"new"

    max(location.glob(f"restored/{name}/log/*/0*")).write_bytes(b"damaged")
    output = backups.refusal("restore", "--from", location, *key, "--data-dir", tmp_path / "data")
    assert f"default branch, {name}" in output and "one of: original" in output
    assert failed(pods(1, restore_from=location, backup_key_file=keys)).says("one of: original")


def test_a_branch_without_a_base_backup_fails_verify_only_as_the_default(twins):
    location, old, new = twins
    name = branch_of(new)
    for pod in (old, new):
        pod.terminate()
    shutil.rmtree(location / "restored" / name / "base")
    output = backup("verify", "--from", location)
    assert "nothing can be restored from this branch" in output and "are intact" in output
    shutil.rmtree(location / "base")
    assert f"branch original: {location} has no complete" in backups.refusal("verify", "--from", location)


def test_a_lost_list_is_reported_and_written_again_by_choose(twins, tmp_path):
    location, old, new = twins
    name = branch_of(new)
    old.terminate()
    (location / "restored/list").unlink()
    assert f"original, {name}" in backups.refusal("restore", "--from", location, "--data-dir", tmp_path / "data")
    until(lambda: "restored/list" in str(new.info("persistence").get("backup_last_error")), "an alert")
    new.ask("SET", "late", "newer")
    last = new.info("persistence")["log_last_lsn"]
    until(lambda: new.info("persistence")["backup_archived_lsn"] >= last, "an upload without the list")
    backup("choose", "--from", location, "--branch", name)
    archived(new)
    with restored(tmp_path, location) as copy:
        assert copy.ask("GET", "late") == b"newer"

    # The node is still uploading, so deleting the folder file by file could fail.
    (location / "restored").rename(tmp_path / "lost")
    until(lambda: list(location.glob(f"restored/{name}/base/*/manifest")), "a new base backup in the same branch")


def test_bad_options_are_refused(source, tmp_path):
    peer = f"127.0.0.1:{free_port()}"
    for options, error in [
        ({**source, "restore_point": "yesterday"}, "invalid --restore-point yesterday: expected time=TIME"),
        ({**source, "restore_point": "branch=b12345678"}, "there is no branch b12345678"),
        ({**source, "restore_point": "time=2001-01-01T00:00:00Z"}, "`trefoil backup list` shows"),
        ({"restore_point": "time=10m"}, "--restore-point needs --restore-from"),
        ({**source, "restore_from": "s3://user:hunter2@bucket"}, "must not contain credentials"),
        ({**source, "peer": peer, "region": "a", "regions": f"a={peer},b=127.0.0.1:{free_port()}"}, "static --regions"),
        ({**source, "persistence": "no"}, "needs --persistence yes"),
    ]:
        output = refusal(tmp_path / "data", **options)
        assert error in output and "hunter2" not in output, output
