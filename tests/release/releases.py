"""The binaries under test. PREVIOUS_RELEASE names an earlier release, and SERVER_UNDER_TEST this one."""

import functools
import os
import subprocess
from pathlib import Path

import pytest
from clusters import Node
from conftest import free_port


def binary_in(variable: str) -> str:
    return str(Path(os.environ[variable]).resolve(strict=True))


@pytest.fixture
def old() -> str:
    return binary_in("PREVIOUS_RELEASE")


@pytest.fixture
def new() -> str:
    return binary_in("SERVER_UNDER_TEST")


@functools.cache
def version_of(binary: str) -> str:
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout.split()[1]
    # Release 0.2.0 reports itself as 0.1.0, from which there is no rolling upgrade.
    return "0.2.0" if version == "0.1.0" else version


def old_version() -> str:
    return version_of(binary_in("PREVIOUS_RELEASE"))


def old_level() -> int:
    return {"0.2.0": 2, "0.3.0": 3, "0.4.0": 4}[old_version()]


@pytest.fixture
def start(request, tmp_path):
    def start_one(executable, kind=Node, **options):
        class OfRelease(kind):
            binary = executable

            def words(self, options):
                return [self.binary, *super().words(options)[1:]]

        folder = tmp_path / str(free_port())
        folder.mkdir()
        started = OfRelease(folder, {"threads": 1, **options})
        request.addfinalizer(started.kill)
        return started

    return start_one
