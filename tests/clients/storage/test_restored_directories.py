"""A node's whole directory is replaced by an older copy of itself, or by a copy of another node's."""

import contextlib
import shutil
import signal
from pathlib import Path

import pytest
import redis
from clusters import caught_up, same_contents, until
from deployments import http_get
from harness.clusters.damaged import LEADERLESS, US, Cluster, has_final_level
from harness.clusters.live_members import trefoil
from harness.clusters.status_api import api, eventually, healthy
from harness.processes.data_files import replace_directory
from harness.processes.starting import StartingNode, new_node  # noqa: F401

pytestmark = pytest.mark.trefoil

# The flags of each node, in the topologies that the table of damaged files lacks.
TOPOLOGIES = {
    "async_replicaof": [{}] * 2,
    "pair": [{}] * 2,
    "two_regions": [US | {"region": "eu"}, US],
    "leaderless_pair": [LEADERLESS | {"n": "all", "r": 1, "w": 1}] * 2,
    "static": [{"region": name, "r": "quorum", "w": "quorum"} for name in "abc"],
}
OLD_COPY, LOST_DATA = "is an old copy", "has lost data"
# The topology, the role, how the node stops before the copy, and the alerts (a|b) if the nodes stay different.
OLDER_COPIES = [
    ("replicaof", "follower", "kill", None),
    ("replicaof", "leader", "stop", "lacks acknowledged writes"),
    ("replicaof", "leader", "kill", "has no leader"),
    ("pair", "leader", "kill", f"{OLD_COPY}|diverged writes"),
    ("pair", "follower", "stop", OLD_COPY),
    ("cluster", "leader", "stop", OLD_COPY),
    ("cluster", "follower", "kill", OLD_COPY),
    ("witnessed", "last", "stop", OLD_COPY),
    ("read_replica", "last", "kill", OLD_COPY),
    ("shards", "leader", "kill", OLD_COPY),
    ("two_regions", "last", "kill", LOST_DATA),
    ("regions", "leader", "stop", OLD_COPY),
    ("leaderless_pair", "last", "stop", LOST_DATA),
    ("leaderless", "last", "kill", LOST_DATA),
    ("static", "last", "stop", LOST_DATA),
]
STRAYS = [f"stray:{at}" for at in range(5)]


class Group(Cluster):
    def __init__(self, create, topology: str) -> None:
        if topology not in ("async_replicaof", "static"):
            super().__init__(create, topology, TOPOLOGIES.get(topology))
            return
        self.topology, self.keys = topology, []
        self.nodes = [create(threads=1, scrub_interval=0, **flags) for flags in TOPOLOGIES[topology]]
        self.data_nodes = list(self.nodes)
        for node in self.nodes:
            if topology == "static":
                node.options["regions"] = ",".join(f"{it.options['region']}={it.options['peer']}" for it in self.nodes)
            elif node is not self.nodes[0]:
                node.options["replicaof"] = f"127.0.0.1 {self.nodes[0].port}"
            node.start()
        self.await_health()

    def copy_and_go_on(self, node: StartingNode, stop: str) -> Path:
        """Copies the node's directory while it is stopped. All nodes then get writes that the copy lacks."""
        self.write()
        getattr(node, stop)()
        copy = shutil.copytree(node.data, node.folder / "copy")
        node.start()
        self.await_health()
        self.write()
        return copy

    def are_equal(self, keys: list[str]) -> bool:
        if api(self.nodes[0])["health"] != "healthy":
            return False
        views = []
        for node in self.data_nodes:
            with self.client(node) as client:
                views.append([client.get(key) for key in keys])
        return all(view == [f"value:{key}".encode() for key in keys] for view in views)

    def has_alert(self, texts: str) -> bool:
        alerts = [alert for node in self.nodes if node.process.poll() is None for alert in api(node)["alerts"]]
        return any(text in alert["text"] and alert["advice"] for alert in alerts for text in texts.split("|"))

    def assert_on_a_disk(self, keys: list[str]) -> None:
        files = [path.read_bytes() for node in self.nodes for path in stored_files(node)]
        assert not [key for key in keys if not any(f"value:{key}".encode() in it for it in files)]


def write_strays(node: StartingNode) -> list[str]:
    """The writes that a restored node acknowledges, if any."""
    acknowledged = []
    with contextlib.suppress(redis.RedisError), node.one(socket_timeout=1) as client:
        acknowledged.extend(key for key in STRAYS if client.set(key, f"value:{key}"))
    return acknowledged


def copy_while_running(node: StartingNode) -> Path:
    """Copies the node's directory as a snapshot of its volume would."""
    node.process.send_signal(signal.SIGSTOP)
    copy = shutil.copytree(node.data, node.folder / "copy")
    node.process.send_signal(signal.SIGCONT)
    return copy


