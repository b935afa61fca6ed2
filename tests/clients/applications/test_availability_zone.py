"""Nodes report their zone where Valkey does, and a client with zone affinity reads in its own."""

import contextlib

import pytest
import tools
from clusters import (
    caught_up,
    node,  # noqa: F401
    pairs,
    until,
)
from conftest import free_port
from harness.clients.acl_client import Client
from harness.clusters.failover import Witness
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from redis_servers import start_redis  # noqa: F401

pytestmark = pytest.mark.trefoil


def raw(server, *words):
    with server.one(protocol=2) as client:
        client.response_callbacks.clear()
        return client.execute_command(*words)


def reported(server):
    """The zone in INFO, in HELLO and in CONFIG GET."""
    parameter = pairs(raw(server, "CONFIG", "GET", "availability-zone"))["availability-zone"]
    return server.info("server")["availability_zone"], pairs(raw(server, "HELLO")).get("availability_zone"), parameter


def zones_by_port(server):
    """The zones of the nodes in CLUSTER SLOTS, and in CLUSTER SHARDS."""
    slots = {it[1]: pairs(it[3]).get("availability-zone") for row in raw(server, "CLUSTER", "SLOTS") for it in row[2:]}
    rows = [pairs(it) for shard in raw(server, "CLUSTER", "SHARDS") for it in pairs(shard)["nodes"]]
    return slots, {row["port"]: row.get("availability-zone") for row in rows}


@pytest.mark.parametrize("zone", ["east", None])
def test_a_node_reports_its_zone_as_valkey_does(node, start_redis, zone):
    options = {"availability_zone": zone} if zone else {}
    valkey = start_redis(cluster_enabled="yes", cluster_port=free_port(), **options)
    valkey.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16_383)
    for server in (valkey, node(**options)):
        assert reported(server) == (zone or "", zone, zone or "")
        assert zones_by_port(server) == ({server.port: zone}, {server.port: zone})
        assert Client(server.port)("HELLO 3").startswith("%8 " if zone else "%7 ")
        server.ask("CONFIG", "SET", "availability-zone", "west")
        assert reported(server) == ("west",) * 3
        assert zones_by_port(server) == ({server.port: "west"}, {server.port: "west"})


def test_the_parameter_falls_back_to_zone_and_never_changes_it(node, tmp_path):
    config = tmp_path / "trefoil.conf"
    config.write_text("zone rack\n")
    leader = node(config=config)
    assert reported(leader) == ("rack",) * 3
    leader.ask("CONFIG", "REWRITE")
    assert "availability-zone" not in config.read_text()
    follower = node(join=f"127.0.0.1:{leader.peer_port}", zone="placed", availability_zone="told")
    for server, zone in ((leader, "placed"), (follower, "told")):
        until(lambda server=server, zone=zone: zones_by_port(server)[1].get(follower.port) == zone, zone)
    assert pairs(raw(follower, "CONFIG", "GET", "zone")) == {"zone": "placed"}
    follower.ask("CONFIG", "SET", "availability-zone", "")
    assert reported(follower) == ("placed",) * 3


def test_every_source_of_the_parameter_and_every_kind_of_node(node, proxy, tmp_path, monkeypatch):
    (tmp_path / "valkey.conf").write_text("availability-zone file\n")
    leader = node(config=tmp_path / "valkey.conf")
    seed = {"join": f"127.0.0.1:{leader.peer_port}"}
    with monkeypatch.context() as patch:
        patch.setenv("TREFOIL_AVAILABILITY_ZONE", "environment")
        follower = node(**seed)
    replica = node(**seed, zone="far", member_kind="read-replica")
    witness = Witness(node.new_folder(), {**seed, "availability_zone": "third"})
    try:
        front = proxy([leader], availability_zone="front")
        for server, zone in {
            leader: "file",
            follower: "environment",
            replica: "far",
            witness: "third",
            front: "front",
        }.items():
            assert reported(server) == (zone,) * 3
    finally:
        witness.kill()
    zones = {leader.port: None, follower.port: "environment", replica.port: "far"}
    until(lambda: zones_by_port(follower) == (zones, zones), "the zones of all nodes")


def test_leaderless_nodes_report_the_zones_in_their_names(node):
    names, addresses = ["a/1", "b/1", "c/1"], [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        node(peer=it, **flags) for it, flags in zip(addresses, static_flags(names, addresses, {"n": 2}), strict=True)
    ]
    wait_linked(nodes)
    zones = {server.port: name[0] for server, name in zip(nodes, names, strict=True)}
    assert [reported(server)[:2] for server in nodes] == [(zone, zone) for zone in zones.values()]
    until(lambda: zones_by_port(nodes[0]) == (zones, zones), "the zones of all nodes")


@pytest.mark.parametrize("is_cluster_client", [False, True])
def test_glide_reads_in_its_own_zone(sharded, is_cluster_client):
    glide, group = tools.native_client("glide_sync"), sharded(1, 1, zone="a")
    leader, *followers = nodes = [group.nodes[0], group.join(zone="b"), group.join(zone="c")]
    leader.ask("SET", "key", "value")
    caught_up(leader, *followers)
    until(lambda: all(len(zones_by_port(server)[0]) == 3 for server in nodes), "three nodes")
    kind = "GlideCluster" if is_cluster_client else "Glide"

    def gets():
        return [server.info("commandstats").get("cmdstat_get", {"calls": 0})["calls"] for server in followers]

    for zone, expected in (("b", [20, 0]), ("c", [20, 20])):
        options = getattr(glide, f"{kind}ClientConfiguration")(
            [glide.NodeAddress("127.0.0.1", server.port) for server in nodes],
            read_from=glide.ReadFrom.AZ_AFFINITY,
            client_az=zone,
            request_timeout=20_000,
            advanced_config=getattr(glide, f"Advanced{kind}ClientConfiguration")(connection_timeout=20_000),
        )
        for server in followers:
            # With session consistency, a follower on a busy machine may pass a read on to the leader.
            server.ask("CONFIG", "SET", "default-consistency", "eventual")
        with contextlib.closing(getattr(glide, f"{kind}Client").create(options)) as client:
            assert [client.get("key") for _ in range(20)] == [b"value"] * 20
        assert gets() == expected
