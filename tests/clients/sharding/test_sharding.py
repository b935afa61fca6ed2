"""Clients of a sharded single-leader cluster whose slots stay where they are."""

import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import tools
from clusters import Node, pairs, until
from conftest import binary
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.sharded import error_of, forwarding, node, sharded, start_sharded
from redis.crc import key_slot
from redis_servers import LIBRARY
from tools import APPS

__all__ = ["node", "sharded"]
pytestmark = pytest.mark.trefoil
KEYS = [f"key:{at}" for at in range(200)]


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """Three shards of two nodes."""
    nodes = []

    def start(**options):
        nodes.append(Node(tmp_path_factory.mktemp("shard"), options))
        return nodes[-1]

    try:
        yield start_sharded(start, 3, 2, memcache=ANY_PORT, acks="semi-sync:1")
    finally:
        for one in nodes:
            one.kill()


@pytest.fixture
def cluster(running):
    assert forwarding(running.nodes[0]).flushall()
    return running


def run(*words, **arguments):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=120, check=False, **arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def stderr_of(words):
    return subprocess.run(words, capture_output=True, text=True, timeout=60, check=False).stderr


def redis_program(name):
    return shutil.which(name, path=tools.search_path("redis-8"))


def next_message(subscriber, kind):
    return until(lambda: (found := subscriber.get_message(timeout=0.1)) and found["type"] == kind and found)["data"]


def test_the_voters_are_spread_over_the_shards(cluster):
    def shards_with_a_vote():
        return {row["shard"] for row in map(pairs, cluster.ask("CLUSTER", "MEMBERS")) if row["vote"] == "voter"}

    until(lambda: shards_with_a_vote() == {0, 1, 2}, "a voter in each shard")


