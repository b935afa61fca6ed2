"""Sends the workload at a limited rate over changing connections, with snapshots and restarts."""

import contextlib
import itertools
import math
import random
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor

from clusters import Node
from deployments import wait_ready
from raw_resp import Closed

from .nodes import Connection
from .sampling import Sampler
from .workload import CAPACITIES_PER_CYCLE, MISSING_KEY_ERRORS, Command, Workload

CONNECTIONS_PER_NODE = 8
SAMPLE_SECONDS = 0.5
DOWN_SECONDS = 2
# Intervals in cycles. They are not whole numbers, so that the events fall into different phases.
LOADER_INTERVAL, SNAPSHOT_INTERVAL, RESTART_INTERVAL = 0.23, 0.55, 1.85
WARM_UP_RESTARTS = [0.6, 0.9]
# The documented errors of a node that is full or lacks a leader or a quorum.
REFUSALS = {
    "CLUSTERDOWN",
    "LOADING",
    "LOSTBRANCH",
    "MASTERDOWN",
    "NOQUORUM",
    "NOREPLICAS",
    "OOM",
    "TRYAGAIN",
    "UNKNOWN",
}
REFUSED_SHARE_MAX = 0.01
EXPECTED_ERRORS = (*MISSING_KEY_ERRORS, b"-ERR Background save already in progress")


class Driver:
    """Restarts only the first node, which is the first leader, so that leaks accumulate in all others."""

    def __init__(self, nodes: list[Node], seed: int) -> None:
        self.nodes, self.random = nodes, random.Random(seed)
        self.samplers = [Sampler(node) for node in nodes]
        self.connections: dict[tuple[Node, int], Connection] = {}
        self.restart: Future[None] | None = None
        self.begun, self.progress = time.monotonic(), 0.0
        self.commands = 0
        self.restart_seconds: list[float] = []
        # Refusals by error code, apart from those during restarts.
        self.refused: Counter[str] = Counter()
        self.refused_in_restarts: Counter[str] = Counter()
        self.last_refusals: dict[str, str] = {}
        # The first failure of each kind.
        self.failures: dict[str, str] = {}

    def seconds(self) -> float:
        return time.monotonic() - self.begun

    def run(self, workload: Workload, rate: int, seconds: float, cycles: float) -> None:
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.nodes) + 1) as pool:
            tasks = [pool.submit(self.sample_until, sampler, stop) for sampler in self.samplers]
            try:
                self.load(pool, workload, rate, seconds, cycles)
                self.finish_restart()
            finally:
                stop.set()
                self.disconnect(list(self.connections))
        for task in tasks:
            task.result()
        if self.refused.total() > self.commands * REFUSED_SHARE_MAX:
            self.failures["too many refusals"] = f"{self.refused.total()} of {self.commands} commands outside restarts"

    def sample_until(self, sampler: Sampler, stop: threading.Event) -> None:
        sampler.take(self.seconds(), self.progress)
        while not stop.is_set():
            stop.wait(SAMPLE_SECONDS)
            sampler.take(self.seconds(), self.progress)

    def load(self, pool: ThreadPoolExecutor, workload: Workload, rate: int, seconds: float, cycles: float) -> None:
        is_lone = len(self.nodes) == 1
        later = [math.inf] if is_lone else itertools.count(WARM_UP_RESTARTS[-1] + RESTART_INTERVAL, RESTART_INTERVAL)
        restarts = itertools.chain(WARM_UP_RESTARTS, later)
        next_restart, next_snapshot, next_loader, due = next(restarts), SNAPSHOT_INTERVAL, 0.0, 0.0
        loader = self.nodes[0]
        for step in workload.steps():
            # A stall is not made up for with a burst of more than a second's work.
            due = max(due, self.seconds() - 1)
            due += (step.progress - self.progress) * CAPACITIES_PER_CYCLE * workload.capacity / rate
            time.sleep(max(0, due - self.seconds()))
            self.progress = step.progress
            if self.progress >= cycles or self.seconds() >= seconds:
                return
            if self.progress >= next_restart:
                self.finish_restart()
                self.disconnect([key for key in self.connections if key[0] is self.nodes[0]])
                self.restart, next_restart = pool.submit(self.restart_first_node), next(restarts)
            if self.restart and (is_lone or self.restart.done()):
                self.finish_restart()
            serving = self.nodes[1:] if self.restart else self.nodes
            if self.progress >= next_snapshot:
                next_snapshot += SNAPSHOT_INTERVAL
                self.send(self.random.choice(serving), 1, [("BGSAVE",)])
            if self.progress >= next_loader or loader not in serving:
                self.disconnect([(loader, 0)])
                loader, next_loader = self.random.choice(serving), self.progress + LOADER_INTERVAL
            self.send(loader, 0, step.bulk)
            key = (self.random.choice(serving), self.random.randrange(1, CONNECTIONS_PER_NODE))
            if self.random.random() < 0.1:
                self.disconnect([key])
            self.send(*key, step.application)

    def send(self, node: Node, number: int, commands: list[Command]) -> None:
        try:
            if (node, number) not in self.connections:
                self.connections[node, number] = Connection(node)
            replies = self.connections[node, number].pipeline(commands)
        except (OSError, Closed) as error:
            raise RuntimeError(
                f"{node.folder.name} did not answer a pipeline of {commands[0][0]!r}: {error!r}"
            ) from error
        self.commands += len(commands)
        for command, reply in zip(commands, replies, strict=True):
            if not reply.startswith(b"-") or reply.startswith(EXPECTED_ERRORS):
                continue
            text = reply[1:].decode(errors="replace").strip()
            where = f"{node.folder.name} after {self.seconds():.0f} s"
            if (code := text.split()[0]) in REFUSALS:
                self.last_refusals[code] = f"{where}: {text}"
                (self.refused_in_restarts if self.restart else self.refused)[code] += 1
            else:
                self.failures.setdefault(f"unexpected {code} from {command[0]!r}", f"{where}: {text}")

    def disconnect(self, keys: list[tuple[Node, int]]) -> None:
        for key in keys:
            with contextlib.suppress(KeyError):
                self.connections.pop(key).close()

    def restart_first_node(self) -> None:
        """Alternates between SIGTERM and SIGKILL."""
        node = self.nodes[0]
        self.restart_seconds.append(self.seconds())
        if len(self.restart_seconds) % 2:
            node.terminate()
        else:
            node.kill()
        if len(self.nodes) > 1:
            time.sleep(DOWN_SECONDS)
        node.restart()
        wait_ready(*self.nodes)

    def finish_restart(self) -> None:
        if self.restart:
            self.restart.result()
            self.restart = None
