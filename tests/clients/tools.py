"""Finds the optional tools of tests/groups.toml. As a pytest plugin, it accounts for every test that does not run.

A helper calls `program` or `require`, and a test can use `@pytest.mark.needs(GROUP)`. A missing group fails the test,
and so does any skip. With `--skip-missing-tools`, such tests are skipped and counted by group.
"""

import collections
import functools
import importlib
import os
import shutil
import subprocess
import tomllib
from collections.abc import Generator
from pathlib import Path
from types import ModuleType

import pytest

ROOT = Path(__file__).resolve().parents[2]
TABLE = tomllib.loads((ROOT / "tests/groups.toml").read_text())
GROUPS = TABLE["groups"]
# The programs that tests run against a server, in Python, JavaScript, Ruby and Java.
APPS = ROOT / "tests/clients/apps"
NODE_MODULES = ROOT / "target/peers/node/node_modules"
SKIP_REASON = "needs the group "

# Shell scripts, such as the manual's examples, must find the same programs as `require`.
os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), *(str(ROOT / folder) for folder in TABLE["fallback"])])

may_skip = False
# The first tier must run on a machine without any group, so its tests fail on every machine if they ask for one.
is_first_tier = False


def search_path(group: str) -> str:
    folder = GROUPS[group].get("folder")
    return f"{ROOT / folder}{os.pathsep}{os.environ['PATH']}" if folder else os.environ["PATH"]


@functools.cache
def is_available(group: str) -> bool:
    needs, path = GROUPS[group], search_path(group)
    probe = ["/bin/sh", "-c", needs.get("probe", "")]
    return (
        all(shutil.which(name, path=path) for name in needs.get("programs", []))
        and all((ROOT / name).exists() for name in needs.get("files", []))
        and subprocess.run(probe, env=os.environ | {"PATH": path}, input=b"", capture_output=True).returncode == 0
    )


def remedy(group: str) -> str:
    packages = " ".join(GROUPS[group].get("debian", []))
    return GROUPS[group]["enable"] + (f" (Debian: {packages})." if packages else ".")


def require(*groups: str) -> None:
    """Ends the running test unless all these groups are available."""
    for group in groups:
        if is_first_tier:
            pytest.fail(f"this test needs the group {group}: move it out of the first tier", pytrace=False)
        if not is_available(group):
            if may_skip:
                pytest.skip(SKIP_REASON + group)
            pytest.fail(f"the group {group} is missing. {remedy(group)} Then run `cargo xtask peers`.", pytrace=False)


def program(name: str) -> str:
    """Requires the program's group, and returns the program's path."""
    (group,) = (group for group, needs in GROUPS.items() if name in needs.get("programs", []))
    require(group)
    return str(shutil.which(name, path=search_path(group)))


def native_client(module: str) -> ModuleType:
    """Imports a package of tests/requirements-native.txt."""
    require("native-clients")
    return importlib.import_module(module)


def node_environment() -> dict[str, str]:
    """Requires Node.js, and returns an environment in which it finds the packages of tests/package.json."""
    require("node")
    return os.environ | {"NODE_PATH": str(NODE_MODULES)}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--skip-missing-tools", action="store_true", help="skip the tests whose tools are missing")


def pytest_configure(config: pytest.Config) -> None:
    global may_skip, is_first_tier
    is_first_tier = config.getoption("--tier", None) == ["first"]
    may_skip = config.getoption("--skip-missing-tools")
    config.addinivalue_line("markers", "needs(*groups): uses these groups of tests/groups.toml")


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        require(*marker.args)


def fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.skipped and not may_skip:
        report.outcome, report.longrepr = "failed", f"unexpected skip: {report.longrepr}"
        # pytest does not count a failure that has this attribute.
        vars(report).pop("wasxfail", None)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if not (os.environ.get("SERVER_KIND") == "valkey" and item.get_closest_marker("trefoil")):
        fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    fail_if_skipped(report)
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the lines that xtask/src/test/not_run.rs adds up. A test counts for its first missing group."""
    reasons = (report.longrepr[2] for report in terminalreporter.stats.get("skipped", []))
    counts = collections.Counter(reason.partition(SKIP_REASON)[2] for reason in reasons if SKIP_REASON in reason)
    for group, count in sorted(counts.items()):
        terminalreporter.write_line(f"NOT RUN: {group}, {count} test{'s' * (count != 1)}. {remedy(group)}")
