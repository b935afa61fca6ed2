"""What goes to a primary: transactions that read what they write, claims, and by default all but blind writes."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, node, pairs, until
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clients.raw_client import Client
from harness.clusters.leaderless import await_ordering, primary_of, replicas
from harness.clusters.live_members import fleet
from harness.clusters.proxies import start_proxy
from harness.workloads.concurrent_writes import race

__all__ = ["fleet", "node", "replicas"]

pytestmark = pytest.mark.trefoil

SHAPES = pytest.mark.parametrize("shape", [{"count": 3}, {"count": 4, "n": 3}], ids=["whole", "partitioned"])

CONDITIONAL = [
    "ZADD z 1 a; ZCOUNT z -inf +inf",
    "LRANGE l 0 -1; DEL l",
    "GET k; DEL other k",
    "MGET other k; SET k 1",
    "SADD s a; SUNIONSTORE other s",
    "SELECT 1; INCR k; SELECT 2; SELECT 1; GET k; SELECT 0",
    "SET k 1; COPY k other DB 1 REPLACE; SELECT 1; GET other; SELECT 0",
    "SET k 1; DBSIZE",
    "SET k 1; SCAN 0",
    "SET weight:1 1; SORT l BY weight:*",
    "SORT l STORE sorted; LLEN sorted",
    "SETBIT bits 1 1; BITFIELD bits GET u8 0",
    "GET k; FLUSHDB",
    "ZREM z a; HDEL h a",
]
PLAIN = [
    "INCR k; EXPIRE k 100",
    "SET k 1; GET other",
    "GET k; GET k; DBSIZE",
    "SADD s a; SREM s a; HDEL h a; DEL k",
    "SET k 1; SELECT 1; GET k; DBSIZE; SELECT 0",
    "SET k 1; PUBLISH k 1; PING",
    "SET k 1; GET k; CLIENT SETNAME mine",
]


def calls(server, command):
    return server.info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)


def race_line(clients, line):
    return sorted(race(clients, lambda it: it.execute_command(*line.split())))


def start_follower(node, leader):
    topology = {name: value for name, value in leader.options.items() if name in ("region", "regions", "n")}
    follower = node(join=leader.options["peer"], **topology)
    caught_up(leader, follower)
    return follower


def connect_with_quorums(connection):
    connection.on_connect()
    connection.send_command("CONSISTENCY", "QUORUM")
    assert connection.read_response() == b"OK"


def finish_chord_part(client, chord):
    """What Celery up to 5.5 sends after each task of a chord. The part that counts all others runs the callback."""
    results, *sizes = keys = [f"{chord}.{suffix}" for suffix in "jts"]
    pipe = client.pipeline().zadd(results, {str(id(client)): 1}).zcount(results, "-inf", "+inf")
    for key in sizes:
        pipe.get(key)
    for key in keys:
        pipe.expire(key, 600)
    return pipe.execute()[1]


def test_a_transaction_goes_to_the_primary_if_it_reads_what_it_writes(replicas):
    nodes = replicas(ordered_writes="conditional").nodes
    assert nodes[0].ask("SETNX", "warm", 1)
    primary = primary_of(nodes)
    with Client(next(it for it in nodes if it is not primary)) as client:
        for commands in CONDITIONAL + PLAIN:
            before = calls(primary, "exec")
            reply = client("MULTI", *commands.split("; "), "EXEC").rpartition("|")[2]
            assert reply.startswith("*") and " -" not in reply, (commands, reply)
            assert calls(primary, "exec") - before == (commands in CONDITIONAL), commands
        for line in ["DEL k", "SREM s a", "HDEL h a", "INCR n", "SADD s a", "ZREMRANGEBYSCORE z 0 1", "LTRIM l 0 1"]:
            before = calls(primary, line.split()[0].lower())
            assert client(line)[0] in ":+" and calls(primary, line.split()[0].lower()) == before, line
        with pytest.raises(redis.ResponseError, match="cluster-wide policy"):
            primary.ask("CONFIG", "SET", "ordered-writes", "all")
    # Comparing every read with every write would not finish.
    pipe = nodes[1].one().pipeline()
    for at in range(20_000):
        pipe.set(f"written:{at}", 1).get(f"read:{at}")
    assert pipe.get("written:0").execute()[-1] == b"1"


@SHAPES
def test_racing_transactions_and_claims_have_one_winner(replicas, shape):
    clients = replicas(**shape).clients()

    def rename(client):
        try:
            return client.rename("{k}", "{k}taken")
        except redis.ResponseError as error:
            assert "no such key" in str(error)
            return False

    contests = {
        "drain": (["RPUSH", "k", 1], lambda it: it.pipeline().lrange("k", 0, -1).delete("k").execute()[0]),
        "take": (["SET", "k", 1], lambda it: it.pipeline().get("k").delete("k").execute()[0]),
        "zrem": (["ZADD", "k", 1, "job"], lambda it: it.zrem("k", "job")),
        "lrem": (["RPUSH", "k", "job"], lambda it: it.lrem("k", 1, "job")),
        "rename": (["SET", "{k}", 1], rename),
    }
    for writer, (name, (setup, command)) in itertools.product(clients * 2, contests.items()):
        writer.execute_command(*setup)
        assert sum(map(bool, race(clients, command))) == 1, name
    # Without a common tag, the three keys of a chord are in different slots.
    chords = [f"{{chord{at}}}" if "n" in shape else f"chord{at}" for at in range(60)]
    counts = [sorted(race(clients, lambda it, chord=chord: finish_chord_part(it, chord))) for chord in chords]
    assert counts == [list(range(1, len(clients) + 1))] * 60


def test_regions_order_transactions_and_claims_through_followers(node, replicas):
    leaders = replicas(2, static=True, r=1, w=1).nodes
    followers = [start_follower(node, leader) for leader in leaders]
    clients = [it.one(redis_connect_func=connect_with_quorums) for it in leaders + followers]
    for at in range(15):
        assert sorted(race(clients, lambda it, at=at: finish_chord_part(it, f"chord{at}"))) == [1, 2, 3, 4]
        clients[at % 4].zadd("schedule", {"job": 1})
        assert sum(race(clients, lambda it: it.zrem("schedule", "job"))) == 1
    with pytest.raises(redis.ResponseError, match="needs majorities for r and w"):
        followers[0].alter(ordered_writes="all")


@SHAPES
def test_all_writes_reply_as_in_redis_under_the_policy(node, replicas, fleet, shape):
    nodes = replicas(**shape, static=True, memcache=ANY_PORT).nodes
    await_ordering(nodes, "all")
    clients = [it.one(decode_responses=True) for it in nodes]
    each = list(range(1, len(clients) + 1))
    keys = [f"key{at}" for at in range(12)]
    for at in range(8):
        for name in ["INCR n{}", "RPUSH l{} x", "APPEND s{} x", "HINCRBY h{} f 1"]:
            assert race_line(clients, name.format(at)) == each, name
        for name in ["SADD set{} x", "SREM set{} x", "HSET h{} g 1", "HDEL h{} g", "PFADD p{} x", "DEL n{}"]:
            assert sum(race_line(clients, name.format(at))) == 1, name
        assert clients[at % 3].mset(dict.fromkeys(keys, at))
        assert clients[0].mget(keys) == [str(at)] * len(keys)
        assert sum(race(clients, lambda it: it.delete(*keys))) == len(keys)
        # The SET bypasses the primary. If it merged with the increment, a reply of 1 would leave 11.
        key = f"mixed{at}"
        _, reply = race(clients[1:3], lambda it, key=key: it.set(key, 10) if it is clients[1] else it.incr(key))
        assert (reply, clients[0].get(key)) in [(1, "10"), (11, "11")]
    assert sorted(race(clients, lambda it: it.execute_command("ONCE", id(it), "INCR", "once"))) == each
    assert sorted(race(clients, lambda it: it.pipeline().incr("limit").expire("limit", 60).execute()[0])) == each
    for server in nodes:
        assert Text(port_of(server))("set item 0 0 1\r\n1\r\n").startswith("STORED")
    assert sum(calls(it, "mc.set") > 0 for it in nodes) >= 3

    # Merging writes on several slots run even if no one primary has their keys. Ordered ones do not.
    for client in clients:
        assert client.pipeline().hset("{a}h", id(client), 1).hset("{b}h", id(client), 1).execute() == [1, 1]
        assert client.sunionstore("{a}union", "{b}none") == 0
        if "n" in shape:
            with pytest.raises(redis.RedisError, match="same slot"):
                client.pipeline().incr("{a}n").incr("{b}n").execute()

    # Reads follow the writes of their pipeline, instead of waiting for the replies.
    for client in clients:
        pipe = client.pipeline(transaction=False).delete(*keys)
        for key in keys * 10:
            pipe.incr(key).get(key)
        assert pipe.execute()[1:] == [reply for count in range(1, 11) for _ in keys for reply in (count, str(count))]
    if "n" not in shape:
        other = next(it for it in nodes if it is not primary_of(nodes))
        before = calls(other, "get")
        assert Client(other)("INCR piped", "GET piped") == ":1|$1 1" and calls(other, "get") == before

    clients += [start_follower(node, nodes[1]).one(), start_proxy(fleet, nodes[1], "leader").one()]
    for at in range(8):
        assert race_line(clients, f"INCR everywhere{at}") == list(range(1, len(clients) + 1))
    nodes[0].kill()
    until(lambda: all(it.delete(*keys) >= 0 and it.mset(dict.fromkeys(keys, 1)) for it in clients[1:]), "new primaries")
    assert sum(race(clients[1:], lambda it: it.delete(*keys))) == len(keys)


def test_reads_and_blind_writes_do_not_wait_for_a_primary(replicas):
    nodes = replicas(n=3).nodes
    await_ordering(nodes, "all")
    assert nodes[0].ask("INCR", "n") == 1
    primary = primary_of(nodes)
    others = [it for it in nodes if it is not primary]
    clients = [Client(it) for it in others]
    assert [client("INCR n", "GET n") for client in clients] == [":2|$1 2", ":3|$1 3"]
    with primary.frozen():
        for client in clients:
            assert client("SET n 10", "MSET a 1 b 2", "GET n") == "+OK|+OK|$2 10"
        # A command that had needed a primary would have elected one.
        assert [it.info()["primary_shards"] for it in others] == [0, 0]
        primary.kill()
    assert [client("INCR n") for client in clients] == [":11", ":12"]


def test_the_policy_changes_under_load_and_needs_majorities(replicas):
    nodes = replicas(4, n=3).nodes
    keys, stop = [f"key{at}" for at in range(8)], threading.Event()
    rounds = dict.fromkeys(nodes, 0)

    def write(server):
        client = server.one()
        while not stop.is_set():
            pipe = client.pipeline(transaction=False)
            for key in keys:
                pipe.incr(key)
            pipe.mset({f"{key}.copy": 1 for key in keys}).execute()
            rounds[server] += 1

    with ThreadPoolExecutor(len(nodes)) as pool:
        writers = [pool.submit(write, it) for it in nodes]
        try:
            for server, value in zip(nodes[:3], ["conditional", "auto", "all"], strict=True):
                server.alter(ordered_writes=value)
                await_ordering(nodes, value.replace("auto", "all"))
                goal = min(rounds.values()) + 5
                until(lambda goal=goal: min(rounds.values()) >= goal or any(it.done() for it in writers), "writes")
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert nodes[0].ask("MGET", *keys) == [str(sum(rounds.values())).encode()] * len(keys)

    # No one node could be named in a redirect.
    many = [f"many{at}" for at in range(100)]
    for server in nodes:
        client = server.one()
        client.config_set("follower-writes", "moved")
        assert client.mset(dict.fromkeys(many, 1)) and client.delete(*many) == len(many)

    for words in (["KEYSPACE", "ALTER", "default"], ["CONFIG", "SET"]):
        for change in (["r", 1], ["w", "local_quorum"], ["sloppy", "yes"]):
            with pytest.raises(redis.ResponseError, match="ordered-writes all needs majorities"):
                nodes[0].ask(*words, *change)
    with Client(nodes[0], "CONSISTENCY R 1 W 1") as client:
        assert "ordered-writes all is not in force" in client("REPLICATION PROMISE")
    nodes[1].kill()
    nodes[1].start()
    assert pairs(nodes[1].ask("KEYSPACE", "INFO"))["ordered-writes"] == "all"
    nodes[0].alter(ordered_writes="auto")
    # The default gives way to any quorums.
    for change, in_force in [
        ({"r": 1, "w": 1}, "conditional"),
        ({"r": 2, "w": 2}, "all"),
        ({"sloppy": "yes"}, "conditional"),
    ]:
        nodes[0].alter(**change)
        await_ordering(nodes, in_force.replace("conditional", "none"))
        assert pairs(nodes[0].ask("KEYSPACE", "INFO"))["ordered-writes"] == in_force


def test_a_joining_node_takes_the_policy_of_the_cluster(node):
    first = node(mode="leaderless", region="a")
    second = node(mode="leaderless", region="b", join=f"127.0.0.1:{first.peer_port}", ordered_writes="conditional")
    await_ordering([first, second], "all")
    assert second.terminate() == 0
    second.restart()
    assert second.one().config_get("ordered-writes") == {"ordered-writes": "auto"}
