"""A table of half-broken links, disks and hosts: each fault hits each kind of node, under the default timeouts.

In each cell every client gets true answers while the fault lasts, the clients of the sound nodes resume if those
are a majority, and `trefoil status` names the cause.

Each node runs in a network namespace of its own, behind a router. Clients on all nodes count, read, and push and pop
jobs. A command counts as hung after 45 s. Only a pop that is in doubt on a node that is cut off may wait for the
fault to end.
"""

import contextlib
import pathlib
import sys
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from clusters import pairs, until
from harness.clusters.founding import live_flags, start_together
from harness.half_failures.clients import Client, NewWorker, Reader, Worker, Writer, check_jobs
from harness.half_failures.hosts import CLIENT_PORT, Host, peer_address_of, start_router
from harness.processes.faults import disk_fault, library, preloaded
from harness.processes.namespaces import run_isolated

__all__ = ["library", "preloaded"]

pytestmark = pytest.mark.trefoil

FAULTS: dict[str, Callable[[Host], contextlib.AbstractContextManager]] = {
    "silent": Host.silent_connections,
    "large": Host.large_packets_dropped,
    "outgoing": Host.outgoing_packets_dropped,
    "incoming": Host.incoming_packets_dropped,
    "log": Host.blocked_log_pipe,
    "write": lambda host: disk_fault("stuck-writes", host),
    "sync": lambda host: disk_fault("stuck-syncs", host),
    "full": lambda host: disk_fault("failing-writes", host),
}
NETWORK, DISK = ("silent", "large", "outgoing", "incoming"), ("write", "sync", "full")
CELL_SECONDS = 120


class Site:
    def __init__(self, folder):
        self.folder, self.hosts = folder, []

    @property
    def nodes(self):
        return [host for host in self.hosts if not host.is_proxy]

    def add(self, **options):
        self.hosts.append(Host(self.folder, len(self.hosts), **options))
        until(lambda: self.hosts[-1].ask("PING"), "a started node")
        return self.hosts[-1]

    def join(self, count, **options):
        for _ in range(count):
            self.add(join=peer_address_of(0), **options)

    def add_members(self, names, **options):
        each = live_flags(names, [peer_address_of(at) for at in range(len(names))], options)
        flags = [{"number": at, **flags} for at, flags in enumerate(each)]
        self.hosts += start_together(lambda **flags: Host(self.folder, **flags), flags)

    def add_proxy(self):
        self.await_health()
        self.add(is_proxy=True, cluster=",".join(f"{host.address}:{CLIENT_PORT}" for host in self.nodes))

    def await_health(self):
        def is_healthy():
            status = self.hosts[0].status()
            return status["health"] == "healthy" and len(status["nodes"]) == len(self.nodes)

        until(is_healthy, "a healthy cluster", CELL_SECONDS)

    def leader(self, among):
        return until(lambda: next((host for host in among if host.info()["role"] == "master"), None), "a leader")

    def follower(self):
        return next(host for host in self.nodes if host.info()["role"] != "master")


def lone(site):
    site.add()


def replicaof(site):
    site.add(replicaof=f"{site.add().address} {CLIENT_PORT}")


def pair(site):
    site.add()
    site.join(1)


def witnessed_pair(site):
    pair(site)
    site.join(1, member_kind="witness")


def three(site):
    site.add()
    site.join(2)
    site.join(1, member_kind="read-replica")
    site.add_proxy()


def shards(site):
    site.add(shard_routing="forward")
    site.join(2, shard_routing="forward")
    site.await_health()
    site.hosts[0].ask("CLUSTER", "ADD-SHARD", 3)
    site.join(3, shard_routing="forward")
    until(lambda: site.hosts[0].ask("CLUSTER", "REBALANCE", "START"), "a rebalance")
    until(lambda: not pairs(site.hosts[0].ask("CLUSTER", "REBALANCE", "STATUS"))["plan"], "balance", CELL_SECONDS)
    site.add_proxy()


def regions(site):
    site.add_members(["us", "eu"])
    site.await_health()
    site.join(2, mode="multi-leader", region="us")


def leaderless(site, count=3, n="all"):
    site.add_members([f"n{at}" for at in range(count)], n=n, r="quorum", w="quorum")
    site.add_proxy()


@dataclass
class Column:
    build: Callable[[Site], None]
    victim: Callable[[Site], Host]
    # The cause or kind of alert when the victim's large packets are dropped, if that affects it.
    large: str | None
    # The same when one direction is dropped.
    cut_off: str = "node-down"
    faults: tuple[str, ...] = tuple(FAULTS)
    # The faults that leave no sound majority, so that writes on the other nodes cannot resume.
    fatal: tuple[str, ...] = ()

    def cause(self, fault):
        disk = {"write": "disk-stalled", "sync": "disk-stalled", "full": "log-failed"}
        return {"silent": None, "large": self.large, "log": "log-blocked", **disk}.get(fault, self.cut_off)


def numbered(number):
    return lambda site: site.hosts[number]


def leader(site):
    return site.leader(site.nodes)


def primary(site):
    """The node that orders the commands on the queue, or on the most partitions."""
    return max(site.nodes, key=lambda node: node.info()["primary_shards"])


def home_leader(site):
    return site.leader([site.hosts[0], *site.hosts[2:]])


