"""The growth check of `cargo xtask endurance` on made-up samples, and short runs on a real node."""

import csv
import itertools
import pathlib
import subprocess
import sys
from xml.etree import ElementTree

import pytest
from conftest import binary
from endurance.driver import Driver
from endurance.report import Report
from endurance.verdict import MB, Sample, peak_target
from endurance.workload import Workload
from tools import ROOT

pytestmark = pytest.mark.trefoil
LEVELS = {"pid": 1, "rss": 90 * MB, "peak_rss": 99 * MB, "disk": 600 * MB, "descriptors": 60, "threads": 20}
RESOURCES = pytest.mark.parametrize("resource", ["rss", "disk", "descriptors", "threads"])
BOUNDED = {
    "plateau": lambda at: min(at, 3) / 3,
    "slow-warm-up": lambda at: 1 - 0.6**at,
    "one-step": lambda at: 1 + (at > 7.5),
    **{f"sawtooth-{period}": lambda at, period=period: 1 + at / period % 1 for period in (0.4, 1, 2.3, 3.5)},
}


def report(cycles=12, **shapes):
    """Each shape maps the progress to a multiple of a field's usual level."""
    levels, samples = {**LEVELS, "used_memory": 64 * MB}, []
    for at in (tick / 50 for tick in range(int(cycles * 50))):
        changed = {name: int(levels[name] * shape(at)) for name, shape in shapes.items()}
        samples.append(Sample(seconds=at * 60, progress=at, **levels | changed))
    return Report({"node": samples}, cycles, 64 * MB, is_merging=False)


@RESOURCES
@pytest.mark.parametrize("amplitude", [0, 0.5])
def test_a_leak_fails_even_under_a_sawtooth(resource, amplitude):
    leaking = report(**{resource: lambda at: 1 + 0.06 * at + amplitude * (at % 1)})
    assert leaking.failures == [f"node: unbounded growth of {resource}"]


@RESOURCES
@pytest.mark.parametrize("shape", BOUNDED)
def test_bounded_use_passes(resource, shape):
    bounded = report(**{resource: BOUNDED[shape]})
    assert not bounded.failures and not bounded.is_too_short


def test_restarts_pass_but_hide_neither_disk_growth_nor_a_later_leak():
    assert not report(pid=lambda at: at // 4, rss=lambda at: at % 4).failures
    assert report(pid=lambda at: at // 4, disk=lambda at: at).failures
    assert report(pid=lambda at: at > 0.9, rss=lambda at: at).failures


def test_a_run_that_is_too_short_or_never_full_does_not_pass():
    assert [report(cycles).is_too_short for cycles in (0, 3.9, 4)] == [True, True, False]
    assert "no node reached maxmemory" in report(used_memory=lambda _: 0.5).failures[0]


def test_a_new_log_may_accumulate_its_segments():
    assert not report(disk=lambda at: at / 20).failures


def test_targets():
    assert not report().missed_targets
    assert report(rss=lambda _: 2).missed_targets == ["node: settled RSS is 180.0 MB, above 110.0 MB"]
    assert report(peak_rss=lambda at: 1 + (at == 1)).missed_targets == ["node: peak RSS is 198.0 MB, above 123.4 MB"]
    assert [peak_target(694 * MB, False), peak_target(446 * MB, True)] == pytest.approx([1024 * MB] * 2, abs=MB)


def test_the_seed_determines_the_commands():
    first, again, other = (list(itertools.islice(Workload(seed, MB).steps(), 100)) for seed in (1, 1, 2))
    assert first == again != other


def test_unexpected_errors_and_lost_nodes_fail(start_server):
    node = start_server()
    driver = Driver([node], seed=1)
    driver.send(node, 0, [("SET", "key", 1), ("LPOP", "key"), ("JSON.NUMINCRBY", "evicted", "$.views", 1)])
    assert list(driver.failures) == ["unexpected WRONGTYPE from 'LPOP'"]
    node.kill()
    with pytest.raises(RuntimeError, match="did not answer"):
        driver.send(node, 0, [("PING",)])


def test_one_cycle_on_a_lone_node(tmp_path):
    flags = "--topology lone --cycles 1 --threads 2 --maxmemory 4mb --rate 20mb".split()
    command = [sys.executable, "-m", "endurance", *flags, "--output", tmp_path]
    command.append(f"--binary={pathlib.Path(binary()).resolve()}")
    ran = subprocess.run(command, cwd=ROOT / "tests/clients", capture_output=True, text=True)
    assert ran.returncode == 3 and "lone: too short" in ran.stdout, ran.stdout + ran.stderr
    assert "2 restarts" in ran.stdout
    rows = list(csv.DictReader((tmp_path / "lone/samples.csv").read_text().splitlines()))
    assert any(all(row.values()) and int(row["rss"]) > MB for row in rows)
    assert ElementTree.parse(tmp_path / "lone/plot.svg").findall(".//{*}polyline")
