"""Readers of the changes feed, for its tests."""

import contextlib
import itertools
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from clusters import Node, until
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis_servers import deployed

Event = dict[str, Any]
MARKERS = itertools.count()


def connect(node: Node, **arguments: Any) -> redis.Redis:
    """A client that never repeats a command."""
    return node.one(retry=Retry(NoBackoff(), 0), **{"protocol": 3, **arguments})


def named(fields: dict[bytes, Any] | list[Any]) -> Event:
    """A map in either protocol, with names as text and values unchanged."""
    items = fields.items() if isinstance(fields, dict) else zip(fields[::2], fields[1::2], strict=True)
    return {name.decode(): value for name, value in items}


def await_feed(*nodes: Node) -> None:
    """Waits until the nodes serve the feed."""
    for node in nodes:
        until(lambda node=node: node.ask("CHANGES", "READ", "$"), "a node that serves the feed")


def slots(node: Node) -> dict[str, Event]:
    rows = [named(row) for row in node.ask("CHANGES", "SLOT", "LIST")]
    return {row["name"].decode(): row for row in rows}


def addresses(*nodes: Node) -> str:
    return ",".join(f"127.0.0.1:{node.port}" for node in nodes)


def summary(events: list[Event]) -> list[str]:
    """Each event as `op key`."""
    return [b" ".join([event["op"], event.get("key", b"")]).decode().strip() for event in events]


class Feed:
    """A reader that keeps its cursor. It starts from now, unless it is given another start."""

    def __init__(self, node: Node, start: bytes | str = "$", *options: object, **arguments: Any) -> None:
        self.client, self.cursor, self.options = connect(node, **arguments), start, options
        self.in_snapshot = False
        if start == "$":
            assert self.read() == []

    def read(self, *options: object) -> list[Event]:
        reply = self.client.execute_command("CHANGES", "READ", self.cursor, *self.options, *options)
        self.cursor, events, self.in_snapshot = reply
        return [named(event) for event in events]

    def through(self, key: bytes, *options: object) -> list[Event]:
        """Reads until an event for `key` arrives, and returns the other events. Any error reply fails the test."""
        events: list[Event] = []
        for _ in range(5_000):
            batch = self.read("BLOCK", 20_000, *options)
            events += [event for event in batch if event.get("key") != key]
            if any(event.get("key") == key for event in batch):
                return events
            assert batch or self.in_snapshot, f"no event for {key!r} after {summary(events)[-10:]}"
        raise AssertionError(f"no event for {key!r}")


@contextlib.contextmanager
def background(words: list[object], output: Path, errors: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program that appends to these files, and kills it at the end."""
    with output.open("ab") as stdout, errors.open("ab") as stderr:
        process = subprocess.Popen(list(map(str, words)), stdout=stdout, stderr=stderr)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    running = Node(tmp_path_factory.mktemp("changes"), {})
    await_feed(running)
    yield running
    running.kill()


@pytest.fixture
def lone(shared):
    """A node without keys or slots."""
    shared.ask("FLUSHALL")
    for name in slots(shared):
        shared.ask("CHANGES", "SLOT", "DROP", name)
    return shared


@pytest.fixture
def trio(tmp_path):
    """A semi-synchronous cluster that fails over by itself, leader first."""
    with deployed(tmp_path, "cluster") as nodes:
        nodes[0].alter(acks="semi-sync:1")
        await_feed(*nodes)
        yield nodes


def add_user(nodes, name, rules):
    nodes[0].ask("ACL", "SETUSER", name, "on", ">secret", "~*", "+changes", *rules.split())
    until(lambda: all(name in node.one().acl_users() for node in nodes), "the user on every node")
    return {"username": name, "password": "secret"}


def create(one, *words, name="s"):
    """Waits until the slot is created. A cluster that has just started can answer TRYAGAIN."""
    until(lambda: one.ask("CHANGES", "SLOT", "CREATE", name, *words), "a new slot")


def entries(client, stream="out"):
    return [fields for _, fields in client.xrange(stream)]


def entries_so_far(client, stream="out"):
    """The entries before a marker that is written now."""
    marker = f"k:end{next(MARKERS)}"
    until(lambda: client.set(marker, 0), "a write")
    until(lambda: any(it.get("key") == marker for it in entries(client, stream)), "the marker's entry")
    return [it for it in entries(client, stream) if not it.get("key", "").startswith("k:end")]
