"""Starts regions, and changes the rules of homed keys."""

import contextlib
import pathlib
from collections.abc import Iterator

from clusters import Node, pairs, until
from deployments import Deployment, wait_ready

from harness.clusters.zones import settled

PATIENT = {"leader_wait": 60_000, "forward_timeout": 60_000}


@contextlib.contextmanager
def regions(folder: pathlib.Path, *sizes: int, **options: object) -> Iterator[tuple[Deployment, list[list[Node]]]]:
    """The regions n0, n1 and so on, each with its leader first."""
    deployment = Deployment(folder, {"threads": 2, **options})
    try:
        deployment.add_peers(len(sizes))
        groups = [[leader] for leader in deployment.nodes]
        for group, size in zip(groups, sizes, strict=True):
            if size > 1:
                deployment.add_followers(group[0], size - 1)
                group += deployment.nodes[1 - size :]
                settled(group)
        wait_ready(*deployment.nodes)
        yield deployment, groups
    finally:
        for node in deployment.nodes:
            node.kill()


def rules(node: Node) -> dict[tuple[int, str], dict]:
    return {(row["db"], row["prefix"]): row for row in map(pairs, node.ask("HOME", "LIST"))}


def set_home(nodes: list[Node], prefix: str, region: str | None, *options: str, db: int = 0) -> None:
    """Sets or deletes a rule through the first node, and waits until it is in force on all of them."""
    words = ["SET", prefix, region] if region else ["DEL", prefix]
    until(lambda: [nodes[0].ask("HOME", *words, "DB", db, *options)], "a change of the rule")

    def is_in_force(node: Node) -> bool:
        row = rules(node).get((db, prefix), {"region": "", "state": "deleted"})
        return (row["region"], row["state"]) == ((region, "active") if region else ("", "deleted"))

    until(lambda: all(map(is_in_force, nodes)), "the rule in force")


def set_default(nodes: list[Node], region: str, *options: str, prefix: str | None = None) -> None:
    """Moves the default home, or makes it or a prefix LOCAL, and waits until that is in force on all nodes."""
    words = ["DEFAULT"] if prefix is None else ["SET", prefix]
    until(lambda: [nodes[0].ask("HOME", *words, region, *options)], "a change of the rule")

    def is_in_force(node: Node) -> bool:
        row = pairs(node.ask("HOME", "DEFAULT")) if prefix is None else rules(node).get((0, prefix), {})
        return (row.get("region"), row.get("state")) == ("" if region == "LOCAL" else region, "active")

    until(lambda: all(map(is_in_force, nodes)), "the rule in force")


def calls(node, command):
    return node.info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)
