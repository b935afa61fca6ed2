"""A leader and a follower of different releases understand each other."""

import pytest
import redis
from clusters import caught_up, fill, same_contents, until
from harness.workloads.log_fillers import drop_early_log
from releases import new, old, start  # noqa: F401


@pytest.mark.parametrize("leader_is_new", [False, True])
def test_a_full_sync_the_log_and_large_commands_pass_between_releases(start, old, new, leader_is_new):  # noqa: F811
    leader = start(old, max_retained_log="1mb")
    if leader_is_new:
        # An absent follower keeps the feature level from rising.
        absent = start(old, replicaof=f"127.0.0.1 {leader.port}")
        caught_up(leader, absent)
        absent.kill()
        leader.terminate()
        leader.binary, leader.options["repl_compression"] = new, "yes"
        leader.restart()
    fill(leader, 1_000, size=5_000)
    drop_early_log(leader)
    follower = start(old if leader_is_new else new, replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    fill(leader, 1_000, size=6_000)
    client, value = follower.one(), bytes(5 << 20)
    assert client.set("large", value) and client.getdel("large") == value
    assert same_contents(leader, follower) == 1_000
    assert leader.info("stats")["sync_full"] == 1


def test_acl_rules_cannot_name_a_command_that_the_previous_release_lacks(start, old, new):
    """Its nodes would disable that user."""
    older = start(old)
    newer = start(new, join=f"127.0.0.1:{older.peer_port}")
    caught_up(older, newer)
    until(lambda: older.ask("FAILOVER"), "a switchover")
    until(lambda: newer.info()["role"] == "master" and newer.ask("ACL", "SETUSER", "app", "-get"), "a new leader")
    for name in set(newer.ask("COMMAND LIST")) - set(older.ask("COMMAND LIST")):
        with pytest.raises(redis.ResponseError, match="feature level"):
            newer.ask("ACL", "SETUSER", "app", b"-" + name)
