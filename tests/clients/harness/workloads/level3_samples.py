"""A sample of what feature level 3 adds to release_samples.py: JSON, documents, ONCE replies and the changes feed.

The archives in tests/fixtures/0.3.0 contain these samples, so their contents must not change.
"""

import json
import uuid
from typing import Any, TypedDict

import redis
from clusters import Node, pairs

from harness.clusters.topologies import YEAR_2100_MS
from harness.workloads.release_samples import connect, connect_to_replica, retry

# Stored replies must outlive the fixtures. This is the longest setting, about 35 years.
OPTIONS = {"once_ttl": 1 << 40}
# Enough keys to reach every shard.
FEED_KEYS = 8


class Issued(TypedDict):
    """The state that a client keeps after it has written a sample."""

    once_ids: list[str]
    feed_cursor: str
    document_cursor: str


def create(node: Node, part: str) -> Issued:
    """The first half of a sample. It replaces whatever an earlier attempt wrote."""
    once_ids = [uuid.uuid4().hex for _ in range(2)]
    with connect(node) as client:
        run = client.execute_command
        client.delete(f"{part}:json", f"{part}:document", f"{part}:once")
        value = {"count": 1, "text": "é", "list": [1.5, None], "nested": {"kept": True, "deleted": 0}}
        run("JSON.SET", f"{part}:json", "$", json.dumps(value))
        client.pexpireat(f"{part}:json", YEAR_2100_MS)
        run("DOC.SET", f"{part}:document", "the first")
        run("DOC.VERSION", "SAVE", f"{part}:document", "draft")
        document_cursor = run("DOC.READ", f"{part}:document", "$")[0]
        assert run("ONCE", once_ids[0], "RPUSH", f"{part}:once", once_ids[0]) == 1
        feed_cursor = create_slot(client, part)
        write_feed_keys(client, part, "first")
    return {"once_ids": once_ids, "feed_cursor": feed_cursor, "document_cursor": document_cursor}


def create_slot(client: redis.Redis, part: str) -> str:
    """Creates a slot that has acknowledged one write, and returns its cursor."""
    run = client.execute_command
    if part in [pairs(row)["name"] for row in run("CHANGES", "SLOT", "LIST")]:
        run("CHANGES", "SLOT", "DROP", part)
    run("CHANGES", "SLOT", "CREATE", part, "MATCH", f"{part}:feed:*")
    client.set(f"{part}:feed:acknowledged", 1)
    cursor, events, _ = run("CHANGES", "READ", "SLOT", part, "BLOCK", 5_000)
    assert [pairs(event)["key"] for event in events] == [f"{part}:feed:acknowledged"]
    run("CHANGES", "SLOT", "ACK", part, cursor)
    return cursor


def feed_keys(part: str, *halves: str) -> list[str]:
    return [f"{part}:feed:{half}:{at}" for half in halves for at in range(FEED_KEYS)]


def write_feed_keys(client: redis.Redis, part: str, half: str) -> None:
    for key in feed_keys(part, half):
        client.set(key, key)


def change(node: Node, part: str, issued: Issued) -> Issued:
    """The second half of a sample, which changes what the first wrote."""
    with connect(node) as client:
        run = client.execute_command
        run("JSON.NUMINCRBY", f"{part}:json", "$.count", 2)
        run("JSON.STRAPPEND", f"{part}:json", "$.text", '"!"')
        run("JSON.ARRAPPEND", f"{part}:json", "$.list", '"last"')
        run("JSON.DEL", f"{part}:json", "$.nested.deleted")
        run("DOC.DELETE", f"{part}:document", 0, 4)
        run("DOC.APPEND", f"{part}:document", " second")
        assert run("ONCE", issued["once_ids"][1], "RPUSH", f"{part}:once", issued["once_ids"][1]) == 2
        write_feed_keys(client, part, "second")
    return issued


def write_sample(node: Node, part: str) -> Issued:
    return retry(lambda: change(node, part, create(node, part)))


def assert_samples(nodes: list[Node], samples: dict[str, Issued]) -> None:
    """Waits until every node has the keys of every sample."""
    for node in nodes:
        for part, issued in samples.items():
            retry(lambda sample=(node, part, issued): assert_sample(*sample))


def assert_sample(node: Node, part: str, issued: Issued) -> None:
    with connect_to_replica(node) as client:
        run = client.execute_command
        value = {"count": 3, "text": "é!", "list": [1.5, None, "last"], "nested": {"kept": True}}
        assert json.loads(run("JSON.GET", f"{part}:json") or "null") == value
        assert client.pexpiretime(f"{part}:json") == YEAR_2100_MS
        assert run("DOC.GET", f"{part}:document") == "first second"
        assert run("DOC.VERSION", "GET", f"{part}:document", "draft") == "the first"
        _, has_lost, updates = run("DOC.READ", f"{part}:document", issued["document_cursor"], NEVER_DECODE=True)
        assert updates and not has_lost
        assert client.lrange(f"{part}:once", 0, -1) == issued["once_ids"]
    with connect(node) as client:
        assert [client.execute_command("ONCE", it, "RPUSH", f"{part}:once", it) for it in issued["once_ids"]] == [1, 2]


def assert_feed(node: Node, part: str, issued: Issued) -> None:
    """The sample's slot and its cursor both continue with the writes that were not acknowledged."""
    keys, match = feed_keys(part, "first", "second"), ["MATCH", f"{part}:feed:*"]

    def check(start: list[str]) -> None:
        events: list[dict[str, Any]] = []
        with connect(node) as client:
            while not {event["key"] for event in events}.issuperset(keys):
                cursor, batch, _ = client.execute_command("CHANGES", "READ", *start, "BLOCK", 5_000)
                assert batch, f"the feed ends after {events}"
                events += map(pairs, batch)
                start = [cursor, *match]
        assert_each_once(events, keys)

    retry(lambda: check(["SLOT", part]))
    retry(lambda: check([issued["feed_cursor"], *match]))


def assert_each_once(events: list[dict[str, Any]], keys: list[str]) -> None:
    """The events set exactly these keys. Only a change of replica may repeat a value, with the cause `sync`."""
    assert {(event["key"], event["value"]) for event in events} >= {(key, key) for key in keys}
    written = [event["key"] for event in events if event["cause"] != "sync"]
    assert sorted(written) == sorted(set(written) & set(keys))
