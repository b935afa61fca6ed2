"""Runs a mixed workload with snapshots and restarts, and fails on unbounded growth, a crash or an unexpected error.

A run fails if:

* RSS, disk, descriptors or threads keep growing after a warm-up. RSS counts only anonymous memory, and on the one node
  that is restarted only the disk is checked. verdict.py defines growth and settled RSS.
* A node panics, exits, drops a connection or does not answer for a minute.
* An error is unexpected, or more than 1% of the commands get a retryable error outside restarts.
* No node fills up, or the run has fewer than four cycles (exit status 3).
* With --require-targets, settled RSS exceeds 1.25 times maxmemory plus 30 MB, or peak RSS exceeds the limit from which
  that maxmemory would be derived.
"""

import argparse
import math
import os
import re
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import crashes
import pytest

from . import plot
from .driver import Driver
from .nodes import TOPOLOGIES, running
from .report import Report
from .verdict import CYCLES_MIN, MB
from .workload import CAPACITIES_PER_CYCLE, Workload

TARGET = Path(__file__).parents[3] / "target"
PASSED, FAILED, TOO_SHORT = 0, 1, 3
OUTCOMES = {PASSED: "passed", FAILED: "FAILED", TOO_SHORT: f"too short: the growth check needs {CYCLES_MIN} cycles"}


def size(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d*)([kmg])b", text.lower())):
        raise argparse.ArgumentTypeError(f"{text!r} is not a size such as 500kb, 64mb or 1gb")
    return int(match[1]) << {"k": 10, "m": 20, "g": 30}[match[2]]


def setting(text: str) -> tuple[str, str]:
    name, value = text.split("=", 1)
    return name.replace("-", "_"), value


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "cargo xtask endurance",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add, length = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("--topology", nargs="+", action="extend", choices=TOPOLOGIES, help="run these in turn (default: all)")
    length("--minutes", type=float, default=15, help="length of each run (default: %(default)s)")
    length("--cycles", type=float, help="length of each run in cycles of the workload, however long they take")
    add("--threads", type=int, default=8, help="workers of each node (default: %(default)s)")
    add("--maxmemory", type=size, default="64mb", help="of each node, with allkeys-lru (default: %(default)s)")
    add("--rate", type=size, default="2mb", help="strings written per second and shard (default: %(default)s)")
    add("--seed", type=int, default=1, help="of the commands (default: %(default)s)")
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a parameter of every node")
    add("--require-targets", action="store_true", help="also fail if a node misses a memory target")
    add("--binary", type=Path, default=TARGET / "dist/trefoil", help="the server (default: a dist build)")
    add("--output", type=Path, default=TARGET / "endurance", help="folder for results (default: target/endurance)")
    options = parser.parse_args()
    if not options.binary.is_file():
        parser.error(f"{options.binary} does not exist: pass a server with --binary")
    if options.maxmemory < MB:
        parser.error("--maxmemory must be at least 1mb")
    return options


def drive(name: str, options: argparse.Namespace, output: Path) -> Driver:
    topology = TOPOLOGIES[name]
    settings = {"threads": options.threads, "maxmemory": options.maxmemory, "maxmemory_policy": "allkeys-lru"}
    workload = Workload(options.seed, options.maxmemory * topology.shards)
    length = (options.minutes * 60, math.inf) if options.cycles is None else (math.inf, options.cycles)
    with (
        tempfile.TemporaryDirectory(prefix="nodes-", dir=output) as folder,
        running(topology, Path(folder), settings | dict(options.set)) as nodes,
    ):
        driver = Driver(nodes, options.seed)
        try:
            driver.run(workload, options.rate * topology.shards, *length)
        except (Exception, KeyboardInterrupt, pytest.fail.Exception) as error:
            # The samples so far are still reported.
            driver.failures[type(error).__name__] = f"the run ended after {driver.seconds():.0f} s. {error}"
        crashes.check_processes()
        for node in nodes:
            shutil.copy(node.log, output / f"{node.folder.name}.log")
    return driver


def run(name: str, options: argparse.Namespace, crash_log: crashes.CrashLog) -> int:
    output = options.output.resolve() / name
    output.mkdir(parents=True, exist_ok=True)
    print(f"{name}: seed {options.seed}, results in {output}", flush=True)
    driver = drive(name, options, output)
    if reports := crash_log.new_reports():
        driver.failures["a node crashed or found that replicas differ"] = reports

    samples = {sampler.node.folder.name: sampler.samples for sampler in driver.samplers}
    report = Report(samples, driver.progress, options.maxmemory, TOPOLOGIES[name].is_merging)
    marks = {"rss": report.targets, "used_memory": {"maxmemory": options.maxmemory}}
    plot.write_csv(output / "samples.csv", samples)
    plot.write_svg(output / "plot.svg", samples, marks, driver.restart_seconds)

    failures = [f"{kind}: {detail}" for kind, detail in driver.failures.items()] + report.failures
    has_failed = failures or (options.require_targets and report.missed_targets)
    status = FAILED if has_failed else TOO_SHORT if report.is_too_short else PASSED
    lines = [
        f"{driver.seconds():.0f} s, {driver.progress:.1f} cycles, {driver.commands} commands, "
        f"{driver.progress * CAPACITIES_PER_CYCLE:.1f} times maxmemory written, {len(driver.restart_seconds)} restarts",
        f"Refused during restarts: {dict(driver.refused_in_restarts) or 0}; otherwise: {dict(driver.refused) or 0}",
        *driver.last_refusals.values(),
        *report.table(),
        *(f"Missed target: {missed}" for missed in report.missed_targets),
        *(f"Failure: {failure}" for failure in failures),
        f"{name}: {OUTCOMES[status]}\n",
    ]
    (output / "summary.txt").write_text("\n".join(lines))
    print("\n".join(lines), flush=True)
    if KeyboardInterrupt.__name__ in driver.failures:
        sys.exit(FAILED)
    return status


def main() -> int:
    options = parse_options()
    os.environ["SERVER_UNDER_TEST"] = str(options.binary.resolve())
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    crash_log = crashes.CrashLog()
    # The continuous scrub of the client tests would distort the measurements.
    del os.environ[crashes.SCRUB_VARIABLE]
    try:
        statuses = [run(name, options, crash_log) for name in options.topology or TOPOLOGIES]
    finally:
        crash_log.close()
    return FAILED if FAILED in statuses else max(statuses)


if __name__ == "__main__":
    sys.exit(main())
