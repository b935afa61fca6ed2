"""Compares replication and forwarding with a plain TCP copy, on a link with a delay and a bandwidth.

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=$PWD/target/dist/trefoil \\
        target/peers/venv/bin/python tests/measure/measure_long_links.py

The link is a relay that ends each TCP connection, so it shows Trefoil's windows but not the kernel's.
Each rate is measured at the receiver, from its first data until it has nearly all or the time is up.
Rates count values. A state transfer sends a value twice while its key has CRDT metadata, as all do here.
"""

import argparse
import contextlib
import os
import queue
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from clusters import Node, follows, hang_up, until
from conftest import free_port

VALUE_BYTES = 8_000
SET_BYTES = 4 << 20


def spawn(work: Callable[..., None], *arguments: object) -> None:
    def run() -> None:
        with contextlib.suppress(OSError):
            work(*arguments)

    threading.Thread(target=run, daemon=True).start()


def serve(handle: Callable[[socket.socket], None]) -> int:
    """Handles each connection to the returned port on a thread of its own."""
    listener = socket.create_server(("127.0.0.1", free_port()))

    def accept() -> None:
        while True:
            spawn(handle, listener.accept()[0])

    spawn(accept)
    return int(listener.getsockname()[1])


def link(target: int, asked: argparse.Namespace, edit: Callable[[bytes], bytes] = bytes) -> int:
    """Returns a port that leads to `target` over the long link."""

    def read(source: socket.socket, pieces: queue.Queue[tuple[float, bytes]]) -> None:
        passed = 0.0
        with contextlib.suppress(OSError):
            while data := source.recv(128 << 10):
                passed = max(passed, time.monotonic()) + len(data) / (asked.rate * 1e6)
                pieces.put((passed + asked.round_trip / 2_000, edit(data)))
                # The bottleneck queues 50 ms of data.
                time.sleep(max(0, passed - 0.05 - time.monotonic()))
        pieces.put((0, b""))

    def write(sink: socket.socket, pieces: queue.Queue[tuple[float, bytes]]) -> None:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due, data in iter(pieces.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(data)
        hang_up(sink)

    def carry(here: socket.socket) -> None:
        there = socket.create_connection(("127.0.0.1", target))
        for source, sink in ((here, there), (there, here)):
            pieces: queue.Queue[tuple[float, bytes]] = queue.Queue(1_024)
            spawn(read, source, pieces)
            spawn(write, sink, pieces)

    return serve(carry)


def rate(received: Callable[[], float], asked: argparse.Namespace) -> float:
    """MB/s of a transfer whose progress in bytes `received` returns."""
    first = last = until(received, "the first bytes", 20)
    begun = ended = time.monotonic()
    while last < 0.95e6 * asked.megabytes and ended < begun + asked.seconds:
        time.sleep(0.02)
        # The count of a full sync is reset when the file is complete.
        last = count if (count := received()) >= last else 1e6 * asked.megabytes
        ended = time.monotonic()
    return float((last - first) / (ended - begun) / 1e6)


def seconds(request: Callable[[], object]) -> float:
    begun = time.monotonic()
    request()
    return time.monotonic() - begun


def plain(asked: argparse.Namespace) -> tuple[float, float]:
    """The rate of a copy, and the time for 4 MiB and a reply."""
    received = 0

    def sink(connection: socket.socket) -> None:
        nonlocal received
        while data := connection.recv(1 << 20):
            received += len(data)
            if received == SET_BYTES:
                connection.sendall(b"+")

    with socket.create_connection(("127.0.0.1", link(serve(sink), asked))) as connection:
        spawn(connection.sendall, bytes(SET_BYTES))
        request = seconds(lambda: connection.recv(1))
        spawn(connection.sendall, bytes(asked.megabytes * 1_000_000))
        return rate(lambda: received - SET_BYTES, asked), request


@contextlib.contextmanager
def running(**options: object) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as folder:
        node = Node(Path(folder), {"threads": 1, **options})
        try:
            yield node
        finally:
            node.kill()


def load(node: Node, asked: argparse.Namespace) -> None:
    pipe = node.one().pipeline(transaction=False)
    for at in range(asked.megabytes * 1_000_000 // VALUE_BYTES):
        words = (b'{"id":%d,"state":"paid"},' % (at * 977 + item * item) for item in range(VALUE_BYTES // 24 + 1))
        pipe.set(f"key:{at}", b"".join(words)[:VALUE_BYTES] if asked.text else os.urandom(VALUE_BYTES))
        if at % 100 == 0:
            pipe.execute()
    pipe.execute()


def key_rate(node: Node, asked: argparse.Namespace) -> float:
    client = node.one()
    return rate(lambda: client.info("keyspace").get("db0", {}).get("keys", 0) * VALUE_BYTES, asked)


def single_leader(asked: argparse.Namespace, request: float) -> Iterator[tuple[str, float]]:
    with running(save="", **({"repl_compression": "yes"} if asked.text else {})) as leader:
        # A follower asks the client port for the peer port, and must get that of the link.
        ports = [b":%d\r\n" % port for port in (leader.peer_port, link(leader.peer_port, asked))]
        source = f"127.0.0.1 {link(leader.port, asked, lambda data: data.replace(ports[0], ports[1]))}"
        with running(replicaof=source) as follower:
            until(lambda: follows(follower, leader), "a follower")
            client, value = follower.one(), os.urandom(SET_BYTES)
            client.set("large", "")
            # With NX, the value does not return in the log.
            first, later = (seconds(lambda: client.set("large", value, nx=True)) for _ in range(2))
            for name, took in (("first", first), ("later", later)):
                print(f"{'forwarded SET, ' + name:24}{took * 1e3:7.0f} ms   {request / took:5.0%}")
            client.delete("large")
            until(lambda: follows(follower, leader), "the deletion")
            follower.kill()
            load(leader, asked)
            follower.restart()
            yield "follower, log stream", key_rate(follower, asked)
        assert leader.info("stats")["sync_full"] == 0
        oldest = leader.files("wal-")[0]
        leader.ask("CONFIG", "SET", "max-retained-log", "1mb")
        until(lambda: leader.ask("SAVE"), "a snapshot")
        until(lambda: oldest not in leader.files("wal-"), "a shorter log")
        with running(replicaof=source) as follower:
            client = follower.one()
            yield (
                "follower, full sync",
                rate(lambda: client.info("replication").get("master_sync_read_bytes", 0), asked),
            )


def regions(asked: argparse.Namespace) -> Iterator[tuple[str, float]]:
    ports = {name: free_port() for name in ("us", "eu")}
    members = ",".join(f"{name}=127.0.0.1:{link(port, asked)}" for name, port in ports.items())
    with running(regions=members, region="us", peer=f"127.0.0.1:{ports['us']}", save="") as source:
        load(source, asked)
        for what, joins in (("log stream", "no"), ("state transfer", "yes")):
            with running(regions=members, region="eu", peer=f"127.0.0.1:{ports['eu']}", region_joins=joins) as node:
                yield f"region, {what}", key_rate(node, asked)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--round-trip", type=float, default=150, help="in milliseconds")
    parser.add_argument("--rate", type=float, default=50, help="the link's bandwidth in MB/s")
    parser.add_argument("--megabytes", type=int, default=200, help="the size of the data; at least 80")
    parser.add_argument("--seconds", type=float, default=5, help="the limit for each transfer")
    parser.add_argument("--text", action="store_true", help="use JSON values and repl-compression, not random values")
    asked = parser.parse_args()
    copy, request = plain(asked)
    print(f"{'plain TCP copy':24}{copy:7.1f} MB/s\n{'plain 4 MiB and reply':24}{request * 1e3:7.0f} ms")
    for part in (single_leader(asked, request), regions(asked)):
        for name, measured in part:
            print(f"{name:24}{measured:7.1f} MB/s {measured / copy:5.0%}", flush=True)


if __name__ == "__main__":
    main()
