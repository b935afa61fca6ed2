"""An unusual file system works, or the start fails with the path, the operation and the next step."""

import subprocess

import pytest
from clusters import caught_up, node  # noqa: F401
from conftest import command_line, free_port
from harness.processes.faults import library, preloaded

__all__ = ["library", "preloaded"]

pytestmark = pytest.mark.trefoil


@pytest.mark.parametrize(("fault", "operation"), [("no-dir-syncs", "sync a directory"), ("no-locks", "lock a file")])
def test_a_missing_operation_is_named(tmp_path, fault, operation):
    data = tmp_path / "data"
    data.mkdir()
    (tmp_path / fault).touch()
    words = command_line(free_port(), data, {"peer": "off"})
    refused = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 1 and f"{data} cannot {operation}" in refused.stderr
    assert "another file system" in refused.stderr
    assert [path.name for path in data.iterdir()] == ["LOCK"]


@pytest.mark.needs("namespaces")
def test_a_file_system_without_a_size_or_preallocation_is_not_taken_for_full(node):
    leader = node()
    follower = node(prefix=["unshare", "-rm", "sh", "-c", 'mount -t ramfs ramfs data && exec "$@"', "sh"])
    for server in (leader, follower):
        server.ask("SET", "key", server.port)
    follower.ask("REPLICAOF", "127.0.0.1", leader.port)
    caught_up(leader, follower)
    assert int(follower.ask("GET", "key")) == leader.port
