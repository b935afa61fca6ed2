"""Measures slot migration beside Valkey, and the CPU cost of routing by slot.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=target/dist/trefoil \\
    python tests/measure/measure_sharding.py --keys 1000000
"""

import argparse
import contextlib
import json
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import Node, free_port, pairs, until
from conftest import binary
from harness.clusters.sharded import start_sharded
from redis_servers import Redis, program

VALUE_BYTES = 64
Start = Callable[..., Node]


def bench(one: Node, *words: str) -> dict:
    command = [binary(), "bench", "--json", f"--port={one.port}", f"--value-size={VALUE_BYTES}", *words]
    report = json.loads(subprocess.check_output(command))
    assert not report["errors_total"], report["errors"]
    return report


def fill(one: Node, keys: int) -> None:
    bench(one, f"--keys={keys}", "--command=set", "--distribution=sequential", f"--requests={keys}", "--pipeline=16")


@contextlib.contextmanager
def probe(nodes: list[Node]) -> Iterator[list[float]]:
    """Sends one SET a millisecond and follows redirections. Yields the latencies, in seconds."""
    stop, latencies = threading.Event(), []

    def work() -> None:
        streams = [socket.create_connection(("127.0.0.1", one.port)).makefile("rwb", buffering=0) for one in nodes]
        while not stop.wait(0.001):
            began, at = time.monotonic(), 0
            while True:
                streams[at].write(b"SET probe:%d x\r\n" % (len(latencies) % 1_000))
                reply = streams[at].read(4_096)
                if reply == b"+OK\r\n":
                    break
                assert reply.startswith(b"-MOVED"), reply
                at = 1 - at
            latencies.append(time.monotonic() - began)

    with ThreadPoolExecutor() as pool:
        running = pool.submit(work)
        try:
            yield latencies
        finally:
            stop.set()
        running.result()


def time_move(name: str, nodes: list[Node], begin: Callable[[], object], is_done: Callable[[], bool]) -> None:
    with probe(nodes) as latencies:
        began = time.monotonic()
        begin()
        while not is_done():
            time.sleep(0.02)
        seconds = time.monotonic() - began
        # The source deletes its copy afterwards.
        time.sleep(3)
    print(f"{name}: {nodes[1].ask('DBSIZE')} keys in {seconds:.2f} s; slowest SET {max(latencies) * 1e3:.0f} ms")


def move_in_trefoil(start: Start, keys: int) -> None:
    cluster = start_sharded(start, 1, 1, threads=1)
    fill(cluster.nodes[0], 2 * keys)
    cluster.add_shard()
    client = cluster.nodes[0].one()

    def is_done() -> bool:
        return not pairs(client.execute_command("CLUSTER", "REBALANCE", "STATUS"))["running"]

    time_move("Trefoil", cluster.nodes, lambda: client.execute_command("CLUSTER", "REBALANCE", "START"), is_done)


def move_in_valkey(start: Start, keys: int) -> None:
    buses = [free_port(), free_port()]
    source, target = (start(Redis, cluster_enabled="yes", cluster_port=bus, appendonly="yes") for bus in buses)
    until(lambda: source.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16_383))
    source.ask("CLUSTER", "MEET", "127.0.0.1", target.port, buses[1])
    for one in (source, target):
        until(lambda one=one: "cluster_state:ok" in str(one.ask("CLUSTER", "INFO")), "a Valkey cluster")
    fill(source, 2 * keys)
    until(lambda: not source.info("persistence")["aof_rewrite_in_progress"], "the end of a rewrite")
    client, words = source.one(), ("SLOTSRANGE", 8_192, 16_383, "NODE", target.ask("CLUSTER", "MYID"))
    time_move(
        "Valkey",
        [source, target],
        lambda: client.execute_command("CLUSTER", "MIGRATESLOTS", *words),
        lambda: len(client.execute_command("CLUSTER", "SLOTS")) == 2,
    )


def compare_cpu(start: Start, keys: int) -> None:
    """Both nodes own all slots. One is sharded, because its cluster has a second, empty shard."""
    nodes = [start(threads=1), start(threads=1)]
    nodes[1].ask("CLUSTER", "ADD-SHARD", 1)
    for one in nodes:
        fill(one, keys // 10)
    for command, pipeline in (("get", 1), ("set", 1), ("get", 16), ("set", 16)):
        words = (f"--keys={keys // 10}", f"--command={command}", f"--pipeline={pipeline}", "--seconds=1", "--warmup=0")
        rounds = [[bench(one, *words, f"--server-pid={one.process.pid}") for one in nodes] for _ in range(7)]
        plain, sharded = ([pair[at]["server"]["cpu_us_per_request"] for pair in rounds] for at in (0, 1))
        ratio = statistics.median(after / before for before, after in zip(plain, sharded, strict=True))
        print(f"{command}, pipeline {pipeline}: {statistics.median(plain):.2f} us unsharded; sharded {ratio:.2f}x")


def measure(work: Callable[[Start, int], None], keys: int) -> None:
    with contextlib.ExitStack() as stack:

        def start(kind: type[Node] = Node, **options: object) -> Node:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            if kind is Redis:
                (folder / "data").mkdir()
                (folder / "redis-server").symlink_to(program("valkey"))
            one = kind(folder, options if kind is Redis else {"snapshot": "off", **options})
            stack.callback(one.kill)
            return one

        work(start, keys)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys to move; the source has twice as many")
    parser.add_argument("--rounds", type=int, default=3)
    asked = parser.parse_args()
    for step in [move_in_trefoil, move_in_valkey] * asked.rounds + [compare_cpu]:
        measure(step, asked.keys)
