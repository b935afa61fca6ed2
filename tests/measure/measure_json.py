"""Compares JSON keys with strings on one node with one worker, and an edit of a large document with one of a small.

    python3 tests/measure/measure_json.py target/dist/trefoil

The server runs on the first core, and `trefoil bench` with 50 connections on the last.
"""

import argparse
import contextlib
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

CORES = sorted(os.sched_getaffinity(0))
KEYS = 50_000


def document(users: int) -> str:
    """About 120 bytes for each user."""
    rows = [
        {"id": n, "name": f"User {n}", "email": f"user{n}@example.com", "active": True, "score": n + 0.5}
        | {"tags": ["new", "mobile", "trial"]}
        for n in range(users)
    ]
    return json.dumps({"version": 1, "users": rows}, separators=(",", ":"))


@dataclass
class Server:
    binary: str
    port: int
    pid: int
    connection: socket.socket

    def ask(self, *words: str) -> bytes:
        parts = [b"$%d\r\n%s\r\n" % (len(word), word.encode()) for word in words]
        self.connection.sendall(b"*%d\r\n" % len(words) + b"".join(parts))
        reply = self.connection.recv(1 << 16)
        assert not reply.startswith(b"-"), reply
        return reply

    def resident(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

    def cpu_us(self, pipeline: int, *command: str, requests: int = 3 * KEYS) -> float:
        options = ["-p", self.port, "--server-pid", self.pid, "-c", 50, "-P", pipeline, "-n", requests, "--keys", KEYS]
        words = [self.binary, "bench", "--json", "--expect-hits", "--distribution", "sequential", *map(str, options)]
        report = json.loads(subprocess.run([*words, *command], check=True, capture_output=True).stdout)
        return float(report["server"]["cpu_us_per_request"])


@contextlib.contextmanager
def started(binary: str) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:
        words = [binary, "server", "--port", str(port), "--data-dir", folder, "--threads", "1", "--http", "off"]
        words = ["taskset", "-c", str(CORES[0]), *words]
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                time.sleep(2)
                with socket.create_connection(("127.0.0.1", port)) as connection:
                    yield Server(binary, port, process.pid, connection)
            finally:
                process.kill()


def report(name: str, pairs: list[tuple[float, float]]) -> None:
    first, second = (statistics.median(samples) for samples in zip(*pairs, strict=True))
    print(f"| {name} | {first:.1f} | {second:.1f} | {first / second:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    os.sched_setaffinity(0, CORES[-1:])
    small, large, rounds = document(9), document(8_500), range(args.rounds)
    with started(args.binary) as documents, started(args.binary) as strings:
        print(f"| {len(small)} bytes | JSON | String | Ratio |\n|---|---|---|---|")
        commands = [(["JSON.SET", "__key__", "$", small], ["SET", "__key__", small])]
        commands += [(["JSON.GET", "__key__", "$"], ["GET", "__key__"])]
        for ours, plain in commands:
            for depth in (1, 16):
                pairs = [(documents.cpu_us(depth, *ours), strings.cpu_us(depth, *plain)) for _ in rounds]
                report(f"{plain[0]} at pipeline {depth}, CPU us", pairs)
        used = [float(server.ask("MEMORY", "USAGE", "key:000000000000")[1:]) for server in (documents, strings)]
        report("MEMORY USAGE", [(used[0], used[1])])
        report("Resident bytes per key", [(documents.resident() / KEYS, strings.resident() / KEYS)])

        print(f"\n| One field | {len(large)} bytes | {len(small)} bytes | Ratio |\n|---|---|---|---|")
        documents.ask("JSON.SET", "large", "$", large)
        documents.ask("JSON.SET", "small", "$", small)
        edits = [["JSON.SET", key, f"$.users[{at}].name", '"Ann"'] for key, at in (("large", 4_000), ("small", 4))]
        for depth in (1, 16):
            pairs = [(documents.cpu_us(depth, *edits[0]), documents.cpu_us(depth, *edits[1])) for _ in rounds]
            report(f"JSON.SET at pipeline {depth}, CPU us", pairs)


if __name__ == "__main__":
    main()
