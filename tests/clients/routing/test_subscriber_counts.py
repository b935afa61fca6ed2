"""PUBSUB counts the subscribers of all nodes that PUBLISH reaches, and cluster clients count each once."""

import contextlib
import json

import pytest
import redis
import tools
from clusters import caught_up, cluster, node, until  # noqa: F401
from deployments import MODES, deploy
from harness.clients.raw_client import Client
from harness.clusters.sharded import sharded  # noqa: F401
from harness.processes.programs import output_of
from tools import APPS

pytestmark = pytest.mark.trefoil

# With a strategy, redis-py sends READONLY.
ROUND_ROBIN = redis.cluster.LoadBalancingStrategy.ROUND_ROBIN


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(Client(*arguments))


def subscribe(connect, nodes):
    """Each node gets a subscriber of a common and of its own channel and pattern."""
    listeners = [connect(one) for one in nodes]
    for at, listener in enumerate(listeners):
        listener("SUBSCRIBE news", f"SUBSCRIBE own:{at}", "PSUBSCRIBE n*", f"PSUBSCRIBE own:{at}:*")
    return listeners


def numsub(client):
    return int(client("PUBSUB NUMSUB news").rpartition(":")[2])


def assert_counts(client, size):
    assert client("PUBSUB NUMSUB news none news") == f"*6 $4 news :{size} $4 none :0 $4 news :{size}"
    own = " ".join(f"$5 own:{at}" for at in range(size))
    replies = client("PUBSUB CHANNELS", "PING", "PUBSUB CHANNELS own:*", "PUBSUB NUMPAT")
    assert replies == f"*{size + 1} $4 news {own}|+PONG|*{size} {own}|:{size + 1}"


def assert_all_count_all(connect, nodes, *setup):
    clients = [connect(one, *setup) for one in nodes]
    listeners = subscribe(connect, nodes)
    for client in clients:
        assert_counts(client, len(nodes))
    listeners[-1]("UNSUBSCRIBE news")
    assert [numsub(client) for client in clients] == [len(nodes) - 1] * len(nodes)
    return clients


def assert_socket_io_finds_all(client, adapter, nodes):
    words = ["node", APPS / "socket_io.js", client, adapter, *(str(one.port) for one in nodes)]
    result = json.loads(output_of(words, env=tools.node_environment()))
    assert len(result["connected"]) == len(nodes)
    assert result["found"] == [{"servers": len(nodes), "sockets": result["connected"]}] * len(nodes)
    until(lambda: not any(one.info("stats")["pubsub_channels"] for one in nodes), "closed subscriptions")


def assert_cluster_clients_count_once(connect, nodes):
    glide = tools.native_client("glide_sync")
    for client in ("ioredis-cluster", "redis-cluster"):
        assert_socket_io_finds_all(client, "plain", [nodes[0], nodes[-1]])
    subscribe(connect, nodes)
    with redis.RedisCluster("127.0.0.1", nodes[0].port, load_balancing_strategy=ROUND_ROBIN) as client:
        for targets in (client.ALL_NODES, client.PRIMARIES):
            assert client.pubsub_numsub("news", target_nodes=targets) == [(b"news", len(nodes))]
    addresses = [glide.NodeAddress("127.0.0.1", nodes[0].port)]
    options = glide.GlideClusterClientConfiguration(addresses, request_timeout=20_000)
    with contextlib.closing(glide.GlideClusterClient.create(options)) as client:
        assert client.pubsub_numsub(["news"]) == {b"news": len(nodes)}


@pytest.mark.parametrize("mode", MODES)
def test_every_node_counts_all_subscribers(mode, tmp_path, connect):
    with deploy(mode, tmp_path, threads=2) as deployment:
        nodes = deployment.nodes
        clients = assert_all_count_all(connect, nodes)
        for one in nodes:
            connect(one)("SSUBSCRIBE part")
        for client in clients:
            replies = client("PUBSUB SHARDNUMSUB part news", "PUBSUB SHARDCHANNELS")
            assert replies == f"*4 $4 part :{len(nodes)} $4 news :0|*1 $4 part"


@pytest.mark.parametrize("mode", ["follower", "leaderless"])
def test_socket_io_servers_on_different_nodes_find_each_others_sockets(mode, tmp_path):
    with deploy(mode, tmp_path) as deployment:
        for client, adapter in (("ioredis", "plain"), ("redis", "plain"), ("redis", "sharded")):
            assert_socket_io_finds_all(client, adapter, deployment.nodes[1:])


