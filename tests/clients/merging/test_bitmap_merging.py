"""Concurrent writes to different bits of a string all survive (P11)."""

import concurrent.futures
import hashlib

import pytest
from clusters import node
from harness.clusters.regions import regions

__all__ = ["node", "regions"]
pytestmark = pytest.mark.trefoil

# Only the second leaderless cluster accepts writes on both sides of a partition.
MODES = {"regions": {}, "majorities": {"r": 2, "w": 2}, "leaderless": {"r": 1, "w": 1}}
# The bits of each Bloom filter. Only `preallocated` exists before its first element is added.
FILTERS = {"small": 2_048, "large": 400_000, "preallocated": 400_000}
ELEMENTS = 40
SET_BITS = "for _, bit in ipairs(ARGV) do redis.call('SETBIT', KEYS[1], bit, 1) end"


def bits_of(element, size):
    digest = hashlib.sha256(element.encode()).digest()
    return [int.from_bytes(digest[at : at + 4]) % size for at in (0, 4, 8)]


def elements_of(writer):
    return [f"{writer}:{at}" for at in range(ELEMENTS)]


def add(one, writer):
    """Adds a writer's elements to each filter, in the three ways that libraries use."""
    with one.one() as client:
        for at, element in enumerate(elements_of(writer)):
            for key, size in FILTERS.items():
                bits = bits_of(element, size)
                if at % 3 == 0:
                    client.execute_command("BITFIELD", key, *(word for bit in bits for word in ("SET", "u1", bit, 1)))
                elif at % 3 == 1:
                    client.eval(SET_BITS, 1, key, *bits)
                else:
                    for bit in bits:
                        client.setbit(key, bit, 1)


def assert_filters(world, writers):
    for at, one in enumerate(world.nodes):
        # Each marker arrives after its node's earlier writes.
        one.ask("SET", f"marker{at}", len(writers))
    values = world.agree()
    for key, size in FILTERS.items():
        added = {bit for writer in writers for element in elements_of(writer) for bit in bits_of(element, size)}
        value = values[key.encode()][0]
        found = {8 * at + bit for at, byte in enumerate(value) if byte for bit in range(8) if byte & (0x80 >> bit)}
        assert (len(added - found), len(found - added)) == (0, 0), f"lost and invented bits of {key}"


@pytest.mark.parametrize("mode", MODES)
def test_a_bloom_filter_contains_every_added_element(regions, mode):
    world = regions(local=True, **MODES[mode])
    first, second, _ = world.nodes
    first.ask("SETBIT", "preallocated", FILTERS["preallocated"], 0)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(add, world.nodes, "abc"))
    assert_filters(world, "abc")
    if mode == "majorities":
        return

    world.sever(0)
    add(first, "d")
    assert first.ask("SAVE")
    add(first, "e")
    add(second, "f")
    assert first.terminate() == 0
    first.restart()
    world.mend()
    assert_filters(world, "abcdef")
    world.settle()
    assert [one.ask("CONFLICT", "LOG") for one in world.nodes] == [[]] * 3
