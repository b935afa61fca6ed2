"""Ordered commands under `local_quorum`, through every entry point. The simulator has the races."""

import concurrent.futures

import pytest
import redis
from clusters import node, until  # noqa: F401
from harness.clusters.leaderless import Replicas
from harness.clusters.proxies import proxy  # noqa: F401

pytestmark = pytest.mark.trefoil

ROUNDS = 10
SHAPES = {
    "partitions": (["east/1", "west/1", "north/1", "east/2"], 3),
    "full copies": (["east/1", "west/1", "north/1", "east/2"], "all"),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_ordered_commands_have_one_winner_and_outlast_a_zone(node, proxy, shape):  # noqa: F811
    names, n = SHAPES[shape]
    world = Replicas(node, len(names), {"r": "local_quorum", "w": "local_quorum", "n": n}, names)
    east, west, north, _ = world.nodes
    promise = east.promise()
    assert promise["ordered-writes"] == "ordered" and "P17" in str(promise)
    east.ask("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin", "-session", "-consistency")
    entries = [*world.nodes, proxy([west])]
    clients = [entry.one(username="app", password="secret") for entry in entries]
    for client in clients:
        until(client.ping, "the user")

    def add_under_watch(pipe):
        value = int(pipe.get("watched") or 0)
        pipe.multi()
        pipe.set("watched", value + 1)

    def work(client):
        ids = []
        for _ in range(ROUNDS):
            ids.append(client.incr("id"))
            client.transaction(add_under_watch, "watched")
            # A proxy may move to another zone, and then gives up its zone's guarantee.
            if client is not clients[-1]:
                with client.lock("lock", timeout=60, sleep=0.01):
                    client.set("guarded", int(client.get("guarded") or 0) + 1)
        return ids

    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        ids = sorted(number for ids in pool.map(work, clients) for number in ids)
        assert ids == list(range(1, ROUNDS * len(clients) + 1))
        assert east.ask("INCRBY", "watched", 0) == len(ids)
        assert east.ask("GET", "guarded") == b"%d" % (ROUNDS * len(world.nodes))

        pops = [pool.submit(client.blpop, "jobs", 60) for client in clients]
        north.ask("RPUSH", "jobs", *range(len(clients)))
        assert sorted(int(pop.result()[1]) for pop in pops) == list(range(len(clients)))
    assert clients[1].blpop("jobs", 0.01) is None
    assert [one.ask("ONCE", "request", "INCR", "once") for one in world.nodes] == [1] * len(world.nodes)

    north.kill()
    until(lambda: west.ask("INCRBY", "id", 0) == len(ids), "a primary")
    west.kill()
    until(lambda: east.info("replication")["replicas_reachable"] <= 2, "a zone that is alone")
    with pytest.raises(redis.ResponseError, match="NOQUORUM"):
        east.ask("INCR", "id")
    assert east.ask("SADD", "plain", 1) and east.ask("EXPIRE", "plain", 60) and east.ask("DEL", "plain")
