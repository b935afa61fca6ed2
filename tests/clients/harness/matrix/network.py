"""A wide-area network on loopback: relays that delay or hold the connections between regions.

Unlike the relays of `trefoil cluster`, these also know the region of a proxy.
"""

import collections
import contextlib
import queue
import re
import select
import socket
import struct
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from clusters import Node, hang_up
from ports import free_port

# The magic, the top 32 bits of the dialer's node id, and the link kind.
# See `put_hello` in crates/wire/src/peer/hello.rs.
HELLO = struct.Struct("<8s23xI51xB")
MAGIC = b"TREFOILP"
REPLICATION, FORWARDING = 0, 3
PIECE_BYTES = 64 << 10


def short_id(node: Node) -> int:
    """The start of the node id. A proxy shows it only in its log."""
    return int(re.findall(r" node=([0-9a-f]{8}) ", node.log.read_text())[-1], 16)


def has_hung_up(sender: socket.socket) -> bool:
    poller = select.poll()
    poller.register(sender, select.POLLRDHUP)
    return bool(poller.poll(0))


@dataclass(frozen=True)
class Link:
    # The listener's region.
    region: str
    # The `short_id` of the node or proxy that has dialed, or 0 for an application.
    dialer: int = 0
    # The link kind, or None for an application.
    kind: int | None = None


class Network(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.round_trip = 0.0
        # Replaces `round_trip` for a pair of regions.
        self.round_trips: dict[frozenset[str], float] = {}
        # By `short_id`. A dialer that is not listed is far from every region.
        self.regions: dict[int, str] = {}
        self.distant_bytes: collections.Counter[Link] = collections.Counter()
        self.connected = threading.Event()
        self.connected.set()
        self.isolated: str | None = None

    @contextlib.contextmanager
    def partitioned(self, only: str | None = None) -> Iterator[None]:
        """Cuts off all regions, or `only` one.

        It acts like packet loss: neither end is told, and the bytes arrive later unless their sender gives up.
        """
        self.isolated = only
        self.connected.clear()
        try:
            yield
        finally:
            self.connected.set()

    def relay(self, target: int, region: str) -> int:
        """Returns a port that leads to the port `target` in a region."""
        port = free_port()
        listener = self.enter_context(socket.create_server(("127.0.0.1", port)))
        self.callback(hang_up, listener)

        def accept() -> None:
            with contextlib.suppress(OSError):
                while True:
                    dialer = listener.accept()[0]
                    threading.Thread(target=self.serve, args=(dialer, target, region), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return port

    def is_distant(self, link: Link) -> bool:
        return self.regions.get(link.dialer) != link.region

    def serve(self, dialer: socket.socket, target: int, region: str) -> None:
        with dialer, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", target)) as listener:
            magic, sender, kind = HELLO.unpack(dialer.recv(HELLO.size, socket.MSG_PEEK).ljust(HELLO.size))
            link = Link(region, sender, kind) if magic == MAGIC else Link(region)
            replies = threading.Thread(target=self.carry, args=(link, listener, dialer), daemon=True)
            replies.start()
            self.carry(link, dialer, listener)
            replies.join()

    def carry(self, link: Link, source: socket.socket, sink: socket.socket) -> None:
        """Delivers one direction of a link. An empty piece is the end of the stream."""
        pieces: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def read() -> None:
            with contextlib.suppress(OSError):
                while piece := source.recv(PIECE_BYTES):
                    pieces.put((time.monotonic(), piece))
            pieces.put((time.monotonic(), b""))

        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                sent, piece = pieces.get()
                if self.is_distant(link):
                    ends = frozenset((link.region, self.regions.get(link.dialer, "")))
                    time.sleep(max(0, sent + self.round_trips.get(ends, self.round_trip) / 2 - time.monotonic()))
                    was_held = not self.connected.is_set() and (self.isolated is None or self.isolated in ends)
                    if was_held:
                        self.connected.wait()
                    self.distant_bytes[link] += len(piece)
                    # The reader may not have run since the sender closed, so ask the kernel.
                    if was_held and has_hung_up(source):
                        break
                if not piece:
                    break
                sink.sendall(piece)
        hang_up(source, sink)
        reader.join()
