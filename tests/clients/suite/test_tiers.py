"""Every test belongs to a tier that runs, and the first tier has a test of each guarantee, mode and entry point."""

import re
import subprocess
import sys

import pytest
import tools
from harness import tiers

MODES = ["lone", "single-leader", "replicaof", "sharded", "multi-leader", "leaderless"]
ENTRY_POINTS = ["follower", "read-replica", "proxy", "node-without-the-key", "memcached", "websocket", "http", "sql"]
SAMPLE = {"a.py": "slice-1", "a.py::test": "first", "a.py::test[x-*": "slice-2", "a.py::test[x-1]": "second"}


@pytest.mark.parametrize(
    ("test", "tier"),
    [
        ("a.py::test_other", "slice-1"),
        ("a.py::test[y]", "first"),
        ("a.py::test[x-2]", "slice-2"),
        ("a.py::test[x-1]", "second"),
        ("b.py::test", "second"),
    ],
)
def test_the_longest_entry_decides(test, tier):
    assert tiers.tier_of(test, SAMPLE) == tier


def test_an_entry_has_one_tier():
    with pytest.raises(pytest.UsageError, match="two tiers"):
        tiers.read_entries({"first": {"clients": {"P1": ["a.py"]}}, "slice-1": {"clients": ["a.py"]}})


def test_every_entry_has_a_file():
    assert [it for it in tiers.ENTRIES if not (tiers.CLIENT_TESTS / tiers.file_of(it)).is_file()] == []


def test_the_first_tier_has_every_guarantee_mode_and_entry_point():
    guarantees = set(re.findall(r"\bP\d+\b", (tools.ROOT / "docs/guarantees.md").read_text()))
    listed = {topic for topic, entries in tiers.TABLE["first"]["clients"].items() if entries}
    assert len(guarantees) >= 24 and {*guarantees, *MODES, *ENTRY_POINTS} - listed == set()


def test_no_test_file_is_outside_the_folders_that_are_run():
    """The second tier runs tests/book, and `release-check` runs tests/release."""
    folders = {path.parent.relative_to(tools.ROOT).as_posix() for path in tiers.CLIENT_TESTS.parent.rglob("test_*.py")}
    areas = {folder for folder in folders if re.fullmatch(r"tests/clients/(?!harness$|apps$|endurance$)\w+", folder)}
    assert folders - areas == {"tests/clients", "tests/book", "tests/release"}


def test_each_collected_test_is_selected_by_exactly_one_tier():
    def collect(*words):
        files = [tiers.CLIENT_TESTS / "storage/test_damaged_files.py", tiers.CLIENT_TESTS / "test_smoke.py"]
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "no:xdist", "--collect-only", "-q"]
        ran = subprocess.run([*command, *files, *words], capture_output=True, text=True, timeout=300)
        assert ran.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), ran.stdout + ran.stderr
        return [line for line in ran.stdout.splitlines() if "::" in line]

    selections = [collect(f"--tier={tier}") for tier in tiers.TABLE]
    assert all(selections) and sorted(sum(selections, [])) == sorted(collect())
    assert sorted(collect(f"--tier={','.join(tiers.TABLE)}")) == sorted(sum(selections, []))
