"""Where leaders and voters are placed, and acknowledgements by zone."""

import pytest
import redis
from clusters import fill, pairs, until
from harness.clusters.live_members import refusal, trefoil
from harness.clusters.peer_network import logs, members, node_id
from harness.clusters.status_api import api, eventually, healthy, world  # noqa: F401
from harness.clusters.zones import in_zones, join, leads, member, settled

pytestmark = pytest.mark.trefoil


def set_priority(world, node, priority):
    node.ask("CONFIG", "SET", "replica-priority", priority)
    until(lambda: all(member(it, node)["priority"] == priority for it in world.nodes), "a replicated priority")


def tolerance(node):
    return {row["failure"]: (row["available"], row["lossless"]) for row in api(node)["tolerance"]}


def test_priorities_choose_the_next_leader_and_sentinel_reports_them(world):
    leader, barred, usual, preferred = nodes = [join(world, "", replica_priority=it) for it in (100, 0, 100, 100)]
    settled(nodes)
    set_priority(world, preferred, 10)
    rows = [pairs(row) for row in leader.ask("SENTINEL", "REPLICAS", "mymaster")]
    expected = {barred.port: 0, usual.port: 100, preferred.port: 10}
    assert {int(row["port"]): int(row["slave-priority"]) for row in rows} == expected
    leader.kill()
    leads(preferred)
    leader.start()
    settled(nodes)
    set_priority(world, leader, 0)
    trefoil("failover", "-p", preferred.port)
    leads(usual)


def test_an_allowed_node_catches_up_from_a_barred_one_before_it_leads(world):
    leader, barred, allowed = in_zones(world, "   ")
    set_priority(world, barred, 0)
    allowed.kill()
    fill(leader, 2_000)
    leader.kill()
    allowed.start()
    leads(allowed)
    assert allowed.ask("DBSIZE") == 2_001
    assert allowed.ask("GET", "k:1999")


def test_without_an_allowed_node_the_cluster_waits_and_an_operator_can_override(world):
    leader, one, two = in_zones(world, "abb")
    leader.alter(leader_zones="a")
    fill(leader, 100)
    leader.kill()
    status = eventually(one, lambda it: any("failover --to" in alert["advice"] for alert in it["alerts"]))
    assert status["health"] == "down"
    assert [node.info()["role"] for node in (one, two)] == ["slave"] * 2
    trefoil("failover", "--to", node_id(two), "-p", one.port)
    leads(two)
    assert two.ask("DBSIZE") == 101
    leader.start()
    leads(leader)
    healthy(leader, 3)


def test_leader_zones_refuses_bad_values_and_survives_a_restart(world):
    first, second, _ = nodes = in_zones(world, "abc")
    for words, reason in [
        (["nowhere"], 'no data node is in zone "nowhere"'),
        (["a,,b"], "separated by commas"),
        (["a", "acks", "sync"], "on its own"),
    ]:
        with pytest.raises(redis.ResponseError, match=reason):
            first.ask("KEYSPACE", "ALTER", "default", "leader-zones", *words)
    trefoil("keyspace", "alter", "default", "leader-zones=b,a", "-p", nodes[2].port)
    leads(second)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    leads(second)
    assert pairs(first.ask("KEYSPACE", "INFO", "default"))["leader-zones"] == "b,a"


def test_cross_zone_acknowledgements_survive_the_loss_of_a_zone(world):
    leader, neighbor, one, two = nodes = in_zones(world, "aabc")
    until(lambda: all(tolerance(one)[f"zone {zone}"] == (True, True) for zone in "abc"), "tolerance by default")
    leader.alter(acks="semi-sync:1")
    until(lambda: tolerance(one)["zone a"] == (False, False), "a zone that semi-sync:1 cannot lose")
    leader.alter(acks="cross-zone")
    until(lambda: all(tolerance(one)[f"zone {zone}"] == (True, True) for zone in "abc"), "tolerance of each zone")

    # A follower in the leader's own zone is not enough.
    with one.frozen(), two.frozen(), pytest.raises(redis.RedisError):
        leader.one(socket_timeout=2, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)).set("unconfirmed", 1)
    settled(nodes)
    trefoil("failover", "--to", node_id(leader), "-p", one.port, code=None)
    leads(leader)
    fill(leader, 2_000)
    leader.kill()
    neighbor.kill()
    until(lambda: one.ask("SET", "after", 1), "a failover")
    assert one.ask("EXISTS", *(f"k:{at}" for at in range(2_000))) == 2_000


def test_named_synchronous_standbys_mean_another_zone(world):
    leader = join(world, "a", synchronous_standby_names="ANY 1 (b, c)")
    with pytest.raises(redis.ResponseError, match="NOREPLICAS|followers|replicas"):
        leader.ask("SET", "k", "v")
    follower = join(world, "b")
    leads(leader)
    assert pairs(follower.ask("KEYSPACE", "INFO", "default"))["acks"] == "cross-zone"


def test_status_counts_on_no_election_that_another_region_could_block(world):
    nodes = [join(world, "a", region=region) for region in ("east", "east", "west")]
    settled(nodes)
    assert "another region" in healthy(nodes[0], 3)["tolerance"][0]["reason"]
    nodes[0].alter(leader_zones="a")
    until(lambda: tolerance(nodes[0])["any node"] == (True, True), "tolerance of any node")


def test_cross_zone_needs_a_zone_on_every_data_node(world, tmp_path):
    assert "needs --zone" in refusal(tmp_path / "alone", acks="cross-zone")
    leader, _ = in_zones(world, "aa")
    with pytest.raises(redis.ResponseError, match="in one zone"):
        leader.alter(acks="cross-zone")
    in_zones(world, "b")
    leader.alter(acks="cross-zone")
    logs(join(world, ""), "every data node needs a --zone")
    assert len(members(leader)) == 3


def test_voters_spread_over_zones_and_status_states_what_the_cluster_survives(world):
    nodes = in_zones(world, "aabbcc")
    voters = lambda: sorted(row["zone"] for row in members(nodes[-1]) if row["vote"] == "voter")  # noqa: E731
    until(lambda: voters() == ["a", "b", "c"], "a voter in each zone")
    nodes[0].alter(acks="cross-zone")
    until(lambda: all(tolerance(nodes[2])[f"zone {zone}"] == (True, True) for zone in "abc"), "tolerance of each zone")
    assert tolerance(nodes[2])["any node"] == (True, True)
    assert "FAULT TOLERANCE" in trefoil("status", "-p", nodes[2].port)
    for node in nodes[:2]:
        node.kill()
    until(lambda: nodes[2].ask("SET", "k", "v"), "a failover")
    until(lambda: not tolerance(nodes[2])["zone b"][0], "a status that counts the lost zone")
