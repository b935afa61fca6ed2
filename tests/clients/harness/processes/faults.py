"""Faults below a process: a failing disk, a power failure and a wrong clock.

`preloaded` is an autouse fixture: importing it, with `library`, loads faulty_disk.c into every process of a test file.
"""

import contextlib
import pathlib
import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest
from clusters import Node


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    built = tmp_path_factory.mktemp("library") / "faulty_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", built, pathlib.Path(__file__).parent / "faulty_disk.c"], check=True)
    return built


@pytest.fixture(autouse=True)
def preloaded(library, monkeypatch):
    monkeypatch.setenv("LD_PRELOAD", str(library))


@contextlib.contextmanager
def disk_fault(name, *nodes):
    for one in nodes:
        (one.folder / name).touch()
    yield
    for one in nodes:
        (one.folder / name).unlink()


@contextlib.contextmanager
def power_failure_after(node: Node) -> Iterator[None]:
    """Ends the node as a power failure would if nothing that the block wrote had reached its disk."""
    copy = node.data.with_name("synced")
    with node.frozen():
        subprocess.run(["cp", "-a", "--sparse=always", node.data, copy], check=True)
    yield
    node.kill()
    shutil.rmtree(node.data)
    copy.rename(node.data)
    node.remove_copy("log.boot")
    marker = node.data / "log.boot"
    marker.write_text(re.sub(r"^boot \S+", "boot earlier", marker.read_text()))


def libfaketime():
    patterns = ["lib*/faketime/libfaketimeMT.so.1", "lib/*/faketime/libfaketimeMT.so.1"]
    found = [path for pattern in patterns for path in pathlib.Path("/usr").glob(pattern)]
    return found[0]
