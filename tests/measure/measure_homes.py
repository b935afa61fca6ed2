"""Measures the cost of homed keys. It needs Valgrind for the instruction counts.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=path/to/trefoil python tests/measure/measure_homes.py
"""

import concurrent.futures
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
import types

from clusters import until
from harness.clients.raw_client import Client
from harness.clusters.home_rules import regions, set_home
from harness.clusters.local import client as connect
from harness.clusters.local import local_cluster
from ports import CLUSTER_PORT_OFFSETS, free_base_port

PIPELINE, PIPELINES = 50, 2_000


def milliseconds(client: Client, *lines: str) -> float:
    begun = time.perf_counter()
    replies = client(*lines)
    assert "-" not in replies, replies
    return (time.perf_counter() - begun) * 1_000


def latencies(folder: pathlib.Path) -> None:
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(folder, port, "--regions", "us,eu", "--nodes", "6", "--round-trip", "150"):
        nodes = [types.SimpleNamespace(port=at, ask=connect(at).execute_command) for at in range(port, port + 6)]
        set_home(nodes, "q:", "us")
        with Client(nodes[3]) as client, concurrent.futures.ThreadPoolExecutor() as pool:
            for lines in (["INCR q:n"], ["MULTI", "INCR q:n", "EXEC"], ["INCR q:n"] * PIPELINE):
                median = statistics.median(milliseconds(client, *lines) for _ in range(21))
                print(f"{len(lines)} commands from a follower in eu: {median:.0f} ms")
            for region in ["eu", "us"] * 3:
                move, longest = pool.submit(set_home, nodes, "q:", region), 0.0
                while not move.done():
                    longest = max(longest, milliseconds(client, "INCR q:n"))
                move.result()
                print(f"slowest command during a move to {region}: {longest:.0f} ms")


def instructions(folder: pathlib.Path) -> None:
    """Counts what the busiest thread executes, which is the worker."""
    with regions(folder, 1, 1, threads=1) as (_, ((node,), _)):
        node.kill()
        node.prefix = ["valgrind", "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={folder}/out"]
        node.start()

        def dump() -> int:
            subprocess.run(["callgrind_control", "-d", str(node.process.pid)], check=True, capture_output=True)
            totals = []
            for path in folder.glob("out.*"):
                totals += re.findall(r"^totals: (\d+)", path.read_text(), re.MULTILINE)
                path.unlink()
            return max(map(int, totals))

        until(lambda: node.ask("SET", "q0:0", 1), "service", 120)
        for count in (0, 1, 16):
            for at in range(count):
                set_home([node], f"q{at}:", "n0")
            for command in ("SET q0:{} value", "GET q0:{}"):
                with Client(node) as client:
                    dump()
                    for _ in range(PIPELINES):
                        milliseconds(client, *map(command.format, range(PIPELINE)))
                    print(f"{count} rules, {command[:3]}: {dump() / PIPELINE / PIPELINES:.0f} instructions")


if __name__ == "__main__":
    for measure in (latencies, instructions):
        with tempfile.TemporaryDirectory() as name:
            measure(pathlib.Path(name))
