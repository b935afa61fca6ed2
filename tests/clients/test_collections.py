"""Lists, hashes, sets and sorted sets as applications use them, and what survives of them.

Single commands are compared with Valkey in test_against_valkey.py. Here redis-py does whole jobs, and all types go
through a kill -9, a snapshot taken under writes, and a follower.
"""

import random

import pytest
import redis
from clusters import caught_up, cluster, node, until

__all__ = ["cluster", "node"]
MANY = 20_000


def test_a_queue_hands_every_job_out_once_and_keeps_what_is_in_work(client):
    client.rpush("jobs", *range(100))
    done = []
    while job := client.lmove("jobs", "working", "LEFT", "RIGHT"):
        assert client.lrem("working", 1, job) == 1
        done.append(int(job))
    assert done == list(range(100))
    assert client.exists("jobs", "working") == 0


def test_a_leaderboard_ranks_its_players(client):
    points = {f"player:{i}": random.randrange(1_000) for i in range(500)}
    client.zadd("board", points)
    for _ in range(500):
        player = random.choice(list(points))
        points[player] += 5
        assert client.zincrby("board", 5, player) == points[player]
    best = sorted(points.items(), key=lambda item: (item[1], item[0]), reverse=True)[:10]
    assert client.zrevrange("board", 0, 9, withscores=True) in (
        [(name.encode(), score) for name, score in best],
        [[name.encode(), score] for name, score in best],
    )
    assert client.zrevrank("board", best[3][0]) == 3


def test_a_session_is_a_hash_that_expires(client):
    client.hset("session:1", mapping={"user": "ada", "visits": 1})
    client.expire("session:1", 100)
    assert client.hincrby("session:1", "visits", 1) == 2
    assert client.hgetall("session:1") == {b"user": b"ada", b"visits": b"2"}
    assert 0 < client.ttl("session:1") <= 100


def test_a_sliding_window_limits_a_rate(client):
    def is_allowed(now):
        with client.pipeline() as pipe:
            pipe.zremrangebyscore("calls", 0, now - 10)
            pipe.zcard("calls")
            pipe.zadd("calls", {f"{now}:{random.random()}": now})
            return pipe.execute()[1] < 5

    assert [is_allowed(now) for now in (100, 101, 102, 103, 104, 105, 112)] == [True] * 5 + [False, True]


def test_tags_are_combined(client):
    client.sadd("tag:red", *range(0, 300, 2))
    client.sadd("tag:big", *range(0, 300, 3))
    assert {int(member) for member in client.sinter("tag:red", "tag:big")} == set(range(0, 300, 6))
    assert client.sunionstore("any", "tag:red", "tag:big") == 200
    assert client.sintercard(2, ["tag:red", "tag:big"], limit=7) == 7


def change(client, steps, seed):
    """Random changes of one collection of each type, small and large."""
    draw = random.Random(seed)
    with client.pipeline(transaction=False) as pipe:
        for _ in range(steps):
            size = draw.choice([10, MANY])
            name = f"member:{draw.randrange(size)}"
            draw.choice([
                lambda: pipe.sadd(f"set:{size}", name),
                lambda: pipe.srem(f"set:{size}", name),
                lambda: pipe.hset(f"hash:{size}", name, draw.random()),
                lambda: pipe.hdel(f"hash:{size}", name),
                lambda: pipe.zadd(f"zset:{size}", {name: draw.randrange(100)}),
                lambda: pipe.zrem(f"zset:{size}", name),
                lambda: pipe.rpush(f"list:{size}", name),
                lambda: pipe.lpush(f"list:{size}", name),
                lambda: pipe.lpop(f"list:{size}"),
                lambda: pipe.lset("list:fixed", draw.randrange(1_000), name),
            ])()
        pipe.execute()


def build(client):
    names = [f"member:{i}" for i in range(MANY)]
    client.rpush("list:fixed", *names[:1_000])
    client.rpush(f"list:{MANY}", *names)
    client.sadd(f"set:{MANY}", *names)
    client.hset(f"hash:{MANY}", mapping=dict.fromkeys(names, "value"))
    client.zadd(f"zset:{MANY}", {name: i % 100 for i, name in enumerate(names)})
    change(client, 5_000, seed=1)


def everything(client):
    found = {}
    for size in (10, MANY, "fixed"):
        found[f"list:{size}"] = client.lrange(f"list:{size}", 0, -1)
        found[f"set:{size}"] = set(client.smembers(f"set:{size}"))
        found[f"hash:{size}"] = client.hgetall(f"hash:{size}")
        found[f"zset:{size}"] = client.zrange(f"zset:{size}", 0, -1, withscores=True)
    return found


def test_collections_survive_a_kill(start_server):
    server = start_server(fsync="always")
    client = server.client()
    build(client)
    for round_ in range(3):
        if round_ > 0:
            # Later starts are from a snapshot that was taken while they changed, and the log behind it.
            client.bgsave()
            change(client, 5_000, seed=10 + round_)
            until(lambda: not client.info("persistence")["rdb_bgsave_in_progress"], "the end of the snapshot")
            change(client, 1_000, seed=20 + round_)
        before = everything(client)
        server.kill()
        server.restart()
        client = server.client()
        assert everything(client) == before


@pytest.mark.trefoil
def test_a_follower_has_the_same_collections(node):
    leader = node()
    build(leader.one())
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    change(leader.one(), 5_000, seed=3)
    caught_up(leader, follower)
    assert everything(follower.one()) == everything(leader.one())
    # What a client writes through the follower it sees there at once.
    client = follower.one()
    assert client.rpush("queue", "a", "b") == 2
    assert client.lpop("queue") == b"a"
    assert client.lrange("queue", 0, -1) == [b"b"]


@pytest.mark.trefoil
def test_a_large_collection_is_freed_after_the_command_that_deletes_it(start_server):
    client = start_server(threads=1).client()
    counts = lambda info: (info["lazyfree_pending_objects"], info["lazyfreed_objects"])
    for key in ("large", "other"):
        client.rpush(key, *["x" * 100] * MANY)
    until(lambda: counts(client.info("memory"))[0] == 0, "an empty lazy-free queue")
    client.config_resetstat()
    # The only worker frees collections between commands, so it can't do that within the transaction.
    deleted, exists, memory = client.pipeline().delete("large").exists("large").info("memory").execute()
    assert (deleted, exists, counts(memory)) == (1, 0, (1, 0))
    assert client.set("large", "a string")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.lpush("large", 1)
    assert client.delete("other") == 1
    until(lambda: counts(client.info("memory")) == (0, 2), "two collections that were freed in the background")
