"""Concurrent edits of JSON documents in multi-leader and leaderless modes (P21)."""

import json

import pytest
import redis
from clusters import (
    node,  # noqa: F401
    pairs,
    until,
)
from harness.clients.messages import events_until_marker, listening
from harness.clusters.regions import regions  # noqa: F401
from harness.manual.tables import rows as rows_of_regions
from harness.workloads.concurrent_writes import check_items, concurrently, move_to_the_middle, run_lines, shown

pytestmark = pytest.mark.trefoil

START = '{"n":1,"s":"a","list":[1,2],"map":{"x":1}}'


@pytest.fixture(params=[{}, {"r": 1, "w": 1}], ids=["multi-leader", "leaderless"])
def world(request, regions):
    return regions(local=True, **request.param)


def hidden(world, key):
    """The paths and values in the conflict logs of all nodes."""
    rows = [pairs(row) for one in world.nodes for row in one.ask("CONFLICT", "LOG", -1)]
    return {(row["name"], row["lost"], row["lost-region"]) for row in rows if row["key"] == key}


def siblings(one, key):
    return [(row["name"], row["value"], row["region"]) for row in map(pairs, one.ask("CONFLICT", "SIBLINGS", key))]


def test_the_table_of_concurrent_writes(world):
    """test_regions.py runs the rows one by one, in multi-leader mode only."""
    rows = [row for row in rows_of_regions() if row[0].startswith("JSON.")]
    assert len(rows) > 10
    columns = [[f"{row[column]} ".replace(" j ", f" j{at} ") for at, row in enumerate(rows)] for column in range(4)]
    concurrently(world, *columns[:3])
    assert [str(shown(world, *read.split()[1:])) for read in columns[3]] == [row[4] for row in rows]


def test_create_if_missing_and_then_edit(world):
    def visit(name):
        create = ['JSON.SET page $ {"views":0} NX', "JSON.SET page $.visitors [] NX"]
        return [*create, f'JSON.ARRAPPEND page $.visitors "{name}"', f"JSON.NUMINCRBY page $.views 0.{len(name)}"]

    concurrently(world, [], visit("a"), visit("bb"))
    assert shown(world, "page") == '{"views":0.3,"visitors":["a","bb"]}'
    assert not hidden(world, "page") and not siblings(world.nodes[0], "page")


def test_concurrently_created_objects_merge(world):
    def writes(member, equal, item):
        return [
            *(f'JSON.MERGE {key} $ {{"prefs":{member}}}' for key in ("absent", "scalar", "missing")),
            f"JSON.MERGE path $.prefs {member}",
            f'JSON.MERGE same $ {{"prefs":{{"n":{item}}}}}',
            f"JSON.SET ordered $ {equal} NX",
            f"JSON.ARRAPPEND ordered $.list {item}",
        ]

    first = writes('{"ui":{"lang":"en"}}', '{"list":[],"map":{"a":1,"b":2}}', 1)
    second = writes('{"ui":{"tz":"utc"}}', '{"map":{"b":2,"a":1},"list":[]}', 2)
    concurrently(world, ["JSON.SET absent $ {}", "JSON.SET path $ {}", 'JSON.SET scalar $ {"prefs":0}'], first, second)
    expected = dict.fromkeys(["absent", "scalar", "missing", "path"], '{"prefs":{"ui":{"lang":"en","tz":"utc"}}}')
    expected["ordered"] = '{"map":{"b":2,"a":1},"list":[1,2]}'
    for key, value in expected.items():
        assert (shown(world, key), hidden(world, key), siblings(world.nodes[0], key)) == (value, set(), []), key
    assert siblings(world.nodes[0], "same") == [("$.prefs.n", "1", "us"), ("$.prefs.n", "2", "eu")]


def test_moves_do_not_grow_an_array_or_a_list(world):
    run_lines(world.nodes[0], ["JSON.SET array $ [0,1,2,3,4]", "RPUSH list 0 1 2 3 4"])
    for one in world.nodes:
        check_items(world, move_to_the_middle(one, 200))
    world.settle()
    sizes = [one.ask("MEMORY", "USAGE", key) for one in world.nodes for key in ("array", "list")]
    assert max(sizes) < 2_500, sizes


