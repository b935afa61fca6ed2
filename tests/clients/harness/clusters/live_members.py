"""Clusters with live membership as real processes."""

import itertools
import json
import subprocess
import time

import pytest
from clusters import Node
from conftest import binary, command_line, free_port

from harness.clusters.founding import CHANGE_SECONDS, start_together, wait_linked


class Fleet:
    """Starts nodes, and kills them at the end of the test."""

    def __init__(self, folder):
        self.folder, self.nodes, self.numbers = folder, [], itertools.count()

    def start(self, via=None, folder=None, **options):
        folder = folder or self.folder / f"node-{next(self.numbers)}"
        folder.mkdir(exist_ok=True)
        options = {"peer": f"127.0.0.1:{free_port()}", "threads": 1, **options}
        if via:
            options["join"] = via.options["peer"]
        node = Node(folder, options)
        self.nodes.append(node)
        return node

    def start_together(self, *options):
        return start_together(self.start, options)

    def bootstrap(self, names, **options):
        """Starts nodes that all have the same --join list."""
        peers = [f"127.0.0.1:{free_port()}" for _ in names]
        each = [{"region": name, "peer": peer} for name, peer in zip(names, peers, strict=True)]
        nodes = settle(self.start_together(*({**own, **options, "join": " ".join(peers)} for own in each)))
        if options.get("mode") == "leaderless":
            # The member table can be complete before the links that a quorum needs are up.
            wait_linked(nodes)
        return nodes


@pytest.fixture
def fleet(tmp_path):
    running = Fleet(tmp_path)
    yield running
    for node in running.nodes:
        node.kill()


def trefoil(*words, code=0):
    ran = subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=CHANGE_SECONDS)
    assert code in (None, ran.returncode), ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


def refusal(data, **options):
    """The output of a server that must refuse to start."""
    return trefoil(*command_line(free_port(), data, {"peer": f"127.0.0.1:{free_port()}", **options})[1:], code=1)


def table(node):
    with node.one(protocol=3, decode_responses=True) as client:
        return client.execute_command("MEMBER", "LIST")


def settle(nodes):
    """Waits until exactly these nodes form a healthy cluster with no change in progress."""

    def is_settled(node):
        seen = table(node)
        rows = [row for row in seen["nodes"] if row["voter"] and row["gossip"] == "alive"]
        return not seen["change"] and seen["raft-leader"] and len(rows) == len(seen["nodes"]) == len(nodes)

    deadline = time.monotonic() + CHANGE_SECONDS
    while not all(map(is_settled, nodes)):
        assert time.monotonic() < deadline, json.dumps(table(nodes[0]))
        time.sleep(0.1)
    return nodes
