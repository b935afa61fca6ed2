"""Measures the takeover of a leaderless primary, and the round trips of ONCE, on three nodes with `n 3`.

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=$PWD/target/dist/trefoil \\
        target/peers/venv/bin/python tests/measure/measure_primaries.py

The round trips are a command's latency on its primary, divided by the round trip of the delayed links.
"""

import contextlib
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import redis
from clusters import Node, until
from harness.clusters.founding import wait_linked
from harness.clusters.leaderless import primary_of
from harness.matrix.network import Network
from ports import free_port

TAKEOVERS = 9
CALLS = 21
ROUND_TRIP = 0.04
COMMANDS = (
    "SET {k}lock 1 XX",
    "ONCE # INCR {k}count",
    "ONCE # EVAL return(redis.call('INCR',KEYS[1])) 1 {k}count",
    "XADD {k}stream IDMP producer # * field value",
    "ONCE # EVAL redis.call('FLUSHDB')return(redis.call('INCR',KEYS[1])) 1 {k}count",
)


@contextlib.contextmanager
def cluster() -> Iterator[tuple[list[Node], Network]]:
    with tempfile.TemporaryDirectory() as folder, Network() as network, contextlib.ExitStack() as stack:
        ports = [free_port() for _ in range(3)]
        relays = [network.relay(port, f"n{at}") for at, port in enumerate(ports)]
        nodes = []
        for at, port in enumerate(ports):
            members = ",".join(f"n{to}=127.0.0.1:{port if to == at else relays[to]}" for to in range(3))
            options = {"region": f"n{at}", "regions": members, "peer": f"127.0.0.1:{port}", "n": 3, "r": 2, "w": 2}
            Path(folder, f"n{at}").mkdir()
            nodes.append(Node(Path(folder, f"n{at}"), {**options, "threads": 1}))
            stack.callback(nodes[-1].kill)
        wait_linked(nodes)
        until(lambda: all(node.info("everything")["feature_level"] >= 5 for node in nodes), "the feature level")
        nodes[0].ask("SET", "{k}lock", 1, "NX")
        yield nodes, network


def takeover(stop: signal.Signals) -> float:
    """The seconds from the signal to the primary until the next candidate has run a conditional command."""
    with cluster() as (nodes, _):
        primary = primary_of(nodes)
        with next(node for node in nodes if node is not primary).one() as client:
            time.sleep(1)
            begun = time.monotonic()
            primary.process.send_signal(stop)
            # A command that is forwarded to a hung primary would wait for its own timeout.
            time.sleep(0.02 if stop == signal.SIGKILL else 1.15)
            while True:
                with contextlib.suppress(redis.ResponseError):
                    client.set("{k}lock", 1, xx=True)
                    return time.monotonic() - begun


def round_trips() -> None:
    with cluster() as (nodes, network), primary_of(nodes).one() as client:
        network.round_trip = ROUND_TRIP
        for number, command in enumerate(COMMANDS):
            took = []
            for call in range(CALLS):
                begun = time.monotonic()
                client.execute_command(*command.replace("#", f"id{number}.{call}").split())
                took.append(time.monotonic() - begun)
            median = statistics.median(took)
            print(f"{median * 1_000:.0f} ms, {median / ROUND_TRIP:.1f} round trips: {command}")


if __name__ == "__main__":
    round_trips()
    for stop in (signal.SIGKILL, signal.SIGSTOP):
        pauses = sorted(takeover(stop) * 1_000 for _ in range(TAKEOVERS))
        print(f"{stop.name}: median {statistics.median(pauses):.0f} ms, from {pauses[0]:.0f} to {pauses[-1]:.0f}")