ALL_BUT_DISK, UNTIL_IT_ENDS = (*NETWORK, "log"), (*NETWORK[1:], *DISK)
COLUMNS = {
    "lone": Column(lone, numbered(0), None, faults=("log", *DISK)),
    "replicaof-leader": Column(replicaof, numbered(0), "no-leader", "no-leader", fatal=UNTIL_IT_ENDS),
    "pair-leader": Column(pair, leader, "degraded-acks", fatal=UNTIL_IT_ENDS),
    "pair-follower": Column(pair, Site.follower, "forwarding-failed"),
    "witness": Column(witnessed_pair, numbered(2), None, faults=ALL_BUT_DISK),
    "leader": Column(three, leader, "replication-blocked"),
    "follower": Column(three, Site.follower, "forwarding-failed"),
    "read-replica": Column(three, numbered(3), "forwarding-failed"),
    "proxy": Column(three, numbered(4), "forwarding-failed", "no-leader", faults=ALL_BUT_DISK),
    "shard-leader": Column(shards, lambda site: site.leader(site.nodes[3:]), "replication-blocked"),
    "home-leader": Column(regions, home_leader, "replication-blocked"),
    "region": Column(regions, numbered(1), "link-down", "link-down"),
    "leaderless": Column(leaderless, primary, "link-down", "link-down"),
    "partitioned": Column(lambda site: leaderless(site, 4, 3), primary, "link-down", "link-down"),
}


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("column", COLUMNS)
def test_no_client_hangs_or_is_misled(column, tmp_path):
    run_isolated(__file__, tmp_path, column, seconds=1_200)


def await_clients(clients, condition, what):
    def is_met():
        for client in clients:
            if client.failure:
                raise client.failure
        return all(map(condition, clients))

    try:
        until(is_met, what, CELL_SECONDS)
    except AssertionError as error:
        late = {client.name: dict(client.errors) for client in clients if not condition(client)}
        raise AssertionError(f"{what}: {error}: {late}") from error


def await_rounds(clients, what, good):
    """Waits for rounds that have begun after this call, and that had no error if they must be `good`."""
    goals = {client: client.rounds + (4 if good else 2) for client in clients}
    await_clients(clients, lambda it: it.rounds >= goals[it] and (it.good_rounds >= 3 or not good), what)


def await_cause(site, victim, cause):
    asked, shown = next((node for node in site.nodes if node is not victim), victim), []

    def is_named():
        if victim.is_proxy:
            shown[:] = victim.problems()
            return cause in shown
        shown[:] = asked.status()["alerts"]
        # Status has a second wording for a node that is cut off from the others.
        cut_off = f"{victim.address}:{CLIENT_PORT} is reachable from here, but not from all other members"
        is_cut_off = cause == "node-down" and any(cut_off in alert["text"] for alert in shown)
        return is_cut_off or any(cause in (alert["kind"], alert["cause"]) for alert in shown)

    try:
        until(is_named, f"the cause {cause}")
    except AssertionError as error:
        raise AssertionError(shown) from error
    print([it if victim.is_proxy else (it["kind"], it["cause"], it["text"]) for it in shown])


def run_cell(site, column, fault, clients):
    victim = column.victim(site)
    print(f"== {fault} on {victim.name}")
    for client in clients:
        client.longest_wait = 0.0
        client.errors.clear()
    with FAULTS[fault](victim):
        if cause := column.cause(fault):
            await_cause(site, victim, cause)
        newcomers = [NewWorker(it.entry) for it in clients if isinstance(it, Worker)]
        for newcomer in newcomers:
            newcomer.start()
        await_clients(newcomers, lambda it: it.rounds, "answers to new workers")
        await_rounds([it for it in clients if not isinstance(it, Worker)], "answers during the fault", good=False)
        if fault in ("silent", "log"):
            await_rounds(clients, "service on all nodes", good=True)
        elif fault not in column.fatal:
            await_rounds([it for it in clients if it.entry is not victim], "service on the other nodes", good=True)
        if not cause:
            site.await_health()
    await_rounds(clients, "service after the fault", good=True)
    for client in clients:
        if client.errors or client.longest_wait > 2:
            print(f"   {client.name}: waited up to {client.longest_wait:.1f} s", dict(client.errors))
    site.await_health()


def run_column(folder, column, faults):
    start_router()
    site = Site(folder)
    column.build(site)
    site.await_health()
    until(lambda: site.hosts[0].ask("SET", "constant", 1), "a write")
    entries = [host for host in site.hosts if host.options.get("member_kind") != "witness"]
    for entry in entries:
        until(lambda entry=entry: entry.ask("GET", "constant"), "the first write")
    writers, readers, workers = ([kind(entry) for entry in entries] for kind in (Writer, Reader, Worker))
    clients: list[Client] = [*writers, *readers, *workers]
    for client in clients:
        client.start()
    await_rounds(clients, "service before any fault", good=True)
    for fault in faults or column.faults:
        run_cell(site, column, fault, clients)
    for client in clients:
        client.stop.set()
    await_clients(clients, lambda client: not client.is_alive(), "the end of the clients")
    site.await_health()
    check_jobs(writers, workers, list(iter(lambda: site.hosts[0].ask("RPOP", "jobs"), None)))


if __name__ == "__main__":
    run_column(pathlib.Path(sys.argv[1]), COLUMNS[sys.argv[2]], sys.argv[3:])
