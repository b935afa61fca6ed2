"""Measures what the changes feed costs a node with one worker under a full load of SET commands.

    python3 tests/measure/measure_changes.py target/dist/trefoil

The server runs on the first core. `trefoil bench` with 50 connections and the reader share the last.
The reader only counts bytes and finds the next cursor, so that the client is not the limit.
"""

import argparse
import os
import socket
import statistics
import threading
import time
from pathlib import Path

from measure_json import CORES, Server, started

SET = ["SET", "__key__", "x" * 64]


def cpu_seconds(server: Server, thread_name: str) -> float:
    tasks = Path(f"/proc/{server.pid}/task").iterdir()
    named = [task for task in tasks if (task / "comm").read_text().strip() == thread_name]
    return sum(int((task / "schedstat").read_text().split()[0]) for task in named) / 1e9


class Reader(threading.Thread):
    """Follows the feed until it has seen a number of events."""

    def __init__(self, server: Server, events: int) -> None:
        super().__init__()
        self.connection = socket.create_connection(("127.0.0.1", server.port))
        self.left = events
        self.buffer = bytearray(8 << 20)
        self.cursor = self.read(b"$", b"1")

    def read(self, cursor: bytes, block: bytes) -> bytes:
        self.connection.sendall(b"CHANGES READ %s COUNT 10000 BLOCK %s\r\n" % (cursor, block))
        size = self.connection.recv_into(self.buffer)
        assert self.buffer.startswith(b"*3"), self.buffer[:size]
        # The last field of an event is a string, so only the reply ends with this integer.
        while not self.buffer.endswith(b"\r\n:0\r\n", 0, size) or self.buffer.endswith(b"db\r\n:0\r\n", 0, size):
            size += self.connection.recv_into(memoryview(self.buffer)[size:])
        _, _, cursor, count, _ = bytes(self.buffer[:400]).split(b"\r\n", 4)
        self.left -= int(count[1:])
        return cursor

    def run(self) -> None:
        while self.left > 0:
            self.cursor = self.read(self.cursor, b"1000")


def measure(server: Server, pipeline: int, requests: int) -> list[float]:
    """CPU per SET alone, with a slot, and with a reader; the reader thread's part; its final lag in ms."""
    alone = server.cpu_us(pipeline, *SET, requests=requests)
    server.ask("CHANGES", "SLOT", "CREATE", "idle")
    with_slot = server.cpu_us(pipeline, *SET, requests=requests)
    server.ask("CHANGES", "SLOT", "DROP", "idle")
    reader = Reader(server, requests)
    reader.start()
    with_reader = server.cpu_us(pipeline, *SET, requests=requests)
    ended = time.monotonic()
    reader.join()
    lag_ms = (time.monotonic() - ended) * 1e3
    thread_us = cpu_seconds(server, "changes") * 1e6 / requests
    reader.connection.close()
    return [alone, with_slot, with_reader, thread_us, lag_ms]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    os.sched_setaffinity(0, CORES[-1:])
    print("| Pipeline | Alone | With a slot | With a reader | Its thread | Lag at the end, ms |\n" + "|---" * 6 + "|")
    with started(args.binary) as server:
        for pipeline, requests in [(1, 300_000), (16, 2_000_000)]:
            rounds = [measure(server, pipeline, requests) for _ in range(args.rounds)]
            medians = [f"{statistics.median(column):.2f}" for column in zip(*rounds, strict=True)]
            print(f"| {pipeline} | {' | '.join(medians)} |", flush=True)


if __name__ == "__main__":
    main()
