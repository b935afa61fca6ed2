"""ONCE through followers, failovers and slot moves, and in the merging modes."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import cluster, node, until
from harness.clients.raw_client import Client
from harness.clusters.failover import healing
from harness.clusters.leaderless import primary_of, replicas
from harness.clusters.regions import regions
from harness.clusters.sharded import forwarding, sharded
from harness.features.scripts import SCRIPTS
from harness.workloads.concurrent_writes import race

__all__ = ["cluster", "healing", "node", "regions", "replicas", "sharded"]
pytestmark = pytest.mark.trefoil


def incr(client, number, key="n"):
    return client.execute_command("ONCE", f"id{number}", "INCR", key)


def test_any_node_recognizes_a_repeat(cluster):
    leader, follower = cluster(2)
    ask = Client(follower)
    sha = ask(f'SCRIPT LOAD "{SCRIPTS[1]}"').split()[-1]
    transaction = ["MULTI", "ONCE c INCR n", f"ONCE d EVALSHA {sha} 1 n", "EXEC"]
    for _ in range(2):
        leader.ask("SCRIPT", "FLUSH")
        assert ask("ONCE a INCR n", f"ONCE b EVALSHA {sha} 1 n") == ":1|:2"
        leader.ask("SCRIPT", "FLUSH")
        assert ask(*transaction).endswith("*2 :3 :4")
    assert Client(leader)("ONCE a INCR n", "GET n") == ":1|$1 4"

    ask("ACL SETUSER ann on nopass ~* +@all", "AUTH ann x", "HELLO 3")
    assert ask("ONCE a INCR n", "ONCE a INCR n") == ":5|:5"
    assert ask("ONCE z ZINCRBY z 1.5 m", "ONCE z ZINCRBY z 1.5 m") == ",1.5|,1.5"
    follower.ask("CONFIG", "SET", "follower-writes", "readonly")
    assert ask(f"ONCE e EVALSHA {sha} 1 n").startswith("-READONLY")


def test_a_repeat_is_not_acknowledged_before_the_first_run_commits(cluster):
    leader, follower = cluster(2)
    leader.alter(acks="semi-sync:1")
    leader.ask("CONFIG", "SET", "ack-timeout", 200)
    with follower.frozen():
        for _ in range(2):
            assert Client(leader)("ONCE id INCR n").startswith(("-UNKNOWN", "-NOREPLICAS"))
    leader.ask("CONFIG", "SET", "ack-timeout", 60_000)
    assert until(lambda: leader.ask("ONCE", "id", "INCR", "n")) == 1
    assert leader.ask("GET", "n") == b"1"


def test_a_disabled_command_does_not_run_through_once(node):
    leader = node()
    config = node.new_folder() / "trefoil.conf"
    config.write_text('rename-command DEL ""\n')
    follower = node(replicaof=f"127.0.0.1 {leader.port}", include=config)
    assert "unknown command 'DEL'" in Client(follower)("ONCE id DEL k")


def test_retries_through_a_failover_count_once(healing):
    def count(client, key):
        def attempt(number):
            try:
                return incr(client, number, key)
            except redis.RedisError:
                return None

        replies = []
        for number in itertools.count():
            replies.append(until(lambda number=number: attempt(number), "a reply"))
            if len(healing.running()) == 2 and number >= 300:
                return replies

    clients = [follower.one() for follower in healing.followers() for _ in range(3)]
    keys = [f"n{at}" for at in range(len(clients))]
    with ThreadPoolExecutor(len(clients)) as pool:
        results = pool.map(count, clients, keys)
        until(lambda: all(int(it or 0) > 20 for it in healing.leader().ask("MGET", *keys)), "some increments")
        _, leader = healing.lose_leader()
        for key, replies in zip(keys, results, strict=True):
            assert replies == list(range(1, len(replies) + 1))
            assert (incr(leader.one(), 0, key), int(leader.ask("GET", key))) == (1, len(replies))


def test_replies_move_with_their_slots(sharded):
    world = sharded(2, 1)
    keys = [f"key:{at}" for at in range(60)] + ["", "a}b", "{}x", "{tag}x"]
    assert [incr(world.client(), 0, key) for key in keys[:3]] == [1] * 3
    plain = forwarding(world.nodes[0])
    assert [incr(plain, 0, key) for key in keys] == [1] * len(keys)
    assert Client(world.nodes[0])("ONCE id MSET a 1 b 2").startswith("-CROSSSLOT")
    assert Client(world.leader(0))(f"ONCE id INCR {world.key_in(1)}").startswith("-MOVED")

    shard = world.add_shard()
    world.rebalance()
    assert any(world.shard_of(key) == shard for key in keys)
    for client in (world.client(), plain):
        assert [(incr(client, 0, key), client.get(key)) for key in keys] == [(1, b"1")] * len(keys)


def test_regions_recognize_a_repeat_once_it_has_replicated(regions):
    us, eu = (it.one() for it in regions(2, local=True).nodes)
    assert [incr(us, 0), incr(us, 0)] == [1, 1]
    until(lambda: eu.get("n"), "replication")
    assert [incr(eu, 0), incr(eu, 1)] == [1, 2]
    add = ["XADD", "s", "IDMP", "producer", "id", "*", "field", "value"]
    entry = us.execute_command(*add)
    until(lambda: eu.xlen("s"), "replication")
    assert eu.execute_command(*add) == entry


@pytest.mark.parametrize("shape", [{"count": 3}, {"count": 3, "n": 3}, {"count": 4, "n": 3}], ids=["all", "n", "some"])
def test_leaderless_nodes_agree_on_one_run(replicas, shape):
    clients = [it.one(decode_responses=True) for it in replicas(**shape).nodes]
    for number in range(20):
        key = f"n{number}"
        assert race(clients, lambda it, key=key: incr(it, 0, key)) == [1] * len(clients)
        script = ["ONCE", "id", "EVAL", SCRIPTS[number % 2], 1, key]
        assert race(clients, lambda it, script=script: it.execute_command(*script)) == [2] * len(clients)
        assert clients[0].get(key) == "2"
        add = ["XADD", f"s{number}", "IDMP", "producer", "id", "*", "field", "value"]
        assert len(set(race(clients, lambda it, add=add: it.execute_command(*add)))) == 1


def test_a_new_primary_recognizes_a_repeat(replicas):
    nodes = replicas().nodes
    assert incr(nodes[0].one(), 0) == 1
    primary = primary_of(nodes)
    primary.kill()
    for survivor in (it for it in nodes if it is not primary):
        assert until(lambda survivor=survivor: incr(survivor.one(), 0), "a new primary") == 1
        assert survivor.ask("GET", "n") == b"1"
