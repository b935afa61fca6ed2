"""A sample of the rules that release 0.6.0 adds to level4_samples.py: local prefixes, majority homes and evacuations.

The archives in tests/fixtures/0.6.0 contain these samples, so their contents must not change.
"""

from clusters import Node, pairs, until

from harness.clusters.home_rules import rules
from harness.clusters.topologies import YEAR_2100_MS
from harness.workloads.release_samples import connect_to_replica, retry

# The region of each prefix, and whether it has a majority rule. The empty prefix stands for the default home.
RULES = {
    "": ("eu", True),
    "elected:": ("eu", True),
    "fixed:": ("us", False),
    "local:": ("", False),
    # Its home was "ap" until that region was evacuated.
    "evacuated:": ("us", False),
}


def write_sample(node: Node, part: str) -> None:
    """Counts and takes a lock under each rule."""
    for prefix in RULES:
        assert [node.ask("INCRBY", f"{prefix}{part}:count", by) for by in (3, 4)] == [3, 7]
        assert node.ask("SET", f"{prefix}{part}:lock", "owner", "NX", "PXAT", YEAR_2100_MS)
    node.ask("SET", f"{part}:session", "plain", "PXAT", YEAR_2100_MS)


def assert_samples(nodes: list[Node], parts: list[str]) -> None:
    """Waits until every node has the keys of every sample."""

    def check(node: Node) -> None:
        with connect_to_replica(node) as client:
            for name in (f"{prefix}{part}" for prefix in RULES for part in parts):
                assert (client.get(f"{name}:count"), client.get(f"{name}:lock")) == ("7", "owner")

    for node in nodes:
        retry(lambda node=node: check(node))


def assert_rules(nodes: list[Node], wanted: dict[str, tuple[str, bool]] = RULES) -> None:
    """Waits until these rules are in force on every node, and the majority has elected the preferred region."""

    def check(node: Node) -> None:
        rows = {"": pairs(node.ask("HOME", "DEFAULT"))} | {prefix: row for (_, prefix), row in rules(node).items()}
        assert {prefix: (row["region"], "majority" in row) for prefix, row in rows.items()} == wanted
        for row in rows.values():
            assert (row["state"], row.get("elected", row["region"])) == ("active", row["region"])

    for node in nodes:
        retry(lambda node=node: check(node))


def assert_homes_continue(nodes: list[Node], parts: list[str]) -> None:
    """Each home keeps its locks, and increments through all nodes see each other at once."""
    for name in (f"{prefix}{part}" for prefix, (region, _) in RULES.items() if region for part in parts):
        assert until(lambda name=name: nodes[0].ask("PEXPIRETIME", f"{name}:lock")) == YEAR_2100_MS
        assert nodes[-1].ask("SET", f"{name}:lock", "rival", "NX") is None
        assert [node.ask("INCR", f"{name}:count") for node in nodes] == list(range(8, 8 + len(nodes)))
