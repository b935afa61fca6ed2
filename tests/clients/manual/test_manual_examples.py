"""The examples in the README and the mode guides work when followed in order, in one directory."""

import contextlib
import re
from pathlib import Path

import pytest
from conftest import binary
from harness.manual.manual_examples import Example, Network, Terminal, parse
from tools import ROOT

pytestmark = pytest.mark.trefoil

PAGES = ["README.md", "docs/single-leader.md", "docs/failover.md", "docs/maintenance.md"]
PAGES += ["docs/regions.md", "docs/leaderless.md", "docs/homes.md"]
PAGES += ["docs/json.md", "docs/changes.md"]
REGIONS_GUIDE = "docs/regions-in-production.md"


def examples(pages=(*PAGES, REGIONS_GUIDE)):
    by_page = [parse(ROOT / page) for page in pages]
    assert all(by_page)
    return [example for page in by_page for example in page]


def run(folder, pages):
    with contextlib.closing(Terminal(folder, Path(binary()).resolve())) as terminal:
        for example in examples(pages):
            terminal.run(example)


def test_the_examples_run_in_order(tmp_path):
    run(tmp_path, PAGES)


def test_the_guide_to_regions_works_as_written(tmp_path):
    run(tmp_path, [REGIONS_GUIDE])


def test_servers_on_separate_machines_have_addresses_and_credentials():
    """Nodes trust loopback connections, so running the examples would not reveal missing credentials."""
    commands = [example.command for example in examples() if example.machine and "trefoil server" in example.command]
    assert commands
    for command in commands:
        credentials = {"--peer-secret-file", "--requirepass-file"}
        assert {"--bind", "--peer", *credentials} <= set(command.split())


def test_each_local_cluster_has_its_own_directory():
    commands = [example.command for example in examples() if example.command.startswith("trefoil cluster --")]
    folders = {folder for command in commands for folder in re.findall(r"--data-dir (\S+)", command)}
    assert len(folders) == len(commands) > 0


@pytest.mark.parametrize("command", ["redis-cli -h db.example PING", "trefoil server --join 192.0.2.1:7379 &"])
def test_an_unmapped_host_is_rejected_before_it_runs(command):
    with pytest.raises(ValueError, match="no loopback mapping"):
        Network().localize(command)


def test_expected_output_matches_whole_lines():
    assert not Example("", "", ["(integer) 1"]).matches("(integer) 12\n")
    assert Example("", "", ["HEALTHY ..."]).matches("HEALTHY  3 of 3\nMEMBERS\n")


def test_an_ellipsis_alone_skips_lines():
    example = Example("", "", ["a  1", "...", "c  3"])
    assert example.matches("a    1\nb    2\nb    2\nc    3\n") and example.matches("a  1\nc  3\n")
    assert not example.matches("c  3\na  1\n")


def test_an_error_reply_fails_unless_it_is_shown():
    Example("", "", ["(error) NOQUORUM ..."]).check("GET", "(error) NOQUORUM 2 of 3\n")
    with pytest.raises(AssertionError):
        Example("", "", ["..."]).check("GET", "(error) NOQUORUM 2 of 3\n")
