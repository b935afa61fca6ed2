"""A sample of what release 0.4.0 adds to level3_samples.py: edits of large strings, compact collections and homes.

The archives in tests/fixtures/0.4.0 contain these samples, so their contents must not change.
"""

from clusters import Node

from harness.clusters.home_rules import rules, set_home
from harness.workloads.release_samples import connect, connect_to_replica, retry

# From 1 KiB on, the log has only the changed bytes of a string.
LARGE = "0123456789abcdef" * 256
EDITED = f"{LARGE[:100]}first{LARGE[105:2_000]}second{LARGE[2_006:]}, first, second"
INTEGERS = [-(2**63), -1, 7, 2**40]
# Sizes on both sides of the limits of the compact layouts.
SIZES = [3, 600]
HOMES = {"homed:": "eu", "homed:nested:": "us"}


def create(node: Node, part: str) -> None:
    """The first half of a sample. It replaces whatever an earlier attempt wrote."""
    with connect(node) as client:
        client.set(f"{part}:large", LARGE)
        client.setrange(f"{part}:large", 100, "first")
        client.append(f"{part}:large", ", first")
        client.delete(f"{part}:integers", f"{part}:mixed")
        client.sadd(f"{part}:integers", 0, *INTEGERS[1:])
        client.sadd(f"{part}:mixed", 1, 2)
        for size in SIZES:
            client.delete(*(f"{part}:{kind}:{size}" for kind in ("set", "hash", "zset")))
            client.sadd(f"{part}:set:{size}", *range(size))
            client.hset(f"{part}:hash:{size}", mapping={at: at for at in range(size)})
            client.zadd(f"{part}:zset:{size}", {at: at / 2 for at in range(size)})


def change(node: Node, part: str) -> None:
    """The second half of a sample, which changes what the first wrote."""
    with connect(node) as client:
        client.setrange(f"{part}:large", 2_000, "second")
        client.append(f"{part}:large", ", second")
        client.srem(f"{part}:integers", 0)
        client.sadd(f"{part}:integers", INTEGERS[0])
        client.sadd(f"{part}:mixed", "text")
        for size in SIZES:
            client.srem(f"{part}:set:{size}", 0)
            client.hdel(f"{part}:hash:{size}", "0")
            client.zrem(f"{part}:zset:{size}", 0)


def write_sample(node: Node, part: str) -> None:
    retry(lambda: (create(node, part), change(node, part)))


def assert_samples(nodes: list[Node], parts: list[str]) -> None:
    """Waits until every node has the keys of every sample."""
    for node in nodes:
        for part in parts:
            retry(lambda sample=(node, part): assert_sample(*sample))


def assert_sample(node: Node, part: str) -> None:
    with connect_to_replica(node) as client:
        assert client.get(f"{part}:large") == EDITED
        assert sorted(map(int, client.smembers(f"{part}:integers"))) == INTEGERS
        assert set(client.smembers(f"{part}:mixed")) == {"1", "2", "text"}
        for size in SIZES:
            kept = [str(at) for at in range(1, size)]
            assert set(client.smembers(f"{part}:set:{size}")) == set(kept)
            assert client.hgetall(f"{part}:hash:{size}") == {at: at for at in kept}
            assert client.zrange(f"{part}:zset:{size}", 0, -1, withscores=True) == [(at, int(at) / 2) for at in kept]


def create_home(nodes: list[Node], prefix: str) -> None:
    """Sets one of the rules, and counts to 1 in a key under it."""
    set_home(nodes, prefix, HOMES[prefix])
    assert nodes[0].ask("INCR", f"{prefix}count") == 1


def assert_homes_count_on(nodes: list[Node]) -> None:
    """Every rule is in force, so that increments through all nodes see each other at once."""
    expected = {(0, prefix): (region, "active") for prefix, region in HOMES.items()}

    def check(node: Node) -> None:
        assert {key: (row["region"], row["state"]) for key, row in rules(node).items()} == expected

    for node in nodes:
        retry(lambda node=node: check(node))
    for prefix in HOMES:
        assert [node.ask("INCR", f"{prefix}count") for node in nodes] == list(range(2, 2 + len(nodes)))
