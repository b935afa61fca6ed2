"""Leaderless clusters, their primaries and their links. Import the fixtures `node` and `replicas`."""

import itertools

import pytest
from clusters import SlowLink, pairs, until
from conftest import free_port

from harness.clusters.founding import live_flags, start_together, static_flags, wait_linked


class Replicas:
    """Leaderless nodes that all replicate from each other."""

    def __init__(self, start, count, options, names=None, static=False):
        peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        each = (static_flags if static else live_flags)(names or [f"n{at}" for at in range(count)], peers, options)
        self.start = start
        self.registers = []
        self.nodes = start_together(start, [{**flags, "peer": peer} for flags, peer in zip(each, peers, strict=True)])
        wait_linked(self.nodes)

    def clients(self, **arguments):
        return [node.one(decode_responses=True, **arguments) for node in self.nodes]

    def await_requests(self):
        """Waits for the requests that `plague` has in flight, so that none of them also meets the next fault."""
        before = {register: register.done for register in self.registers}
        until(lambda: all(register.done > done for register, done in before.items()), "the end of open requests")


@pytest.fixture
def replicas(node):
    return lambda count=3, static=False, **options: Replicas(node, count, {"r": 2, "w": 2, **options}, static=static)


def are_same(nodes):
    """Whether all replicas of each key hold the same."""
    return all(pairs(row)["state"] == "same" for node in nodes for row in node.ask("REPLICATION", "VERIFY"))


def heard(nodes, but=()):
    """Waits until all links stream, except those from the nodes named in `but`."""

    def rows():
        return [row for node in nodes for row in node.lag() if row["region"] not in but]

    until(lambda: all(row["state"] == "streaming" for row in rows()), "links")


def announce(world, name):
    """Adds a node to the static list of each member, with a rolling restart. Returns the new node's options."""
    peer = f"127.0.0.1:{free_port()}"
    names = f"{world.nodes[0].options['regions']},{name}={peer}"
    for node in world.nodes:
        assert node.terminate() == 0
        node.options["regions"] = names
        node.start()
        heard(world.nodes, [name])
        world.await_requests()
    return {**world.nodes[0].options, "region": name, "peer": peer, "region_joins": "yes"}


def primary_of(nodes):
    def only():
        primaries = [it for it in nodes if it.info()["primary_shards"]]
        return len(primaries) == 1 and primaries[0]

    return until(only, "one primary")


def linked_nodes(node, request, quorum, **options):
    """Three nodes, and the link for each ordered pair of them."""
    ports = [free_port() for _ in range(3)]
    links = {pair: SlowLink(0) for pair in itertools.permutations(range(3), 2)}
    for (_, to), link in links.items():
        link.target = ports[to]
        request.addfinalizer(link.close)
    nodes = []
    for at, port in enumerate(ports):
        members = ",".join(f"n{to}=127.0.0.1:{port if to == at else links[at, to].port}" for to in range(3))
        nodes.append(node(region=f"n{at}", regions=members, peer=f"127.0.0.1:{port}", r=quorum, w=quorum, **options))
    until(lambda: all(row["state"] == "streaming" for it in nodes for row in it.lag()), "links")
    return nodes, links


def start_members(fleet, stack, count, **options):
    """Regions or leaderless nodes, and the link for each ordered pair of them."""
    ports = [free_port() for _ in range(count)]
    links = {pair: SlowLink(0) for pair in itertools.permutations(range(count), 2)}
    for (_, to), link in links.items():
        link.target = ports[to]
        stack.callback(link.close)
    nodes = []
    for at, port in enumerate(ports):
        members = ",".join(f"n{to}=127.0.0.1:{port if to == at else links[at, to].port}" for to in range(count))
        nodes.append(fleet.start(region=f"n{at}", regions=members, peer=f"127.0.0.1:{port}", **options))
    wait_linked(nodes)
    return nodes, links


def await_ordering(nodes, value):
    until(lambda: all(it.promise()["ordered-writes"] == value for it in nodes), f"ordered-writes {value}")