def test_regions_count_their_own_subscribers_unless_messages_cross(tmp_path, connect):
    with deploy("region-follower", tmp_path, publish_across_regions="no") as deployment:
        subscribe(connect, deployment.nodes)
        assert [numsub(connect(one)) for one in deployment.nodes] == [2, 1, 2]


def test_replicaof_followers_with_a_password(cluster, connect):
    nodes = cluster(3, requirepass="secret", masterauth="secret", threads=2)
    assert_all_count_all(lambda one: connect(one, "AUTH secret"), nodes)


def test_nodes_count_for_each_other_when_the_default_user_has_no_permissions(cluster, connect):
    nodes = cluster(2)
    admin = connect(nodes[0], "ACL SETUSER app on >secret ~* &* +@all", "AUTH app secret")
    assert admin("ACL SETUSER default off -@all resetchannels") == "+OK"
    until(lambda: connect(nodes[1])("PING").startswith("-NOAUTH"), "the users on the follower")
    assert_all_count_all(lambda one: connect(one, "AUTH app secret"), nodes)


def test_shards_and_read_replicas(sharded, connect):
    shards = sharded(2, 2, shard_routing="forward")
    replica = shards.join(member_kind="read-replica")
    until(lambda: replica.info()["master_link_status"] == "up", "a linked read replica")
    clients = assert_all_count_all(connect, shards.nodes)
    owners = shards.members(shards.shard_of("part"))
    for one in owners:
        connect(one)("SSUBSCRIBE part")
    assert {client("PUBSUB SHARDNUMSUB part") for client in clients} == {f"*2 $4 part :{len(owners)}"}


@pytest.mark.parametrize("shards", [1, 2])
def test_cluster_clients_count_each_subscriber_once(sharded, connect, shards):
    nodes = sharded(shards, 2).nodes
    assert_cluster_clients_count_once(connect, nodes)


def test_standalone_glide_with_all_addresses_counts_each_subscriber_once(cluster, connect):
    glide = tools.native_client("glide_sync")
    nodes = cluster(3)
    subscribe(connect, nodes)
    addresses = [glide.NodeAddress("127.0.0.1", one.port) for one in nodes]
    options = glide.GlideClientConfiguration(addresses, request_timeout=20_000)
    with contextlib.closing(glide.GlideClient.create(options)) as client:
        assert (client.pubsub_numsub(["news"]), client.pubsub_numpat()) == ({b"news": 3}, 4)


def test_cluster_clients_of_a_partitioned_cluster(tmp_path, connect):
    with deploy("sharded", tmp_path) as deployment:
        assert_socket_io_finds_all("ioredis-cluster", "plain", [deployment.nodes[0], deployment.nodes[-1]])
        for one in deployment.nodes:
            one.ask("CONFIG", "SET", "follower-writes", "moved")
        assert_cluster_clients_count_once(connect, deployment.nodes)


def test_unreachable_nodes_are_left_out_and_counted_again_after_a_failover(sharded, connect):
    three = sharded(1, 3)
    until(lambda: all(one.info("cluster")["cluster_voters"] == 3 for one in three.nodes), "three voters")
    leader = three.leader(0)
    first, second = (one for one in three.nodes if one is not leader)
    subscribe(connect, three.nodes)
    client = connect(first)
    with second.frozen():
        assert numsub(client) == 2
    until(lambda: leader.says("PUBSUB cannot count subscribers with node"), "a warning")
    until(lambda: numsub(client) == 3, "the thawed follower's subscriber")
    caught_up(leader, first, second)
    leader.kill()
    clients = [client, connect(second)]
    until(lambda: [numsub(client) for client in clients] == [2, 2], "counts under the new leader")


def test_long_answers_and_commands_that_cannot_wait(cluster, connect):
    leader, follower = cluster(2)
    names = [f"{at:05}{'x' * 200}" for at in range(3_000)]
    connect(follower)(*(f"SUBSCRIBE {name}" for name in [*names, "news"]))
    assert leader.one(decode_responses=True).pubsub_channels("0*") == names
    client = connect(leader)
    assert client("MULTI", "PUBSUB NUMSUB news", "EXEC") == "+OK|+QUEUED|*1 *2 $4 news :0"
    assert client("""EVAL "return redis.call('pubsub', 'numsub', 'news')[2]" 0""") == ":0"
    assert client("PUBLISH news hello", "PUBSUB NUMSUB news") == ":0|*2 $4 news :1"
