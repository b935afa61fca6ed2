"""A pytest plugin that assigns each client test to its tier by tests/tiers.toml, and selects some with `--tier`.

The tests of the first tier get the marker `core`, and those of the third `slow`.
"""

import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

# Entries, like the ids of tests, are relative to this folder.
CLIENT_TESTS = Path(__file__).resolve().parents[1]
TABLE = tomllib.loads((CLIENT_TESTS.parent / "tiers.toml").read_text())
DEFAULT = "second"


def read_entries(table: dict[str, Any]) -> dict[str, str]:
    """The tier of each entry. A tier's entries are one list, or a list for each topic."""
    entries: dict[str, str] = {}
    for tier, kinds in table.items():
        listed = kinds.get("clients", [])
        for entry in sum(listed.values(), []) if isinstance(listed, dict) else listed:
            if entries.setdefault(entry, tier) != tier:
                raise pytest.UsageError(f"tests/tiers.toml lists {entry} in two tiers")
    return entries


ENTRIES = read_entries(TABLE)


def file_of(name: str) -> str:
    return name.partition("::")[0]


def matches(entry: str, test: str) -> bool:
    """An entry names a file, a function or one of its cases. With a final `*`, it names all that start like it."""
    if entry.endswith("*"):
        return test.startswith(entry[:-1])
    return test == entry or test.startswith((f"{entry}::", f"{entry}["))


def tier_of(test: str, entries: dict[str, str]) -> str:
    """The longest entry that matches decides."""
    return entries.get(max((it for it in entries if matches(it, test)), key=len, default=""), DEFAULT)


def unmatched(entries: Iterable[str], tests: list[str]) -> list[str]:
    return [entry for entry in entries if not any(matches(entry, test) for test in tests)]


def parse_tiers(text: str) -> list[str]:
    if unknown := set(text.split(",")) - set(TABLE):
        raise pytest.UsageError(f"tests/tiers.toml has no part called {', '.join(sorted(unknown))}")
    return text.split(",")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", type=parse_tiers, metavar="PART,...", help="run only these parts of tests/tiers.toml")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Every worker imports every file that is collected, so the smaller tiers collect only their own."""
    wanted = config.getoption("--tier") or [DEFAULT]
    if DEFAULT in wanted or not collection_path.is_file():
        return None
    own = {Path(file_of(entry)).name for entry, tier in ENTRIES.items() if tier in wanted}
    return None if collection_path.name in own else True


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wanted, selected, others = config.getoption("--tier"), [], []
    by_file: dict[str, list[pytest.Item]] = {}
    for item in items:
        by_file.setdefault(file_of(item.nodeid), []).append(item)
    for file, tests in by_file.items():
        entries = {entry: tier for entry, tier in ENTRIES.items() if file_of(entry) == file}
        if wanted and (stale := unmatched(entries, [item.nodeid for item in tests])):
            raise pytest.UsageError(f"these entries of tests/tiers.toml match no test: {stale}")
        for item in tests:
            tier = tier_of(item.nodeid, entries)
            if tier == "first" and item.get_closest_marker("timing"):
                raise pytest.UsageError(f"{item.nodeid} needs an idle machine: move it out of the first tier")
            if tier != DEFAULT:
                item.add_marker("core" if tier == "first" else "slow")
            (selected if not wanted or tier in wanted else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected
