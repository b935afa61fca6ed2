"""One small deployment of each replication mode, with HTTP enabled on every node."""

import contextlib
import http.client
import pathlib
from collections.abc import Iterator

from clusters import Node, caught_up, until
from conftest import free_port
from harness.clusters.founding import live_flags, start_together, static_flags, wait_linked
from raw_resp import RawConnection, encode

MODES = ["alone", "follower", "regions", "region-follower", "leaderless", "sharded"]


def http_get(node: Node, path: str = "/readyz") -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(node.options["http"], timeout=20)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def wait_ready(*nodes: Node) -> None:
    until(lambda: all(http_get(node)[0] == 200 for node in nodes), "readiness", 60)


def send(connection: RawConnection, *lines: str) -> None:
    connection.socket.sendall(b"".join(encode(line.encode().split()) for line in lines))


def call(connection: RawConnection, line: str) -> bytes:
    send(connection, line)
    return connection.reply()


class Deployment:
    """The client under test connects to `entry`, and other clients connect to `origin`."""

    def __init__(self, folder: pathlib.Path, options: dict[str, object]) -> None:
        self.folder, self.options = folder, options
        self.nodes: list[Node] = []

    @property
    def origin(self) -> Node:
        return self.nodes[0]

    @property
    def entry(self) -> Node:
        return self.nodes[-1]

    def add(self, **options: object) -> Node:
        self.nodes.append(self.launch(len(self.nodes), **options))
        return self.entry

    def launch(self, number: int, **options: object) -> Node:
        folder = self.folder / f"node-{number}"
        folder.mkdir()
        return HttpNode(folder, {"http": f"127.0.0.1:{free_port()}", **self.options, **options})

    def add_followers(self, leader: Node, count: int) -> None:
        region = {name: value for name, value in leader.options.items() if name in ("mode", "region", "regions")}
        peer = leader.options.get("peer", f"127.0.0.1:{leader.peer_port}")
        caught_up(leader, *[self.add(join=peer, **region) for _ in range(count)])

    def add_peers(self, count: int, static: bool = False, zones: int = 0, **options: object) -> None:
        peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        names = [f"z{at % zones}/n{at}" if zones else f"n{at}" for at in range(count)]
        each = (static_flags if static else live_flags)(names, peers, options)
        first, started = len(self.nodes), {}

        def start(at: int) -> Node:
            started[at] = self.launch(first + at, peer=peers[at], **each[at])
            return started[at]

        try:
            start_together(start, [{"at": at} for at in range(count)])
        finally:
            self.nodes += [started[at] for at in sorted(started)]
        wait_linked(self.nodes)

    def start(self, mode: str) -> None:
        if mode == "leaderless":
            self.add_peers(3, r=2, w=2)
        elif mode == "sharded":
            self.add_peers(4, n=self.options.get("n", 2), r=2, w=2)
        elif mode.startswith("region"):
            self.add_peers(2)
        else:
            self.add()
        if mode == "follower":
            self.add_followers(self.origin, 2)
            until(lambda: all(node.info("cluster").get("cluster_voters") == 3 for node in self.nodes), "three voters")
        elif mode == "region-follower":
            self.add_followers(self.origin, 1)
        wait_ready(*self.nodes)

    def remote(self, name: str) -> str:
        """A key name. If the data is sharded, `entry` doesn't store the key."""
        if self.entry.options.get("n", "all") == "all":
            return name
        with RawConnection(self.entry.port) as connection:
            call(connection, "CONFIG SET follower-writes moved")
            keys = (f"{name}{{{tag}}}" for tag in range(1000))
            key = next(key for key in keys if call(connection, f"GET {key}").startswith(b"-MOVED"))
            call(connection, "CONFIG SET follower-writes forward")
        return key

    def blocked(self) -> int:
        """The number of clients that are blocked on nodes other than `entry`."""
        return sum(node.info("clients")["blocked_clients"] for node in self.nodes[:-1])


class HttpNode(Node):
    def words(self, options: dict[str, object]) -> list[str]:
        words = super().words({name: value for name, value in options.items() if name != "http"})
        words[words.index("--http") + 1] = str(options["http"])
        return words


@contextlib.contextmanager
def deploy(mode: str, folder: pathlib.Path, **options: object) -> Iterator[Deployment]:
    deployment = Deployment(folder, options)
    try:
        deployment.start(mode)
        yield deployment
    finally:
        for node in deployment.nodes:
            node.kill()
