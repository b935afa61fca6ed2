"""The feature level: when it rises, what holds it back, and who is refused afterwards.

No old binary is used here; tests/release has those tests. A node is put at the previous level through its manifest,
and an old peer is a socket that offers only an old protocol version.
"""

import contextlib
import json
import socket
import struct
import subprocess
import threading

import pytest
from clusters import Node, cluster, node, pairs, until  # noqa: F401
from conftest import command_line, free_port
from harness.clients.peer_probe import exchange, hello
from harness.clusters.levels import NEW, OLD, level, reach_new_level, set_manifest_head, stop_at_old_level
from harness.clusters.live_members import fleet  # noqa: F401
from harness.clusters.peer_network import logs, node_id
from harness.clusters.topologies import PresetCluster, cli, unpack

pytestmark = pytest.mark.trefoil

REPLICATION = b"\0"


def waits_for(one):
    return [pairs(row) for row in one.one(protocol=3).execute_command("REPLICATION", "STATUS")[b"upgrade-waits-for"]]


def assert_held_back(nodes, count=1):
    """The nodes have heard from each other, and still wait for `count` members. They can still roll back."""
    for one in nodes:
        until(lambda one=one: len(waits_for(one)) == count, f"{count} members that hold the level back")
    for one in nodes:
        assert level(one) == OLD
        assert (one.data / "manifest").read_text().startswith(f"trefoil-manifest 2\nfeature-level {OLD} {OLD}\n")


def status(one):
    return json.loads(cli(one, "status", "--json"))


@pytest.mark.parametrize("options", [{}, {"persistence": "no"}], ids=["standalone", "cache"])
def test_a_node_without_other_members_starts_at_the_newest_level(start_server, options):
    one = start_server(**options)
    info = one.client().info("server")
    assert [info[f"feature_level{name}"] for name in ("", "_required", "_supported")] == [NEW] * 3
    assert status(one)["upgrade"] == {"feature-level": NEW, "supported": NEW, "finished": True, "waiting-for": []}


@pytest.mark.parametrize("topology", ["cluster", "regions", "leaderless"])
def test_an_absent_member_holds_the_level_back_until_it_returns(tmp_path, topology):
    deployment = PresetCluster(tmp_path, topology)
    try:
        *others, absent = nodes = deployment.start(threads=1)
        stop_at_old_level(nodes)
        for one in others:
            one.start()
        assert_held_back(others)
        seen = status(others[0])
        assert (seen["upgrade"]["finished"], len(seen["upgrade"]["waiting-for"])) == (False, 1)
        (alert,) = [it for it in seen["alerts"] if it["kind"] == "versions"]
        assert alert["health"] == "healthy" and alert["text"].startswith("the upgrade is unfinished")

        absent.start()
        reach_new_level(nodes)
        deployment.kill()
        absent.start()
        assert level(absent) == NEW
        absent.peer_port = int(absent.options["peer"].rpartition(":")[2])
        refusal = exchange(absent, hello(OLD, OLD, REPLICATION + b"\0"))
        assert f"(release 0.{OLD}.0); the cluster is at feature level {NEW}".encode() in refusal
        logs(absent, f"upgrade the older node to release 0.{NEW}.0")
    finally:
        deployment.kill()


def test_removing_an_absent_member_lets_the_level_rise(fleet):
    *others, absent = nodes = fleet.bootstrap(["a", "b", "c"], mode="leaderless")
    stop_at_old_level(nodes)
    for one in others:
        one.start()
    assert_held_back(others)
    assert [row["node"] for row in waits_for(others[0])] == [node_id(absent)]
    until(lambda: others[0].ask("MEMBER", "REMOVE", "c", "FORCE"), "the removal")
    reach_new_level(others)


def test_a_restarted_leader_waits_for_its_disconnected_follower(cluster):
    leader, follower, absent = nodes = cluster(3, threads=1)
    stop_at_old_level(nodes)
    leader.start()
    assert_held_back([leader], count=2)
    follower.start()
    assert_held_back([leader, follower])
    until(lambda: leader.ask("REPLICATION", "FORGET", node_id(absent)), "the removal")
    reach_new_level([leader, follower])


