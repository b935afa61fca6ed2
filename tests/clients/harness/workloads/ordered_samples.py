"""Ordered writes in a home, beside writes in a region that cannot reach it, and the values to which they merge.

These are the results of release 0.6.0. Its records keep them even where later records merge differently, because a
region that has already merged them must stay equal to one that merges them after an upgrade.
The archives in tests/fixtures/0.6.0 contain these samples, so their contents must not change.
"""

from typing import Any, NamedTuple

from clusters import Node

from harness.clusters.home_rules import calls
from harness.workloads.unmerged_samples import FAR, commands, plain_client

# The first copy of the cases was merged after an earlier partition. Snapshots were taken between the other two.
PARTS = ["merged", "snapshot", "log"]


class Case(NamedTuple):
    """The commands have the form of those in unmerged_samples.py. The steps are in the order in which they ran."""

    read: str
    # The replies to `read` after the merge.
    merged: list[Any]
    # In the home, before the partition.
    before: str = ""
    # In a majority home that was cut off, before it noticed that.
    void: str = ""
    # In another region.
    elsewhere: str = ""
    # In the home, so these writes have later timestamps.
    home: str = ""
    # Again in the other region.
    later: str = ""
    # Keys with a prefix have that prefix's rule.
    prefix: str = ""


STRING = "GET KEY; PEXPIRETIME KEY"
LIST = "LRANGE KEY 0 -1"
LOCK = f"SET KEY owner NX PXAT {FAR}"
OLD_LOCK = f"SET KEY former NX PXAT {FAR - 1}"

COMMON = {
    "counter": Case(STRING, ["16", FAR], f"SET KEY 5 PXAT {FAR}", home="INCR KEY; INCRBY KEY 10"),
    "new-counter": Case(STRING, ["2", -1], home="INCR KEY; INCR KEY"),
    "float": Case("GET KEY", ["1.75"], "SET KEY 1.5", home="INCRBYFLOAT KEY 0.25"),
    # A plain write counts as the later one, whatever its timestamp is.
    "reset-counter": Case("GET KEY", ["10"], "SET KEY 5", elsewhere="SET KEY 10", home="INCR KEY"),
    "transaction": Case("GET KEY", ["10"], elsewhere="SET KEY 10", home="MULTI; SET KEY 5; INCR KEY; EXEC"),
    # A delete also removes the values that were derived from the one that it saw, but not a new one.
    "deleted-counter": Case("GET KEY", [None], "INCR KEY", elsewhere="DEL KEY", home="INCR KEY; INCR KEY"),
    "recreated-counter": Case("GET KEY", ["1"], "SET KEY 5", elsewhere="DEL KEY", home="DEL KEY; INCR KEY"),
    "appended": Case("GET KEY", ["ab"], "SET KEY a", home="APPEND KEY b"),
    "deleted-and-appended": Case("GET KEY", [None], "SET KEY a", elsewhere="DEL KEY", home="APPEND KEY b"),
    "set-and-deleted": Case("GET KEY", ["b"], "SET KEY a", elsewhere="SET KEY b", home="DEL KEY"),
    "session": Case(STRING, ["a", FAR], f"SET KEY a PXAT {FAR - 1}", elsewhere=f"PEXPIREAT KEY {FAR}"),
    "lock": Case(STRING, ["owner", FAR], home=LOCK),
    "renewed-lock": Case(STRING, ["former", FAR], OLD_LOCK, home=f"PEXPIREAT KEY {FAR}"),
    "released-lock": Case(STRING, [None, -2], OLD_LOCK, home="DELEX KEY IFEQ former"),
    "passed-lock": Case(STRING, ["owner", FAR], OLD_LOCK, elsewhere="DEL KEY", home=f"DEL KEY; {LOCK}"),
    # The value and the deadline merge separately.
    "overwritten-lock": Case(STRING, ["plain", FAR], elsewhere="SET KEY plain", home=LOCK),
    "hash": Case(
        "HMGET KEY reset counted deleted new",
        [["10", "3", None, "1"]],
        "HSET KEY reset 1 counted 1 deleted 1",
        elsewhere="HSET KEY reset 10; HDEL KEY deleted",
        home="HINCRBY KEY reset 2; HINCRBY KEY counted 2; HINCRBY KEY deleted 2; HSETNX KEY new 1",
    ),
    "field-deadline": Case(
        "HPEXPIRETIME KEY FIELDS 2 a b",
        [[FAR, -1]],
        "HSET KEY a 1",
        elsewhere="HSET KEY b 1",
        home=f"HPEXPIREAT KEY {FAR} FIELDS 1 a",
    ),
    "zset": Case(
        "ZRANGE KEY 0 -1 WITHSCORES",
        [["counted", "2", "reset", "10"]],
        "ZADD KEY 0 popped 1 counted 1 reset",
        elsewhere="ZADD KEY 10 reset",
        home="ZPOPMIN KEY; ZINCRBY KEY 1 counted; ZINCRBY KEY 1 reset",
    ),
    "queue": Case(LIST, [["b", "c"]], "RPUSH KEY a b", elsewhere="RPUSH KEY c", home="LPOP KEY"),
    "drained-queue": Case(LIST, [["b"]], "RPUSH KEY a", elsewhere="RPUSH KEY b", home="LPOP KEY"),
    "set": Case("SMEMBERS KEY", [["b"]], "SADD KEY a", elsewhere="SADD KEY b", home="SPOP KEY"),
    "stream": Case(
        "XLEN KEY; XPENDING KEY workers",
        [2, [1, "1-0", "1-0", [["alice", "1"]]]],
        "XADD KEY 1 f a; XGROUP CREATE KEY workers 0",
        home="XADD KEY 2 f b; XREADGROUP GROUP workers alice COUNT 1 STREAMS KEY >",
    ),
    # Unlike a string, a JSON number keeps a concurrent increment.
    "json": Case(
        "JSON.GET KEY",
        ['{"reset":12,"counted":3}'],
        'JSON.SET KEY $ {"reset":1,"counted":1}',
        elsewhere="JSON.SET KEY $.reset 10",
        home="JSON.NUMINCRBY KEY $.reset 2; JSON.NUMINCRBY KEY $.counted 2",
    ),
    "script": Case("GET KEY", ["6"], "SET KEY 5", home="EVAL return(redis.call('INCR',KEYS[1])) 1 KEY"),
    "once": Case("GET KEY", ["7"], home="ONCE KEY INCRBY KEY 7"),
    "views": Case("GET KEY", ["16"], "INCRBY KEY 5", elsewhere="INCR KEY", home="INCRBY KEY 10", prefix="local:"),
    # The deletion of a user wins over a later edit.
    "user": Case("ACL GETUSER KEY", [None], "ACL SETUSER KEY on", elsewhere="ACL DELUSER KEY", home="ACL SETUSER KEY"),
}

