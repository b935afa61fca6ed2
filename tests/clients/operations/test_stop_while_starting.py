"""SIGTERM and SIGINT stop a node at every stage of start-up, and the next start finds everything."""

import contextlib
import os
import shutil
import signal
import subprocess

import pytest
from clusters import SlowLink, caught_up, fill, until
from conftest import binary, free_port
from deployments import wait_ready
from harness.processes.faults import disk_fault, library, preloaded  # noqa: F401
from harness.processes.starting import new_node  # noqa: F401
from harness.workloads.log_fillers import fill_until_the_log_is_gone

pytestmark = pytest.mark.trefoil

CLEAN, NOT_CLEAN = "the last shutdown was clean", "the last shutdown was not clean"
MODES = {
    "single-leader": {},
    "multi-leader": {"mode": "multi-leader", "region": "eu"},
    "leaderless": {"mode": "leaderless", "region": "a", "n": "all", "r": 1, "w": 1},
}
SNAPSHOT, LOG = "/snap-", "/wal-"


def with_snapshot_and_log(node):
    wait_ready(node.start())
    fill(node, 100, prefix="saved")
    node.ask("SAVE")
    fill(node, 100, prefix="logged")
    return node


@pytest.mark.parametrize("mode", MODES)
def test_loading_keeps_the_clean_stop_marker(new_node, mode):
    node = with_snapshot_and_log(new_node(**MODES[mode], unixsocket="socket", pidfile="pid"))
    node.stop()
    for file, number in [(SNAPSHOT, signal.SIGTERM), (LOG, signal.SIGINT)]:
        with node.started_until(file):
            node.assert_alive_and_unready("loading")
            assert (node.folder / "socket").exists() and (node.folder / "pid").exists()
            node.stop(number)
        assert node.says("stopped during start-up")
        assert not (node.folder / "socket").exists() and not (node.folder / "pid").exists()
    wait_ready(node.start())
    assert node.says(CLEAN) and node.ask("DBSIZE") == 200


def test_a_stop_while_the_pid_file_is_being_written_removes_it(new_node):
    node = new_node()
    pid_file = node.data / "trefoil.pid"
    with disk_fault("slow-pid-file", node):
        node.start()
        until(pid_file.exists, "the pid file")
        node.stop()
    assert not pid_file.exists()


def test_loading_after_a_crash_adds_no_clean_stop_marker(new_node):
    node = with_snapshot_and_log(new_node())
    node.kill()
    with node.started_until(LOG):
        node.stop()
    node.start().listening()
    assert node.says(NOT_CLEAN) and node.ask("DBSIZE") == 200


def test_a_node_that_has_superseded_its_marker_writes_a_new_one(new_node):
    node = with_snapshot_and_log(new_node())
    node.stop()
    # The note that resumes the epoch begins a new segment. A copy of the directory reveals its name.
    copy = new_node()
    shutil.copytree(node.data, copy.data, dirs_exist_ok=True)
    (segment,) = set(copy.start().listening().files("wal-")) - set(node.files("wal-"))
    with node.started_until(segment):
        node.process.terminate()
        until(lambda: node.says("stopping"), "the signal")
    node.assert_stopped()
    assert not node.says("accepting connections")
    node.start().listening()
    assert node.says(CLEAN) and node.ask("DBSIZE") == 200


def test_an_interrupted_import_starts_again(new_node):
    node = new_node()
    (node.data / "appendonly.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n" * 1000)
    with node.started_until(LOG):
        node.assert_alive_and_unready("loading")
        node.stop()
    assert node.files("import.incomplete")
    assert node.start().listening().ask("GET", "n") == b"1000"


@pytest.mark.parametrize("mode", [*MODES, "witness"])
def test_a_node_that_waits_to_join_stops_and_joins_later(new_node, mode):
    first = new_node(**MODES.get(mode, {}))
    own = {"single-leader": {}, "witness": {"member_kind": "witness"}}.get(mode)
    node = new_node(join=first.options["peer"], **({"mode": mode, "region": "second"} if own is None else own))
    node.start().assert_alive_and_unready("witness" if mode == "witness" else first.options["peer"])
    node.stop()
    wait_ready(first.start())
    first.ask("SET", "k", "v")
    node.start().listening()
    if mode == "witness":
        until(lambda: len(first.ask("CLUSTER", "MEMBERS")) == 2, "two members")
    else:
        until(lambda: node.ask("GET", "k") == b"v", "the data")


def test_a_member_without_its_peers_keeps_the_clean_stop_marker(new_node):
    nodes = [new_node() for _ in range(3)]
    for node in nodes:
        node.options["join"] = " ".join(other.options["peer"] for other in nodes)
        node.start()
    wait_ready(*nodes)
    nodes[0].ask("SET", "k", "v")
    follower = next(node for node in nodes if node.info()["role"] != "master")
    for node in [follower, *(node for node in nodes if node is not follower)]:
        node.stop()
    for _ in range(2):
        follower.start().listening().assert_alive_and_unready("")
        assert follower.says(CLEAN)
        follower.stop()
    wait_ready(*[node.start() for node in nodes])
    assert follower.ask("GET", "k") == b"v"


def test_a_full_sync_is_abandoned_and_repeated(new_node):
    with contextlib.closing(SlowLink(50_000)) as link:
        leader = new_node(max_retained_log="1mb", peer_announce=f"127.0.0.1:{link.port}").start().listening()
        link.target = leader.peer_port
        fill(leader, 10)
        fill_until_the_log_is_gone(leader, 60)
        follower = new_node(join=f"127.0.0.1:{link.port}").start()
        until(lambda: follower.files("incoming"), "the start of the transfer")
        follower.assert_alive_and_unready("")
        follower.stop()
        assert not follower.files("snap-")

        link.rate = 0
        with follower.started_until(SNAPSHOT):
            follower.assert_alive_and_unready("")
            follower.stop()
        assert follower.says("stopped while loading")
        caught_up(leader, follower.start().listening())
        assert follower.ask("DEBUG", "DIGEST") == leader.ask("DEBUG", "DIGEST")


def test_a_proxy_that_waits_for_its_cluster_stops(tmp_path):
    words = [binary(), "proxy", "--port", "0", "--unixsocket", "socket", "--leader-wait", "600000"]
    with subprocess.Popen([*words, "--cluster", f"127.0.0.1:{free_port()}"], cwd=tmp_path) as proxy:
        try:
            until((tmp_path / "socket").exists, "the socket")
        finally:
            proxy.terminate()
    assert proxy.returncode == 0 and not (tmp_path / "socket").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.needs("namespaces")
def test_namespaces_pid_1_stops_while_it_waits(new_node, number):
    node = new_node(**MODES["multi-leader"], join=f"127.0.0.1:{free_port()}")
    node.start("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child")
    node.assert_alive_and_unready(node.options["join"])
    assert (node.data / "trefoil.pid").read_text() == "1\n"
    os.kill(int(subprocess.check_output(["pgrep", "--parent", str(node.process.pid)])), number)
    node.assert_stopped()
