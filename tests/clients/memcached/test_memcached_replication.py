"""memcached clients in the three replication modes."""

import concurrent.futures
import contextlib
import itertools

import pytest
from clusters import cluster, node, until  # noqa: F401
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.topologies import PresetCluster
from redis_servers import leader_first

pytestmark = pytest.mark.trefoil


@pytest.fixture
def deploy(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(topology, **options):
            deployment = PresetCluster(tmp_path, topology)
            stack.callback(deployment.kill)
            return deployment.start(memcache=ANY_PORT, **options)

        yield start


def connect(nodes):
    return [Text(port_of(one)) for one in nodes]


def agreed(clients, requests):
    """The response that all nodes end up giving."""
    return until(lambda: len(found := {client(requests) for client in clients}) == 1 and found, requests).pop()


def test_every_acknowledged_item_survives_the_leader(deploy):
    nodes = leader_first(deploy("cluster", acks="semi-sync:1"))
    leader, follower, other = connect(nodes)
    assert follower("ms k 3 F1|old|mg k f v") == "HD|VA 3 f1|old"
    stale, acknowledged = follower.cas("k"), {}
    assert other(f"cas k 2 0 3 {stale}|new") == "STORED"
    current = other.cas("k")

    def write():
        with contextlib.suppress(OSError):
            for at in itertools.count():
                if (response := leader(f"ms item:{at} 1 F{at} c|x")).startswith("HD"):
                    acknowledged[at] = response

    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(write)
        try:
            until(lambda: len(acknowledged) > 200, "some writes")
        finally:
            nodes[0].kill()
    until(lambda: other("ms probe 1|x") == "HD", "a new leader")
    leader_first(nodes[1:])
    assert [other(f"mg item:{at} c f") for at in acknowledged] == [f"{it} f{at}" for at, it in acknowledged.items()]
    assert other(f"cas k 0 0 1 {stale}|x|cas k 0 0 1 {current}|x") == "EXISTS|STORED"


def test_the_cas_value_of_a_lost_write_never_matches(cluster):  # noqa: F811
    nodes = cluster(2, memcache=ANY_PORT, acks="async")
    old, new = connect(nodes)
    nodes[1].lead()
    lost, issued = ([int(client("ms k 1 c|x").removeprefix("HD c")) for _ in range(20)] for client in (old, new))
    # The low bits hold the epoch, so the values would differ even with equal clocks.
    assert {cas % 16 for cas in lost}.isdisjoint(cas % 16 for cas in issued)
    assert {new(f"cas k 0 0 1 {cas}|y") for cas in lost} == {"EXISTS"}


def test_one_client_in_the_cluster_gets_the_recache_token(cluster):  # noqa: F811
    leader, follower = connect(cluster(2, memcache=ANY_PORT))
    assert follower("mg k N30|mg k N30") == "HD W|HD Z"
    assert follower("ms k 1|x|md k I") == "HD|HD"
    assert [client("mg k v") for client in (follower, leader, follower)] == ["VA 1 X W|x", *["VA 1 Z X|x"] * 2]
    assert follower("flush_all 4|ms late 1|x") == "OK|HD"
    until(lambda: leader("get k late") == "END", "the flush")


def test_an_unacknowledged_write_is_an_error_in_its_place(cluster):  # noqa: F811
    leader, follower = cluster(2, memcache=ANY_PORT, acks="sync", ack_timeout=300)
    client = Text(port_of(leader))
    with follower.frozen():
        error, version = client("set a 0 0 1 noreply|x|set b 0 0 1|x|version").split("|")
    assert error.startswith("SERVER_ERROR UNKNOWN") and version.startswith("VERSION")


def test_regions_keep_a_value_with_its_flags_and_add_increments(regions):  # noqa: F811
    world = regions(memcache=ANY_PORT, local=True)
    us, eu, _ = clients = connect(world.nodes)
    us("ms n 2 F2|10")
    agreed(clients, "mg n c")
    world.sever(1)
    assert us("add k 1 0 2|us|incr n 5|ms same 1|x|ms mixed 1 F4|x") == "STORED|15|HD|HD"
    assert eu("add k 2 0 2|eu|incr n 7|ms same 1|x") == "STORED|17|HD"
    world.nodes[1].ask("SET", "mixed", "resp")
    world.mend()
    until(lambda: us("mg n f v") == "VA 2 f2|22", "the sum")
    agreed(clients, "gets k n same mixed")
    assert us("mg k f v") in ("VA 2 f1|us", "VA 2 f2|eu")
    assert us("mg mixed f v") in ("VA 1 f4|x", "VA 4 f0|resp")
    assert len(world.nodes[0].ask("CONFLICT", "LIST", -1)) == 2
    assert eu(f"cas k 3 0 1 {us.cas('k')}|z") == "STORED"
    assert agreed(clients, "mg k f v") == "VA 1 f3|z"


def test_any_leaderless_node_serves_any_item(deploy):
    first, second, third, *_ = clients = connect(deploy("partitioned"))
    keys = [f"key:{at}" for at in range(40)]
    assert first("|".join(f"ms {key} 1 q F7|1" for key in keys)) == ""
    responses = {client(f"gets {' '.join(keys)}") for client in clients}
    assert [response.count(" 7 1 ") for response in responses] == [len(keys)]
    for key in keys[:5]:
        request = f"cas {key} 0 0 1 {first.cas(key)}|2"
        assert (second(request), third(request)) == ("STORED", "EXISTS")
    races = "|".join(f"add lock:{at} 0 0 1|x|mg hot:{at} N100" for at in range(10))
    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        outcomes = "|".join(pool.map(lambda client: client(races), clients)).split("|")
    assert (outcomes.count("STORED"), outcomes.count("HD W")) == (10, 10), outcomes
    assert second("flush_all 5000") == "OK"
    assert "t-1" not in third("|".join(f"mg {key} t" for key in keys))
    assert second("flush_all") == "OK"
    until(lambda: third(f"get {' '.join(keys)}") == "END", "an empty cluster")


def test_a_recache_token_is_found_on_any_replica_of_its_shard(deploy):
    clients = connect(deploy("partitioned"))
    for at in range(15):
        responses = [client(f"mg hot:{at} N100") for client in clients[at % 5 :] + clients[: at % 5]]
        assert responses == ["HD W", *["HD Z"] * 4], at
