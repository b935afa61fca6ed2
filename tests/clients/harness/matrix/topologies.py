"""The clusters of the matrix. No application connects to the node that is killed, unless it is the only one."""

import contextlib
import enum
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from clusters import Node, pairs, until
from deployments import Deployment, wait_ready
from redis_servers import Redis, program

from harness.clusters.founding import wait_linked
from harness.clusters.proxies import Proxy, addresses
from harness.clusters.sharded import start_sharded
from harness.clusters.status_api import placement, ports_of
from harness.clusters.zones import settled

# The applications that have a hash tag use this one, so that killing one node hits them all.
PROBE = "{jobs}:probe"


def serves(node: Node) -> bool:
    """Runs a conditional command, which needs a leader or a primary."""
    return node.ask("GETDEL", PROBE) is None


@dataclass
class Cluster:
    deployment: Deployment
    # The two nodes or proxies to which applications connect.
    entries: list[Node]
    victim: Node
    # Makes sure that the victim has the role for which it was chosen.
    confirm_victim: Callable[[], object] = lambda: None
    # The entries are in different regions or zones, and each gets a producer.
    has_regions: bool = False

    def await_service(self) -> None:
        for entry in self.entries:
            until(functools.partial(serves, entry), "service")


def lone(deployment: Deployment) -> Cluster:
    node = deployment.add()
    return Cluster(deployment, [node, node], node)


def valkey(deployment: Deployment) -> Cluster:
    (deployment.folder / "redis-server").symlink_to(program("valkey"))
    node = Redis(deployment.folder, {"appendonly": "yes"})
    deployment.nodes.append(node)
    return Cluster(deployment, [node, node], node)


def led_by(deployment: Deployment, leader: Node, entries: list[Node], group: list[Node]) -> Cluster:
    def leads() -> bool:
        # A loaded machine can cause a failover before the kill.
        for node in group:
            if node is not leader and node.info()["role"] == "master":
                node.ask("FAILOVER", "TO", "127.0.0.1", leader.port)
        return bool(leader.info("cluster")["cluster_lease"] == "held")

    return Cluster(deployment, entries, leader, lambda: until(leads, "the chosen leader"))


def followers(deployment: Deployment) -> Cluster:
    deployment.start("follower")
    leader, *others = group = list(deployment.nodes)
    settled(group)
    return led_by(deployment, leader, others, group)


def read_replicas(deployment: Deployment) -> Cluster:
    cluster = followers(deployment)
    # One of them gets the log from the other.
    flags = {"join": f"127.0.0.1:{cluster.victim.peer_port}", "member_kind": "read-replica", "zone": "far"}
    cluster.entries = [deployment.add(**flags) for _ in range(2)]
    wait_ready(*cluster.entries)
    return cluster


def add_proxy(deployment: Deployment, **options: object) -> Node:
    folder = deployment.folder / f"proxy-{len(deployment.nodes)}"
    folder.mkdir()
    seeds = addresses(node for node in deployment.nodes if not isinstance(node, Proxy))
    deployment.nodes.append(Proxy(folder, {"cluster": seeds, **deployment.options, **options}))
    return deployment.entry


def proxies(deployment: Deployment) -> Cluster:
    cluster = followers(deployment)
    cluster.entries = [add_proxy(deployment), add_proxy(deployment, read_from="replica")]
    return cluster


def shards(deployment: Deployment) -> Cluster:
    sharded = start_sharded(deployment.add, 2, 3, shard_routing="forward")
    home = sharded.shard_of(PROBE)
    entries = [sharded.follower(home), sharded.follower(1 - home)]
    return led_by(deployment, sharded.leader(home), entries, sharded.members(home))


def regions(deployment: Deployment) -> Cluster:
    """The founding region has three nodes, and its leader is killed. The other region has one node."""
    leader = deployment.add(mode="multi-leader", region="us")
    remote = deployment.add(mode="multi-leader", region="eu", join=f"127.0.0.1:{leader.peer_port}")
    wait_linked(deployment.nodes)
    deployment.add_followers(leader, 2)
    group = [leader, *deployment.nodes[2:]]
    settled(group)
    wait_ready(*deployment.nodes)
    home = pairs(remote.ask("HOME", "DEFAULT"))["region"]
    assert home == leader.options["region"], f"the default home is {home}, so the kill would miss it"
    cluster = led_by(deployment, leader, [group[1], remote], group)
    cluster.has_regions = True
    return cluster


