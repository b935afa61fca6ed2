"""A pytest plugin whose option `--in-memory` puts the tests' temporary folders on a tmpfs.

Dozens of nodes that sync to one disk spend much CPU time in the kernel, and stall each other for longer than a lease.
A killed process leaves the same files on a tmpfs, and the tests of slow and failing disks inject their own faults.
The Rust tests, the chaos runs and `release-check` use a real disk.
"""

import os
import shutil

import pytest

TMPFS = "/dev/shm"
FREE_BYTES_MIN = 4 << 30


def is_usable() -> bool:
    """A container's tmpfs is often small, and may forbid the programs that some tests write."""
    if not os.access(TMPFS, os.W_OK) or os.statvfs(TMPFS).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(TMPFS).free >= FREE_BYTES_MIN


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--in-memory", action="store_true", help=f"keep temporary folders in {TMPFS}, if it has room")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--in-memory") and is_usable():
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", TMPFS)
