"""Starts a cluster of each kind, with a policy under which no failover may lose an acknowledged write.

Each function returns the nodes that fail over among themselves. The other nodes are only in `fleet.nodes`.
"""

from clusters import caught_up
from harness.clients.memcached_client import ANY_PORT
from harness.clusters.live_members import settle
from harness.clusters.peer_network import free_addresses
from harness.clusters.sharded import Sharded

COMMON = {"memcache": ANY_PORT, "failover_per_minute_max": 0}


def start(fleet, **options):
    return fleet.start(**COMMON, **options)


def lone(fleet):
    return [start(fleet, fsync="always")]


def pair(fleet):
    first = start(fleet)
    return [first, start(fleet, via=first)]


def single_leader(fleet):
    first = start(fleet, acks="semi-sync:1")
    return [first, start(fleet, via=first), start(fleet, via=first)]


def witness(fleet):
    first = start(fleet, acks="sync")
    group = [first, start(fleet, via=first)]
    fleet.start(via=first, member_kind="witness", failover_per_minute_max=0)
    return group


def sharded(fleet):
    first = start(fleet, shards=2, shard_size=3, shard_routing="forward")
    cluster = Sharded(start=None, size=3, options={})
    cluster.nodes = [first, *(start(fleet, via=first, shard_routing="forward") for _ in range(5))]
    cluster.await_balance()
    cluster.await_nodes()
    first.alter(acks="semi-sync:1")
    return cluster.members(1)


def replicaof(fleet):
    # Both followers hold every acknowledged write, so the operator may promote either.
    leader = start(fleet, acks="semi-sync:2")
    followers = [start(fleet, acks="semi-sync:2", replicaof=f"127.0.0.1 {leader.port}") for _ in range(2)]
    caught_up(leader, *followers)
    return [leader, *followers]


def multi_leader_static(fleet):
    *peers, eu = free_addresses(4)
    regions = ",".join([*(f"us={peer}" for peer in peers), f"eu={eu}"])
    first = start(fleet, region="us", regions=regions, peer=peers[0], acks="semi-sync:1")
    group = [first, *(start(fleet, via=first, region="us", regions=regions, peer=peer) for peer in peers[1:])]
    start(fleet, region="eu", regions=regions, peer=eu, fsync="always")
    return group


def multi_leader_live(fleet):
    first = start(fleet, mode="multi-leader", region="us", acks="semi-sync:1")
    group = [first, *(start(fleet, via=first, region="us") for _ in range(2))]
    settle([*group, start(fleet, via=first, region="eu", fsync="always")])
    return group


def leaderless_static(fleet):
    peers = dict(zip("abc", free_addresses(3), strict=True))
    regions = ",".join(f"{name}={peer}" for name, peer in peers.items())
    return [start(fleet, region=name, regions=regions, peer=peer, r=2, w=2) for name, peer in peers.items()]


def leaderless_live(fleet):
    """Four nodes, three of which store each key."""
    first = start(fleet, mode="leaderless", region="a")
    return settle([first, *(start(fleet, via=first, region=name) for name in "bcd")])
