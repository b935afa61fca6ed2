"""Reports what each test has used to `cargo xtask test`, which compares the sums with tests/budget.toml.

As a pytest plugin, it counts the tests and their times. crashes.py counts the servers that they start.
"""

import os
import time
from collections.abc import Generator

import pytest

VARIABLE = "TEST_TREFOIL_COUNTS"
# The name of the running test, for its child processes too.
TEST_VARIABLE = "TEST_TREFOIL_RUNNING_TEST"


def record(kind: str, amount: int, contributor: str | None = None) -> None:
    if path := os.environ.get(VARIABLE):
        with open(path, "a") as counts:
            counts.write(f"{kind}\t{contributor or os.environ.get(TEST_VARIABLE, 'no test')}\t{amount}\n")


def cpu_seconds() -> float:
    """The CPU time of this process, and of the children that it has waited for."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    os.environ[TEST_VARIABLE] = item.nodeid
    cpu, wall = cpu_seconds(), time.monotonic()
    try:
        return (yield)
    finally:
        record("client-tests", 1, item.path.name)
        record("cpu-ms", round((cpu_seconds() - cpu) * 1_000))
        record("wall-ms", round((time.monotonic() - wall) * 1_000))
