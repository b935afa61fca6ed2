"""Commands on collections of a million elements: nobody waits for them, and what comes of them is as safe as any write.

How long others wait is measured by hand, with big_values.py.
"""

import select

import pytest
from big_values import Connection, encoded, fill
from clusters import caught_up, node

__all__ = ["node"]
MANY = 1_000_000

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
    busy, other = Connection(server.port), Connection(server.port)
    fill(busy, "set", "{big}", MANY)

    def is_overtaken(words):
        if words[0] == "COPY":
            busy.first_line("DEL", words[2])
        busy.socket.sendall(encoded(*words))
        for command in (["SISMEMBER", "{big}", "element:00000007"], ["SADD", "elsewhere", "x"]):
            other.first_line(*command)
        is_running = not select.select([busy.socket], [], [], 0)[0]
        busy.first_line("PING")
        return is_running

    for words in LONG:
        # A slow fsync can outlast the command. A command that blocks the worker is never overtaken.
        assert any(is_overtaken(words) for _ in range(5)), f"{words} holds up other clients"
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
    fill(connection, "zset", "{big}", MANY // 10)
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    client = leader.one()
    assert client.zunionstore("united", ["{big}"]) == MANY // 10
    assert client.zremrangebyrank("{big}", 0, MANY // 20 - 1) == MANY // 20
    assert client.rename("{big}", "half")
    caught_up(leader, follower)
    for key in ("united", "half", "{big}"):
        assert follower.local().zrange(key, 0, -1, withscores=True) == client.zrange(key, 0, -1, withscores=True)
