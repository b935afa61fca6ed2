"""Operators see nodes by their names, and select them by their names."""

import re

import pytest
import redis
from clusters import until
from conftest import free_port
from deployments import wait_ready
from harness.clusters.live_members import settle, trefoil
from harness.clusters.peer_network import formed
from harness.clusters.status_api import api, eventually, healthy, row, world  # noqa: F401

pytestmark = pytest.mark.trefoil


def run(node, *words, code=0):
    return trefoil(*words, "--port", node.port, code=code)


def named_status(node, count):
    """A status in which every node is healthy and has a name other than its id."""
    healthy(node, count)
    return eventually(node, lambda it: all(one["node"][:8] not in one["display-name"] for one in it["nodes"]))


def start_cluster(world, *options):  # noqa: F811
    first = world.add(**options[0])
    for each in options[1:]:
        world.add(join=f"127.0.0.1:{first.peer_port}", **each)
    formed(world.nodes)
    until(lambda: all(one[b"name"] for node in world.nodes for one in members(node)), "the names on all nodes")
    return named_status(first, len(options))


def members(node):
    with node.one(protocol=3) as client:
        return client.execute_command("CLUSTER", "MEMBERS")


def test_configured_names_are_shown_and_accepted(world):  # noqa: F811
    status = start_cluster(world, *({"node_name": f"db-{at}"} for at in range(3)))
    first, second, third = world.nodes
    assert [row(status, node)["display-name"] for node in world.nodes] == ["db-0", "db-1", "db-2"]
    # Programs join the other entries on `name`.
    assert all(one["name"] == one["node"][:8] for one in status["nodes"])
    labels = [target["labels"] for target in api(first, "targets?healthy=any")]
    expected = {(one["name"], one["display-name"]) for one in status["nodes"]}
    assert {(it["__meta_trefoil_name"], it["__meta_trefoil_display_name"]) for it in labels} == expected

    leader = formed(world.nodes)
    target = next(node for node in (first, second) if node is not leader)
    name = target.options["node_name"]
    until(lambda: f"node {name} leads in epoch" in run(third, "failover", "--to", name, code=None), "a handover")
    with pytest.raises(redis.ResponseError, match=f"node {name} is already the leader"):
        third.ask("FAILOVER", "NOW", "NODE", name)
    assert run(first, "cluster", "demote-voter", "db-2") == "node db-2 is no longer a voter\n"
    assert until(lambda: first.ask("CLUSTER", "PROMOTE-VOTER", "DB-2")) in (b"OK", True)
    formed(world.nodes)
    refusal = run(first, "cluster", "remove", "db-7", code=1)
    assert "no member matches 'db-7'" in refusal and "db-2" in refusal

    third.kill()
    eventually(first, lambda it: any(re.match("node db-2 .*unreachable", alert["text"]) for alert in it["alerts"]))
    for text in (run(first, "status", code=None), run(first, "failover", "--plan")):
        assert "db-2" in text and not any(one["name"] in text for one in status["nodes"]), text
    assert re.search(rf"^db-2 .* {row(status, third)['node']}$", run(first, "cluster", "members"), re.MULTILINE)
    assert "db-2 is unreachable" in run(first, "diverged", "list")
    assert "no member matches" in run(first, "diverged", "show", "1-1-1", "--on", "db-7", code=1)
    until(lambda: "node db-2 was removed" in run(first, "cluster", "remove", "db-2", code=None), "the removal")


def test_a_shared_host_name_gets_the_port_and_is_never_guessed(world):  # noqa: F811
    status = start_cluster(world, {}, {}, {})
    first = world.origin
    host = str(first.info("server")["node_name"])
    labels = [f"{host}:{node.port}" for node in world.nodes]
    assert [row(status, node)["display-name"] for node in world.nodes] == labels
    refusal = run(first, "cluster", "demote-voter", host, code=1)
    with pytest.raises(redis.ResponseError, match="several members match") as error:
        first.ask("CLUSTER", "DEMOTE-VOTER", host)
    assert all(label in refusal and label in str(error.value) for label in labels)
    assert all(one[b"vote"] == b"voter" for one in members(first))
    assert run(first, "cluster", "demote-voter", labels[2]) == f"node {labels[2]} is no longer a voter\n"


def test_a_generated_member_name_is_shown_with_the_host(world):  # noqa: F811
    first = world.add(mode="leaderless", region="one", n="all", peer=f"127.0.0.1:{free_port()}")
    wait_ready(first)
    for options in ({"node_name": "two"}, {}):
        world.add(join=first.options["peer"], **options)
        settle(world.nodes)
    third, host = world.entry, first.info("server")["node_name"]
    status = named_status(first, 3)
    label, generated = f"{host}:{third.port}", row(status, third)["name"]
    assert [row(status, node)["display-name"] for node in world.nodes] == ["one", "two", label]
    assert generated.startswith("node-")

    third.kill()
    until(lambda: f"{generated} on {label} is unreachable" in run(first, "status", code=None), "the alert")
    assert "several members match" in run(first, "cluster", "remove", "--force", host, code=1)
    until(lambda: "was removed" in run(first, "cluster", "remove", "--force", label, code=None), "the removal")
    eventually(first, lambda it: [one["name"] for one in it["nodes"]] == ["one", "two"])


def test_a_node_is_not_mistaken_for_the_region_of_its_name(world):  # noqa: F811
    first = world.add(mode="multi-leader", region="eu", node_name="main", peer=f"127.0.0.1:{free_port()}")
    wait_ready(first)
    for region, name in (("us", "west"), ("eu", "eu")):
        world.add(join=first.options["peer"], region=region, node_name=name)
        settle(world.nodes)
    status = named_status(first, 3)
    assert [row(status, node)["display-name"] for node in world.nodes] == ["main", "west", f"eu:{world.entry.port}"]
    until(lambda: all(one[b"name"] for one in members(first)), "the names")
    assert "both a region and a node" in run(first, "cluster", "remove", "eu", code=1)
