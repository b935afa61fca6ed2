"""A pytest plugin that reports each test's CPU time and elapsed time to xtask/src/test/costs.rs."""

import os
import time
from collections.abc import Generator

import pytest


def cpu_seconds() -> float:
    """The CPU time of this process, and of the children that it has waited for."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    cpu, started = cpu_seconds(), time.monotonic()
    try:
        return (yield)
    finally:
        if path := os.environ.get("TEST_TREFOIL_COSTS"):
            with open(path, "a") as costs:
                times = (cpu_seconds() - cpu, time.monotonic() - started)
                costs.write("\t".join([item.nodeid, *(str(round(it * 1_000)) for it in times)]) + "\n")
