"""Writes that race on one cluster, or that regions make during a partition and then merge."""

import json
import shlex
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import until

DEADLINE_MS = 4_102_444_800_000


def race(clients, command):
    start = threading.Barrier(len(clients))

    def run(client):
        start.wait()
        return command(client)

    with ThreadPoolExecutor(len(clients)) as pool:
        return list(pool.map(run, clients))


def run_on_key(one, key, lines):
    with one.one(protocol=2) as client:
        for line in filter(None, lines.format(key).split("; ")):
            client.connection.send_command(*shlex.split(line))
            client.connection.read_response()


def race_in_regions(world, cases):
    """Runs the cases in two regions that cannot reach each other."""
    for key, (before, *_) in cases.items():
        run_on_key(world.nodes[0], key, before)
    world.agree()
    world.sever(0)
    for one in world.nodes[:2]:
        for key, (_, during, *_) in cases.items():
            run_on_key(one, key, during)
        one.ask("INCR", "raced")
    world.mend()
    until(lambda: all(one.ask("GET", "raced") == b"2" for one in world.nodes), "the merges")


def run_lines(one, lines):
    with one.one() as client:
        for line in lines:
            client.execute_command(*line.split())


def concurrently(world, before, first, second):
    """Runs `first` in us and then `second` in eu during a partition, and waits for the merge."""
    run_lines(world.nodes[2], before)
    world.agree()
    world.sever(0)
    for at, lines in enumerate([first, second]):
        # Equal states can hide a losing write that is still in flight. The marker arrives after it.
        run_lines(world.nodes[at], [*lines, f"INCR marker{at}"])
        # Timestamps have a resolution of one millisecond.
        time.sleep(0.005)
    world.mend()
    world.agree()


def shown(world, key, *path):
    """What JSON.GET returns on all nodes."""
    (text,) = {one.ask("JSON.GET", key, *path) for one in world.nodes}
    return text and text.decode()


def move_to_the_middle(one, count):
    """Moves the second and the fourth of five items in turn, in the keys `array` and `list`. Returns the items."""
    items = json.loads(one.ask("JSON.GET", "array"))
    with one.one() as client:
        pipeline = client.pipeline(transaction=False)
        for index in [1, 3] * (count // 2):
            item = items.pop(index)
            pipeline.execute_command("JSON.ARRPOP", "array", "$", index)
            pipeline.execute_command("JSON.ARRINSERT", "array", "$", 2, item)
            pipeline.lrem("list", 1, item).linsert("list", "BEFORE", items[2], item)
            items.insert(2, item)
        pipeline.execute()
    return items


def check_items(world, items):
    world.agree()
    assert json.loads(shown(world, "array")) == items
    assert all([int(item) for item in one.ask("LRANGE", "list", 0, -1)] == items for one in world.nodes)


def run_pairs(one, lines):
    """Runs pairs of a command and its key."""
    with one.one() as client, client.pipeline(transaction=False) as pipe:
        for line, key in lines:
            pipe.execute_command(*line.format(key).split())
        return pipe.execute()


def merged(world):
    """Ends the partition, and returns each key's value and deadline."""
    world.mend()
    for at, one in enumerate(world.nodes):
        run_pairs(one, [("SET {} 1", f"marker{at}")])
    return {key.decode(): value for key, value in world.agree().items()}
