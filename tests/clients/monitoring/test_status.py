"""The cluster-wide status and service discovery in each mode, with real processes.

A status combines reports of different ages, and a slow node briefly counts as unreachable. Each wait therefore
names every fact that has to change, because one of them does not imply the others.
"""

import json
import re

import pytest
from clusters import caught_up, until
from conftest import free_port
from deployments import wait_ready
from harness.clusters.live_members import settle
from harness.clusters.peer_network import formed
from harness.clusters.status_api import (  # noqa: F401
    api,
    assert_cli_agrees,
    eventually,
    get,
    healthy,
    is_healthy,
    kinds,
    metric,
    row,
    world,
)
from harness.clusters.topologies import cli

pytestmark = pytest.mark.trefoil


def ports(nodes):
    return {int(node["address"].rpartition(":")[2]) for node in nodes}


def codes(node, *paths):
    return [get(node, path)[0] for path in paths]


def all_reported(status):
    """A linked region or replica can count as healthy although its report is missing."""
    return all(node["version"] for node in status["nodes"])


def fully_healthy(node, count):
    return eventually(node, lambda status: is_healthy(status, count) and all_reported(status))


def is_unreachable(status, node):
    return row(status, node)["state"] == "unreachable"


def shows_pause(status, node):
    return "lag" in kinds(status) and is_unreachable(status, node) and (row(status, node)["lag-ms"] or 0) > 1000


def test_single_leader_shows_lag_and_a_failover(world):  # noqa: F811
    world.options |= {"max_lag_ms": 1000, "acks": "semi-sync:1"}
    world.start("follower")
    leader = formed(world.nodes)
    paused, other = (node for node in world.nodes if node is not leader)
    status = healthy(other, 3)
    assert_cli_agrees(paused, status)
    assert status["groups"][0]["leader"] == row(status, leader)["name"]
    assert status["groups"][0]["guarantee"]["writes"] == "accepted"
    until(lambda: ports(api(other, "nodes?role=follower&max-lag-ms=60000")) == {paused.port, other.port}, "followers")
    (target,) = until(lambda: api(other, "targets?role=leader"), "a healthy leader")
    assert (target["targets"], target["labels"]["__meta_trefoil_role"]) == ([leader.options["http"]], "leader")
    until(lambda: codes(leader, "/primary", "/replica") == [200, 503], "a ready leader")
    until(lambda: codes(other, "/primary", "/replica", "/replica?max-lag-ms=0") == [503, 200, 200])
    until(lambda: [metric(node, "trefoil_replication_has_leader") for node in world.nodes] == [1] * 3, "a leader")
    assert metric(leader, "trefoil_replication_lag_objective_seconds") == 1

    with paused.frozen():
        until(lambda: leader.ask("SET", "key", "value"))
        eventually(
            other, lambda it: shows_pause(it, paused) and "node-down" in kinds(it) and row(it, paused)["lag-records"]
        )
        assert paused.port not in ports(api(other, "nodes"))
        assert len(api(other, "targets?healthy=any")) == 3
    healthy(other, 3)

    leader = formed(world.nodes)
    survivor, last = (node for node in world.nodes if node is not leader)
    before = row(healthy(survivor, 3), leader)["name"]
    leader.kill()

    def shows_failover(status):
        failovers, current = status["failovers"], status["groups"][0]["leader"]
        is_listed = any(it["from"] == before and it["at-ms"] for it in failovers)
        return is_listed and current != before and current == failovers[0]["to"]

    eventually(survivor, shows_failover)
    risk = "If another node is lost, service can stop, but acknowledged writes are kept."

    def names_writer(status):
        leaders = (it["display-name"] for it in status["nodes"] if it["role"] == "leader")
        return any(f"; {name} takes writes" in status["summary"] for name in leaders)

    eventually(survivor, lambda it: names_writer(it) and it["risk"] == risk)
    until(lambda: "see: docs/troubleshooting.md#node-down" in cli(survivor, "status"), "the alert's entry")
    until(lambda: "FAILOVERS" in cli(survivor, "status"), "the failover in the CLI")
    last.kill()
    eventually(survivor, lambda it: it["health"] == "down" and "no reachable node takes writes" in it["summary"])
    until(lambda: metric(survivor, "trefoil_replication_has_leader") == 0)
    assert codes(survivor, "/primary", "/replica") == [503, 503]


def test_a_manual_failover_has_a_receipt(world):  # noqa: F811
    old = world.add()
    new = world.add(replicaof=f"127.0.0.1 {old.port}", follower_writes="readonly", default_consistency="eventual")
    old.ask("SET", "kept", "value")
    caught_up(old, new)
    for node in (old, new):
        assert {it["role"] for it in healthy(node, 2)["nodes"]} == {"leader", "follower"}
    with old.frozen():
        # This follower is ready without a leader, but can't confirm that it is current.
        assert codes(new, "/replica") == [200]
        until(lambda: "lag" in get(new, "/replica?max-lag-ms=0")[2])
    new.lead()
    old.ask("SET", "<lost>", "value")
    old.follow(new)

    def shows_receipt(status):
        has_both_nodes = len(status["nodes"]) == 2 and all_reported(status)
        return has_both_nodes and status["receipts"] and status["failovers"] and "diverged" in kinds(status)

    status = eventually(old, shows_receipt)
    (failover,), (receipt,) = status["failovers"], status["receipts"]
    assert (failover["from"], failover["to"]) == (row(status, old)["name"], row(status, new)["name"])
    assert (receipt["failover-epoch"], receipt["keys-named"]) == (failover["epoch"], ['"<lost>"'])
    (alert,) = [it for it in status["alerts"] if it["kind"] == "diverged"]
    assert alert["command"] == f"trefoil diverged list --host 127.0.0.1 --port {old.port}"
    assert metric(old, "trefoil_replication_diverged_archives_total") == 1


