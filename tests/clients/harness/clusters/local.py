"""Runs `trefoil cluster`, the launcher of local clusters, and injects faults with it."""

import contextlib
import subprocess

import redis
from clusters import until
from conftest import binary

from harness.clusters.live_members import trefoil


@contextlib.contextmanager
def local_cluster(folder, port, *arguments):
    """Runs the launcher on `folder`/data, and yields its output once the cluster is up."""
    log = folder / "cluster.log"
    with log.open("wb") as output:
        words = [binary(), "cluster", "--data-dir", folder / "data", "--base-port", str(port), *arguments]
        process = subprocess.Popen(words, stdout=output, stderr=output)
    try:
        until(lambda: process.poll() is not None or "cluster is up" in log.read_text(), "the cluster", 90)
        assert process.poll() is None, log.read_text()
        yield log.read_text()
    finally:
        process.terminate()
        process.wait(60)


def client(port):
    return redis.Redis(port=port, protocol=3, decode_responses=True, socket_timeout=60)


def fault(folder, *words, code=0):
    return trefoil("cluster", *words, "--data-dir", folder / "data", code=code).strip()
