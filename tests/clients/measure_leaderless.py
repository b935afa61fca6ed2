"""What upkeep costs where no node leads: a node that comes, one that was away, keys that are deleted.

    SERVER_UNDER_TEST=target/dist/trefoil python tests/clients/measure_leaderless.py join --keys 500000

`join`: a sixth node comes to five under load; p99 before and meanwhile, and how much moves. `repair`: a replica misses 1% of the keys; bytes over
all links to mend that, and at rest. `deletes`: memory before keys are there, and after they are gone. Ends with 0 if nothing was lost.
"""

import argparse
import contextlib
import functools
import json
import pathlib
import re
import signal
import subprocess
import tempfile
import time

import conftest
from clusters import Node, until
from conftest import binary
from harness.clusters.leaderless import Replicas, announce, are_same

KEY_LEN, VALUE_LEN = 16, 64
PATIENCE_SECONDS = 600
# Within this all have told each other how they stand.
SETTLE_SECONDS = 3


def load(node, keys, *words):
    words = [binary(), "bench", "--json", f"--port={node.port}", f"--keys={keys}", f"--value-size={VALUE_LEN}", *words]
    return subprocess.Popen(words, stdout=subprocess.PIPE)


def report(running):
    told = json.loads(running.communicate()[0])
    assert not told["errors_total"], told["errors"]
    return told


def each_key(node, keys, command):
    report(load(node, keys, f"--command={command}", "--distribution=sequential", f"--requests={keys}", "--pipeline=16"))


@functools.cache
def watcher(node):
    """One client for all that a node is asked: to make one takes longer than a request may."""
    return node.one()


def keys_on(node):
    return watcher(node).info("keyspace").get("db0", {}).get("keys", 0)


def join(start, asked):
    pace = {"move_bandwidth": asked.move_bandwidth} if asked.move_bandwidth else {}
    world = Replicas(start, 5, {"n": 3, "r": 2, "w": 2, **pace}, static=True)
    first = world.nodes[0]
    with contextlib.closing(first.one()) as client:
        for at in range(0, asked.keys, 2_000):
            client.mset({f"key:{key:012}": "v" * VALUE_LEN for key in range(at, min(at + 2_000, asked.keys))})
    shape = ["--ratio=1:1", "--expect-hits", f"--connections={asked.clients}", *([f"--rate={asked.rate}"] if asked.rate else [])]
    steady = lambda: report(load(first, asked.keys, *shape, f"--warmup={SETTLE_SECONDS}", "--seconds=6"))
    before = steady()
    sixth = announce(world, "n5")
    assert sum(map(keys_on, world.nodes)) == 3 * asked.keys
    named = steady()
    running, began = load(first, asked.keys, *shape, f"--seconds={PATIENCE_SECONDS}"), time.monotonic()
    try:
        world.nodes.append(start(**sixth))
        # Asking is load, too: seldom, and only the one that comes until it has its share.
        while watcher(world.nodes[5]).info("replication")["shards"] < 16 or sum(map(keys_on, world.nodes)) > 3 * asked.keys:
            assert running.poll() is None, "the load has ended before the move"
            time.sleep(0.5)
    finally:
        running.send_signal(signal.SIGINT)
    meanwhile, took = report(running), time.monotonic() - began
    for name, told in (("five nodes", before), ("it is named", named), ("it comes", meanwhile), ("six nodes", steady())):
        p99 = told["latency_us"]["p99"]
        print(f"{name:12} {told['requests_per_second']:6.0f} requests/s, p99 {p99 / 1e3:.2f} ms: {p99 / before['latency_us']['p99']:.2f}x")
    print(f"{keys_on(world.nodes[5]) / (3 * asked.keys):.1%} of all copies moved in {took:.1f} s")
    assert first.ask("DBSIZE") == asked.keys
    until(lambda: are_same(world.nodes), "replicas that hold the same", PATIENCE_SECONDS)


def traffic(nodes):
    """Bytes that each connection between these nodes has carried, as the kernel counts them."""
    ports = " or ".join(f"dport = :{node.options['peer'].rpartition(':')[2]}" for node in nodes)
    rows = subprocess.check_output(["ss", "-tinHO", "state", "established", ports], text=True).splitlines()
    return {tuple(row.split()[2:4]): sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", row))) for row in rows}


def carried(nodes, is_done, begin=lambda: None):
    """Bytes over all links until something is done. It looks often, for links may end."""
    before, last = traffic(nodes), {}
    begin()
    until(lambda: last.update(traffic(nodes)) or is_done(), seconds=PATIENCE_SECONDS)
    return sum(count - before.get(link, 0) for link, count in (last | traffic(nodes)).items())


def repair(start, asked):
    nodes = Replicas(start, 3, {"r": 2, "w": 2}).nodes
    each_key(nodes[0], asked.keys, "set")
    until(lambda: all(keys_on(node) == asked.keys for node in nodes), "all keys everywhere", PATIENCE_SECONDS)
    time.sleep(SETTLE_SECONDS)
    end = time.monotonic() + 5
    print(f"at rest with {asked.keys} keys: {carried(nodes, lambda: time.monotonic() > end) / 5:.0f} bytes/s over all links")
    nodes[2].kill()
    missed = asked.keys // 100
    each_key(nodes[0], missed, "set")
    # Records come in their order.
    assert watcher(nodes[0]).set("last", "")
    sent = carried(nodes, lambda: keys_on(nodes[2]) > asked.keys, nodes[2].start)
    print(f"{missed} keys were missed: {sent} bytes, {sent / (missed * (KEY_LEN + VALUE_LEN)):.2f}x their keys and values", flush=True)
    until(lambda: are_same(nodes[2:]), "replicas that hold the same", PATIENCE_SECONDS)


def deletes(start, asked):
    nodes = Replicas(start, 3, {"r": 2, "w": 2}).nodes

    def show(when):
        memory = [node.info("memory") for node in nodes]
        used, resident = ([round(one[name] / 1e6, 1) for one in memory] for name in ("used_memory", "used_memory_rss"))
        print(f"{when:24} MB used {used}, resident {resident}")

    show("before")
    each_key(nodes[0], asked.keys, "set")
    show(f"with {keys_on(nodes[0])} keys")
    each_key(nodes[0], asked.keys, "del")
    for seconds in (10, 20, 30):
        time.sleep(10)
        show(f"{seconds} s after the deletes")
    assert not any(map(keys_on, nodes))


def main():
    measures = {measure.__name__: measure for measure in (join, repair, deletes)}
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("what", choices=measures)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--clients", type=int, default=20, help="join: connections of the load")
    parser.add_argument("--rate", type=int, help="join: requests a second, instead of as many as are answered")
    parser.add_argument("--move-bandwidth", help="join: the parameter of that name")
    asked = parser.parse_args()
    # A node that comes back replays all of its log.
    conftest.READY_SECONDS = PATIENCE_SECONDS
    with contextlib.ExitStack() as stack:

        def start(**options):
            folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
            node = Node(folder, {"threads": 1, "snapshot": "off", **options})
            stack.callback(node.kill)
            return node

        measures[asked.what](start, asked)


if __name__ == "__main__":
    main()
