"""Replicas that all write, where commands need several of them: kill any one, and whoever reads still sees what was acknowledged."""

import contextlib
import http.client
import os
import random
import re
import time

import pytest
import redis
from clusters import node, pairs, until  # noqa: F401
from conftest import free_port
from harness.clusters.regions import state
from harness.clusters.leaderless import Replicas, replicas
from harness.workloads.registers import plague

pytestmark = pytest.mark.trefoil

SECONDS = int(os.environ.get("SECONDS", "8"))


def test_who_reads_from_a_quorum_sees_what_a_quorum_holds(replicas):
    one, two, three = replicas().clients()
    for at in range(300):
        writer, *readers = random.sample([one, two, three], 3)
        assert writer.set("k", at)
        assert [reader.get("k") for reader in readers] == [str(at)] * 2
    # Whoever writes has seen what was there: nothing competes, and no number is given twice.
    assert [client.incr("n") for client in (one, two, three) * 20] == list(range(1, 61))
    assert one.execute_command("CONFLICT", "LIST") == []


def test_a_connection_says_how_many_take_part(replicas):
    world = replicas(r=1, w=1)
    client = world.clients()[0]
    told = lambda: pairs(client.execute_command("CONSISTENCY"))
    assert (told()["r"], told()["w"]) == (1, 1)
    client.execute_command("CONSISTENCY", "R", 1, "W", 3)
    assert (told()["r"], told()["w"]) == (1, 3)
    client.config_set("ack-timeout", 700)
    with world.nodes[1].frozen():
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            client.set("k", "v")
        client.execute_command("CONSISTENCY", "ALL")
        with pytest.raises(redis.ResponseError, match="NOQUORUM 3 of 3 replicas are needed to read"):
            client.get("k")
        assert [client.execute_command(*words) for words in (["MULTI"], ["GET", "k"])] == ["OK", "QUEUED"]
        with pytest.raises(redis.ResponseError, match="Transaction discarded because of: NOQUORUM"):
            client.execute_command("EXEC")
        # Who needs fewer is not held up by who needed all.
        client.config_set("ack-timeout", 5_000)
        client.execute_command("CONSISTENCY", "QUORUM")
        assert (told()["r"], told()["w"]) == (2, 2)
        assert [client.set("k", at) and client.get("k") for at in range(20)] == [str(at) for at in range(20)]
    client.execute_command("CONSISTENCY", "DEFAULT")
    assert (told()["r"], told()["w"]) == (1, 1)
    for words in (["R", 4], ["W", 0], ["R"], ["QUORUM", "R", "2"], ["R", "x"]):
        with pytest.raises(redis.ResponseError):
            client.execute_command("CONSISTENCY", *words)


def test_a_local_quorum_goes_on_whatever_other_zones_do(node):  # noqa: F811
    names = ["east/1", "east/2", "east/3", "west/1", "west/2"]
    world = Replicas(node, 5, {"r": "local_quorum", "w": "local_quorum"}, names)
    clients = world.clients()
    told = [pairs(client.execute_command("CONSISTENCY")) for client in clients]
    assert [(one["r"], one["w"]) for one in told] == [(2, 2)] * 5
    with world.nodes[3].frozen(), world.nodes[4].frozen():
        for at in range(100):
            writer, *readers = random.sample(clients[:3], 3)
            assert writer.set("k", at)
            assert [reader.get("k") for reader in readers] == [str(at)] * 2
    world.nodes[0].kill()
    assert clients[1].set("k", "v") and clients[2].get("k") == "v"
    world.nodes[1].kill()
    until(lambda: clients[2].info("replication")["replicas_reachable"] == 3, "nodes that are gone")
    with pytest.raises(redis.ResponseError, match="NOQUORUM 2 of 3 replicas in this zone are needed, 1 can be reached"):
        clients[2].get("k")
    clients[2].execute_command("CONSISTENCY", "R", "quorum", "W", "quorum")
    assert clients[2].get("k") == "v"
    # The other zone hears it all the same.
    until(lambda: clients[4].get("k") == "v", "what was written far away")


def test_divided_data_is_read_and_written_within_a_zone(node):  # noqa: F811
    names = [f"{zone}/{at}" for zone in ("east", "west") for at in (1, 2, 3)]
    options = {"r": "local_quorum", "w": "local_quorum", "n": 3, "ack-timeout": 20_000}
    world = Replicas(node, 6, options, names)
    clients = world.clients()[:3]
    with contextlib.ExitStack() as stack:
        for far in world.nodes[3:]:
            stack.enter_context(far.frozen())
        for at in range(300):
            writer, *readers = random.sample(clients, 3)
            assert writer.set(f"k{at}", at)
            assert [reader.get(f"k{at}") for reader in readers] == [str(at)] * 2
        keys = [f"k{at}" for at in range(300)]
        for at in range(20):
            writer, reader = random.sample(clients, 2)
            some = random.sample(keys, 20)
            assert writer.mset(dict.fromkeys(some, f"new {at}"))
            assert reader.mget(some) == [f"new {at}"] * 20


