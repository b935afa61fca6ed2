"""A cursor whose changes were destroyed with their node gets a final error, but not while they may still arrive."""

import pytest
import redis
from clusters import caught_up, cluster, node, until  # noqa: F401
from harness.clusters.live_members import fleet  # noqa: F401
from harness.features.change_feeds import Feed, await_feed

pytestmark = pytest.mark.trefoil


def cursor_after_write(writer, key):
    feed = until(lambda: Feed(writer), "a feed")
    until(lambda: writer.ask("SET", key, 1), "a write")
    feed.through(key)
    return feed.cursor


def outcome(reader, cursor):
    try:
        Feed(reader, cursor).read()
    except redis.exceptions.TryAgainError:
        return "TRYAGAIN"
    except redis.ResponseError as error:
        return str(error).split()[0]
    return "OK"


def final_outcome(reader, cursor):
    return until(lambda: (it := outcome(reader, cursor)) != "TRYAGAIN" and it, "a final reply")


@pytest.mark.parametrize("options", [{"mode": "multi-leader"}, {"mode": "leaderless", "r": 1, "w": 1}])
def test_a_cursor_with_unreplicated_writes_of_a_removed_member_is_lost(fleet, options):
    *survivors, destroyed = nodes = fleet.bootstrap(["a", "b", "c"], **options)
    await_feed(*nodes)
    replicated = cursor_after_write(destroyed, b"kept")
    until(lambda: all(it.ask("GET", "kept") for it in survivors), "replication")
    assert [it.terminate() for it in survivors] == [0, 0]
    unreplicated = cursor_after_write(destroyed, b"lost")
    destroyed.kill()
    for survivor in survivors:
        survivor.restart()
    await_feed(*survivors)
    assert outcome(survivors[0], unreplicated) == "TRYAGAIN"

    until(lambda: survivors[0].ask("MEMBER", "REMOVE", "c", "FORCE"), "a removal")
    for survivor in survivors:
        assert final_outcome(survivor, unreplicated) == "LOSTBRANCH"
        assert final_outcome(survivor, replicated) == "OK"


def test_a_cursor_of_a_promoted_leader_is_lost_once_an_older_epoch_continues(cluster):
    leader, follower, promoted = nodes = cluster(3, acks="async")
    await_feed(*nodes)
    common = cursor_after_write(leader, b"kept")
    caught_up(*nodes)
    promoted.lead()
    abandoned = cursor_after_write(promoted, b"lost")
    assert outcome(leader, abandoned) == "TRYAGAIN"

    promoted.kill()
    leader.ask("SET", "later", 1)
    for survivor in (leader, follower):
        assert final_outcome(survivor, abandoned) == "LOSTBRANCH"
        assert final_outcome(survivor, common) == "OK"
