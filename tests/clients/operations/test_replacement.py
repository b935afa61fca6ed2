"""A node that comes back empty under its `node-name` replaces the dead member, and a removed one can rejoin."""

import shutil
import subprocess

import pytest
from clusters import fill, until
from conftest import binary, command_line, free_port
from deployments import Deployment, http_get, wait_ready
from harness.clusters.founding import start_together
from harness.clusters.live_members import refusal, settle, table, trefoil
from harness.clusters.peer_network import members, node_id
from harness.workloads.loads import KeyLoad

pytestmark = pytest.mark.trefoil


class Pods(Deployment):
    """Named nodes that all have the same parameters, as the pods of a StatefulSet do."""

    def __init__(self, folder):
        super().__init__(folder, {"threads": 1, "rejoin_after_removal": "yes"})
        self.processes = []

    def create(self, names, seeds=None, **options):
        peers = [f"127.0.0.1:{free_port()}" for _ in names]
        first, join = len(self.nodes), " ".join(seeds or peers)
        each = [
            {"number": first + at, "node_name": name, "peer": peers[at], "join": join, **options}
            for at, name in enumerate(names)
        ]
        started = start_together(self.launch, each)
        self.nodes += started
        return started

    def spawn(self, node, data=None, **changes):
        """Starts a process with a node's parameters, without waiting for it. Returns it and its log."""
        options = {name: value for name, value in {**node.options, **changes}.items() if name != "http"}
        log = self.folder / f"spawned-{len(self.processes)}.log"
        with log.open("wb") as output:
            words = command_line(free_port(), data or node.data, options)
            self.processes.append(subprocess.Popen(words, stdout=output, stderr=output))
        return self.processes[-1], log


@pytest.fixture
def pods(tmp_path):
    running = Pods(tmp_path)
    yield running
    for node in running.nodes:
        node.kill()
    for process in running.processes:
        process.kill()
        process.wait()


def wait_members(nodes):
    """Waits until each of these nodes knows exactly them as its group, by id and name."""
    wanted = {(node_id(node), node.options["node_name"]) for node in nodes}
    for node in nodes:
        until(lambda node=node: {(row["node"], row["name"]) for row in members(node)} == wanted, f"members {wanted}")
    wait_ready(*nodes)


def wait_table(nodes):
    wanted = {(node_id(node), node.options["node_name"]) for node in nodes}
    for node in nodes:
        until(lambda node=node: {(it["node"], it["node-name"]) for it in table(node)["nodes"]} == wanted, "the table")
    settle(nodes)
    wait_ready(*nodes)


def wait_healthy(node):
    words = [binary(), "status", "-p", str(node.port)]
    until(lambda: subprocess.run(words, capture_output=True).returncode == 0, "a healthy cluster")


