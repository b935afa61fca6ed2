"""Starts multi-leader and leaderless clusters, with live membership or with a static member list."""

import concurrent.futures
from collections.abc import Callable, Iterable, Sequence

from clusters import Node, until

CHANGE_SECONDS = 180

Flags = dict[str, object]


def live_flags(names: Sequence[str], addresses: Sequence[str], options: Flags) -> list[Flags]:
    """Each member's flags for a common bootstrap. Quorum options select leaderless mode, where `n` defaults to all."""
    is_leaderless = bool({"n", "r", "w"} & options.keys())
    shared = {"mode": "leaderless", "n": "all"} if is_leaderless else {"mode": "multi-leader"}
    return [{"region": name, **shared, "join": " ".join(addresses), **options} for name in names]


def static_flags(names: Sequence[str], addresses: Sequence[str], options: Flags) -> list[Flags]:
    """Each member's flags for a static list."""
    regions = ",".join(f"{name}={address}" for name, address in zip(names, addresses, strict=True))
    return [{"region": name, "regions": regions, **options} for name in names]


def start_together(start: Callable[..., Node], each: Iterable[Flags]) -> list[Node]:
    """Calls `start` with each set of flags at once: no node of a bootstrap is ready before all are running."""
    with concurrent.futures.ThreadPoolExecutor(64) as pool:
        return list(pool.map(lambda flags: start(**flags), each))


def wait_linked(nodes: Sequence[Node]) -> None:
    """Waits until all replication links are up and, with live membership, all nodes vote and no change is pending."""

    def is_idle(node: Node) -> bool:
        with node.one(protocol=3, decode_responses=True) as client:
            table = client.execute_command("MEMBER", "LIST")
        return not table["change"] and all(row["voter"] for row in table["nodes"])

    for node in nodes:
        if "mode" in node.options and "regions" not in node.options:
            until(lambda node=node: is_idle(node), "a complete member table", CHANGE_SECONDS)
    until(lambda: all(row["state"] == "streaming" for node in nodes for row in node.lag()), "links")
