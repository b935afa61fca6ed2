"""Migrations from a Valkey that a real Sentinel monitors."""

import pytest
import redis
from clusters import node, pairs, until
from harness.clusters.sharded import sharded
from harness.reference.redis_replication import Sentinel
from redis_servers import assert_same_data, start_redis, writing

__all__ = ["node", "sharded", "start_redis"]
pytestmark = pytest.mark.trefoil


@pytest.fixture
def monitor(tmp_path):
    started = []

    def start(primary):
        (tmp_path / "sentinel").mkdir()
        started.append(Sentinel(tmp_path / "sentinel", {"primary": primary}))
        # Keep the default ping-period. Sentinel promotes a replica only if its INFO is at most five ping
        # periods old, and asks for it just once a second while the primary is down.
        # A stall of two seconds suspends failovers for tilt-period, which is 30 seconds by default.
        started[0].ask("SENTINEL", "DEBUG", "info-period", 200, "publish-period", 200, "tilt-period", 1000)
        return started[0]

    yield start
    for sentinel in started:
        sentinel.kill()


def counting(seed):
    return [[b"INCR", b"counter"], [b"RPUSH", b"history", b"%d" % seed]]


@pytest.mark.parametrize("size", [1, 3])
def test_trefoil_follows_a_failover_and_stays_promoted(size, start_redis, sharded, monitor):
    primary, replica, target = start_redis(), start_redis(), sharded(1, size)
    leader = target.leader(0) if size > 1 else target.nodes[0]
    if size > 1:
        # A stall must not move the leadership: Sentinel knows only the node that has run the link.
        leader.alter(failover_timeout=60_000)
    replica.follow(primary)
    leader.follow(primary)
    until(lambda: replica.info()["master_link_status"] == "up")
    sentinel = monitor(primary)
    with writing(primary, counting):
        until(lambda: sentinel.knows(replica) and sentinel.knows(leader), "discovered replicas")
    assert [pairs(row)["slave-priority"] for row in sentinel.ask("SENTINEL", "REPLICAS", "old")].count("0") == 1
    for member in target.nodes:
        assert member.one(client_name="sentinel-0a1b2c3d-cmd").info()["slave_priority"] == 0
    application = redis.Connection(port=leader.port, socket_timeout=20)
    application.connect()

    primary.kill()
    until(lambda: leader.info()["source"] == f"127.0.0.1:{replica.port}", "a new source")
    until(lambda: sentinel.says("+switch-master"), "the end of the failover")
    with writing(replica, counting) as wait:
        wait()
    assert_same_data(replica, leader)

    leader.lead()
    leader.ask("SET", "after", 1)
    attempts = sentinel.count("+convert-to-slave", leader)
    until(lambda: sentinel.count("+convert-to-slave", leader) >= attempts + 3, "attempts to demote the node")
    assert leader.says("run SENTINEL REMOVE") and "source" not in leader.info()
    application.send_command("INCR", "after")
    assert application.read_response() == 2, "the connection and the write have survived"


def test_a_sentinel_is_no_source_and_cannot_promote(start_redis, node, monitor):
    primary, target = start_redis(), node()
    target.follow(monitor(primary))
    until(lambda: "it is a Sentinel" in str(target.info().get("source_error")))
    target.follow(primary)
    with pytest.raises(redis.ResponseError, match="cannot start the cutover"):
        target.one(client_name="sentinel-0a1b2c3d-cmd").replicaof("NO", "ONE")


def test_a_sentinel_can_still_link_two_trefoil_nodes(node):
    leader, follower = node(), node()
    leader.ask("SET", "key", 1)
    sentinel = follower.one(client_name="sentinel-0a1b2c3d-cmd")
    until(lambda: sentinel.replicaof("127.0.0.1", leader.port), "an accepted command")
    until(lambda: follower.ask("GET", "key") == b"1")
