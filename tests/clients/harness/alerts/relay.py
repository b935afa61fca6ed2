"""A relay in front of a peer port, which can drop the traffic of some nodes while clients reach them all."""

import contextlib
import select
from pathlib import Path

from clusters import Node, SlowLink, hang_up


def connections_of(nodes: list[Node]) -> set[tuple[int, ...]]:
    """The local and the remote port of each connection that these nodes have open."""
    sockets = set()
    for node in nodes:
        with contextlib.suppress(OSError):
            for descriptor in Path(f"/proc/{node.process.pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    sockets.add(str(descriptor.readlink()))
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return {tuple(int(end[-4:], 16) for end in row[1:3]) for row in rows if f"socket:[{row[9]}]" in sockets}


class Relay(SlowLink):
    def __init__(self, target: int) -> None:
        # In a partition, the nodes on the target's side.
        self.allowed: list[Node] | None = None
        super().__init__(0)
        self.target = target

    def restrict(self, allowed: list[Node]) -> None:
        """Ends and refuses the connections of all other nodes."""
        self.allowed = allowed
        ends, known = list(self.ends), connections_of(allowed)
        for end in ends:
            with contextlib.suppress(OSError):
                if end.getsockname()[1] == self.port and (end.getpeername()[1], self.port) not in known:
                    hang_up(end)

    def accept(self) -> None:
        # On a busy machine, reading the table of sockets takes longer than the nodes wait between
        # attempts. All waiting connections share one reading, so that they cannot pile up.
        with contextlib.suppress(OSError):
            waiting = select.poll()
            waiting.register(self.listener, select.POLLIN)
            while self.open:
                accepted = [self.listener.accept()]
                while waiting.poll(0):
                    accepted.append(self.listener.accept())
                allowed = self.allowed
                known = connections_of(allowed) if allowed else set()
                for here, (_, port) in accepted:
                    if allowed is not None and (port, self.port) not in known:
                        here.close()
                        continue
                    self.carry(here)
                    if self.allowed is not allowed:
                        hang_up(here)

    def forward_datagrams(self) -> None:
        with contextlib.suppress(OSError):
            while self.open:
                datagram, (_, port) = self.datagrams.recvfrom(65_535)
                allowed = self.allowed
                if allowed is None or any(node.peer_port == port for node in allowed):
                    self.datagrams.sendto(datagram, ("127.0.0.1", self.target))
