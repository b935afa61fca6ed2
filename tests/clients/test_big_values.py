"""Commands on large collections: nobody waits for them, and what comes of them is as safe as any write.

How long others wait is measured by hand, with big_values.py.
"""

import select

import pytest
from big_values import Connection, encoded, fill
from clusters import caught_up, node, until
from server_threads import suspended

__all__ = ["node"]
# Commands move to the background thread from 20,000 elements. With the padding, a copy is a record of 16 MB.
MANY = 50_000
PADDING = b"." * 320

LONG = [
    ["SUNIONSTORE", "united", "{big}", "none"],
    ["SORT", "{big}", "ALPHA", "LIMIT", "0", "1"],
    ["SMEMBERS", "{big}"],
    ["DUMP", "{big}"],
    ["COPY", "{big}", "{big}2"],
]


@pytest.mark.trefoil
def test_who_asks_later_is_answered_before_a_long_command_is_done(start_server):
    server = start_server(threads=1, fsync="always")
    busy, other = Connection(server.port), server.client()
    fill(busy, "set", "{big}", MANY, padding=PADDING)
    busy.first_line("CLIENT", "SETNAME", "busy")
    for words in LONG:
        name = words[0].lower()
        # The command can't end while the background thread is suspended, unless it blocks the only worker.
        with suspended(server, "long-calls"):
            busy.socket.sendall(encoded(*words))
            until(lambda: ("busy", name) in [(it["name"], it["cmd"]) for it in other.client_list()], f"a running {name}")
            assert other.sismember("{big}", b"element:00000007" + PADDING)
            assert other.sadd("elsewhere", name) == 1
            assert f"cmdstat_{name}" not in other.info("commandstats"), f"{name} ran on the worker"
            assert not select.select([busy.socket], [], [], 0)[0]
        assert not busy.first_line("PING")[1].startswith(b"-")
        assert other.info("commandstats")[f"cmdstat_{name}"]["calls"] == 1
    client = server.client()
    assert client.scard("united") == client.scard("{big}2") == MANY
    server.kill()
    server.restart()
    client = server.client()
    assert client.scard("united") == client.scard("{big}2") == MANY
    assert client.sinterstore("same", "united", "{big}", "{big}2") == MANY


@pytest.mark.trefoil
def test_a_follower_has_what_comes_of_long_commands(node):
    leader = node()
    connection = Connection(leader.port)
    fill(connection, "zset", "{big}", MANY)
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    client = leader.one()
    assert client.zunionstore("united", ["{big}"]) == MANY
    assert client.zremrangebyrank("{big}", 0, MANY // 2 - 1) == MANY // 2
    assert client.rename("{big}", "half")
    caught_up(leader, follower)
    for key in ("united", "half", "{big}"):
        assert follower.local().zrange(key, 0, -1, withscores=True) == client.zrange(key, 0, -1, withscores=True)
