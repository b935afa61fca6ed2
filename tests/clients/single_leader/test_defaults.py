"""With only the flags that choose its topology, a cluster loses no write and serves no stale read."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import Node, node, pairs, until  # noqa: F401
from harness.clusters.failover import client_of, leader_of
from harness.clusters.live_members import trefoil
from harness.clusters.pairs import Pair, Writer

pytestmark = pytest.mark.trefoil


def policy(node: Node) -> tuple[str, str]:
    info = node.info()
    return info["acks"], info["on_lost_acks"]


def test_a_pair_loses_no_write_and_continues_without_either_node(node):
    with Pair(node.new_folder) as pair:
        leader, follower = pair.roles()
        writers = [Writer(leader, "first"), Writer(follower, "second")]
        writers[0].proceeds()
        with pair.cut_off(leader):
            writers[1].proceeds()
        assert pair.roles() == (follower, leader)
        leader, follower = follower, leader

        leader.ask("ACL", "SETUSER", "former", "on", ">secret", "~*", "+@read")
        leader.ask("SET", "deleted", 1)
        follower.ask("CONFIG", "SET", "forward-timeout", 200, "leader-wait", 200)
        reader = until(lambda: follower.one(username="former", password="secret"))
        assert reader.get("deleted") == b"1"
        with pair.cut_off(follower):
            assert [leader.ask("DEL", "deleted"), leader.ask("ACL", "DELUSER", "former")] == [1, 1]
            with pytest.raises(redis.RedisError):
                reader.get("deleted")
            writers[1].proceeds()
            leader.kill()
        refusal = trefoil("failover", "-p", follower.port, code=1)
        assert "all nodes that may have the acknowledged writes" in refusal
        assert "--force" in refusal
        leader.restart()
        assert pair.roles() == (leader, follower)
        for writer in writers:
            writer.stop()
            assert writer.lost_on(follower) == set()

        with pair.cut_off(follower):
            leader.ask("SET", "only-copy", 1)
            leader.kill()
        trefoil("failover", "--force", "-p", follower.port)
        assert until(lambda: follower.ask("SET", "forced", 1))
        assert follower.ask("GET", "only-copy") is None
        leader.restart()
        assert pair.roles() == (follower, leader)
        assert leader.ask("MGET", "only-copy", "forced") == [None, b"1"]
        assert until(leader.diverged)


def test_the_default_policy_follows_the_members_and_followers_run_fresh_reads(node):
    first = node(zone="a")
    first.alter(failover="manual", ack_level="flushed")
    assert policy(first) == ("async", "block")
    join = f"127.0.0.1:{first.peer_port}"
    second = node(zone="b", join=join)
    until(lambda: policy(first) == policy(second) == ("semi-sync:1", "degrade"), "the policy of a pair")
    first.alter(failover="automatic", ack_level="received")
    until(lambda: first.info()["members"] == 1, "an electable follower")
    second.kill()
    assert first.ask("SET", "alone", 1)
    first.alter(on_lost_acks="block")
    with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
        first.ask("SET", "alone", 2)
    second.restart()
    nodes = [first, second, node(zone="c", join=join)]
    until(lambda: {policy(it) for it in nodes} == {("cross-zone", "block")}, "the policy of three zones")
    until(lambda: leader_of(nodes).info()["members"] == 2, "electable followers")

    clients = [client_of(it) for it in nodes]
    assert [pairs(it.execute_command("CONSISTENCY"))["consistency"] for it in clients] == ["linearizable"] * 3
    for number in range(300):
        clients[number % 3].set("key", number)
        assert [it.get("key") for it in clients] == [b"%d" % number] * 3
    assert all(it.info("commandstats")["cmdstat_get"]["calls"] > 150 for it in nodes)
    for _ in range(10):
        clients[0].set("brief", 1, px=5)
        time.sleep(0.01)
        assert [it.get("brief") for it in reversed(clients)] == [None] * 3
    clients[2].execute_command("READONLY")
    assert pairs(clients[2].execute_command("CONSISTENCY"))["consistency"] == "session"

    # A renewal that has not committed yet keeps the key alive.
    first.alter(acks="semi-sync:2")
    leader = leader_of(nodes)
    reading, stopped = (it for it in nodes if it is not leader)
    leader.ask("SET", "lock", "mine", "PX", 1_000)
    with ThreadPoolExecutor() as pool, stopped.frozen():
        renewed = pool.submit(leader.ask, "PEXPIRE", "lock", 60_000)
        time.sleep(1.2)
        read = pool.submit(reading.ask, "GET", "lock")
        time.sleep(0.05)
        stopped.thaw()
        assert read.result() == (b"mine" if renewed.result() else None)
