"""Clusters in every topology, and ways to damage their files."""

import itertools
import os
import re
from pathlib import Path

from clusters import until
from deployments import http_get

from harness.clients.peer_probe import crc32c
from harness.clusters.levels import NEW
from harness.clusters.sharded import forwarding
from harness.clusters.status_api import healthy
from harness.processes.starting import StartingNode

# The flags of each node, and the roles to damage.
US, LEADERLESS = {"mode": "multi-leader", "region": "us"}, {"mode": "leaderless"}
TOPOLOGIES = {
    "lone": ([{}], ["leader"]),
    "cluster": ([{}] * 3, ["leader", "follower"]),
    "witnessed": ([{}, {}, {"member_kind": "witness"}], ["last"]),
    "read_replica": ([{}, {"member_kind": "read-replica"}], ["last"]),
    "replicaof": ([{"acks": "semi-sync:1"}] * 3, ["leader", "follower"]),
    "shards": ([{"shards": 2, "shard_size": 3}] * 6, ["leader", "follower"]),
    "regions": ([US | {"region": "eu"}, US, US, US], ["leader", "follower"]),
    "quorum_regions": ([US | {"region": name, "r": "quorum", "w": "quorum"} for name in "abc"], ["last"]),
    "leaderless": ([LEADERLESS | {"n": "all"}] * 3, ["last"]),
    "partial": ([LEADERLESS | {"n": 3}] * 4, ["last"]),
}
ROLES = [(topology, role) for topology, (_, roles) in TOPOLOGIES.items() for role in roles]
KEYS = 40


def kind_of(path: Path) -> str:
    """The name without its number or checksum."""
    return re.sub("[0-9a-f]{16,}", "", path.name)


def files_of(node: StartingNode, group: str) -> list[Path]:
    """The newest `wal` or `snap` file, all `copies`, or all `other` files."""
    paths = [it for it in sorted(node.data.iterdir()) if it.suffix != ".part"]
    if group in ("wal", "snap"):
        return [it for it in paths if it.name.startswith(group)][-1:]
    paths = [it for it in paths if not it.name.startswith(("wal-", "snap-", "LOCK"))]
    return [it for it in paths if (".copy" in it.name) == (group == "copies")]


def damage(path: Path, fault: str, older: bytes = b"") -> None:
    if fault == "deleted":
        return path.unlink()
    content = bytearray(path.read_bytes())
    # In a log or snapshot, the damage hits one of the latest writes.
    at = content.rfind(b"value:") if b"value:" in content else len(content.rstrip(b"\0")) // 2
    if fault == "truncated":
        os.truncate(path, at)
    elif fault == "older":
        path.unlink()
        path.write_bytes(older)
    elif content:
        with path.open("r+b") as file:
            file.seek(at)
            file.write(bytes([content[at] ^ 1]))


def may_rejoin(node: StartingNode) -> bool:
    """These two files have no copies, so a node rewrites them only once it has heard from its peers."""
    peers = (node.data / "node.peers").read_bytes()
    is_one_member = "w" in node.options or node.options.get("mode") == "leaderless"
    if is_one_member and (node.data / "node.replicated").read_text() != node.info()["trefoil_node"]:
        return False
    return peers[-4:] == crc32c(peers[:-4]).to_bytes(4, "little") and len(peers) > 4


def has_final_level(node: StartingNode) -> bool:
    return f"feature-level {NEW} {NEW}" in (node.data / "manifest").read_text()


class Cluster:
    def __init__(self, create, topology: str, nodes: list[dict] | None = None) -> None:
        self.topology, self.keys, self.older = topology, [], {}
        self.nodes = [create(threads=1, scrub_interval=0, **flags) for flags in nodes or TOPOLOGIES[topology][0]]
        self.data_nodes = [it for it in self.nodes if it.options.get("member_kind") != "witness"]
        first = self.nodes[0]
        for node in self.nodes:
            if "mode" in node.options:
                node.options["join"] = " ".join(it.options["peer"] for it in self.nodes)
            elif node is not first and topology == "replicaof":
                node.options["replicaof"] = f"127.0.0.1 {first.port}"
            elif node is not first:
                node.options["join"] = first.options["peer"]
            node.start()
        self.await_health()
        # A later rise of the level would rewrite the manifests.
        until(lambda: all(has_final_level(it) for it in self.nodes), "the final manifests")

    def await_health(self) -> None:
        for node in self.nodes:
            until(lambda node=node: http_get(node, "/healthz")[0] == 200, f"the health of {node.folder.name}")
        healthy(self.nodes[0], len(self.nodes))

    def client(self, node: StartingNode):
        return forwarding(node) if self.topology == "shards" else node.one()

    def write(self) -> None:
        keys = [f"key:{len(self.keys) + at}" for at in range(KEYS)]
        with self.client(self.data_nodes[-1]) as client:
            assert all(client.set(key, f"value:{key}") for key in keys)
        self.keys += keys
        self.assert_kept(keys[-4:])

    def assert_kept(self, keys: list[str]) -> None:
        values = [f"value:{key}".encode() for key in keys]
        for node in self.data_nodes:
            with self.client(node) as client:
                until(lambda: [client.get(key) for key in keys] == values, f"all writes on {node.folder.name}")

    def save(self) -> None:
        self.write()
        assert all(node.ask("SAVE") for node in self.data_nodes)

    def keep_copies(self, *groups: str) -> None:
        for node, group in itertools.product(self.nodes, groups):
            self.older |= {(node, kind_of(path)): path.read_bytes() for path in files_of(node, group)}

    def age(self) -> None:
        """Gives every file an older version, and every node a snapshot and a log that it needs."""
        self.save()
        for node in reversed(self.nodes):
            node.stop()
        self.keep_copies("snap", "other", "copies")
        self.covered = [path for node in self.data_nodes for path in node.data.glob("wal-*")]
        for node in self.nodes:
            node.start()
        self.await_health()
        self.save()

    def node_in(self, role: str) -> StartingNode:
        roles = {"leader": "master", "follower": "slave"}
        return next(it for it in reversed(self.nodes) if role == "last" or it.info()["role"] == roles[role])

    def damage(self, role: str, group: str, fault: str, stopped: bool) -> StartingNode:
        self.keep_copies("wal")
        self.write()
        node = self.node_in(role)
        if stopped:
            node.kill()
            # Retention would delete these later. Until then, they could stand in for the snapshot.
            for path in self.covered:
                if path.parent == node.data:
                    path.unlink(missing_ok=True)
        paths = files_of(node, group)
        assert paths or node not in self.data_nodes
        for path in paths:
            damage(path, fault, self.older.get((node, kind_of(path)), b""))
        return node

    def restart(self, node: StartingNode) -> None:
        """The node must load its own files."""
        node.kill()
        node.start().listening()
        self.await_health()
        assert not node.files("damaged-")


def resume_manual_group(cluster: Cluster) -> None:
    """A REPLICAOF group has no automatic failover. A leader that has lost its epoch waits for a promotion."""
    former, leader, other = cluster.nodes
    until(lambda: former.info()["trefoil_role"] == "leader" or former.says("another leader"), "the recovery")
    if former.says("another leader"):
        leader.lead()
        for node in (former, other):
            node.follow(leader)
