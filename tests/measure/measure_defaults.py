"""Measures what the single-leader defaults cost, and the pauses of a pair with a witness.

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=$PWD/target/dist/trefoil \\
        target/peers/venv/bin/python tests/measure/measure_defaults.py [costs | pauses]

Each cost is the median of alternating runs with the default and with the weaker setting that it has replaced.
"""

import contextlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from clusters import Node, caught_up
from conftest import binary
from harness.clusters.pairs import Pair, Writer

RUNS = int(os.environ.get("RUNS", "7"))
LOADS = ((50, 1), (50, 16), (1, 1))


@contextlib.contextmanager
def folders() -> Iterator[Callable[[], Path]]:
    with tempfile.TemporaryDirectory() as parent:
        yield lambda: Path(tempfile.mkdtemp(dir=parent))


@contextlib.contextmanager
def cluster(size: int) -> Iterator[list[Node]]:
    with folders() as new_folder, contextlib.ExitStack() as stack:
        nodes: list[Node] = []
        for _ in range(size):
            join = {"join": f"127.0.0.1:{nodes[0].peer_port}"} if nodes else {}
            nodes.append(Node(new_folder(), {"threads": 1, **join}))
            stack.callback(nodes[-1].kill)
        caught_up(*nodes)
        yield nodes


def cpu_ns(nodes: list[Node]) -> int:
    threads = (path for node in nodes for path in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads)


def run(nodes: list[Node], target: Node, command: str, load: tuple[int, int]) -> tuple[float, float]:
    """The CPU of all nodes per request and the median latency, in microseconds."""
    words = ["--command", command, "--keys", 1_000, "--connections", load[0], "--pipeline", load[1], "--seconds", 1]
    before = cpu_ns(nodes)
    output = subprocess.check_output([binary(), "bench", "-p", str(target.port), "--json", *map(str, words)])
    used, report = cpu_ns(nodes) - before, json.loads(output)
    return used / 1_000 / report["requests"], report["latency_us"]["p50"]


def compare(nodes: list[Node], target: Node, command: str, choose: Callable[[bool], object]) -> None:
    for load in LOADS:
        runs: dict[bool, list[tuple[float, float]]] = {False: [], True: []}
        for _, is_default in itertools.product(range(RUNS), runs):
            choose(is_default)
            runs[is_default].append(run(nodes, target, command, load))
        for at, name in enumerate(("CPU", "latency")):
            weak, default = ([figures[at] for figures in runs[it]] for it in (False, True))
            ratio = statistics.median(new / old for old, new in zip(weak, default, strict=True))
            figures = f"{statistics.median(weak):.2f} -> {statistics.median(default):.2f} us, {ratio:.2f} times"
            print(f"{command}, {load[0]} clients, pipeline {load[1]}, {name}: {figures}", flush=True)


def costs() -> None:
    with cluster(3) as nodes:
        run(nodes, nodes[0], "set", LOADS[0])
        level = ["CONFIG", "SET", "default-consistency"]
        for command in ("get", "get:9,set:1"):
            compare(nodes, nodes[1], command, lambda it: nodes[1].ask(*level, "auto" if it else "session"))
    with cluster(2) as pair:
        pair[0].alter(on_lost_acks="degrade")
        compare(pair, pair[0], "set", lambda it: pair[0].alter(acks="semi-sync:1" if it else "async"))


def pause(fails_leader: bool, is_crash: bool) -> float:
    """The longest time without an acknowledged write on the other data node."""
    with folders() as new_folder, Pair(new_folder) as pair:
        failing, other = pair.roles()[:: 1 if fails_leader else -1]
        time.sleep(2)
        writer = Writer(other, "key")
        writer.proceeds()
        with contextlib.nullcontext(failing.kill()) if is_crash else pair.cut_off(failing):
            time.sleep(0.1)
            writer.proceeds()
        writer.stop()
        return max(later - earlier for earlier, later in itertools.pairwise(writer.acknowledged.values()))


def pauses() -> None:
    for fails_leader, is_crash in itertools.product((True, False), repeat=2):
        times = sorted(pause(fails_leader, is_crash) * 1_000 for _ in range(RUNS))
        failure = f"{'leader' if fails_leader else 'follower'} {'killed' if is_crash else 'cut off'}"
        spread = f"from {times[0]:.0f} to {times[-1]:.0f}"
        print(f"{failure}: median {statistics.median(times):.0f} ms, {spread}", flush=True)


if __name__ == "__main__":
    for part in (costs, pauses):
        if sys.argv[1:] in ([], [part.__name__]):
            part()
