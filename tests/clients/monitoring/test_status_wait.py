"""`trefoil status --wait`, for rollouts."""

import json
import signal
import subprocess

import pytest
from clusters import fill
from conftest import binary, free_port
from harness.clusters.live_members import trefoil
from harness.clusters.numbered import numbered, read_until, running, wait_healthy  # noqa: F401

pytestmark = pytest.mark.trefoil


def wait(node, *flags, code):
    return trefoil("status", "--wait", *flags, "-p", node.port, code=code)


def test_it_waits_through_refused_connections_and_for_more_nodes(numbered):
    first = numbered.add()
    first.kill()
    with running("status", "--wait", "--nodes", 3, "-p", first.port) as waiting:
        read_until(waiting, "connection refused")
        first.start()
        read_until(waiting, "has 1 of 3 nodes")
        numbered.add()
        numbered.add()
        read_until(waiting, "HEALTHY  3 of 3 nodes")
        assert waiting.wait() == 0
    assert trefoil("cluster", "members", "-p", first.port).count("voter") == 3


def test_a_timeout_prints_the_status_and_never_succeeds(numbered):
    node = numbered.add()
    output = wait(node, "--timeout", 0, "--nodes", 2, code=1)
    assert "HEALTHY  1 of 1" in output and "timed out after 0 s: the cluster has 1 of 2 nodes" in output
    ran = subprocess.run(
        [binary(), "status", "--wait", "--json", "-p", str(node.port)], capture_output=True, check=True
    )
    assert json.loads(ran.stdout)["health"] == "healthy"
    assert "connection refused" in trefoil("status", "--wait", "--timeout", 1, "-p", free_port(), code=3)
    assert "--wait" in trefoil("status", "--nodes", 2, "-p", node.port, code=2)


def test_it_waits_through_a_name_that_does_not_resolve():
    # The resolver rejects an empty label without sending a query.
    words = ["status", "--wait", "--host", "db..invalid"]
    output = trefoil(*words, "--timeout", 1, code=3)
    assert output.count("waiting: cannot reach db..invalid") == 1
    assert "timed out after 1 s: cannot reach db..invalid" in output


def test_a_refused_login_is_not_retried(numbered):
    node = numbered.add(requirepass="secret")
    for flags, code in [([], "NOAUTH"), (["--password", "wrong"], "WRONGPASS")]:
        output = wait(node, "--timeout", 3_600, *flags, code=3)
        assert code in output and "waiting" not in output


@pytest.mark.parametrize("options", [{}, {"mode": "leaderless"}], ids=["single-leader", "leaderless"])
def test_a_node_that_has_just_been_stopped_is_noticed(numbered, options):
    nodes = numbered.grow(3, **options)
    for stop in (signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP):
        nodes[0].process.send_signal(stop)
        assert "timed out" in wait(nodes[1], "--timeout", 0, code=None)
        nodes[0].kill()
        nodes[0].start()
        wait_healthy(nodes[1], 3)
        assert nodes[0].ask("SET", "key", 1)


def test_a_rebalance_is_awaited(numbered):
    (first,) = numbered.grow(1)
    fill(first, 1_000)
    first.ask("CLUSTER", "ADD-SHARD", 1)
    numbered.add()
    first.ask("CLUSTER", "REBALANCE", "THROTTLE", 1_000)
    first.ask("CLUSTER", "REBALANCE", "START")
    with running("status", "--wait", "-p", first.port) as waiting:
        read_until(waiting, "waiting: a rebalance is running")
        first.ask("CLUSTER", "REBALANCE", "THROTTLE", 0)
        read_until(waiting, "HEALTHY  2 of 2 nodes")
    assert "The slots are balanced" in trefoil("cluster", "rebalance", "--dry-run", "-p", first.port)
