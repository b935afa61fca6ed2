"""Real Sentinels, which monitor a Valkey that Trefoil copies, or Trefoil nodes that REPLICAOF links."""

import pytest
import redis
from clusters import caught_up, cluster, node, pairs, until
from harness.clusters.sharded import sharded
from harness.reference.redis_replication import Sentinel
from redis_servers import assert_same_data, start_redis, writing

__all__ = ["cluster", "node", "sharded", "start_redis"]
pytestmark = pytest.mark.trefoil


@pytest.fixture
def monitor(tmp_path):
    started = []

    def start(primary, **options):
        (tmp_path / "sentinel").mkdir()
        started.append(Sentinel(tmp_path / "sentinel", {"primary": primary, **options}))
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


def test_a_sentinel_fails_over_and_demotes_the_old_leader(cluster, monitor):
    first, *followers = nodes = cluster(3)
    first.ask("SET", "counter", 0)
    caught_up(first, *followers)
    sentinel = monitor(first, kind="redis8")
    until(lambda: all(map(sentinel.knows, followers)), "discovered replicas")

    def await_new_leader(old, running):
        def has_settled():
            port = int(sentinel.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "old")[1])
            states = {it.port: it.info() for it in running}
            leads = port != old.port and states.pop(port)["role"] == "master"
            links = {(it.get("master_port"), it.get("master_link_status")) for it in states.values()}
            return leads and links == {(port, "up")} and next(it for it in nodes if it.port == port)

        return until(has_settled, "one new leader that the others follow")

    first.kill()
    second = await_new_leader(first, followers)
    assert [it.ask("INCR", "counter") for it in followers] == [1, 2]
    # It comes back as a leader, and each start gives it another epoch.
    for _ in range(2):
        first.kill()
        first.start()
    assert await_new_leader(first, nodes) is second
    assert first.ask("INCR", "counter") == 3

    # A planned failover demotes a leader that still has clients.
    caught_up(second, *(it for it in nodes if it is not second))
    application = redis.Connection(port=second.port, socket_timeout=20)
    application.connect()
    until(lambda: sentinel.ask("SENTINEL", "FAILOVER", "old"), "a planned failover")
    await_new_leader(second, nodes)
    with pytest.raises(redis.ConnectionError):
        application.read_response()
    assert [it.ask("INCR", "counter") for it in nodes] == [4, 5, 6]
    assert not any(it.says("refused to follow") for it in nodes)