def test_static_regions_show_followers_conflicts_and_links(world):  # noqa: F811
    world.options |= {"max_lag_ms": 1000}
    world.start("region-follower")
    first, second, follower = world.nodes
    status = fully_healthy(second, 3)
    headline = r"3 of 3 nodes reachable; \S+ and \S+ take writes; multi-leader, regions n0, n1"
    assert re.fullmatch(headline, status["summary"])
    assert sorted(link["kind"] for link in status["links"] if link["up"]) == ["follower", "peer", "peer"]
    assert len(status["members"]) == 1, "the released fields describe the asked node's region"
    assert_cli_agrees(follower, status)
    until(lambda: ports(api(second, "nodes?region=n0")) == {first.port, follower.port}, "the nodes of a region")
    until(lambda: ports(api(follower, "nodes?role=leader")) == {first.port, second.port}, "both leaders")

    with second.frozen():
        eventually(first, lambda it: shows_pause(it, second) and it["health"] == "degraded")
        assert metric(first, 'trefoil_region_lag_seconds{region="n1"}') > 1
    second.kill()
    eventually(first, lambda it: "link-down" in kinds(it))
    first.ask("SET", "key", "first")
    with first.frozen(), follower.frozen():
        second.restart()
        until(lambda: second.ask("SET", "key", "second"))
    conflicts = eventually(follower, lambda it: it["conflicts"]["total"] and it["conflicts"]["recent"])["conflicts"]
    assert [(it["key"], it["kept-region"], it["lost-region"]) for it in conflicts["recent"]] == [("key", "n1", "n0")]


def test_static_leaderless_shows_placement_and_hints(world):  # noqa: F811
    world.add_peers(3, static=True, n=2, r=2, w=2, sloppy="yes")
    first, second, lost = world.nodes
    wait_ready(*world.nodes)
    status = eventually(
        first, lambda it: it["health"] == "healthy" and all_reported(it) and it["placement"]["moving"] == 0
    )
    assert status["summary"] == "3 of 3 nodes reachable; n0, n1 and n2 take writes; leaderless, n 2, r 2, w 2"
    assert [(it["name"], it["role"]) for it in status["nodes"]] == [(f"n{at}", "replica") for at in range(3)]
    assert [len(shard["serving"]) for shard in status["placement"]["shards"]] == [2] * 32
    assert [it["available"] for it in status["tolerance"]] == [True, False], "the third node would stand in"
    assert len(status["links"]) == 6 and {group["leader"] for group in status["groups"]} == {None}
    assert_cli_agrees(second, status)
    assert " leader " not in cli(second, "status").partition("CURRENT GUARANTEES")[0]
    until(lambda: codes(first, "/primary", "/replica?max-lag-ms=60000") == [200, 200])

    lost.kill()
    for key in range(20):
        until(lambda key=key: first.ask("SET", key, "value"), "a sloppy write")

    def shows_loss(status):
        has_alerts = {"hints", "link-down", "node-down"} <= kinds(status)
        hinted = {name for hints in status["hints"] for name in hints["for"]}
        is_counted = status["summary"].startswith("2 of 3 nodes")
        return has_alerts and hinted == {"n2"} and is_counted and is_unreachable(status, lost)

    eventually(second, shows_loss)
    assert len(api(first, "targets?healthy=any")) == 3
    assert sum(metric(node, "trefoil_hints_records") for node in (first, second)) > 0
    lost.restart()
    eventually(first, lambda it: it["health"] == "healthy" and not it["hints"])
    until(lambda: [metric(node, "trefoil_hints_records") for node in world.nodes] == [0] * 3)


@pytest.mark.parametrize(("mode", "names"), [("leaderless", "abc"), ("multi-leader", "abb")])
def test_live_membership_follows_joins(world, mode, names):  # noqa: F811
    unsharded = {"n": "all"} if mode == "leaderless" else {}
    first = world.add(mode=mode, region=names[0], peer=f"127.0.0.1:{free_port()}", **unsharded)
    wait_ready(first)
    eventually(first, lambda it: it["mode"] == mode and [node["healthy"] for node in it["nodes"]] == [True])
    for name in names[1:]:
        world.add(region=name, join=first.options["peer"])
        settle(world.nodes)
    status = fully_healthy(first, 3)
    assert [it["region"] for it in status["nodes"]] == list(names)
    assert_cli_agrees(world.entry, status)
    world.entry.kill()
    eventually(
        first,
        lambda it: it["summary"].startswith("2 of 3") and "node-down" in kinds(it) and is_unreachable(it, world.entry),
    )


def test_a_region_that_refuses_the_password_is_only_a_note(world):  # noqa: F811
    peers = {name: f"127.0.0.1:{free_port()}" for name in ("eu", "us")}
    regions = ",".join(f"{name}={peer}" for name, peer in peers.items())
    eu = world.add(region="eu", regions=regions, peer=peers["eu"], peer_secret="cluster")
    world.add(region="us", regions=regions, peer=peers["us"], peer_secret="cluster", requirepass="other")

    def is_noted():
        status = json.loads(cli(eu, "status", "--json") or "null")
        return status and status["health"] == "healthy" and "can't be queried" in str(status["alerts"])

    until(is_noted, "a note")
