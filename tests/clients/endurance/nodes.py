"""Starts the nodes of a topology, and connects to them."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from clusters import Node
from conftest import REPLY_SECONDS
from deployments import Deployment, wait_ready
from harness.clusters.sharded import start_sharded
from raw_resp import RawConnection

from .workload import Command


@dataclass(frozen=True)
class Topology:
    # One of `deployments.MODES`.
    mode: str
    shards: int = 1
    is_merging: bool = False


TOPOLOGIES = {
    "lone": Topology("alone"),
    "single-leader": Topology("follower"),
    "sharded": Topology("follower", shards=2),
    "regions": Topology("regions", is_merging=True),
    "leaderless": Topology("leaderless", is_merging=True),
}
SHARD_SIZE = 2


@contextlib.contextmanager
def running(topology: Topology, folder: Path, options: dict[str, object]) -> Iterator[list[Node]]:
    deployment = Deployment(folder, options)
    try:
        if topology.shards > 1:
            start_sharded(deployment.add, topology.shards, SHARD_SIZE, **{"shard_routing": "forward", **options})
            wait_ready(*deployment.nodes)
        else:
            deployment.start(topology.mode)
        yield deployment.nodes
    finally:
        for node in deployment.nodes:
            node.kill()


class Connection(RawConnection):
    def __init__(self, node: Node) -> None:
        super().__init__(node.port)
        self.socket.settimeout(REPLY_SECONDS)

    def pipeline(self, commands: Sequence[Command]) -> list[bytes]:
        encoded = [[word if isinstance(word, bytes) else str(word).encode() for word in one] for one in commands]
        return list(self.ask(encoded, at_once=len(encoded)))

    def close(self) -> None:
        self.socket.close()
