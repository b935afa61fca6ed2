"""Measures the CPU that the nodes of an idle sharded cluster use, with real processes on this machine.

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=target/dist/trefoil \\
        python tests/measure/measure_control_plane.py --shards 8 16

The machine needs about one core for every 50 nodes. With `--shard-size 1`, two cores just manage 128 shards.
"""

import argparse
import contextlib
import os
import signal
import statistics
import tempfile
import time
from pathlib import Path

from clusters import Node
from harness.clusters.sharded import start_sharded

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
# Votes and Raft leadership move for a few seconds after the last node has joined.
SETTLE_SECONDS = 6


def cpu_seconds(task: Path) -> float:
    """The user and system time of the process or thread that has this directory in /proc."""
    fields = (task / "stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def control_thread(process: Path) -> Path:
    for task in (process / "task").iterdir():
        # Other threads may end meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text().strip() == "control":
                return task
    raise LookupError(f"{process} has no control thread")


def leaderships(nodes: list[Node]) -> list[tuple[str, int]]:
    """Each node's Raft leader and its shard's epoch."""
    return [(info["cluster_control_leader"], info["cluster_epoch"]) for info in (one.info("cluster") for one in nodes)]


def report(nodes: list[Node], seconds: float) -> str:
    processes = [Path(f"/proc/{one.process.pid}") for one in nodes]
    tasks = processes + [control_thread(process) for process in processes]
    led = leaderships(nodes)
    began, before = time.monotonic(), [cpu_seconds(task) for task in tasks]
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    cores = [(cpu_seconds(task) - used) / elapsed for task, used in zip(tasks, before, strict=True)]
    whole, control = cores[: len(nodes)], cores[len(nodes) :]
    warning = "" if leaderships(nodes) == led else "; NOT IDLE: a leader has changed"
    return (
        f"busiest control thread {max(control):.3f} cores, busiest node {max(whole):.3f}, "
        f"median node {statistics.median(whole):.3f}, all nodes {sum(whole):.2f}{warning}"
    )


def measure(shards: int, size: int, seconds: float) -> None:
    with contextlib.ExitStack() as stack:

        def start(**options: object) -> Node:
            one = Node(Path(stack.enter_context(tempfile.TemporaryDirectory())), {"snapshot": "off", **options})
            stack.callback(one.kill)
            return one

        # Leases and heartbeats don't depend on the slots, and spreading those would overload a small machine.
        cluster = start_sharded(start, 2, size, threads=1)
        for _ in range(2, shards):
            cluster.add_shard()
        time.sleep(SETTLE_SECONDS)
        print(f"{shards} shards of {size}: {report(cluster.nodes, seconds)}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--shards", type=int, nargs="+", default=[8, 16], help="the cluster sizes to measure")
    parser.add_argument("--shard-size", type=int, default=3, help="the nodes in each shard")
    parser.add_argument("--seconds", type=float, default=20, help="the length of each measurement")
    asked = parser.parse_args()
    # The nodes and their directories are removed on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for count in asked.shards:
        measure(count, asked.shard_size, asked.seconds)
