"""Rules wait for the feature level, and an older proxy never runs a homed key in the wrong region."""

import contextlib

from clusters import node, until  # noqa: F401
from harness.clients.raw_client import Client
from harness.clusters.home_rules import set_home
from harness.clusters.levels import level
from harness.clusters.proxies import Proxy, addresses
from harness.clusters.regions import NAMES, Regions
from releases import (  # noqa: F401
    new,
    old,
    old_level,
    start,  # noqa: F401
)
from upgrades import using


def test_rules_need_the_new_release_on_all_nodes(node, start, old, new):  # noqa: F811
    def start_member(**options):
        with using(old) if options["region"] == NAMES[-1] else contextlib.nullcontext():
            return node(**options)

    with contextlib.closing(Regions(start_member, {}, static=True, first=2)) as world:
        first, _, last = world.nodes
        until(lambda: level(first) == old_level(), "the older level")
        with Client(first) as client:
            assert ("feature level 4" in client(f"HOME SET far: {NAMES[-1]}")) == (old_level() < 4)
        assert last.terminate() == 0
        last.restart()
        set_home(world.nodes, "far:", NAMES[-1])
        set_home(world.nodes, "near:", NAMES[0])
        # Proxies need level 3.
        for release, reply in [(new, ":1"), (old, ":2" if old_level() >= 4 else "-MASTERDOWN")][: old_level() - 1]:
            with Client(start(release, Proxy, cluster=addresses([first]))) as client:
                assert client("SET plain 1", "SET near:n 1") == "+OK|+OK"
                assert client("INCR far:n").startswith(reply)
        assert first.ask("GET", "far:n") == (b"2" if old_level() >= 4 else b"1")
