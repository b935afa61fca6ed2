"""Two data nodes and a witness with default settings, of which one at a time can be cut off."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import redis
from clusters import Node, pairs, until
from ports import free_port

from harness.clusters.failover import Witness, all_vote, client_of
from harness.matrix.network import Network, short_id


class Pair(contextlib.ExitStack):
    """To the network, each node is a region of its own."""

    def __init__(self, new_folder: Callable[[], Path]) -> None:
        super().__init__()
        self.network = self.enter_context(Network())
        self.nodes: list[Node] = []
        options: dict[str, str | int] = {"threads": 1}
        for kind in (Node, Node, Witness):
            port = free_port()
            announced = f"127.0.0.1:{self.network.relay(port, str(len(self.nodes)))}"
            node = kind(new_folder(), {**options, "peer": f"127.0.0.1:{port}", "peer_announce": announced})
            self.callback(node.kill)
            self.network.regions[short_id(node)] = str(len(self.nodes))
            self.nodes.append(node)
            options.setdefault("join", announced)
        all_vote(self.nodes)

    def roles(self) -> tuple[Node, Node]:
        """The leader and its follower, once both are electable."""

        def found() -> tuple[Node, Node] | None:
            self.nodes[0].ask("SET", "whole", 1)
            leader, follower = sorted(self.nodes[:2], key=lambda node: node.info()["role"] != "master")
            electable = sum(pairs(row)["electable"] for row in leader.ask("CLUSTER", "MEMBERS"))
            is_whole = electable == 2 and [row["state"] for row in leader.lag()] == ["streaming"]
            return (leader, follower) if is_whole else None

        return until(found, "two electable nodes")

    @contextlib.contextmanager
    def cut_off(self, node: Node) -> Iterator[None]:
        with self.network.partitioned(str(self.nodes.index(node))):
            yield


class Writer(threading.Thread):
    """Adds numbers to a set through one node, and notes when each was acknowledged."""

    def __init__(self, node: Node, key: str) -> None:
        super().__init__(daemon=True)
        self.node, self.key = node, key
        self.acknowledged: dict[bytes, float] = {}
        self.is_stopped = False
        self.start()

    def run(self) -> None:
        number = 0
        while not self.is_stopped:
            with contextlib.suppress(redis.RedisError, OSError), client_of(self.node) as client:
                while not self.is_stopped:
                    number += 1
                    client.sadd(self.key, number)
                    self.acknowledged[b"%d" % number] = time.monotonic()
            time.sleep(0.01)

    def proceeds(self) -> None:
        """Waits for a write that began after this call."""
        before = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > before + 20, "further writes")

    def stop(self) -> None:
        self.is_stopped = True
        self.join()

    def lost_on(self, node: Node) -> set[bytes]:
        return self.acknowledged.keys() - until(lambda: node.ask("SMEMBERS", self.key))
