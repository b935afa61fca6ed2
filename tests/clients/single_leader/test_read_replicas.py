"""Read replicas: members that hold the data, and never vote, lead or acknowledge."""

import pytest
import redis
from clusters import fill, until
from harness.clusters.live_members import refusal, trefoil
from harness.clusters.peer_network import node_id
from harness.clusters.status_api import eventually, healthy, world  # noqa: F401
from harness.clusters.zones import in_zones, join, leads, member, settled

pytestmark = pytest.mark.trefoil


def add_replicas(world, zone, count):
    replicas = [join(world, zone, member_kind="read-replica") for _ in range(count)]
    settled(world.nodes)
    until(lambda: all(node.info()["master_link_status"] == "up" for node in replicas), "streaming replicas")
    return replicas


def streams(node):
    """The ids of the nodes that get the log from this one."""
    return {row["node"] for row in node.lag() if row["state"] == "streaming"} - {node_id(node)}


def has_keys(node, count):
    until(lambda: node.local().dbsize() == count, f"{count} keys\n{node.log_tail()}\n")


def test_a_read_replica_never_votes_leads_or_counts(world):
    (leader,) = in_zones(world, "a")
    replicas = add_replicas(world, "a", 3)
    for replica in replicas:
        row = member(leader, replica)
        assert (row["kind"], row["electable"], row["vote"] == "voter") == ("read-replica", 0, False)
        assert replica.info()["slave_priority"] == 0
    assert "is a read replica" in trefoil("failover", "--to", node_id(replicas[0]), "-p", leader.port, code=1)
    with leader.one() as client:
        client.set("k", "v")
        assert client.wait(1, 300) == 0
    healthy(leader, 4)

    in_zones(world, "b")
    leader.alter(acks="sync")
    with replicas[0].frozen(), replicas[1].frozen(), replicas[2].frozen():
        fill(leader, 5_000)
    has_keys(replicas[0], 5_001)


def test_a_member_keeps_its_kind_and_a_read_replica_needs_a_cluster(world, tmp_path):
    assert "needs an existing single-leader cluster" in refusal(tmp_path / "alone", member_kind="read-replica")
    in_zones(world, "a")
    (replica,) = add_replicas(world, "b", 1)
    assert replica.terminate() == 0
    assert "--member-kind read-replica" in refusal(replica.data, member_kind="data")


def test_replicas_in_a_zone_share_a_stream_and_keep_sessions(world):
    leader, *followers = in_zones(world, "abc")
    first, *others = replicas = add_replicas(world, "far", 3)
    until(lambda: streams(first) == set(map(node_id, others)), "a relay")
    until(lambda: streams(leader) == set(map(node_id, [first, *followers])), "one stream to the far zone")
    status = healthy(leader, 6)
    assert len(status["links"]) == 5

    writer, reader = others[0].one(), others[1].one()
    for at in range(50):
        assert writer.incr("counter") == at + 1
        assert int(writer.get("counter")) == at + 1
        reader.execute_command("SESSION", "RESUME", writer.execute_command("SESSION", "TOKEN"))
        assert int(reader.get("counter")) == at + 1

    subscribers = [node.one().pubsub(ignore_subscribe_messages=True) for node in replicas]
    for subscriber in subscribers:
        subscriber.subscribe("news")
        assert subscriber.parse_response()[0] == b"subscribe"
    for sender in (leader, *replicas, leader):
        sender.ask("PUBLISH", "news", sender.port)
        for subscriber in subscribers:
            assert int(subscriber.get_message(timeout=20)["data"]) == sender.port


def test_replicas_find_another_source_and_follow_a_new_leader(world):
    leader, follower, _ = in_zones(world, "abc")
    first, second, third = add_replicas(world, "far", 3)
    until(lambda: len(streams(first)) == 2, "a relay")
    first.kill()
    fill(leader, 1_000)
    has_keys(third, 1_000)
    until(lambda: streams(second) == {node_id(third)}, "another relay")
    first.start()
    until(lambda: streams(second) == {node_id(first), node_id(third)}, "one stream again")

    with second.frozen():
        fill(leader, 2_000)
        has_keys(third, 2_000)
    leader.kill()
    until(lambda: third.ask("SET", "after", 1), "a forwarded write")
    for replica in (first, second, third):
        has_keys(replica, 2_001)
    assert follower.ask("GET", "after") == b"1"


def test_a_new_replica_gets_a_full_copy_from_a_follower_in_its_zone(world):
    leader, follower = in_zones(world, "ab")
    fill(leader, 20_000)
    (replica,) = add_replicas(world, "b", 1)
    has_keys(replica, 20_000)
    eventually(leader, lambda status: len(status["links"]) == 2)
    until(lambda: streams(follower) == {node_id(replica)}, "a relay")
    trefoil("failover", "-p", leader.port)
    leads(follower)
    has_keys(replica, 20_001)
    with pytest.raises(redis.ResponseError):
        replica.lead()
