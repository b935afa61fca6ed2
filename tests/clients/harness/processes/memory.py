"""Limits a node's memory with a pretended cgroup, fills it, and measures what it uses."""

import itertools
import json
import os
import pathlib
import re
import socket

import pytest
from clusters import until
from redis_servers import trefoil

from harness.processes.namespaces import pretend_cgroup

MB = 1 << 20
DEADLINE_SECONDS = 180


def send_batches(server, templates, numbers):
    """Pipelines the commands for each number. Stops at the first batch with an error and returns that."""
    lines = (template.format(number) + "\r\n" for number in numbers for template in templates)
    with socket.create_connection(("127.0.0.1", server.port), DEADLINE_SECONDS) as connection:
        while batch := "".join(itertools.islice(lines, 2_000)):
            connection.sendall(batch.encode() + b"PING\r\n")
            replies = b""
            while not replies.endswith(b"+PONG\r\n"):
                received = connection.recv(MB)
                assert received, server.log_tail()
                replies += received
            if error := re.search(rb"^-(.*)\r", replies, re.MULTILINE):
                return error[1].decode()
    return None


def status_mb(server, field):
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s*(\d+)", status)[1]) // 1024


def peak_mb(server):
    return status_mb(server, "VmHWM") - status_mb(server, "RssFile")


def metadata(server):
    return server.info("memory")["used_memory_crdt_metadata"]


def wait_until_stable(*servers):
    """Waits until all have every write of the first one and have dropped the metadata."""
    marker = os.urandom(8)
    until(lambda: servers[0].ask("SET", "marker", marker), "an accepted write", DEADLINE_SECONDS)

    def is_stable(server):
        return server.local().get("marker") == marker and server.info()["region_unsettled_keys"] == 0

    until(lambda: all(map(is_stable, servers)), "causal stability", DEADLINE_SECONDS)


@pytest.fixture
def limited(node, tmp_path):
    """Starts a node in a cgroup of its own, whose files are in its attribute `cgroup`."""
    numbers = itertools.count()

    def start(megabytes=128, files=None, version=2, **options):
        folder = tmp_path / f"cgroup-{next(numbers)}"
        started = node(pretend_cgroup(folder, files or {"memory.max": megabytes * MB}, version), **options)
        started.cgroup = folder
        return started

    return start


def replace_cgroup_file(server, name, text):
    (server.cgroup / "new").write_text(f"{text}\n")
    (server.cgroup / "new").rename(server.cgroup / name)


def notice(server, cause="memory-limit"):
    status = json.loads(trefoil("status", "--json", "-p", server.port).stdout)
    return next((str(alert) for alert in status["alerts"] if alert["cause"] == cause), "")


def fill(server, numbers, size=10_000):
    return send_batches(server, ["SET key:{} " + "v" * size], numbers)
