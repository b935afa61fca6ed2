"""Reads the state of the comparison between regions or leaderless replicas."""

from typing import Any

from clusters import Node, until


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
