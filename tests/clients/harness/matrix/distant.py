"""Job queues with a worker in each of two distant regions, through a move of the default home, a crash and a partition.

The home starts in `eu`, the founder, and moves to `us`, where the producer is.
`worker-0` is in `us`, and `worker-1` in `eu`.
"""

import contextlib
import copy
import dataclasses
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
import redis
from clusters import Node, caught_up, pairs, until
from deployments import Deployment, wait_ready
from ports import free_port

from harness.clusters.founding import wait_linked
from harness.clusters.home_rules import set_default
from harness.clusters.proxies import Proxy, addresses
from harness.clusters.zones import settled

from .cells import Application, Cell, Verdict
from .network import FORWARDING, Link, Network, short_id
from .running import Running
from .scenarios import ROUND_SECONDS, ROUND_UNITS, Group, Result, crash, launched, recover, restart, start_burst, work
from .topologies import BASELINE, Cluster, add_proxy, led_by

ROUND_TRIP = 0.15
# Longer than `repl-timeout` plus `leader-wait`, and than the lock of a BullMQ job.
PARTITION_SECONDS = 20
PROBE = "ordered-probe"


def start_regions(deployment: Deployment, network: Network, entries: Sequence[str]) -> Cluster:
    """`entries` says whether each region's applications use its "leader", a "follower" or a "proxy"."""

    def add(region: str, seed: Node | None = None) -> Node:
        port = free_port()
        flags = {"peer": f"127.0.0.1:{port}", "peer_announce": f"127.0.0.1:{network.relay(port, region)}"}
        flags |= {"join": seed.options["peer_announce"]} if seed else {}
        return deployment.add(mode="multi-leader", region=region, **flags)

    def entry(kind: str, group: list[Node]) -> Node:
        if kind == "proxy":
            return add_proxy(deployment, cluster=addresses(group))
        return group[("leader", "follower").index(kind)]

    eu = [add("eu")]
    us = [add("us", eu[0])]
    wait_linked(us + eu)
    us += [add("us", us[0]) for _ in range(2)]
    eu += [add("eu", eu[0])] if entries[1] == "follower" else []
    caught_up(*us)
    settled(us)
    wait_ready(*us, *eu)
    cluster = led_by(deployment, us[0], [entry(entries[0], us), entry(entries[1], eu)], us)
    for region, group, node in zip(("us", "eu"), (us, eu), cluster.entries, strict=True):
        network.regions |= {short_id(it): region for it in (*group, node)}
    network.round_trip = ROUND_TRIP
    cluster.await_service()
    return cluster


@contextlib.contextmanager
def distant_regions(folder: Path, entries: Sequence[str]) -> Iterator[tuple[Cluster, Network]]:
    deployment = Deployment(folder, {"threads": 2})
    with Network() as network:
        try:
            yield start_regions(deployment, network, entries), network
        finally:
            for node in deployment.nodes:
                node.kill()


def check_delay(client: redis.Redis) -> None:
    """Ordered commands outside the home take the whole round trip. Load cannot make them faster."""
    for _ in range(3):
        begun = time.monotonic()
        client.getset(PROBE, "connected")
        assert time.monotonic() - begun >= ROUND_TRIP, "a forwarded command has bypassed the delay"


def check_cut(remote: redis.Redis, home: redis.Redis) -> None:
    """Call it right after the cut, while the remote node still takes its forwarding link for a working one."""
    with pytest.raises(redis.ResponseError, match="UNKNOWN|key's home"):
        remote.getset(PROBE, "partitioned")
    assert home.get(PROBE) == b"connected", "a forwarded command has crossed the partition"
    assert remote.set("local-probe", "partitioned")


def check_link(network: Network, entry: Node, home: str) -> None:
    until(lambda: pairs(entry.ask("HOME", "DEFAULT"))["region"] == home, "the default home on the entry")
    with entry.one() as client:
        check_delay(client)
    assert network.distant_bytes[Link(home, short_id(entry), FORWARDING)], "the entry has no link of its own"


def launch(running: Running, cluster: Cluster) -> None:
    running.launch_workers(cluster.entries)
    running.launch_producer(cluster.entries[:1])


def work_at_home(running: Running) -> None:
    running.keep_loaded(ROUND_UNITS, ROUND_SECONDS, {"worker-0"})


def partition(group: Group, network: Network, check: Callable[[], None] = lambda: None) -> None:
    """Only from here on may a library lose or repeat the work of the worker that is cut off."""
    for running in group.live:
        allowance = running.cell.application.allowance
        running.cell = dataclasses.replace(running.cell, verdict=Verdict.AS_REDIS, allowance=allowance)
    group.each("Before the partition", start_burst)
    with network.partitioned():
        end = time.monotonic() + PARTITION_SECONDS
        group.submit(ROUND_UNITS)
        check()
        group.each("In the partition", work_at_home)
        time.sleep(max(0, end - time.monotonic()))
    group.each("After the partition", recover)
    group.each("After the partition", work)


def run_faults(entries: Sequence[str], queues: Sequence[Application], folder: Path) -> dict[str, Result]:
    with distant_regions(folder, entries) as (cluster, network):
        us, eu = cluster.entries
        check_link(network, us, "eu")
        with launched([Cell(queue) for queue in queues], cluster, folder, launch) as group:
            group.each("Before the move", work)
            group.each("In the move", start_burst)
            set_default(cluster.entries, "us")
            group.each("After the move", work)

            crash(group, cluster)
            group.each("After the crash", work)
            restart([cluster.victim])
            check_link(network, eu, "us")

            with eu.one() as remote, us.one() as home:
                check_delay(remote)
                partition(group, network, lambda: check_cut(remote, home))
        # A job that a library has put back is a new element, so the allowances do not apply here.
        for node in cluster.deployment.nodes:
            assert isinstance(node, Proxy) or node.info()["region_duplicate_pops"] == 0, "both regions popped a job"
    return group.results


def run_baseline(queues: Sequence[Application], folder: Path) -> dict[str, Result]:
    """The same delay and partition, between `worker-1` and one Valkey server."""
    with Network() as network, BASELINE.started(folder) as cluster:
        network.round_trip = ROUND_TRIP
        cluster.entries[1] = remote = copy.copy(cluster.victim)
        remote.port = network.relay(remote.port, "us")
        with launched([Cell(queue) for queue in queues], cluster, folder, launch) as group:
            group.each("Before the partition", work)
            partition(group, network)
    return group.results
