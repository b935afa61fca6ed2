"""Multi-leader clusters whose links a test can cut. Import the fixtures `node` and `regions`."""

import contextlib
import itertools
import re
import socket
import threading

import pytest
from clusters import BRIEF, SlowLink, hang_up, until
from conftest import free_port

from harness.clusters.founding import live_flags, start_together, wait_linked
from harness.clusters.home_rules import set_default

NAMES = ["us", "eu", "ap"]
COUNT = len(NAMES)
READERS = {
    b"list": lambda client, key: client.lrange(key, 0, -1),
    b"string": lambda client, key: client.get(key),
    b"stream": lambda client, key: client.dump(key),
    b"ReJSON-RL": lambda client, key: client.dump(key),
    b"set": lambda client, key: client.smembers(key),
    b"hash": lambda client, key: client.hgetall(key),
    b"zset": lambda client, key: client.zrange(key, 0, -1, withscores=True),
}


def state(node):
    """All keys with their values and deadlines, as this node has them."""
    with contextlib.closing(node.local(**BRIEF)) as client, client.pipeline(transaction=False) as pipe:
        keys = list(client.scan_iter(count=1_000))
        for key in keys:
            pipe.type(key).pexpiretime(key)
        replies = pipe.execute()
        kinds = dict(zip(keys, replies[::2], strict=True))
        deadlines = dict(zip(keys, replies[1::2], strict=True))
        readable = [key for key in kinds if kinds[key] in READERS]
        for key in readable:
            READERS[kinds[key]](pipe, key)
        values = dict(zip(readable, pipe.execute(), strict=True))
    return {key: (values.get(key), deadlines[key]) for key in keys}


class Regions:
    """One node for each region, and the links (`cables`) on which each receives the others' writes."""

    def __init__(self, start, options, count=COUNT, static=False, first=0):
        """The member `first` of a static list starts before the others, so its release sets the feature level."""
        self.ports = [free_port() for _ in NAMES]
        self.cables, self.switches, self.loops = {}, [], []
        for listener, speaker in itertools.permutations(range(len(NAMES)), 2):
            cable = SlowLink(0)
            cable.target = self.ports[speaker]
            self.cables[listener, speaker] = cable
        if not static:
            self.bootstrap(start, options, count)
            return
        order = sorted(range(count), key=lambda at: at != first)
        started = {at: start(**self.options(at), **options) for at in order}
        self.nodes = [started[at] for at in range(count)]

        def links():
            return [row for node in self.nodes for row in node.lag() if row["region"] in NAMES[:count]]

        until(lambda: all(row["state"] == "streaming" for row in links()), "links")

    def bootstrap(self, start, options, count):
        """With live membership a node has one address for all others, so a switch there picks the cable."""
        self.folders = [start.new_folder() for _ in range(count)]
        self.switches = [socket.create_server(("127.0.0.1", free_port())) for _ in range(count)]
        addresses = [f"127.0.0.1:{switch.getsockname()[1]}" for switch in self.switches]
        each = live_flags(NAMES[:count], addresses, options)
        for at, flags in enumerate(each):
            flags.update(folder=self.folders[at], peer=f"127.0.0.1:{self.ports[at]}", peer_announce=addresses[at])
            # A node finds itself among its seeds by connecting to them.
            self.loops.append(SlowLink(0))
            self.loops[at].target = self.ports[at]
            threading.Thread(target=self.switch, args=(at,), daemon=True).start()
        self.nodes = start_together(start, each)
        wait_linked(self.nodes)

    def switch(self, at):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.route, args=(self.switches[at].accept()[0], at), daemon=True).start()

    def route(self, connection, at):
        """The dialer's first bytes contain its node id."""
        with contextlib.suppress(OSError):
            hello = connection.recv(256, socket.MSG_PEEK)
            for dialer, folder in enumerate(self.folders):
                with contextlib.suppress(FileNotFoundError):
                    node_id = re.search(r"^node (\w+)", (folder / "data/node.id").read_text(), re.MULTILINE)[1]
                    if int(node_id, 16).to_bytes(16, "little") in hello:
                        return self.cables.get((dialer, at), self.loops[at]).carry(connection)
        connection.close()

    def options(self, at):
        """A node's flags in the static list."""

        def port(other):
            return self.ports[at] if other == at else self.cables[at, other].port

        regions = ",".join(f"{name}=127.0.0.1:{port(other)}" for other, name in enumerate(NAMES))
        return {"region": NAMES[at], "regions": regions, "peer": f"127.0.0.1:{self.ports[at]}"}

    def make_local(self):
        """Has each region run its own ordered commands, whose writes then merge. Leaderless nodes have no home."""
        absent = [] if self.switches else NAMES[len(self.nodes) :]
        if self.nodes[0].promise()["mode"] == "multi-leader":
            set_default(self.nodes, "LOCAL", *(["WITHOUT", *absent] if absent else []))

    def sever(self, at):
        for pair, cable in self.cables.items():
            if at in pair:
                cable.sever()

    def mend(self):
        for cable in self.cables.values():
            cable.mend()

    def agree(self):
        """Waits until all hold the same, and returns that."""

        def same():
            first, *others = [state(node) for node in self.nodes]
            return [first] if all(other == first for other in others) else None

        try:
            return until(same, "that all regions hold the same")[0]
        except AssertionError as late:
            states = [state(node) for node in self.nodes]
            keys = set().union(*states)
            differ = {key: [one.get(key) for one in states] for key in keys}
            differ = {key: found for key, found in differ.items() if any(one != found[0] for one in found)}
            links = [node.lag() for node in self.nodes]
            raise AssertionError(f"{len(differ)} keys differ: {str(differ)[:2000]}; {links}") from late

    def settle(self):
        """Waits until only keys with conflicting values still have CRDT metadata."""

        def is_settled(node):
            contested = node.one().execute_command("CONFLICT", "LIST", -1)
            return int(node.info()["region_unsettled_keys"]) == len(contested)

        until(lambda: all(map(is_settled, self.nodes)), "that all forget")

    def close(self):
        hang_up(*self.switches)
        for part in (*self.switches, *self.cables.values(), *self.loops):
            part.close()


@pytest.fixture
def regions(node):
    started = []

    def start(count=COUNT, static=False, local=False, **options):
        started.append(Regions(node, options, count, static))
        if local:
            started[-1].make_local()
        return started[-1]

    yield start
    for one in started:
        one.close()