def test_a_promoted_follower_waits_for_its_former_group(cluster):
    leader, promoted, sibling = nodes = cluster(3, threads=1)
    stop_at_old_level(nodes)
    leader.start()
    promoted.start()
    until(lambda: node_id(sibling) in (promoted.data / "replication.former").read_text(), "the leader's other follower")
    leader.kill()
    promoted.lead()
    assert promoted.terminate() == 0
    promoted.start()
    assert_held_back([promoted], count=2)
    assert {row["node"] for row in status(promoted)["upgrade"]["waiting-for"]} == {node_id(leader), node_id(sibling)}
    assert promoted.ask("REPLICATION", "FORGET", node_id(leader)) == b"OK"
    sibling.start()
    sibling.follow(promoted)
    reach_new_level([promoted, sibling])


def test_a_standalone_node_takes_the_level_of_the_group_that_it_joins(cluster, node):
    leader, absent = nodes = cluster(2, threads=1)
    stop_at_old_level(nodes)
    leader.start()
    new = node(threads=1)
    assert level(new) == NEW
    new.follow(leader)
    until(lambda: new.info()["master_link_status"] == "up", "the link")
    assert_held_back([leader, new])
    absent.start()
    reach_new_level([leader, absent, new])


def test_a_leader_below_its_followers_level_catches_up(cluster):
    leader, follower = cluster(2, threads=1)
    reach_new_level([follower])
    stop_at_old_level([leader])
    leader.start()
    reach_new_level([leader])


def test_a_node_keeps_its_level_if_the_new_leader_does_not_accept_it(cluster, node):
    leader, follower, _absent = nodes = cluster(3, threads=1)
    stop_at_old_level(nodes)
    leader.start()
    follower.start()
    one = node(threads=1)
    one.follow(follower)
    logs(one, "it is not the leader")
    one.lead()
    assert not one.files("replication.former")
    assert one.log.read_text().count("the feature level is now") == 1
    assert level(one) == NEW


def test_a_standalone_node_takes_the_level_of_the_cluster_that_it_joins(tmp_path):
    deployment = PresetCluster(tmp_path, "cluster")
    try:
        *others, _absent = nodes = deployment.start(threads=1)
        stop_at_old_level(nodes)
        for one in others:
            one.start()
        folder = tmp_path / "new"
        folder.mkdir()
        nodes.append(new := Node(folder, {"threads": 1}))
        assert (level(new), new.terminate()) == (NEW, 0)
        new.options["join"] = deployment.peers[0]
        new.start()
        logs(new, "joined cluster")
        assert_held_back([*others, new])
    finally:
        deployment.kill()


@contextlib.contextmanager
def old_peer(address, version):
    """A socket that answers each hello with one of this version."""
    host, port = address.split(":")

    def answer(listener):
        with contextlib.suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection, connection.makefile("rb") as stream:
                    body = stream.read(struct.unpack("<8xH4x", stream.read(14))[0])
                    connection.sendall(hello(2, version, body[72:73]))

    with socket.create_server((host, int(port))) as listener:
        thread = threading.Thread(target=answer, args=(listener,))
        thread.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@pytest.mark.parametrize("version", [2, OLD - 1])
def test_an_old_directory_is_left_unchanged_while_an_old_peer_runs(tmp_path, version):
    regions = unpack(tmp_path, "regions")
    with old_peer(regions.peers[1], version):
        assert "stop all nodes" in regions.refusal(0, regions.flags(0))


def test_a_directory_of_a_later_level_is_refused(node):
    one = node()
    assert one.terminate() == 0
    assert (one.data / "manifest").read_text().startswith(f"trefoil-manifest 2\nfeature-level {NEW} {NEW}\n")
    set_manifest_head(one, "trefoil-manifest 2", "feature-level 90 90")
    words = command_line(free_port(), one.data, {"peer": "off"})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1
    assert f"requires feature level 90, but this release supports only level {NEW}" in ran.stderr