FIXED_HOME = COMMON | {
    # Only the home has the renewal, so the lock expires in the other region.
    "expired-lock": Case(STRING, ["owner", FAR], "SET KEY owner NX PXAT SOON", home=f"PEXPIREAT KEY {FAR}"),
    # The other region purges these tombstones, since the home cannot have had the keys.
    "purged-session": Case(STRING, ["b", -1], home="SET KEY b", later="SET KEY a PX 1"),
    "purged-views": Case("GET KEY", ["10"], home="INCRBY KEY 10", later="INCR KEY; DEL KEY", prefix="local:"),
    "purged-field": Case(
        "HMGET KEY kept views",
        [["1", "10"]],
        "HSET KEY kept 1",
        home="HINCRBY KEY views 10",
        later="HINCRBY KEY views 1; HDEL KEY views",
        prefix="local:",
    ),
    # The other region has taken the homes by force, so both run ordered commands.
    "forced-lock": Case(STRING, ["owner", FAR], home=OLD_LOCK, later=LOCK),
    "forced-queue": Case(LIST, [["c"]], "RPUSH KEY a b c", home="LPOP KEY", later="LPOP KEY 2"),
    # The default home logs only the result of an increment, and the home of a prefix logs the amount.
    "forced-counter": Case("GET KEY", ["150"], "SET KEY 100", home="INCRBY KEY 7", later="INCRBY KEY 50"),
    "homed-counter": Case(
        "GET KEY", ["157"], "SET KEY 100", home="INCRBY KEY 7", later="INCRBY KEY 50", prefix="moved:"
    ),
}

# The deposed home runs the steps `void` and `elsewhere`, and its successor the step `home`.
MAJORITY_HOME = COMMON | {
    "void-lock": Case(STRING, ["owner", FAR], void=OLD_LOCK, home=LOCK),
    "void-grant": Case(STRING, [None, -2], void=LOCK),
    "void-counter": Case("GET KEY", ["101"], "SET KEY 100", void="INCRBY KEY 10", home="INCR KEY"),
    # These plain writes create and empty a key, but must not make the void pop permanent.
    "void-pop-and-push": Case(LIST, [["a", "b"]], "RPUSH KEY a", void="LPOP KEY", elsewhere="RPUSH KEY b"),
    "void-pop-and-removal": Case(
        "ZRANGE KEY 0 -1", [["a"]], "ZADD KEY 1 a 2 b", void="ZPOPMIN KEY", elsewhere="ZREMRANGEBYSCORE KEY 2 2"
    ),
}

CASES = {"fixed-home": FIXED_HOME, "majority-home": MAJORITY_HOME}
# The cases that end as a lock which a home has granted.
LOCKS = ["lock", "renewed-lock", "passed-lock", "expired-lock", "forced-lock", "void-lock"]


def cases_of(kind: str, parts: list[str] = PARTS) -> dict[str, Case]:
    """The cases by their keys."""
    return {f"{case.prefix}{part}:{name}": case for part in parts for name, case in CASES[kind].items()}


def read_cases(node: Node, kind: str, parts: list[str] = PARTS) -> dict[str, list[Any]]:
    """The replies to each case's `read`, from the node's own copy."""
    with plain_client(node, "CONSISTENCY EVENTUAL") as client:
        reads = {key: commands(case.read, key) for key, case in cases_of(kind, parts).items()}
        return {key: [client.execute_command(*words) for words in each] for key, each in reads.items()}


def merged_cases(kind: str, parts: list[str] = PARTS) -> dict[str, list[Any]]:
    """What `read_cases` must return after the merge."""
    return {key: case.merged for key, case in cases_of(kind, parts).items()}


def assert_locks_are_held(home: Node, other: Node, locks: list[str], session: str) -> None:
    """Nobody else gets the locks. They are still marked, so unlike a plain string they are renewed in the home."""
    before = calls(home, "pexpireat")
    assert other.ask("PEXPIREAT", session, FAR)
    for renewals, lock in enumerate(locks, before + 1):
        assert [node.ask("SET", lock, "rival", "NX") for node in (home, other)] == [None, None], lock
        assert other.ask("PEXPIREAT", lock, FAR)
        assert calls(home, "pexpireat") == renewals, lock
