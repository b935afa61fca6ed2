"""Reads the state of the comparison between regions or leaderless replicas."""

import subprocess
from typing import Any

from clusters import Node, until
from conftest import binary
from deployments import wait_ready

from harness.processes.data_files import edit_snapshot


def member_check(node: Node) -> dict[str, Any]:
    with node.one(protocol=3, decode_responses=True) as client:
        checks = client.execute_command("REPLICATION", "SCRUB", "STATUS")["checks"]
    return next(row for row in checks if row["check"] == "members")


def compare_members(*nodes: Node) -> list[dict[str, Any]]:
    """Runs a pass on all nodes at once, and returns their states after it."""
    requests = {node: node.ask("REPLICATION", "SCRUB") for node in nodes}
    until(lambda: all(member_check(node)["answered"] >= requests[node] for node in nodes), "the end of the pass", 120)
    return [member_check(node) for node in nodes]


def wait_for_faults(nodes: list[Node], counts: list[int]) -> None:
    """Waits, without requesting a pass, until each node differs from that many peers."""
    until(lambda: [len(member_check(node)["faults"]) for node in nodes] == counts, f"{counts} faults", 60)


def repair(node, *flags):
    words = [binary(), "repair", "--port", str(node.port), *flags]
    done = subprocess.run(words, capture_output=True, text=True, timeout=240, check=False)
    return done.returncode, done.stdout + done.stderr


def corrupt(world, node, replacements):
    """Restarts the node from a snapshot with edited bytes and valid checksums."""
    code, output = repair(node, "--dry-run", "--wait", "60")
    assert code == 0, output
    until(lambda: node.info()["region_unsettled_keys"] == 0, "stable keys")
    edit_snapshot(node, replacements)
    wait_connected(world)


def wait_connected(world):
    until(lambda: all(row["state"] == "streaming" for node in world.nodes for row in node.lag()), "links")
    wait_ready(*world.nodes)