def assert_refuses_writes(node: StartingNode) -> None:
    """The node finds that it is the copy. It answers writes with an error from then on."""
    until(lambda: node.says(f"this node's data directory {OLD_COPY}"), "the node's error")
    node.ask("CONFIG", "SET", "leader-wait", 0)
    assert http_get(node)[0] == 503
    with pytest.raises(redis.ResponseError if "mode" in node.options else redis.exceptions.MasterDownError):
        node.ask("SET", "late", 1)


def stored_files(node: StartingNode) -> list[Path]:
    return [node.data / name for prefix in ("wal-", "snap-", "diverged-", "aside-") for name in node.files(prefix)]


def archived_keys(node: StartingNode) -> int:
    return sum(archive["keys"] for archive in node.diverged())


@pytest.fixture
def group(new_node):
    return lambda topology: Group(new_node, topology)


@pytest.mark.parametrize(
    ("topology", "role", "stop", "alert"), OLDER_COPIES, ids=["-".join(it[:3]) for it in OLDER_COPIES]
)
def test_an_older_copy_catches_up_or_is_reported(group, topology, role, stop, alert):
    cluster = group(topology)
    node = cluster.node_in(role)
    copy = cluster.copy_and_go_on(node, stop)
    node.kill()
    replace_directory(node, copy)
    node.start().listening()
    keys = cluster.keys + write_strays(node)
    until(lambda: (alert and cluster.has_alert(alert)) or cluster.are_equal(keys), "equal nodes or an alert")
    cluster.assert_on_a_disk(keys)


@pytest.mark.parametrize("stop", ["stop", "kill"])
def test_a_restored_leader_archives_its_writes_to_follow_its_successor(group, stop):
    cluster = group("async_replicaof")
    former, successor = cluster.nodes
    copy = cluster.copy_and_go_on(former, stop)
    former.stop()
    successor.lead()
    replace_directory(former, copy)
    former.start().listening()
    until(lambda: former.info()["trefoil_role"] == "leader", "the restored leader")
    assert write_strays(former) == STRAYS
    former.follow(successor)
    assert same_contents(successor, former) == len(cluster.keys)
    assert archived_keys(former) == len(STRAYS)
    eventually(former, lambda status: any(alert["kind"] == "diverged" for alert in status["alerts"]))


@pytest.mark.parametrize("trims", [False, True], ids=["log", "full_sync"])
def test_a_follower_archives_the_writes_that_a_restored_leader_has_written_over(group, trims):
    cluster = group("async_replicaof")
    leader, follower = cluster.nodes
    copy = cluster.copy_and_go_on(leader, "stop")
    until(lambda: any(b"downtimes/" in it.read_bytes() for it in stored_files(follower)), "the record of the restart")
    follower.stop()
    leader.stop()
    replace_directory(leader, copy)
    leader.start().listening()
    eventually(leader, lambda status: any("is unreachable" in alert["text"] for alert in status["alerts"]))
    if trims:
        leader.ask("CONFIG", "SET", "max-retained-log", "1mb")
        leader.ask("REPLICATION", "FORGET", leader.lag()[0]["node"])
    with leader.one() as client:
        for _ in range(100):
            client.set("stray", "x" * (100_000 if trims else 1))
        oldest = leader.files("wal-")[0]
        if trims:
            until(lambda: client.save() and oldest not in leader.files("wal-"), "a trimmed log")
    follower.start().listening()
    assert same_contents(leader, follower) == len(cluster.keys) // 2 + 1
    assert archived_keys(follower) == len(cluster.keys) // 2
    assert "has an archive of diverged writes" in trefoil("status", "-p", leader.port, code=None)


def test_a_restored_region_sends_no_state_that_hides_its_loss(group):
    cluster = group("two_regions")
    peer, node = cluster.nodes
    copy = cluster.copy_and_go_on(node, "stop")
    peer.stop()
    node.stop()
    replace_directory(node, copy)
    node.start().listening()
    # The log becomes much larger than the data, so the link would begin with a state transfer.
    with node.one() as client:
        for _ in range(200):
            client.set("stray", "x" * 100_000)
    peer.start().listening()
    until(lambda: cluster.has_alert(LOST_DATA), "an alert")
    node.assert_alive_and_unready(LOST_DATA)
    assert write_strays(node) == []


@pytest.mark.parametrize("hands_over", [False, True], ids=["keeps_its_vote", "hands_over"])
def test_a_restored_sole_voter_that_has_gone_on_alone_is_reported(group, hands_over):
    cluster = group("pair")
    leader, follower = cluster.nodes
    cluster.write()
    # Without a follower, the leader keeps its vote when it stops.
    follower.stop()
    leader.stop()
    copy = shutil.copytree(leader.data, leader.folder / "copy")
    for node in cluster.nodes:
        node.start().listening()
    cluster.await_health()
    cluster.write()
    for node in (leader, follower) if hands_over else (follower, leader):
        node.stop()
    replace_directory(leader, copy)
    leader.start().listening()
    until(lambda: write_strays(leader) == STRAYS, "the restored leader")
    # Its control log becomes longer than it ever was.
    for timeout in range(3_000, 3_020):
        leader.alter(failover_timeout=timeout)
    follower.start().listening()
    if hands_over:
        assert_refuses_writes(leader)
        cluster.data_nodes = [follower]
        cluster.write()
    else:
        until(lambda: cluster.has_alert(f"{OLD_COPY}|diverged writes"), "an alert")
    cluster.assert_on_a_disk(cluster.keys + STRAYS)