def leaderless(deployment: Deployment, count: int = 3) -> Cluster:
    deployment.add_peers(count, n=3, r="quorum", w="quorum")
    members = list(deployment.nodes)
    wait_ready(*members)

    def primaries() -> list[Node]:
        return [node for node in members if node.info()["primary_shards"]]

    # A shard elects its primary on first use.
    until(lambda: serves(deployment.origin) and len(primaries()) == 1, "one primary")
    (primary,) = primaries()
    others = sorted((node for node in members if node is not primary), key=stores_probe)
    # With five nodes, only the second entry stores the tagged keys.
    entries = [others[0], others[-1]]
    return Cluster(deployment, entries, primary, lambda: until(lambda: primary in primaries(), "the chosen primary"))


def zones(deployment: Deployment) -> Cluster:
    """Three zones of two nodes. The entries are in the two zones that keep all their nodes."""
    deployment.add_peers(6, zones=3, n=3, r="local_quorum", w="local_quorum")
    members = list(deployment.nodes)
    wait_ready(*members)

    def primaries() -> list[Node]:
        return [node for node in members if node.info()["primary_shards"]]

    until(lambda: serves(members[0]) and len(primaries()) == 1, "one primary")
    (primary,) = primaries()
    own = members.index(primary) % 3
    entries = [members[(own + 1) % 3], members[(own + 2) % 3]]
    cluster = Cluster(deployment, entries, primary, lambda: until(lambda: primary in primaries(), "the chosen primary"))
    cluster.has_regions = True
    return cluster


def stores_probe(node: Node) -> bool:
    return node.port in ports_of(placement(node), PROBE)


def leaderless_proxies(deployment: Deployment) -> Cluster:
    cluster = leaderless(deployment)
    cluster.entries = [add_proxy(deployment), add_proxy(deployment)]
    return cluster


def node_and_proxy(start: Callable[[Deployment], Cluster]) -> Callable[[Deployment], Cluster]:
    def with_proxy(deployment: Deployment) -> Cluster:
        cluster = start(deployment)
        cluster.entries[1] = add_proxy(deployment)
        return cluster

    return with_proxy


class Trait(enum.Flag):
    # Commands in flight at the kill get their true replies (P19).
    EXACTLY_ONCE = enum.auto()
    PARTITIONED = enum.auto()
    # The clients' nodes stay up, and raise all keyspace events themselves instead of getting them from another node.
    LOCAL_EVENTS = enum.auto()


@dataclass(frozen=True)
class Topology:
    name: str
    # Its row in the manual's table.
    title: str
    start: Callable[[Deployment], Cluster]
    traits: Trait = Trait(0)

    @contextlib.contextmanager
    def started(self, folder: Path) -> Iterator[Cluster]:
        deployment = Deployment(folder, {"threads": 2})
        try:
            cluster = self.start(deployment)
            cluster.await_service()
            yield cluster
        finally:
            for node in deployment.nodes:
                node.kill()


BASELINE = Topology("valkey", "Valkey with `appendonly yes`, for comparison", valkey)
TOPOLOGIES = [
    BASELINE,
    Topology("lone", "One node", lone),
    Topology("follower", "Single-leader, on followers", followers, Trait.EXACTLY_ONCE),
    Topology("replica", "Single-leader, on read replicas", read_replicas, Trait.EXACTLY_ONCE),
    Topology("proxy", "Single-leader, through proxies", proxies, Trait.EXACTLY_ONCE),
    Topology("shards", "Shards, with `shard-routing forward`", shards, Trait.EXACTLY_ONCE | Trait.PARTITIONED),
    Topology("regions", "Regions", regions, Trait.EXACTLY_ONCE),
    Topology("leaderless3", "Leaderless, three nodes", leaderless, Trait.LOCAL_EVENTS),
    Topology("leaderless_proxy", "Leaderless, three nodes, through proxies", leaderless_proxies),
    Topology("leaderless5", "Leaderless, five nodes, `n 3`", functools.partial(leaderless, count=5), Trait.PARTITIONED),
    Topology("zones", "Leaderless, three zones, `local_quorum`", zones, Trait.PARTITIONED),
]

# Each has a worker on a node and one behind a proxy. In an outage, all other nodes are down.
OUTAGES = [
    BASELINE,
    Topology("single_leader", "A follower and a proxy", node_and_proxy(followers)),
    Topology("leaderless", "A leaderless node and a proxy", node_and_proxy(leaderless)),
]