def test_redis_py_cluster(cluster):
    client = cluster.client()
    assert len(client.get_primaries()) == 3
    assert client.mset_nonatomic(dict(zip(KEYS, KEYS, strict=True)))
    assert client.mget_nonatomic(KEYS) == [key.encode() for key in KEYS]
    assert sorted(client.scan_iter()) == sorted(key.encode() for key in KEYS)
    sizes = [cluster.leader(shard).ask("DBSIZE") for shard in range(3)]
    assert sum(sizes) == len(KEYS) and all(sizes)
    with client.pipeline(transaction=True) as pipe:
        assert pipe.incr("{a}one").incr("{a}two").execute() == [1, 1]
    assert client.eval("return redis.call('GET', KEYS[1])", 1, KEYS[0]) == KEYS[0].encode()
    replicas = cluster.client(load_balancing_strategy=redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    assert [replicas.get(key) for key in KEYS] == [key.encode() for key in KEYS]


def test_ioredis_cluster(cluster):
    environment = tools.node_environment()
    found = run("node", APPS / "cluster_client.js", cluster.nodes[0].port, env=environment)
    assert json.loads(found) == {"masters": 3, "matches": True, "transaction": [1, 1], "message": "hello"}


@pytest.mark.needs("redis-cli")
def test_redis_cli_and_redis_benchmark(cluster):
    port = cluster.nodes[0].port
    report = run(redis_program("redis-cli"), "--cluster", "check", f"127.0.0.1:{port}")
    assert "All nodes agree about slots configuration" in report and "All 16384 slots covered" in report
    run(redis_program("redis-benchmark"), "--cluster", "-p", port, "-c", 3, "-n", 300, "-r", 1_000, "-t", "set,get")
    assert all(cluster.leader(shard).ask("DBSIZE") for shard in range(3))


def test_redirects_follow_redis_cluster(cluster):
    leader, follower, other = cluster.leader(0), cluster.follower(0), cluster.leader(1)
    own, foreign = cluster.key_in(0), cluster.key_in(1)
    here = f"MOVED {key_slot(own.encode())} 127.0.0.1:{leader.port}"
    there = f"MOVED {key_slot(foreign.encode())} 127.0.0.1:{other.port}"
    with pytest.raises(redis.exceptions.MovedError, match=str(other.port)):
        leader.ask("DEBUG", "OBJECT", foreign)
    client = leader.one()
    assert client.info("cluster")["cluster_enabled"] == 1 and client.info("server")["redis_mode"] == "cluster"
    assert error_of(client, "GET", foreign) == error_of(client, "SSUBSCRIBE", foreign) == there
    assert error_of(client, "MGET", own, cluster.key_in(0, "other")) == "CROSSSLOT"
    assert "cluster mode" in error_of(client, "SWAPDB", 0, 1)
    assert "cluster mode" in error_of(client, "SORT", own, "BY", "weight_*")
    assert error_of(client, "SORT", own, "BY", f"{{{own}}}weight_*") is None
    assert "non local key" in error_of(client, "EVAL", "return redis.call('GET', ARGV[1])", 0, foreign)
    assert [error_of(client, *words) for words in (["MULTI"], ["SET", foreign, 1])] == [None, there]
    assert "discarded" in error_of(client, "EXEC")
    client.set(own, "value")
    replica = follower.one()
    assert error_of(replica, "GET", own) == here
    replica.execute_command("READONLY")
    assert replica.get(own) == b"value"
    assert error_of(replica, "SET", own, 1) == here


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_forwarding_node_looks_like_one_server(cluster, role):
    client = forwarding(getattr(cluster, role)(1))
    assert client.info("cluster")["cluster_enabled"] == 0
    assert client.mset(dict(zip(KEYS, KEYS, strict=True)))
    assert client.mget(KEYS) == [key.encode() for key in KEYS]
    assert client.dbsize() == client.exists(*KEYS) == len(KEYS)
    assert sorted(client.keys()) == sorted(set(client.scan_iter(count=7))) == sorted(key.encode() for key in KEYS)
    assert client.wait(1, 0) == 1
    script = client.register_script("return redis.call('APPEND', KEYS[1], '!')")
    assert [script([key]) for key in KEYS[:9]] == [len(key) + 1 for key in KEYS[:9]]
    assert client.delete(*KEYS) == len(KEYS)
    with client.pipeline(transaction=False) as pipe:
        pipe.execute_command("SESSION", "ROUTING", "FORWARD")
        for key in KEYS * 3:
            pipe.incr(key)
        assert pipe.execute()[1:] == [count for count in (1, 2, 3) for _ in KEYS]


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("shard", [0, 1])
def test_a_forwarded_transaction_keeps_its_watch(cluster, role, shard):
    client, rival = forwarding(getattr(cluster, role)(0)), forwarding(cluster.leader(2))
    key, elsewhere = cluster.key_in(shard), cluster.key_in(2)

    def increment(meanwhile):
        for words in (["WATCH", key], ["GET", elsewhere], ["GET", cluster.key_in(0)]):
            assert error_of(client, *words) is None
        meanwhile()
        for words in (["MULTI"], ["INCR", key]):
            assert error_of(client, *words) is None
        return client.execute_command("EXEC")

    assert increment(lambda: None) == [1]
    assert increment(lambda: rival.set(key, 5)) is None
    assert increment(lambda: None) == [6]
    errors = [error_of(client, *words) for words in (["WATCH", key], ["MULTI"], ["INCR", elsewhere], ["EXEC"])]
    assert errors[-1] == "CROSSSLOT"


def test_a_forwarded_transaction_cannot_configure_another_node(cluster):
    client = forwarding(cluster.leader(0))
    queued = (["MULTI"], ["SET", cluster.key_in(1), 1], ["CONFIG", "SET", "timeout", 77])
    assert [error_of(client, *words) for words in queued] == [None] * 3
    assert "acts on this node" in error_of(client, "EXEC")
    assert client.dbsize() == 0


def test_a_split_wait_outlasts_the_forwarding_timeout(cluster):
    client = forwarding(cluster.leader(0))
    before = client.config_get("forward-timeout")["forward-timeout"]
    client.config_set("forward-timeout", 2_500)
    try:
        assert client.wait(2, 3_500) == 1
    finally:
        client.config_set("forward-timeout", before)


def test_a_blocked_client_is_forwarded(cluster):
    key = cluster.key_in(2)
    with ThreadPoolExecutor() as pool:
        popped = pool.submit(forwarding(cluster.follower(0)).blpop, key, 50)
        until(lambda: cluster.leader(2).info("clients")["blocked_clients"] == 1, "a blocked client")
        cluster.client().rpush(key, "job")
        assert popped.result() == (key.encode(), b"job")


def test_messages_reach_all_shards_and_shard_messages_only_their_own(cluster):
    channel = cluster.key_in(1)
    everywhere = [one.one().pubsub() for one in cluster.nodes]
    for subscriber in everywhere:
        subscriber.subscribe("news")
        next_message(subscriber, "subscribe")
    in_shard = cluster.follower(1).one().pubsub()
    in_shard.ssubscribe(channel)
    next_message(in_shard, "ssubscribe")
    cluster.follower(0).ask("PUBLISH", "news", "to all")
    forwarding(cluster.leader(2)).spublish(channel, "to one")
    assert [next_message(subscriber, "message") for subscriber in everywhere] == [b"to all"] * 6
    assert next_message(in_shard, "smessage") == b"to one"


def test_users_and_functions_reach_all_shards(cluster):
    cluster.follower(2).ask("ACL", "SETUSER", "app", "on", ">secret", "~key:*", "+@all")
    for one in cluster.nodes:
        until(lambda one=one: one.one(username="app", password="secret").ping(), "the user")
    client = forwarding(cluster.leader(1), username="app", password="secret")
    assert client.mset(dict.fromkeys(KEYS, 1))
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.get("private")
    # Cluster clients repeat these on every shard.
    for shard in range(3):
        assert cluster.leader(shard).ask("FUNCTION", "LOAD", LIBRARY.format(42)) == b"lib"
    assert [client.fcall("answer", 1, key) for key in KEYS[:9]] == [42] * 9
    for shard in range(3):
        cluster.leader(shard).ask("FUNCTION", "DELETE", "lib")
    cluster.leader(1).ask("ACL", "DELUSER", "app")
    for one in cluster.nodes:
        until(lambda one=one: one.ask("ACL", "USERS") in (["default"], [b"default"]), "no user")


def test_a_session_token_covers_writes_in_any_shard(cluster):
    writer = forwarding(cluster.follower(0))
    readers = [forwarding(cluster.follower(shard)) for shard in range(3)]
    keys = [cluster.key_in(shard) for shard in range(3)]
    for turn in range(20):
        writer.mset(dict.fromkeys(keys, turn))
        token = writer.execute_command("SESSION", "TOKEN")
        for reader, key in zip(readers, keys, strict=True):
            reader.execute_command("SESSION", "RESUME", token)
            assert int(reader.get(key)) == turn
            token = reader.execute_command("SESSION", "TOKEN")


@pytest.mark.parametrize("shards", [(0, 1), (1, 0)])
def test_a_followers_pipeline_reaches_all_shards_at_once(cluster, shards):
    first, second = (cluster.key_in(shard) for shard in shards)
    client, paused = forwarding(cluster.follower(0)), cluster.leader(shards[0])
    connection, observer = client.connection, cluster.leader(shards[1]).one()
    paused.ask("CLIENT", "PAUSE", 60_000, "WRITE")
    try:
        connection.send_packed_command(connection.pack_commands([("INCR", key) for key in (first, second) * 2]))
        until(lambda: observer.get(second) == b"2", "the commands behind the paused one")
    finally:
        paused.ask("CLIENT", "UNPAUSE")
    assert [connection.read_response() for _ in range(4)] == [1, 1, 2, 2]
    client.execute_command("CONSISTENCY", "SESSION")
    assert [client.get(first), client.get(second)] == [b"2", b"2"]


def test_a_cached_key_of_another_shard_is_invalidated(cluster):
    key, client = cluster.key_in(2), forwarding(cluster.leader(0))
    listener = cluster.leader(0).one(protocol=2)
    client.client_tracking_on(clientid=listener.client_id())
    assert error_of(listener, "SUBSCRIBE", "__redis__:invalidate") is None

    def is_named():
        client.get(key)
        cluster.leader(2).ask("INCR", key)
        return listener.connection.can_read(1) and listener.connection.read_response()[2] == [key.encode()]

    until(is_named, "an invalidation")


def test_memcached_clients_use_any_node(cluster):
    one, other = Text(port_of(cluster.follower(0))), Text(port_of(cluster.leader(1)))
    assert {one(f"set {key} 0 0 1|x") for key in KEYS[:30]} == {"STORED"}
    assert other("get " + " ".join(KEYS[:30])).count("VALUE") == 30
    assert other("flush_all") == "OK"
    # The follower may lag behind another node's write, except for the first read of a connection.
    assert Text(port_of(cluster.follower(0)))("get " + " ".join(KEYS[:30])) == "END"


def test_mistakes_get_clear_errors(cluster, node, tmp_path):
    client = cluster.nodes[0].one()
    assert "no shard 9" in error_of(client, "CLUSTER", "REMOVE-SHARD", 9)
    assert "too small" in error_of(client, "CLUSTER", "ADD-SHARD", 1)
    assert "without shards" in error_of(cluster.leader(0).one(), "PSYNC", "?", -1)
    assert "not sharded" in error_of(node().one(), "CLUSTER", "REBALANCE", "START")
    lost = node(join=f"127.0.0.1:{cluster.nodes[0].peer_port}", shard=7)
    until(lambda: lost.says("no shard 7"), "a refusal")
    words = [binary(), "server", "--port", "0", "--http", "off", "--data-dir", tmp_path / "new", "--shard", "1"]
    assert "--shard needs an existing cluster" in stderr_of(words)


def test_a_restarted_cluster_keeps_its_shards(sharded):
    cluster = sharded(2, 1)
    until(lambda: forwarding(cluster.nodes[0]).mset(dict.fromkeys(KEYS, 1)), "acknowledged writes")
    for one in cluster.nodes:
        one.kill()
    words = cluster.nodes[1].words({"shard": 0})
    assert "never changes its shard" in stderr_of(words)
    for one in cluster.nodes:
        one.restart()
    until(lambda: forwarding(cluster.nodes[1]).exists(*KEYS) == len(KEYS), "all keys")
    assert not any(one.says("lost keys") for one in cluster.nodes)
    assert [one.info("cluster")["cluster_shard"] for one in cluster.nodes] == [0, 1]
