"""Three distant regions whose default home a majority elects, and clients that draw ids and locks in each."""

import collections
import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import redis
from clusters import Node, caught_up, pairs, until
from deployments import Deployment, wait_ready
from ports import free_port

from harness.clusters.founding import wait_linked
from harness.clusters.live_members import trefoil
from harness.clusters.zones import settled
from harness.processes.faults import power_failure_after

from .network import Network, short_id
from .scenarios import restart

NAMES = ("us", "eu", "ap")
PREFERRED = "us"
ROUND_TRIPS = {frozenset(("us", "eu")): 0.08, frozenset(("us", "ap")): 0.13, frozenset(("eu", "ap")): 0.18}
# Each client draws this many ids in each phase.
PHASE_IDS = 5


@dataclass
class Regions:
    network: Network
    groups: dict[str, list[Node]]

    def entry(self, region: str) -> Node:
        """The node that the region's clients use, which at first is a follower if the region has any."""
        return self.groups[region][-1]

    def elected(self, region: str) -> str:
        return str(pairs(self.entry(region).ask("HOME", "DEFAULT")).get("elected", ""))

    def await_home(self, home: str, regions: tuple[str, ...] = NAMES) -> None:
        until(lambda: all(self.elected(region) == home for region in regions), f"the election of {home}", 90)

    def command(self, *words: str, via: str) -> None:
        trefoil(*words, "-p", self.entry(via).port)

    @contextlib.contextmanager
    def powered_off(self, region: str) -> Iterator[None]:
        """No peer is told, and the region's last writes never reach its disks."""
        nodes = self.groups[region]
        with self.network.partitioned(region):
            with contextlib.ExitStack() as unsynced:
                for node in nodes:
                    unsynced.enter_context(power_failure_after(node))
                time.sleep(0.5)
            yield
        restart(nodes)

    @contextlib.contextmanager
    def cut_off(self, region: str) -> Iterator[None]:
        with self.network.partitioned(region):
            yield

    @contextlib.contextmanager
    def evacuated(self, region: str) -> Iterator[None]:
        self.command("region", "evacuate", region, via=region)
        yield
        self.command("region", "resume", region, via=region)


@contextlib.contextmanager
def three_regions(folder: Path, size: int, **options: object) -> Iterator[Regions]:
    deployment = Deployment(folder, {"threads": 1, **options})
    with Network() as network:

        def add(region: str, seed: Node | None) -> Node:
            port = free_port()
            flags = {"peer": f"127.0.0.1:{port}", "peer_announce": f"127.0.0.1:{network.relay(port, region)}"}
            flags |= {"join": seed.options["peer_announce"]} if seed else {}
            node = deployment.add(mode="multi-leader", region=region, **flags)
            network.regions[short_id(node)] = region
            return node

        try:
            groups = {name: [add(name, deployment.nodes[0] if deployment.nodes else None)] for name in NAMES}
            wait_linked(deployment.nodes)
            for name, group in groups.items() if size > 1 else ():
                group += [add(name, group[0]) for _ in range(size - 1)]
                caught_up(*group)
                settled(group)
            wait_ready(*deployment.nodes)
            network.round_trips = dict(ROUND_TRIPS)
            regions = Regions(network, groups)
            until(lambda: [regions.entry("eu").ask("HOME", "DEFAULT", PREFERRED, "MAJORITY")], "the rule")
            regions.await_home(PREFERRED)
            yield regions
        finally:
            for node in deployment.nodes:
                node.kill()


@dataclass
class Draws:
    """What one region's client has been told."""

    ids: list[int] = field(default_factory=list)
    locks: list[int] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    # When each id arrived.
    times: list[float] = field(default_factory=list)


class Clients:
    """A client in each region draws ids, and races the others for one lock after another."""

    def __init__(self, regions: Regions) -> None:
        self.regions = regions
        self.draws = {name: Draws() for name in NAMES}
        self.next_lock = 0
        self.stop = threading.Event()

    def run(self, region: str) -> None:
        draws = self.draws[region]
        with self.regions.entry(region).one() as client:
            while not self.stop.is_set():
                try:
                    draws.ids.append(client.incr("order-id"))
                    draws.times.append(time.monotonic())
                    lock = self.next_lock
                    if client.set(f"lock:{lock}", region, nx=True):
                        draws.locks.append(lock)
                    self.next_lock = max(self.next_lock, lock + 1)
                except redis.RedisError as error:
                    draws.errors.append(str(error))
                    self.stop.wait(0.05)

    def await_ids(self, regions: tuple[str, ...] = NAMES) -> None:
        goals = {name: len(self.draws[name].ids) + PHASE_IDS for name in regions}
        until(lambda: all(len(self.draws[name].ids) >= goal for name, goal in goals.items()), f"ids in {regions}", 90)

    def longest_pause(self, regions: tuple[str, ...], since: float) -> float:
        gaps = (itertools.pairwise(self.draws[name].times) for name in regions)
        return max(after - before for before, after in itertools.chain(*gaps) if after >= since)

    def errors(self) -> list[str]:
        return [error for draws in self.draws.values() for error in draws.errors]

    def check(self) -> None:
        """No id or lock was given twice, and every region has all that were acknowledged."""
        ids = [number for draws in self.draws.values() for number in draws.ids]
        assert [number for number, count in collections.Counter(ids).items() if count > 1] == []
        for draws in self.draws.values():
            assert draws.ids == sorted(draws.ids)
        holders = {f"lock:{lock}": name.encode() for name, draws in self.draws.items() for lock in draws.locks}
        assert len(holders) == sum(len(draws.locks) for draws in self.draws.values()), "a lock was granted twice"
        for name in NAMES:
            with self.regions.entry(name).one() as client:
                assert max(ids) < client.incr("order-id") <= len(ids) + len(self.errors()) + len(NAMES)
                assert dict(zip(holders, client.mget(list(holders)), strict=True)) == holders


@contextlib.contextmanager
def drawing(regions: Regions) -> Iterator[Clients]:
    clients = Clients(regions)
    with ThreadPoolExecutor(len(NAMES)) as pool:
        runs = [pool.submit(clients.run, name) for name in NAMES]
        try:
            clients.await_ids()
            yield clients
        finally:
            clients.stop.set()
        for run in runs:
            run.result()
    clients.check()
