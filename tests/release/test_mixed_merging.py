"""Members of both releases converge after races with deadlines and pops."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import node, pairs, until  # noqa: F401
from harness.clusters.levels import OLD, level, reach_new_level
from harness.clusters.regions import NAMES, Regions
from harness.workloads.concurrent_writes import (
    DEADLINE_MS,
    check_items,
    concurrently,
    merged,
    move_to_the_middle,
    run_pairs,
    shown,
)
from releases import new, old  # noqa: F401
from upgrades import using


def race(world, name, remover, writer):
    """Partitions the members, races a delete against an increment and pops one job twice. Returns the counter's key."""
    counter, queue = f"{name}:counter", f"{name}:queue"
    run_pairs(world.nodes[0], [(f"SET {{}} 5 PXAT {DEADLINE_MS}", counter), ("RPUSH {} a b", queue)])
    world.agree()
    world.sever(remover)
    assert run_pairs(world.nodes[remover], [("DEL {}", counter), ("LPOP {}", queue)]) == [1, b"a"]
    assert run_pairs(world.nodes[writer], [("INCR {}", counter), ("LPOP {}", queue)]) == [6, b"a"]
    return counter


def assert_one_default_home(nodes):
    """Regions of both releases choose the same home without being told, so racing increments get distinct numbers."""
    assert [pairs(until(lambda one=one: one.ask("HOME", "DEFAULT")))["region"] for one in nodes] == NAMES[:1] * 3
    with ThreadPoolExecutor(len(nodes)) as pool:
        counts = pool.map(lambda one: [one.ask("INCR", "ids") for _ in range(20)], nodes)
        assert sorted(itertools.chain(*counts)) == list(range(1, 61))


@pytest.mark.parametrize("quorums", [{}, {"r": 1, "w": 1}], ids=["regions", "leaderless"])
def test_races_converge_before_and_after_the_level_rises(node, old, quorums):  # noqa: F811
    def start_member(**options):
        with using(old) if options["region"] == NAMES[-1] else contextlib.nullcontext():
            return node(**options)

    with contextlib.closing(Regions(start_member, quorums, static=True, first=2)) as world:
        until(lambda: all(level(one) == OLD for one in world.nodes), "the older level")
        assert_one_default_home(world.nodes)
        world.make_local()
        for remover, writer in itertools.permutations([0, 2]):
            counter = race(world, f"mixed{remover}", remover, writer)
            assert merged(world)[counter][0] == b"1"

        # Both writes precede the new level, and are merged while it rises.
        counter = race(world, "upgrading", 2, 0)
        assert world.nodes[2].terminate() == 0
        world.nodes[2].restart()
        assert merged(world)[counter][0] == b"1"

        reach_new_level(world.nodes)
        counter = race(world, "upgraded", 0, 2)
        assert merged(world)[counter] == (b"1", DEADLINE_MS)
        world.settle()
        merged(world)


@pytest.mark.parametrize("quorums", [{}, {"r": 1, "w": 1}], ids=["regions", "leaderless"])
def test_json_and_positions_of_both_releases_merge(node, old, new, quorums):  # noqa: F811
    def start_member(**options):
        with using(old if options["region"] == NAMES[0] else new):
            return node(**options)

    with contextlib.closing(Regions(start_member, quorums, static=True)) as world:
        until(lambda: all(level(one) == OLD for one in world.nodes), "the older level")
        world.make_local()
        # The padding makes it a long command.
        edits = [f'JSON.MERGE j $ {{"list":[],"a":"{"x" * 2_000_000}"}}', "JSON.ARRAPPEND j $.list 1"]
        concurrently(world, ["JSON.SET array $ [0,1,2,3,4]", "RPUSH list 0 1 2 3 4"], edits, edits)
        assert shown(world, "j", ".list") == "[1,1]"
        for at in [1, 0, 2, 0]:
            check_items(world, move_to_the_middle(world.nodes[at], 40))

        assert world.nodes[0].terminate() == 0
        world.nodes[0].restart()
        reach_new_level(world.nodes)
        concurrently(world, [], edits[1:], edits[1:])
        assert shown(world, "j", ".list") == "[1,1,1,1]"
        check_items(world, move_to_the_middle(world.nodes[0], 40))
