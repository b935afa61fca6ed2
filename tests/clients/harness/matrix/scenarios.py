"""Takes applications through a fault, side by side on one cluster. One that fails drops out, and the others go on."""

import contextlib
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from clusters import Node, until
from deployments import HttpNode, wait_ready

from harness.clusters.founding import start_together
from harness.clusters.proxies import Proxy

from .cells import Application, Cell, Verdict, cell_of
from .running import WAIT_SECONDS, Running
from .topologies import Cluster, Topology

ROUND_UNITS = 4
# The load before the kill, at the kill, and after the node's return.
PHASE_UNITS = 16
ROUND_SECONDS = 2
# The victim is stopped for this long before it is killed, so that every application has commands in flight.
FROZEN_SECONDS = 0.2
# Longer than `leader-wait` and `forward-timeout`.
OUTAGE_SECONDS = 12


@dataclass(frozen=True)
class Result:
    summary: str
    # Empty if the cell has passed.
    failure: str = ""


class Group:
    def __init__(self, cells: Sequence[Cell], folder: Path) -> None:
        self.live = [Running(cell, folder / cell.application.name) for cell in cells]
        self.results: dict[str, Result] = {}

    def each(self, phase: str, step: Callable[[Running], object]) -> None:
        def attempt(running: Running) -> None:
            try:
                step(running)
            except AssertionError as error:
                self.finish(running, f"{phase}: {error}\n{running.details()}")

        with ThreadPoolExecutor(len(self.live) + 1) as pool:
            list(pool.map(attempt, list(self.live)))

    def finish(self, running: Running, failure: str = "") -> None:
        self.results[running.cell.application.name] = Result(running.summary(), failure)
        self.live.remove(running)
        running.stop()

    def submit(self, count: int) -> None:
        for running in self.live:
            running.submit(count)


def launch(running: Running, cluster: Cluster) -> None:
    entries = cluster.entries
    if running.cell.application.worker:
        running.launch_workers(entries)
        for entry in entries if cluster.has_regions else entries[-1:]:
            running.launch_producer([entry])
    else:
        running.launch_producer(entries)


@contextlib.contextmanager
def launched(
    cells: Sequence[Cell], cluster: Cluster, folder: Path, start: Callable[[Running, Cluster], None] = launch
) -> Iterator[Group]:
    group = Group(cells, folder)
    try:
        for running in group.live:
            start(running, cluster)
        group.each("At the start", Running.await_ready)
        yield group
    finally:
        for running in list(group.live):
            group.finish(running)


def work(running: Running) -> None:
    """Runs units of which none may fail, be lost or be repeated."""
    running.keep_loaded(PHASE_UNITS, WAIT_SECONDS)
    running.await_outcomes()


def see_refusal(running: Running) -> None:
    running.submit(ROUND_UNITS)
    running.wait(lambda: len(running.journal.accepted) == ROUND_UNITS, "accepted jobs")
    refusal = "Error fetching job: CROSSSLOT"
    running.wait(lambda: all(refusal in running.log(name) for name in running.workers), "CROSSSLOT on all workers")
    assert not running.journal.active(range(ROUND_UNITS)), "a job has run"


def start_burst(running: Running) -> None:
    running.disturbed = range(running.submitted, sys.maxsize)
    units = running.submit(PHASE_UNITS)
    if running.workers:
        running.wait(lambda: running.journal.active(units), "a job of the burst")


def recover(running: Running) -> None:
    running.keep_loaded(ROUND_UNITS, ROUND_SECONDS)
    running.disturbed = range(running.disturbed.start, running.submitted)


def restart(nodes: Sequence[Node]) -> None:
    start_together(lambda node: node.restart(), [{"node": node} for node in nodes])
    wait_ready(*(node for node in nodes if isinstance(node, HttpNode)))


def crash(group: Group, cluster: Cluster) -> None:
    cluster.confirm_victim()
    group.each("Before the kill", start_burst)
    cluster.victim.freeze()
    group.submit(ROUND_UNITS)
    time.sleep(FROZEN_SECONDS)
    cluster.victim.kill()
    group.submit(ROUND_UNITS)


def run_kill(topology: Topology, applications: Sequence[Application], folder: Path) -> dict[str, Result]:
    cells = [cell_of(application, topology) for application in applications]
    with topology.started(folder) as cluster, launched(cells, cluster, folder) as group:
        group.each("Before the kill", lambda it: see_refusal(it) if it.cell.verdict is Verdict.NO else work(it))
        for running in [it for it in group.live if it.cell.verdict is Verdict.NO]:
            group.finish(running)

        victim, is_lone = cluster.victim, cluster.victim in cluster.entries
        crash(group, cluster)
        if is_lone:
            restart([victim])
        cluster.await_service()
        group.each("After the kill", recover)

        if not is_lone:
            group.each("Without the node", work)
            restart([victim])
        group.each("After the node's return", work)
    return group.results


def run_outage(topology: Topology, queues: Sequence[Application], folder: Path) -> dict[str, Result]:
    """The workers are idle and have no set-up. They must outlast the outage, and then lose and repeat nothing."""
    with topology.started(folder) as cluster, launched([Cell(it) for it in queues], cluster, folder) as group:
        group.each("Before the outage", work)
        nodes = [node for node in cluster.deployment.nodes if not isinstance(node, Proxy)]
        workers = sum(len(running.workers) for running in group.live)
        until(lambda: cluster.victim.info("clients")["blocked_clients"] >= workers, "idle workers")
        down = [node for node in nodes if node is cluster.victim or node not in cluster.entries]
        for node in down:
            node.kill()
        time.sleep(OUTAGE_SECONDS)
        restart(down)
        cluster.await_service()
        group.each("After the outage", work)
    return group.results
