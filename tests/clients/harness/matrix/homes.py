"""The rules that give the applications' keys a home."""

from collections.abc import Sequence
from dataclasses import dataclass

from clusters import Node

from harness.clusters.home_rules import set_home


@dataclass(frozen=True)
class Rule:
    prefix: str
    database: int = 0

    def command(self, region: str) -> str:
        """As the manual shows it."""
        return f"trefoil home set '{self.prefix}' {region}" + (f" --db {self.database}" if self.database else "")


def set_homes(rules: Sequence[Rule], region: str, nodes: list[Node]) -> None:
    """Sets or moves the rules through the first node, and waits until they are active on all."""
    for rule in rules:
        set_home(nodes, rule.prefix, region, db=rule.database)
