"""Writes on both sides of a network partition, and the values to which they merge.

A record merges by the rules of the release that wrote it, so some results depend on that release's feature level.
The archives tests/fixtures/*/unmerged-*.tar.gz contain these samples, so their contents must not change.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

import redis
from clusters import Node

from harness.clusters.topologies import YEAR_2100_MS

# Each node takes a snapshot between these two copies of the cases.
PARTS = ["snapshot", "log"]
FAR = YEAR_2100_MS
# From 1 KiB on, the log has only the changed bytes of a string.
LARGE = "x" * 1_100


class Case(NamedTuple):
    """Commands are separated by `;`. The word KEY stands for the case's key, and SOON for a time in the partition."""

    before: str
    isolated: str
    # The other side writes later, so its values win by their timestamps.
    connected: str
    read: str
    # The replies to `read` after the merge, by the first level whose records give them. Earlier ones lack the case.
    merged: dict[int, list[Any]]


CASES = {
    "counter": Case("SET KEY 5", "INCR KEY; INCRBY KEY 10", "INCRBY KEY 200", "GET KEY", {1: ["216"]}),
    "float": Case("SET KEY 1.5", "INCRBYFLOAT KEY 0.25", "INCRBYFLOAT KEY 2", "GET KEY", {1: ["3.75"]}),
    "reset-counter": Case("SET KEY 5", "INCR KEY", "SET KEY 10", "GET KEY", {1: ["11"]}),
    # Below level 4, the INCR has no kept deadline, so its replica logs one when it merges the DEL (ADR 63).
    "deleted-counter": Case(
        f"SET KEY 5 PXAT {FAR}", "INCR KEY", "DEL KEY", "GET KEY; PEXPIRETIME KEY", {1: ["1", FAR]}
    ),
    "string": Case("SET KEY a", "SET KEY b", "SET KEY c", "GET KEY", {1: ["c"]}),
    "deleted": Case("SET KEY a", "DEL KEY", "", "GET KEY", {1: [None]}),
    "deleted-and-appended": Case("SET KEY a", "DEL KEY", "APPEND KEY b", "GET KEY", {1: ["ab"]}),
    "large": Case(f"SET KEY {LARGE}", "APPEND KEY a", "", "STRLEN KEY; GETRANGE KEY -2 -1", {1: [1_101, "xa"]}),
    "set": Case("SADD KEY a b", "SADD KEY c; SREM KEY b", "SREM KEY a; SADD KEY d", "SMEMBERS KEY", {1: [["c", "d"]]}),
    "deleted-set": Case("SADD KEY a", "SADD KEY b", "DEL KEY", "SMEMBERS KEY", {1: [["b"]]}),
    "hash": Case(
        "HSET KEY count 1 deleted 1",
        "HINCRBY KEY count 2; HSET KEY both first; HDEL KEY deleted",
        "HINCRBY KEY count 3; HSET KEY both second",
        "HMGET KEY count both deleted",
        {1: [["6", "second", None]]},
    ),
    "zset": Case("ZADD KEY 1 m", "ZINCRBY KEY 1 m", "ZINCRBY KEY 2 m", "ZSCORE KEY m", {1: ["4"]}),
    "list": Case("RPUSH KEY a b", "LPOP KEY; RPUSH KEY c", "RPUSH KEY d", "LRANGE KEY 0 -1", {1: [["b", "c", "d"]]}),
    "renewed": Case(
        f"SET KEY a PXAT {FAR - 2}",
        f"PEXPIREAT KEY {FAR}",
        f"PEXPIREAT KEY {FAR - 1}",
        "PEXPIRETIME KEY",
        {1: [FAR - 1]},
    ),
    "persisted": Case(f"SET KEY a PXAT {FAR}", "PERSIST KEY", "", "PEXPIRETIME KEY", {1: [-1]}),
    "renewed-and-expired": Case(
        "SADD KEY a; PEXPIREAT KEY SOON",
        f"PEXPIREAT KEY {FAR}",
        "SADD KEY b",
        "SMEMBERS KEY; PEXPIRETIME KEY",
        {3: [["a", "b"], FAR]},
    ),
    "bits": Case("", "SETBIT KEY 1 1", "SETBIT KEY 2 1", "GET KEY", {1: [" "], 5: ["`"]}),
    "ranges": Case("SET KEY abc", "SETRANGE KEY 0 xx", "SETRANGE KEY 1 yy", "GET KEY", {1: ["ayy"], 5: ["xyy"]}),
    "stream": Case(
        "XADD KEY 1 f a",
        "XADD KEY 3 f b",
        "XADD KEY 2 f c; XDEL KEY 1",
        "XRANGE KEY - +",
        {2: [[["2-0", ["f", "c"]], ["3-0", ["f", "b"]]]]},
    ),
    "hyperloglog": Case("PFADD KEY a", "PFADD KEY b c", "PFADD KEY c d e", "PFCOUNT KEY", {2: [5]}),
    "json": Case(
        'JSON.SET KEY $ {"count":5,"list":[1],"deleted":0}',
        "JSON.NUMINCRBY KEY $.count 1; JSON.ARRAPPEND KEY $.list 2; JSON.DEL KEY $.deleted",
        "JSON.NUMINCRBY KEY $.count 2; JSON.ARRAPPEND KEY $.list 3",
        "JSON.GET KEY",
        {3: ['{"count":8,"list":[1,2,3]}']},
    ),
    "json-merge": Case(
        "JSON.SET KEY $ {}",
        'JSON.MERGE KEY $ {"o":{"a":1}}',
        'JSON.MERGE KEY $ {"o":{"b":2}}',
        "JSON.GET KEY",
        {3: ['{"o":{"b":2}}'], 4: ['{"o":{"a":1,"b":2}}']},
    ),
    "once": Case("", "ONCE first INCRBY KEY 1", "ONCE second INCRBY KEY 10", "GET KEY", {3: ["11"]}),
    "idmp": Case(
        "", "XADD KEY IDMP p 1 * f a", "XADD KEY IDMP p 2 * f b; XADD KEY IDMPAUTO p * f c", "XLEN KEY", {3: [3]}
    ),
    "increx": Case("SET KEY 1", "INCREX KEY BYINT 2", "INCREX KEY BYINT 4 UBOUND 5", "GET KEY", {5: ["7"]}),
}

