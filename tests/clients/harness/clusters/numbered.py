"""Clusters of nodes named db-0, db-1 and so on, for tests of draining, scaling and waiting."""

import contextlib
import subprocess

import pytest
from clusters import Node, until
from conftest import binary, free_port

from harness.clusters.live_members import Fleet, trefoil
from harness.workloads.loads import KeyLoad


class Numbered:
    """Starts the nodes. The list `nodes` is indexed by their numbers."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.nodes: list[Node] = []

    def add(self, name: str | None = None, **options: object) -> Node:
        """Starts a node, which joins the first one. A node with a `name` gets no number."""
        running = [node for node in self.fleet.nodes if node.process.poll() is None]
        own = {"node_name": name or f"db-{len(self.nodes)}", "http": f"127.0.0.1:{free_port()}"}
        node = self.fleet.start(via=running[0] if running else None, failover_per_minute_max=0, **own, **options)
        self.nodes += [] if name else [node]
        return node

    def grow(self, count: int, **options: object) -> list[Node]:
        """Starts more nodes, and waits until the cluster is healthy."""
        added = [self.add(**options) for _ in range(count)]
        self.settle()
        return added

    def settle(self) -> None:
        running = [node for node in self.fleet.nodes if node.process.poll() is None]
        wait_healthy(running[0], len(running))


@pytest.fixture
def numbered(tmp_path):
    fleet = Fleet(tmp_path)
    yield Numbered(fleet)
    for node in fleet.nodes:
        node.kill()


def wait_healthy(asked: Node, count: int) -> None:
    """Waits until the cluster is healthy with exactly `count` nodes."""
    page = trefoil("status", "--wait", "--timeout", 120, "--nodes", count, "-p", asked.port)
    assert page.startswith(f"HEALTHY  {count} of {count} nodes"), page


def drain(asked: Node, name: str, *flags: str, code: int | None = 0) -> str:
    grace = ["--grace", 0] if "--remove" in flags else []
    return trefoil("cluster", "drain", name, *flags, *grace, "-p", asked.port, code=code)


def scale_words(asked: Node, nodes: int, *flags: object, grace: int = 0) -> list:
    return ["cluster", "scale", "--prefix", "db-", "--nodes", nodes, *flags, "--grace", grace, "-p", asked.port]


def scale(asked: Node, nodes: int, *flags: object, code: int = 0) -> str:
    return trefoil(*scale_words(asked, nodes, *flags), code=code)


@contextlib.contextmanager
def running(*words: object):
    """A `trefoil` command in the background, with both of its outputs in one pipe."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([binary(), *map(str, words)], **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def read_until(process: subprocess.Popen, text: str) -> None:
    seen = []
    for line in process.stdout:
        if text in line:
            return
        seen.append(line)
    pytest.fail(f"the command has ended without printing {text!r}:\n{''.join(seen)}")


@contextlib.contextmanager
def undisturbed(nodes: list[Node], reads_back: bool = False):
    """Writes through these nodes during the block. No write may fail or be lost."""
    with KeyLoad(nodes, reads_back) as load:
        until(lambda: len(load.acknowledged) >= 10 or load.errors, "writes")
        yield load
        count = len(load.acknowledged)
        until(lambda: len(load.acknowledged) >= count + 10 or load.errors, "further writes")
    assert load.errors == []
    load.assert_kept(nodes)
