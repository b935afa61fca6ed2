"""Measures how long `trefoil top` takes, how much it delays another client, and the CPU use while nobody asks.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=path/to/trefoil python tests/measure/measure_top.py [KEYS]

The node has one worker, so the other client shares its thread with the report.
"""

import json
import pathlib
import subprocess
import sys
import tempfile
import time

from clusters import Node
from conftest import binary
from deployments import deploy
from raw_resp import RawConnection, encode

RUNS = 5
IDLE_SECONDS = 10
BATCH = 10_000
LISTS = ["jobs:a", "jobs:b", "jobs:c"]


def fill(node: Node, keys: int) -> None:
    """Writes small keys, of which 80% have one prefix, and three lists of 10 MB."""
    with RawConnection(node.port) as connection:
        for first in range(0, keys, BATCH):
            names = (b"tenant:%d:user:%d" % (at % 5 // 4, at) for at in range(first, min(first + BATCH, keys)))
            connection.ask([[b"MSET", *(word for name in names for word in (name, b"x" * 32))]])
        connection.ask([[b"RPUSH", name.encode(), *[b"x" * 1000] * 1000] for name in LISTS * 10])


def delays_ms(node: Node, command: list[str]) -> tuple[list[float], float, str]:
    """Sends GETs while a command runs. Returns their sorted latencies, and the command's seconds and output."""
    delays, request = [], encode([b"GET", b"tenant:0:user:0"])
    with RawConnection(node.port) as connection, tempfile.TemporaryFile("w+") as output:
        begun, process = time.perf_counter(), subprocess.Popen(command, stdout=output)
        while process.poll() is None:
            start = time.perf_counter()
            connection.socket.sendall(request)
            connection.reply()
            delays.append(1000 * (time.perf_counter() - start))
            time.sleep(0.0005)
        seconds = time.perf_counter() - begun
        assert process.returncode == 0
        output.seek(0)
        return sorted(delays), seconds, output.read()


def describe(delays: list[float]) -> str:
    return f"GET takes {delays[len(delays) * 99 // 100]:.2f} ms at p99 and {delays[-1]:.2f} ms at most"


def idle_percent(node: Node) -> float:
    clock = ~node.process.pid << 3 | 2  # See clock_getcpuclockid.
    before = time.clock_gettime(clock)
    time.sleep(IDLE_SECONDS)
    return 100 * (time.clock_gettime(clock) - before) / IDLE_SECONDS


def writes_per_second(node: Node) -> float:
    """Pipelined SETs of the existing keys, which is the worst case for counting."""
    batches = [
        b"".join(encode([b"SET", b"tenant:0:user:%d" % (at * 5), b"x" * 32]) for at in range(first, first + 1000))
        for first in range(0, 20_000, 1000)
    ]
    with RawConnection(node.port) as connection:
        start = time.perf_counter()
        for batch in batches * 10:
            connection.socket.sendall(batch)
            left = 1000 * len(b"+OK\r\n")
            while left:
                left -= len(connection.socket.recv(left))
        return 200_000 / (time.perf_counter() - start)


def main() -> None:
    keys = int(sys.argv[1]) if len(sys.argv) > 1 else 10_000_000
    options = {"threads": 1, "persistence": "no", "maxmemory": 0}
    with tempfile.TemporaryDirectory() as folder, deploy("alone", pathlib.Path(folder), **options) as world:
        node = world.entry
        fill(node, keys)
        print(f"{keys} keys; without a report, {describe(delays_ms(node, ['sleep', '2'])[0])}")
        for _ in range(RUNS):
            delays, seconds, text = delays_ms(node, [binary(), "top", "--json", "-p", str(node.port)])
            print(f"report in {seconds:.2f} s; {describe(delays)}")
        memory = json.loads(text)["memory"]
        assert sorted(it["name"]["text"] for it in memory["largest"][:3]) == LISTS
        found = next(it["keys"] for it in memory["prefixes"] if it["prefix"] == "tenant:0:user:")
        print(f"a prefix of {keys * 4 // 5} keys is estimated at {found['value']} ± {found['error']}")
        print(f"while nobody asks: {idle_percent(node):.2f}% of a core")
        plain = writes_per_second(node)
        node.ask("HOTKEYS", "START", "METRICS", 2, "CPU", "NET")
        print(f"pipelined SETs per second: {plain:.0f}, and {writes_per_second(node):.0f} while they are counted")


if __name__ == "__main__":
    main()
