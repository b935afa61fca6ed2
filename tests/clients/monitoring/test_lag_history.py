"""The lag history that the nodes keep for the console: /api/lag-history."""

import time

import pytest
from clusters import until
from harness.clusters.peer_network import formed
from harness.clusters.status_api import api, eventually, get, healthy, row, world  # noqa: F401

pytestmark = pytest.mark.trefoil

SPIKE_MS = 2000


def series(history, name, measure="lag-ms"):
    return next((node[measure] for node in history["nodes"] if node["name"] == name), [])


def peak(history, name, measure="lag-ms"):
    return max((value for value in series(history, name, measure) if value is not None), default=-1)


def await_history(node, condition):
    return until(lambda: condition(history := api(node, "lag-history")) and history, "the expected history")


def step_at(history, at_ms):
    return int(at_ms - history["from-ms"]) // history["step-ms"]


def test_a_spike_is_kept_and_the_past_outlives_the_leader(world):  # noqa: F811
    world.start("follower")
    leader = formed(world.nodes)
    paused, other = (node for node in world.nodes if node is not leader)
    status = healthy(other, 3)
    names = {node: row(status, node)["name"] for node in world.nodes}
    history = await_history(other, lambda it: not it["missing"] and all(peak(it, one) >= 0 for one in names.values()))
    assert {len(node[measure]) for node in history["nodes"] for measure in ("lag-ms", "lag-records")} == {720}
    assert history["step-ms"] == 5000 and series(history, names[other])[0] is None

    with paused.frozen():
        until(lambda: leader.ask("SET", "key", "value"))
        await_history(
            other, lambda it: peak(it, names[paused]) >= SPIKE_MS and peak(it, names[paused], "lag-records") > 0
        )
    healthy(paused, 3)
    await_history(paused, lambda it: peak(it, names[paused]) >= SPIKE_MS and not it["missing"])

    leader = formed(world.nodes)
    survivor = next(node for node in world.nodes if node is not leader)
    since_ms = time.time() * 1000
    await_history(survivor, lambda it: step_at(it, since_ms) < 718)
    leader.kill()
    history = await_history(survivor, lambda it: it["missing"] == [names[leader]])
    before = step_at(history, since_ms) + 1
    assert all(series(history, name)[before] is not None for name in names.values())


def test_followers_record_the_time_without_a_leader(world):  # noqa: F811
    leader = world.add()
    follower = world.add(replicaof=f"127.0.0.1 {leader.port}")
    status = healthy(follower, 2)
    own, lost = row(status, follower)["name"], row(status, leader)["name"]
    await_history(follower, lambda it: peak(it, own) >= 0 and step_at(it, status["at-ms"]) < 718)
    leader.kill()
    history = await_history(follower, lambda it: peak(it, own) >= 11_000)
    assert peak(history, lost) == 0 and series(history, lost)[-1] is None


@pytest.mark.parametrize("mode", ["regions", "leaderless"])
def test_peers_record_a_paused_node(world, mode):  # noqa: F811
    world.start(mode)
    asked, paused = world.origin, world.entry
    name = row(healthy(asked, len(world.nodes)), paused)["name"]
    with paused.frozen():
        until(lambda: asked.ask("SET", "key", "value"))
        eventually(asked, lambda it: (row(it, paused)["lag-ms"] or 0) > 3 * SPIKE_MS)
    await_history(paused, lambda it: not it["missing"] and peak(it, name) >= SPIKE_MS)


def test_the_history_needs_the_login_of_the_status(world):  # noqa: F811
    node = world.add(requirepass="secret")
    node.ask("ACL", "SETUSER", "viewer", "on", ">pw", "+replication|status")
    node.ask("ACL", "SETUSER", "scraper", "on", ">pw", "+role")
    assert [get(node, "/api/lag-history", login)[0] for login in (None, "scraper:pw", "viewer:pw")] == [401, 403, 200]
