"""Checks of the feature level during and after a rolling upgrade."""

import contextlib
import subprocess
import time

from clusters import until
from conftest import command_line, free_port
from harness.clusters.levels import NEW, OLD, level
from harness.clusters.live_members import refusal
from harness.clusters.peer_network import node_id
from harness.clusters.topologies import fingerprint
from harness.workloads.release_samples import retry
from releases import old_version, version_of
from upgrades import binary_of, status_of, using

# The level rises about a second after the last member is upgraded, so a wrong rise would happen within this time.
WATCH_SECONDS = 4


def assert_level_stays(upgrade, new):
    upgraded = [node for node in upgrade.running() if binary_of(node) == new]
    deadline = time.monotonic() + WATCH_SECONDS
    while time.monotonic() < deadline:
        time.sleep(0.25)
        assert {level(node) for node in upgraded} == {OLD}


def assert_unfinished(upgrade, new):
    """Every upgraded node keeps the old level, and its status shows each version and the nodes that it waits for."""
    upgraded = [node for node in upgrade.running() if binary_of(node) == new]
    old_ids = {node_id(node) for node in upgrade.nodes if binary_of(node) != new}
    new_version = version_of(new)
    versions = {
        f"127.0.0.1:{node.port}": new_version if node in upgraded else old_version() for node in upgrade.running()
    }

    def check(node):
        status = status_of(node)
        assert {row["address"]: row["version"] for row in status["nodes"] if row["version"]} == versions
        assert (status["upgrade"]["feature-level"], status["upgrade"]["finished"]) == (OLD, False)
        assert {row["node"] for row in status["upgrade"]["waiting-for"]} == old_ids
        assert any(alert["text"].startswith("the upgrade is unfinished") for alert in status["alerts"])

    for node in upgraded:
        retry(lambda node=node: check(node))
        assert level(node) == OLD
    retry(lambda: assert_counts_all_subscribers([node for node in upgrade.running() if node in upgrade.group]))


def assert_counts_all_subscribers(nodes):
    """Nodes of both releases count each other's subscribers."""
    channel = f"all:{time.monotonic_ns()}"
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.one()) for node in nodes]
        for client in clients:
            listener = stack.enter_context(client.pubsub())
            listener.subscribe(channel)
            assert listener.get_message(timeout=30)["type"] == "subscribe"
        counts = [client.pubsub_numsub(channel)[0][1] for client in clients]
        assert counts == [len(nodes)] * len(nodes), counts


def assert_finished(upgrade, new):
    """The level rises on every node, and the status says so."""

    def check(node):
        assert level(node) == NEW, node.log_tail()
        status = status_of(node)
        shown = [(row["version"], row["feature-level"]) for row in status["nodes"]]
        assert shown == [(version_of(new), NEW)] * len(upgrade.nodes)
        assert (status["upgrade"]["finished"], status["upgrade"]["waiting-for"]) == (True, [])
        assert "versions" not in {alert["kind"] for alert in status["alerts"]}

    for node in upgrade.nodes:
        retry(lambda node=node: check(node))


def assert_no_rollback(node, old):
    """The old release refuses the directory of a stopped node, and changes no file."""
    before = fingerprint(node.data)
    with using(old):
        assert "start the newer release that wrote it" in refusal(node.data, **node.options)
    assert fingerprint(node.data) == before


def assert_old_newcomer_is_refused(upgrade, old, folder):
    def refusals():
        lines = [line for node in upgrade.nodes for line in node.log.read_text().splitlines()]
        return sum("no common protocol version" in line and f"release {old_version()}" in line for line in lines)

    before = refusals()
    with using(old):
        words = command_line(free_port(), folder, {"peer": f"127.0.0.1:{free_port()}", **upgrade.newcomer_options()})
    with subprocess.Popen(words) as newcomer:
        try:
            until(lambda: refusals() > before, "a refusal in the log of a member")
            upgrade.await_health()
            upgrade.await_writes()
        finally:
            newcomer.kill()