# For each key: a write in us, a later one in eu, the change to START, and the hidden edit.
CASES = {
    "sibling": ("JSON.SET @ $.map.x 2", "JSON.SET @ $.map.x 3", ('"x":1', '"x":3'), ("$.map.x", "2", "us")),
    "replaced": ("JSON.SET @ $.map {}", "JSON.SET @ $.map.y [2]", ('{"x":1}', "{}"), ("$.map.y", "[2]", "eu")),
    "appended": ("JSON.ARRAPPEND @ $.list 3", "JSON.SET @ $.list 0", ("[1,2]", "0"), ("$.list[+]", "3", "us")),
    "item": ("JSON.SET @ $.list[1] 5", "JSON.SET @ $ []", (START, "[]"), ("$.list[1]", "5", "us")),
    "number": ("JSON.NUMINCRBY @ $.n 4", "JSON.DEL @ $.n", ('"n":1,', ""), ("$.n", "4", "us")),
    "suffix": ('JSON.STRAPPEND @ $.s "b"', "JSON.SET @ $.s null", ('"a"', "null"), ("$.s", '"b"', "us")),
    "deleted": ("DEL @", 'JSON.SET @ $["a.b"] 1', (START, ""), ('$["a.b"]', "1", "eu")),
}


def test_hidden_edits_are_logged_and_survive_a_restart(world):
    def check():
        for key, (_, _, change, entry) in CASES.items():
            assert (shown(world, key) or "", hidden(world, key)) == (START.replace(*change), {entry}), key

    first, second = ([case[at].replace("@", key) for key, case in CASES.items()] for at in (0, 1))
    concurrently(world, [f"JSON.SET {key} $ {START}" for key in CASES], first, second)
    check()
    # One node reads its log of conflicts from a snapshot, and the others rebuild it from their WAL.
    logs = [one.ask("CONFLICT", "LOG", -1) for one in world.nodes]
    assert world.nodes[0].ask("SAVE")
    for one in world.nodes:
        assert one.terminate() == 0
        one.start()
    world.agree()
    assert [one.ask("CONFLICT", "LOG", -1) for one in world.nodes] == logs
    check()
    # Writing the old container again does not bring a hidden edit back.
    run_lines(world.nodes[1], ['JSON.SET replaced $.map {"x":1}', f"JSON.SET deleted $ {START}"])
    world.agree()
    assert shown(world, "replaced") == shown(world, "deleted") == START


def test_siblings_and_handlers(world):
    us, eu, ap = world.nodes
    concurrently(world, [f"JSON.SET j $ {START}"], ['JSON.SET j $.list ["a"]'], ['JSON.SET j $.list ["b"]'])
    for one in world.nodes:
        assert siblings(one, "j") == [("$.list", '["a"]', "us"), ("$.list", '["b"]', "eu")]
        assert one.ask("CONFLICT", "LIST") == [[0, b"j"]]

    def install(source, expected):
        assert eu.ask("CONFLICT", "HANDLER", "SET", "default", "handler", source) == b"OK"
        until(lambda: all(json.loads(one.ask("JSON.GET", "j", ".list")) == expected for one in world.nodes), source)

    union = """local all = {key, field}
        for _, sibling in ipairs(siblings) do all[#all + 1] = sibling.value:sub(3, -3) end
        return '["' .. table.concat(all, '", "') .. '"]'"""
    install(union, ["j", "$.list", "a", "b"])
    install("return 'not JSON'", ["b"])
    install("return siblings[1].value", ["a"])
    assert ap.ask("JSON.SET", "j", "$.list", "[]") == b"OK"
    until(lambda: not any(siblings(one, "j") for one in world.nodes), "the end of the conflict")
    assert shown(world, "j") == START.replace("[1,2]", "[]")
    assert us.ask("CONFLICT", "LIST") == []


def test_resolving_in_favor_of_a_hidden_sibling_brings_back_its_edits(world):
    first = ["JSON.SET j $.map []", "JSON.ARRAPPEND j $.map 1", "JSON.SET whole $ 1"]
    concurrently(world, [f"JSON.SET j $ {START}"], first, ["JSON.SET j $.map 7", "JSON.SET whole $ 2"])
    ap = world.nodes[2]
    for words in (["$.map", "not JSON"], ["$.missing", "[]"], ["[]"]):
        with pytest.raises(redis.ResponseError):
            ap.ask("CONFLICT", "RESOLVE", "j", *words)
    assert shown(world, "j", ".map") == "7"
    run_lines(ap, ["CONFLICT RESOLVE j $.map []", "CONFLICT RESOLVE whole [3]"])
    until(lambda: not any(one.ask("CONFLICT", "LIST") for one in world.nodes), "the end of the conflicts")
    assert (shown(world, "j"), shown(world, "whole")) == (START.replace('{"x":1}', "[1]"), "[3]")


def test_merged_edits_raise_events(world):
    us, eu, _ = world.nodes
    run_lines(us, [f"JSON.SET j $ {START}"])
    world.agree()
    edits = ["JSON.ARRAPPEND j $.list 3", "JSON.DEL j $.map", "JSON.NUMINCRBY j $.n 1", 'JSON.STRAPPEND j $.s "b"']
    with listening(eu, "d") as listener:
        run_lines(us, edits)
        events = [event for key, event in events_until_marker(listener, us.one()) if key == "j"]
    assert events == ["json.arrappend", "json.del", "json.numincrby", "json.strappend"]
