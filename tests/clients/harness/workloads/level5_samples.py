"""A sample of what release 0.5.0 adds to level4_samples.py: string patches, new commands and logged messages.

The archives in tests/fixtures/0.5.0 contain these samples, so their contents must not change.
"""

from clusters import Node

from harness.clusters.topologies import YEAR_2100_MS
from harness.workloads.release_samples import connect, connect_to_replica, retry

# A follower forwards this script, so its message is logged with its write.
ANNOUNCE = "redis.call('PUBLISH', 'announcements', 'a logged message') return redis.call('INCR', KEYS[1])"


def create(node: Node, part: str) -> None:
    """The first half of a sample. It replaces whatever an earlier attempt wrote."""
    with connect(node) as client:
        run = client.execute_command
        client.delete(*(f"{part}:{name}" for name in ("bits", "bounded", "jobs", "announced")))
        client.setbit(f"{part}:bits", 1, 1)
        run("BITFIELD", f"{part}:bits", "SET", "u8", 8, ord("b"))
        client.set(f"{part}:patched", "0000")
        client.setrange(f"{part}:patched", 0, "1")
        run("INCREX", f"{part}:bounded", "BYINT", 7, "PXAT", YEAR_2100_MS)
        client.xadd(f"{part}:jobs", {"job": 1}, id="1-1")
        client.xgroup_create(f"{part}:jobs", "workers", "0")
        client.xreadgroup("workers", "alice", {f"{part}:jobs": ">"})
        client.eval(ANNOUNCE, 1, f"{part}:announced")


def change(node: Node, part: str) -> None:
    """The second half of a sample, which changes what the first wrote."""
    with connect(node) as client:
        run = client.execute_command
        client.setbit(f"{part}:bits", 7, 1)
        run("BITFIELD", f"{part}:bits", "INCRBY", "u8", 8, 1)
        client.setrange(f"{part}:patched", 3, "2")
        client.incr(f"{part}:patched")
        run("INCREX", f"{part}:bounded", "BYINT", 7, "UBOUND", 10, "SATURATE")
        run("XREADGROUP", "GROUP", "workers", "bob", "CLAIM", 0, "STREAMS", f"{part}:jobs", ">")
        client.eval(ANNOUNCE, 1, f"{part}:announced")


def write_sample(node: Node, part: str) -> None:
    retry(lambda: (create(node, part), change(node, part)))


def assert_samples(nodes: list[Node], parts: list[str]) -> None:
    """Waits until every node has the keys of every sample."""
    for node in nodes:
        for part in parts:
            retry(lambda sample=(node, part): assert_sample(*sample))


def assert_sample(node: Node, part: str) -> None:
    with connect_to_replica(node) as client:
        assert client.get(f"{part}:bits") == "Ac"
        assert client.get(f"{part}:patched") == "1003"
        assert (client.get(f"{part}:bounded"), client.pexpiretime(f"{part}:bounded")) == ("10", YEAR_2100_MS)
        (pending,) = client.xpending_range(f"{part}:jobs", "workers", "-", "+", 10)
        assert (pending["consumer"], pending["times_delivered"]) == ("bob", 2)
        assert client.get(f"{part}:announced") == "2"
