"""A relay in front of a peer port, which can drop the traffic of some nodes while clients reach them all."""

import contextlib
import socket
from pathlib import Path

from clusters import Node, SlowLink


def has_opened(node: Node, connection: socket.socket) -> bool:
    """Whether the other end of an accepted connection is in the node's process."""
    ports = [f"{port:04X}" for _, port in (connection.getpeername(), connection.getsockname())]
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if [row[1][-4:], row[2][-4:]] == ports}
    for descriptor in Path(f"/proc/{node.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if str(descriptor.readlink()) in sockets:
                return True
    return False


class Relay(SlowLink):
    def __init__(self, target: int) -> None:
        # In a partition, the nodes on the target's side.
        self.allowed: list[Node] | None = None
        super().__init__(0)
        self.target = target

    def carry(self, here: socket.socket) -> None:
        allowed = self.allowed
        with contextlib.suppress(OSError):
            if allowed is None or any(has_opened(node, here) for node in allowed):
                super().carry(here)
                if self.allowed is allowed:
                    return
            here.shutdown(socket.SHUT_RDWR)
        here.close()

    def forward_datagrams(self) -> None:
        with contextlib.suppress(OSError):
            while self.open:
                datagram, (_, port) = self.datagrams.recvfrom(65_535)
                allowed = self.allowed
                if allowed is None or any(node.peer_port == port for node in allowed):
                    self.datagrams.sendto(datagram, ("127.0.0.1", self.target))