# From level 6, majority quorums order the connected side's writes, so the isolated side's count as the later ones.
ORDERED = {"deleted-and-appended": [None], "hash": [["6", "first", None]]}


def level_of(release: str) -> int:
    return int(release.split(".")[1])


def cases_of(level: int, tag: str, parts: list[str] = PARTS) -> dict[str, Case]:
    """The cases that a release can write, by their keys."""
    known = {name: case for name, case in CASES.items() if min(case.merged) <= level}
    return {f"{tag}:{part}:{name}": case for part in parts for name, case in known.items()}


def commands(lines: str, key: str) -> list[list[str]]:
    return [[key if word == "KEY" else word for word in line.split()] for line in lines.split(";") if line]


@contextlib.contextmanager
def plain_client(node: Node, *setup: str) -> Iterator[redis.Redis]:
    """A client whose replies have the same form in JSON. Sets are sorted."""
    with node.one(protocol=2, decode_responses=True) as client:
        client.response_callbacks.clear()
        client.set_response_callback("SMEMBERS", lambda members, **_: sorted(members))
        for line in setup:
            client.execute_command(*line.split())
        yield client


def local_client(node: Node) -> contextlib.AbstractContextManager[redis.Redis]:
    """A client that waits for no other replica. A node without a region has been restored from a backup."""
    return plain_client(node, *(["CONSISTENCY R 1 W 1"] if "region" in node.options else []))


def read_cases(node: Node, level: int, tag: str) -> dict[str, list[Any]]:
    """The replies to each case's `read`, from the node's own copy if it has one."""
    with local_client(node) as client:
        reads = {key: commands(case.read, key) for key, case in cases_of(level, tag).items()}
        return {key: [client.execute_command(*words) for words in each] for key, each in reads.items()}


def merged_cases(level: int, tag: str, kind: str) -> dict[str, list[Any]]:
    """What `read_cases` must return after the merge."""
    cases = cases_of(level, tag).items()
    merged = {key: case.merged[max(since for since in case.merged if since <= level)] for key, case in cases}
    ordered = ORDERED if kind == "leaderless" and level >= 6 else {}
    return merged | {f"{tag}:{part}:{name}": replies for part in PARTS for name, replies in ordered.items()}