@pytest.mark.parametrize("options", [{}, {"n": 2}])
def test_replicas_are_restarted_one_after_the_other(replicas, options):
    """A clean stop loses nothing, and nobody takes it for a lost disk."""
    world = replicas(**options)
    for at in range(2 * len(world.nodes)):
        node = world.nodes[at % len(world.nodes)]  # noqa: F811
        for client in world.clients():
            assert client.incr("n") and client.sadd("s", client.get("n"))
        assert node.terminate() == 0
        node.restart()
        until(lambda: all(row["state"] == "streaming" for node in world.nodes for row in node.lag()), "links")
        assert [client.get("n") for client in world.clients()] == [str(3 * at + 3)] * 3
    assert not any("lost data" in node.log_tail() for node in world.nodes)


def test_without_a_quorum_nothing_is_done(replicas):
    world = replicas()
    client = world.clients()[0]
    world.nodes[1].kill()
    assert client.set("k", 1) and client.get("k") == "1"
    world.nodes[2].kill()
    until(lambda: client.info("replication")["replicas_reachable"] == 1, "nodes that are gone")
    with pytest.raises(redis.ResponseError, match="NOQUORUM 2 of 3 replicas are needed, 1 can be reached"):
        client.set("k", 2)
    with pytest.raises(redis.ResponseError, match="NOQUORUM"):
        client.get("k")
    client.execute_command("CONSISTENCY", "R", 1, "W", 1)
    assert client.get("k") == "1"


def test_a_node_is_not_ready_without_a_quorum(replicas):
    world, port = replicas(), free_port()
    one = world.nodes[0]
    one.kill()
    one.options["http"] = f"127.0.0.1:{port}"
    one.start()

    def says():
        door = http.client.HTTPConnection("127.0.0.1", port, timeout=3)
        door.request("GET", "/readyz")
        answer = door.getresponse()
        return answer.status, answer.read().decode()

    until(lambda: says()[0] == 200, "a node that is ready")
    for other in world.nodes[1:]:
        other.kill()
    until(lambda: says()[0] == 503, "a node that is not")
    assert "2 of 3 replicas are needed, 1 can be reached" in says()[1]


def test_a_replica_is_added_and_one_removed_while_all_others_go_on(replicas):
    world = replicas(static=True, r="quorum", w="quorum")
    port = free_port()

    def restart(node, regions, but):  # noqa: F811
        node.kill()
        node.options["regions"] = regions
        node.start()
        rows = lambda: [row for node in world.nodes for row in node.lag() if row["region"] != but]
        until(lambda: all(row["state"] == "streaming" for row in rows()), "links")
        world.await_requests()

    def change():
        old = world.nodes[0].options["regions"]
        new = f"{old},n3=127.0.0.1:{port}"
        for node in list(world.nodes):  # noqa: F811
            restart(node, new, "n3")  # It is not there yet.
        assert pairs(world.nodes[0].ask("REPLICATION", "PROMISE"))["replicas"] == 3
        added = world.start(region="n3", regions=new, peer=f"127.0.0.1:{port}", r="quorum", w="quorum", region_joins="yes")
        until(lambda: added.ask("GET", "key-0"), "a new replica that serves")
        until(lambda: pairs(world.nodes[0].ask("REPLICATION", "PROMISE"))["replicas"] == 4, "a new replica that counts")
        gone = world.nodes.pop(0)
        world.nodes.append(added)
        left = re.sub("n0=[^,]*", "n0=", new)
        for node in list(world.nodes):
            restart(node, left, "n0")  # Some drop it already.
        gone.kill()
        assert {pairs(node.ask("REPLICATION", "PROMISE"))["replicas"] for node in world.nodes} == {3}

    broken, failed, done, slowest = plague(world, 0, change, 2)
    print(f"{done} requests, {len(failed)} failed, the slowest took {slowest:.2f} s")
    assert not broken, broken[:5]
    assert not failed, failed[:5]


@pytest.mark.parametrize("count, dead, has_writer", [(3, 1, False), (3, 1, True), (5, 2, False)])
def test_kill_a_minority_and_what_was_acknowledged_is_read(replicas, count, dead, has_writer):
    majority = count // 2 + 1
    world = replicas(count, r=majority, w=majority)
    # Who writes alone is promised that nobody shows what he lacks, and reads without asking.
    writer = world.nodes[0] if has_writer else None

    def strike():
        struck = random.sample(world.nodes, dead)
        for node in struck:  # noqa: F811
            node.kill()
            time.sleep(random.uniform(0, 1))
        for node in struck:
            node.start()
        up = lambda: all(row["state"] == "streaming" for node in world.nodes for row in node.lag())
        until(up, "links")
        time.sleep(random.uniform(0.2, 1))

    # Whoever has one retry asks a node that lives, if he asks as many as may be dead and one more.
    broken, failed, done, slowest = plague(world, SECONDS, strike, dead + 1, writer)
    print(f"{done} requests, {len(failed)} failed, the slowest took {slowest:.2f} s")
    assert not broken, broken[:5]
    assert not failed, failed[:5]
    until(lambda: all(state(node) == state(world.nodes[0]) for node in world.nodes), "that all hold the same")
