"""Keyspace notifications are those of Valkey, event by event, and come to clients of followers as well."""

import time

import pytest
from clusters import caught_up, node
from raw_resp import RawConnection
from harness.reference.valkey import valkey
from harness.workloads.notifying_commands import COMMANDS

__all__ = ["node", "valkey"]
pytestmark = pytest.mark.trefoil


def listen(port):
    connection = RawConnection(port)
    connection.ask([[b"PSUBSCRIBE", b"__key*__:*"]])
    return connection


def told(connection, last):
    """Messages until the one that ends with `last`: pattern, channel and payload as they came."""
    messages = []
    while not messages or not messages[-1].endswith(last):
        messages.append(connection.reply())
    return messages


def events(port):
    with RawConnection(port) as client, listen(port) as listener:
        client.ask([[b"FLUSHALL"], [b"CONFIG", b"SET", b"notify-keyspace-events", b"KEAn"]])
        for line in COMMANDS.replace("\n  ", "").strip().split("\n"):
            client.ask([b"FLUSHALL".split()] + [command.encode().split() for command in line.split(";")])
        time.sleep(0.01)
        client.ask([[b"GET", b"gone"]])
        # Another thread may have expired the key, and its message could arrive after the next command's.
        messages = told(listener, b":expired\r\n$4\r\ngone\r\n")
        client.ask([[b"SET", b"the end", b""]])
        messages += told(listener, b"the end\r\n")
        client.ask([[b"CONFIG", b"SET", b"notify-keyspace-events", b""]])
    return [message.decode().split("\r\n")[6::2] for message in messages]


def test_events_are_those_of_valkey(server, valkey):
    assert events(server.port) == events(valkey)


def test_a_transaction_tells_of_each_of_its_changes(server):
    with RawConnection(server.port) as client, listen(server.port) as listener:
        client.ask([[b"CONFIG", b"SET", b"notify-keyspace-events", b"EA"]])
        client.ask([[b"MULTI"], [b"SADD", b"x", b"1"], [b"DEL", b"x"], [b"SET", b"end", b""], [b"EXEC"]])
        names = [message.split(b"\r\n")[6].rpartition(b":")[2] for message in told(listener, b"end\r\n")]
        assert names == [b"sadd", b"del", b"set"]


def test_clients_of_followers_are_told(node):
    leader = node(notify_keyspace_events="EA")
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    with listen(follower.port) as listener, leader.one() as client:
        client.set("short", "v", px=20)
        assert told(listener, b"short\r\n")[-1].split(b"\r\n")[6] == b"__keyevent@0__:set"
        messages = told(listener, b"short\r\n") + told(listener, b"short\r\n")
        assert messages[-1].split(b"\r\n")[6] == b"__keyevent@0__:expired"
