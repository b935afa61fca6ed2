"""Compares the CPU time and memory of `trefoil memcached` and memcached, with one thread each.

    python3 tests/clients/measure_memcached.py target/release/trefoil

The servers run on the first core and take turns. The client runs on the last core and keeps one request
outstanding on each of 50 connections. Keys have 16 bytes and are chosen uniformly; values have 64 bytes.
"""

import argparse
import contextlib
import itertools
import os
import random
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

CONNECTIONS = 50
VALUE = b"v" * 64
ITEM_LEN = len(b"VALUE 0123456789abcdef 0 64\r\n%s\r\n" % VALUE)
CORES = sorted(os.sched_getaffinity(0))


@dataclass
class Server:
    process: Path
    connections: list[socket.socket]

    def cpu_ns(self) -> int:
        return sum(int(path.read_text().split()[0]) for path in self.process.glob("task/*/schedstat"))

    def resident_mb(self) -> float:
        return int((self.process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 1e6

    def cpu_us_per_request(self, requests: Iterator[bytes], ending: bytes, length: int, seconds: float) -> float:
        before, count, end = self.cpu_ns(), 0, time.monotonic() + seconds
        while time.monotonic() < end:
            for connection in self.connections:
                connection.sendall(next(requests))
            for connection in self.connections:
                response = connection.recv(length)
                while not response.endswith(ending):
                    more = connection.recv(length)
                    assert more, "the server closed the connection"
                    response += more
                assert len(response) == length, "an item is missing"
            count += CONNECTIONS
        return (self.cpu_ns() - before) / count / 1000


def connect(address: tuple[str, int]) -> socket.socket:
    """Waits up to ten seconds for the server to listen."""
    for _ in range(200):
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection(address)
        time.sleep(0.05)
    raise SystemExit(f"no server started on port {address[1]}")


@contextlib.contextmanager
def started(command: list[str], keys: list[bytes]) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = probe.getsockname()
    flags = ["-l", address[0], "-p", str(address[1]), "-t", "1", "-m", "2048"]
    with subprocess.Popen(["taskset", "-c", str(CORES[0]), *command, *flags], stdout=subprocess.DEVNULL) as process:
        try:
            connections = [connect(address) for _ in range(CONNECTIONS)]
            sets = b"".join(b"set %s 0 0 64 noreply\r\n%s\r\n" % (key, VALUE) for key in keys)
            connections[0].sendall(sets + b"mn\r\n")
            assert connections[0].recv(4) == b"MN\r\n"
            yield Server(Path(f"/proc/{process.pid}"), connections)
        finally:
            process.kill()


def report(name: str, pairs: list[list[float]], target: float) -> None:
    ours, theirs = (statistics.median(samples) for samples in zip(*pairs, strict=True))
    ratio = statistics.median(a / b for a, b in pairs)
    verdict = "met" if ratio <= target else "missed"
    print(f"| {name} | {ours:.1f} | {theirs:.1f} | {ratio:.2f} | {target} ({verdict}) |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.7)
    args = parser.parse_args()
    os.sched_setaffinity(0, CORES[-1:])
    keys = [b"key:%012d" % at for at in range(args.items)]
    shuffled = random.Random(1).sample(keys, k=len(keys))
    batches = [b" ".join(shuffled[at : at + 100]) for at in range(0, len(keys) - 99, 100)]
    workloads = [
        ("get", [b"get %s\r\n" % key for key in shuffled], b"END\r\n", ITEM_LEN + 5, 0.95),
        ("set", [b"set %s 0 0 64\r\n%s\r\n" % (key, VALUE) for key in shuffled], b"STORED\r\n", 8, 0.95),
        ("get of 100 keys", [b"get %s\r\n" % batch for batch in batches], b"END\r\n", 100 * ITEM_LEN + 5, 0.7),
    ]
    with started([args.binary, "memcached"], keys) as ours, started(["memcached", "-u", "nobody"], keys) as theirs:
        # Lets memcached's background threads finish with the new items.
        time.sleep(3)
        print("| Measurement | Trefoil | memcached | Ratio | Target |\n|---|---|---|---|---|")
        report(f"resident MB for {args.items:,} items", [[ours.resident_mb(), theirs.resident_mb()]], 0.9)
        for name, requests, ending, length, target in workloads:
            load = (itertools.cycle(requests), ending, length, args.seconds)
            pairs = [[server.cpu_us_per_request(*load) for server in (ours, theirs)] for _ in range(args.rounds)]
            report(f"{name}, CPU us/request", pairs, target)


if __name__ == "__main__":
    main()