def lose_disks(*nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
    start_together(lambda node: node.start(), [{"node": node} for node in nodes])


def leader_of(nodes):
    return until(lambda: next((node for node in nodes if node.info()["role"] == "master"), None), "a leader")


def names(count, first=0):
    return [f"db-{number}" for number in range(first, first + count)]


def test_each_node_of_a_single_leader_cluster_is_replaced_in_turn(pods):
    nodes = pods.create(names(3))
    wait_members(nodes)
    wait_healthy(nodes[0])
    leader = leader_of(nodes)
    for round_, lost in enumerate([leader, *(node for node in nodes if node is not leader)]):
        with KeyLoad([node for node in nodes if node is not lost], reads_back=False, prefix=round_) as load:
            until(lambda: len(load.acknowledged) >= 10, "writes")
            if round_ == 1:
                lost.options["peer"] = f"127.0.0.1:{free_port()}"
            lose_disks(lost)
            wait_members(nodes)
            wait_healthy(lost)
        load.assert_kept(nodes)
    assert [row["vote"] for row in members(leader)] == ["voter"] * 3


def test_a_pair_keeps_its_policy_and_a_witness_is_replaced_too(pods):
    pair = pods.create(names(2), replica_priority=50)
    wait_members(pair)
    leader = leader_of(pair)
    follower = next(node for node in pair if node is not leader)
    lose_disks(follower)
    wait_members(pair)
    assert leader.ask("CONFIG", "GET", "acks") in ([b"acks", b"semi-sync:1"], {b"acks": b"semi-sync:1"})
    assert leader.promise()["on-lost-acks"] == "degrade"

    [witness] = pods.create(["tiebreaker"], [leader.options["peer"]], member_kind="witness")
    wanted = {"db-0", "db-1", "tiebreaker"}
    until(lambda: {row["name"] for row in members(leader) if row["vote"] == "voter"} == wanted, "three voters")
    before = {row["node"] for row in members(leader)}
    lose_disks(witness)
    until(lambda: len((now := {row["node"] for row in members(leader)}) - before) == 1 and len(now) == 3, "a new id")
    assert [row["vote"] for row in members(leader)] == ["voter"] * 3


@pytest.mark.parametrize("options", [{}, {"mode": "leaderless"}], ids=["single-leader", "leaderless"])
def test_the_name_of_a_running_member_is_not_taken(pods, options):
    nodes = pods.create(names(3), **options)
    wait_formed = wait_table if options else wait_members
    wait_formed(nodes)
    _, log = pods.spawn(nodes[2], pods.folder / "twin", peer=f"127.0.0.1:{free_port()}")
    until(lambda: "To add a node, give it another name" in log.read_text(), "a refusal")
    wait_formed(nodes)


def test_a_member_that_was_only_frozen_keeps_its_place(pods):
    nodes = pods.create(names(3), acks="sync")
    wait_members(nodes)
    wait_healthy(nodes[0])
    leader = leader_of(nodes)
    assert leader.ask("KEYSPACE", "ALTER", "default", "failover", "manual") == b"OK"
    follower = next(node for node in nodes if node is not leader)
    with leader.frozen():
        twin, _ = pods.spawn(leader, pods.folder / "twin", peer=f"127.0.0.1:{free_port()}")
        until(lambda: len(members(follower)) == 4, "a twin")
    until(lambda: all(row["electable"] for row in members(follower)), "four electable nodes")
    trefoil("failover", "--to", follower.options["node_name"], "-p", follower.port)
    with leader.frozen():
        until(lambda: sum(row["electable"] for row in members(follower)) == 3, "three electable nodes")
        until(lambda: any(row["state"] == "down" for row in members(follower)), "a failure")
    until(lambda: sum(row["electable"] for row in members(follower)) == 4, "four electable nodes")
    assert twin.poll() is None


def test_a_host_name_replaces_nothing(pods):
    nodes = pods.create(["", "", ""])
    host = nodes[0].info("server")["node_name"]
    until(lambda: [row["name"] for row in members(nodes[0])] == [str(host)] * 3, "host names")
    wait_healthy(nodes[0])
    stopped = next(node for node in nodes if node is not leader_of(nodes))
    stopped.kill()
    [added] = pods.create([""], [node.options["peer"] for node in nodes])
    wait_ready(added)
    stopped.start()
    wait_healthy(added)
    assert len(members(added)) == 4


def test_shards_follow_the_names_and_a_replacement_returns_to_its_shard(pods):
    options = {"shards": 2, "shard_size": 3, "shard": "by-name", "shard_routing": "forward"}
    nodes = pods.create(names(6), **options)
    wait_members(nodes)
    wait_healthy(nodes[0])
    placed = {name: number // 3 for number, name in enumerate(names(6))}
    assert {row["name"]: row["shard"] for row in members(nodes[0])} == placed
    fill(nodes[0], 200)

    lose_disks(nodes[4])
    wait_members(nodes)
    assert {row["name"]: row["shard"] for row in members(nodes[0])} == placed
    until(lambda: nodes[4].ask("DBSIZE") == 200, "all keys")

    [extra] = pods.create(["db-6"], [nodes[0].options["peer"]], **options)
    until(lambda: "trefoil cluster add-shard" in http_get(extra)[1], "a refusal")
    trefoil("cluster", "add-shard", "-p", nodes[0].port)
    until(lambda: {row["name"]: row["shard"] for row in members(nodes[0])} == placed | {"db-6": 2}, "a third shard")


def test_a_replacement_keeps_its_shard_even_if_its_name_suggests_another(pods):
    options = {"shards": 2, "shard_size": 2, "shard_routing": "forward"}
    nodes = pods.create(["db-0", "db-2"], shard=0, **options)
    nodes += pods.create(["db-1", "db-3"], [nodes[0].options["peer"]], shard=1, **options)
    wait_members(nodes)
    wait_healthy(nodes[0])
    placed = {row["name"]: row["shard"] for row in members(nodes[0])}
    lost = next(node for node in nodes[2:] if node.info()["role"] != "master")
    lost.options |= {"shard": "by-name", "peer": f"127.0.0.1:{free_port()}"}
    lose_disks(lost)
    wait_members(nodes)
    assert {row["name"]: row["shard"] for row in members(nodes[0])} == placed


def test_a_leaderless_node_is_replaced_even_in_another_zone(pods):
    nodes = pods.create(names(4), mode="leaderless", zone="a")
    wait_table(nodes)
    assert [row["name"] for row in table(nodes[0])["nodes"]] == [f"a/{name}" for name in names(4)]
    with KeyLoad(nodes[:3], reads_back=True) as load:
        until(lambda: len(load.acknowledged) >= 10, "writes")
        nodes[3].options["zone"] = "b"
        lose_disks(nodes[3])
        wait_table(nodes)
    load.assert_kept(nodes)
    assert table(nodes[0])["nodes"][-1]["name"] == "b/db-3"


def test_the_last_replica_of_a_shard_is_left_to_the_operator(pods):
    nodes = pods.create(names(5), mode="leaderless", n=2)
    wait_table(nodes)
    nodes[3].kill()
    nodes[4].kill()
    until(lambda: [row["gossip"] for row in table(nodes[0])["nodes"]].count("down") == 2, "two failures")
    _, log = pods.spawn(nodes[4], pods.folder / "empty", join=nodes[0].options["peer"])
    until(lambda: "no other replica of some of its keys is running" in log.read_text(), "a refusal")
    assert len(table(nodes[0])["nodes"]) == 5


def test_a_node_of_a_region_and_then_a_whole_region_are_replaced(pods):
    us = pods.create(names(3), mode="multi-leader", region="us")
    wait_members(us)
    # Each region has its own names.
    eu = pods.create(names(2), [node.options["peer"] for node in us], mode="multi-leader", region="eu")
    wait_table(us + eu)
    fill(us[0], 50)

    lose_disks(leader_of(us))
    wait_members(us)
    wait_table(us + eu)
    assert [row["id"] for row in table(eu[0])["nodes"]] == [0, 0, 0, 1, 1]

    for node in eu:
        node.kill()
    process, log = pods.spawn(eu[0], pods.folder / "empty")
    until(lambda: "the rest of its region is down" in log.read_text(), "a refusal")
    process.kill()
    process.wait()
    lose_disks(*eu)
    wait_members(eu)
    wait_table(us + eu)
    for node in us + eu:
        until(lambda node=node: node.ask("DBSIZE") == 50, "all keys")
    wait_healthy(eu[0])


def test_a_node_that_was_removed_while_it_was_down_rejoins_at_its_second_start(pods):
    nodes = pods.create(names(4))
    wait_members(nodes)
    fill(nodes[0], 50)
    leader = leader_of(nodes)
    removed = next(node for node in nodes if node is not leader)
    old = node_id(removed)
    removed.terminate()
    (removed.data / "node.key").write_text("an operator's file")
    until(lambda: "was removed" in trefoil("cluster", "remove", old, "-p", leader.port, code=None), "the removal")

    process, log = pods.spawn(removed)
    assert process.wait(60) == 1 and "start it again to join as a new node" in log.read_text()
    before = set(removed.files()) - {"LOCK", "trefoil.pid", "node.key", "node.removed"}
    assert "needs --join" in refusal(removed.data, rejoin_after_removal="yes")
    removed.start()
    wait_members(nodes)
    assert node_id(removed) != old and removed.local().dbsize() == 50
    assert set(removed.files("removed-")) == {f"removed-{old[:8]}-{name}" for name in before}
    assert "node.key" in removed.files()


def test_a_removed_leaderless_node_stays_out_until_it_restarts(pods):
    nodes = pods.create(names(4), mode="leaderless")
    wait_table(nodes)
    fill(nodes[0], 50)
    old = node_id(nodes[3])
    trefoil("cluster", "remove", "db-3", "-p", nodes[0].port)
    wait_table(nodes[:3])
    until(lambda: nodes[3].says("was removed from the cluster and can be stopped"), "the news of the removal")
    assert nodes[3].process.poll() is None and http_get(nodes[3])[0] == 503
    nodes[3].terminate()
    assert "was removed from the cluster" in refusal(nodes[3].data)
    nodes[3].start()
    wait_table(nodes)
    assert node_id(nodes[3]) != old and nodes[3].ask("DBSIZE") == 50


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ({"node_name": "two words"}, "letters, digits"),
        ({"node_name": "x" * 64}, "up to 63"),
        ({"shard": "by-name"}, "ends in a number"),
        ({"shard": "by-name", "node_name": "db"}, "ends in a number"),
    ],
)
def test_unusable_names_are_refused(tmp_path, flags, error):
    assert error in refusal(tmp_path / "data", **flags)