def test_a_follower_keeps_its_writes_beside_a_leader_that_is_an_old_copy(group):
    cluster = group("pair")
    leader, follower = cluster.nodes
    copy = copy_while_running(leader)
    leader.alter(ack_level="flushed")
    until(lambda: "flushed" in str(follower.ask("CONFIG", "GET", "ack-level")), "an entry that the copy lacks")
    cluster.write()
    leader.kill()
    replace_directory(leader, copy)
    assert_refuses_writes(leader.start().listening())
    eventually(follower, lambda status: status["health"] == "down" and "cluster recover" in str(status["alerts"]))
    leader.kill()
    follower.stop()
    trefoil("cluster", "recover", "--data-dir", follower.data, "--force")
    cluster.data_nodes = [follower.start().listening()]
    cluster.assert_kept(cluster.keys)


def test_writes_that_a_restored_leader_has_forgotten_are_reported_as_lost(group):
    cluster = group("pair")
    leader, follower = cluster.nodes
    copy = copy_while_running(leader)
    cluster.write()
    for node in cluster.nodes:
        node.kill()
    # No control log entry has followed the copy, so nothing but the data shows its age.
    for path in leader.data.glob("control.log*"):
        shutil.copy(path, copy)
    replace_directory(leader, copy)
    leader.start().listening()
    until(lambda: write_strays(leader) == STRAYS, "the restored leader")
    follower.start().listening()
    status = eventually(leader, lambda it: it["receipts"] and "diverged" in str(it["alerts"]))
    assert status["health"] == "degraded" and "nothing was lost" not in str(status["alerts"])
    assert archived_keys(follower) == len(cluster.keys)
    for command in (["diverged", "list"], ["receipts"]):
        assert f" 0 to {status['receipts'][0]['records']} " in trefoil(*command, "-p", leader.port)


@pytest.mark.parametrize(("topology", "stop"), [("pair", "stop"), ("cluster", None), ("two_regions", "stop")])
def test_a_copy_from_before_the_others_joined_refuses_writes(new_node, topology, stop):
    first, *others = nodes = [new_node(threads=1, **flags) for flags in TOPOLOGIES.get(topology, [{}] * 3)]
    first.start().listening()
    if stop:
        first.stop()
        copy = shutil.copytree(first.data, first.folder / "copy")
        first.start().listening()
    else:
        copy = copy_while_running(first)
    for node in others:
        node.options["join"] = first.options["peer"]
        node.start().listening()
    healthy(first, len(nodes))
    until(lambda: all(has_final_level(node) for node in nodes), "the final manifests")
    first.kill()
    replace_directory(first, copy)
    assert_refuses_writes(first.start().listening())


@pytest.mark.parametrize(
    ("topology", "source", "text"),
    [
        ("replicaof", 1, "a node with this id is already running"),
        ("pair", 0, "a copy of its data directory"),
        ("cluster", 1, "a node with this id is already running"),
        ("leaderless", 1, "a node with this id is already running"),
        ("two_regions", 0, 'the data directory has multi-leader data with region "eu"'),
    ],
    ids=["replicaof", "pair", "cluster", "leaderless", "two_regions"],
)
def test_a_copy_of_another_node_is_refused_or_reported(group, topology, source, text):
    cluster = group(topology)
    original, node = cluster.nodes[source], cluster.nodes[-1]
    cluster.write()
    node.stop()
    original.stop()
    replace_directory(node, original.data)
    original.start().listening()
    if topology in ("cluster", "leaderless"):
        # Otherwise the copy could count as the original, moved to another address.
        eventually(original, lambda status: sum(it["healthy"] for it in status["nodes"]) > 0)
    if topology in ("cluster", "leaderless", "two_regions"):
        assert text in trefoil(*node.words(node.options)[1:], code=1)
    else:
        if topology == "replicaof":
            caught_up(*cluster.nodes[:2])
        node.start().listening()
        until(lambda: cluster.has_alert(text), "an alert")
    cluster.data_nodes.remove(node)
    until(lambda: original.ask("GET", cluster.keys[-1]), "the original")
    cluster.write()
    cluster.assert_kept(cluster.keys)


def test_a_copy_of_a_replicaof_leader_cannot_follow_it(group):
    cluster = group("async_replicaof")
    leader, node = cluster.nodes
    cluster.write()
    node.stop()
    leader.stop()
    replace_directory(node, leader.data)
    leader.start().listening()
    node.start().listening()
    node.follow(leader)
    node.assert_alive_and_unready("both ends of the link are the same node")
    assert node.files("diverged-") == []
    assert leader.ask("DBSIZE") == len(cluster.keys)
