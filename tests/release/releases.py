"""The binaries under test.

SERVER_UNDER_TEST names this release, PREVIOUS_RELEASE the one before it, and OLDER_RELEASE one that is too old for a
rolling upgrade.
"""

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
def older() -> str:
    return binary_in("OLDER_RELEASE")


@pytest.fixture
def old() -> str:
    return binary_in("PREVIOUS_RELEASE")


@pytest.fixture
def new() -> str:
    return binary_in("SERVER_UNDER_TEST")


@functools.cache
def version_of(binary: str) -> str:
    return subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout.split()[1]


def old_version() -> str:
    return version_of(binary_in("PREVIOUS_RELEASE"))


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
