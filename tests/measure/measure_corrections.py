"""Measures how three leaderless nodes correct the keys of a void script.

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=$PWD/target/dist/trefoil \\
        target/peers/venv/bin/python tests/measure/measure_corrections.py [all|3 [CASE ...]]

The time runs from healing the links until the deposed primary has the right keys. Meanwhile, a client of that node and
one of a healthy node write another key.
"""

import collections
import contextlib
import itertools
import statistics
import sys
import tempfile
import threading
import time
from pathlib import Path

import redis
from clusters import Node, until
from harness.clusters.leaderless import start_members
from harness.clusters.void import fill_list, local_state, reset_peak, run_void
from harness.processes.memory import status_mb, wait_until_stable

LIST_MB = 78
MANY = "for i = 1, %d do redis.call('SET', KEYS[1] .. i, i) end"
CASES = {
    "lpop": (LIST_MB, "redis.call('LPOP', KEYS[1])"),
    "del": (LIST_MB, "redis.call('DEL', KEYS[1])"),
    "12000": (0, MANY % 12_000),
    "96000": (0, MANY % 96_000),
}
TIMEOUT_SECONDS = 120


class Fleet:
    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack

    def start(self, **options: object) -> Node:
        started = Node(Path(self.stack.enter_context(tempfile.TemporaryDirectory())), options)
        self.stack.callback(started.kill)
        return started


def probe(node: Node, done: threading.Event, results: dict[Node, str]) -> None:
    latencies, errors = [], collections.Counter()
    with node.one() as client:
        for count in itertools.count():
            begun = time.monotonic()
            try:
                client.set(f"other:{count % 100}", count)
            except redis.RedisError as error:
                errors[str(error)[:60]] += 1
            latencies.append((time.monotonic() - begun) * 1000)
            if done.wait(0.02):
                break
    results[node] = f"median {statistics.median(latencies):.0f} ms, max {max(latencies):.0f} ms, {dict(errors)}"


def is_corrected(node: Node, expected: tuple[int, int]) -> bool:
    # Counting many keys would hold their stripe, so it first waits for the one that is corrected last.
    with node.one() as client:
        client.execute_command("CONSISTENCY", "R", 1, "W", 1)
        return not client.exists("{void}9999") and local_state(node) == expected


def measure(copies: str, case: str) -> None:
    megabytes, script = CASES[case]
    with contextlib.ExitStack() as stack:
        options = {} if copies == "all" else {"n": copies}
        nodes, links = start_members(Fleet(stack), stack, 3, r=2, w=2, threads=1, **options)
        fill_list(nodes[0], "{void}", megabytes)
        wait_until_stable(*nodes)
        with run_void(nodes, links, "{void}", script) as old:
            nodes = [old, *(it for it in nodes if it is not old)]
            expected = local_state(nodes[1])
            before = [reset_peak(it) for it in nodes]
        begun, done, results = time.monotonic(), threading.Event(), {}
        probes = [threading.Thread(target=probe, args=(it, done, results), daemon=True) for it in nodes[:2]]
        for thread in probes:
            thread.start()
        try:
            until(lambda: is_corrected(old, expected), "the correction", TIMEOUT_SECONDS)
            took = f"{time.monotonic() - begun:.1f} s"
        except AssertionError:
            took = f"over {TIMEOUT_SECONDS} s"
        done.set()
        for thread in probes:
            thread.join()
        time.sleep(2)
        peaks = ", ".join(f"{low} to {status_mb(it, 'VmHWM')}" for low, it in zip(before, nodes, strict=True))
        print(f"n {copies}, {case}: {took}; MB, deposed first: {peaks}")
        print(f"  SET on the deposed node: {results[old]}; on another: {results[nodes[1]]}", flush=True)


if __name__ == "__main__":
    for factor in sys.argv[1:2] or ["all", "3"]:
        for name in sys.argv[2:] or CASES:
            measure(factor, name)
