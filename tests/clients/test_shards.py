"""Replicas that all write, of which each has some of the shards: any node answers for any key."""

import contextlib
import random
import re
from itertools import combinations

import pytest
import redis
from clusters import node, until  # noqa: F401
from harness.clusters.leaderless import Replicas, announce, are_same, heard
from harness.workloads.registers import plague

pytestmark = pytest.mark.trefoil

ROUNDS = 2
# A node imports this many shards at once.
BATCH = 4


@pytest.fixture
def nodes(node):  # noqa: F811
    return lambda count=5, static=False, **options: Replicas(node, count, {"n": 3, "r": 2, "w": 2, "ack_timeout": 30_000, **options}, static=static)


def test_any_node_answers_for_any_key(nodes):
    clients = nodes().clients()
    for at in range(500):
        writer, reader = random.sample(clients, 2)
        assert writer.set(f"key-{at}", at)
        assert reader.get(f"key-{at}") == str(at)
    for client in clients:
        pipe = client.pipeline(transaction=False)
        for at in range(500):
            pipe.get(f"key-{at}")
        assert pipe.execute() == [str(at) for at in range(500)]
        assert set(client.scan_iter()) == {f"key-{at}" for at in range(500)}


def test_a_pipeline_reads_what_it_has_written_through_a_primary(nodes):
    for at, client in enumerate(nodes(4).clients()):
        for key in (f"key-{at}-{number}" for number in range(100)):
            pipe = client.pipeline(transaction=False).setnx(key, "v")
            # One of these is likely to request a read barrier while the write is in flight.
            pipe.get("a").get("b").get("c").get(key)
            assert pipe.execute() == [True, None, None, None, "v"]


def test_commands_on_many_keys_ask_all_who_have_them(nodes):
    clients = nodes().clients()
    names = [f"key-{at}" for at in range(200)]
    for client in clients:
        assert client.mset({name: name for name in names})
        assert client.mget([*names, "none"]) == [*names, None]
        assert client.dbsize() == client.exists(*names) == 200
        assert sorted(client.keys("key-1?")) == names[10:20]
        assert client.randomkey() in names
        assert (client.delete(*names[:50]), client.unlink(*names[40:60]), client.touch(*names)) == (50, 10, 140)
        pipe = client.pipeline(transaction=False)
        pipe.get("key-60").dbsize().get("key-61").set("more", 1).dbsize()
        assert pipe.execute() == ["key-60", 140, "key-61", True, 141]
        assert client.flushall() and client.dbsize() == 0
        with pytest.raises(redis.ResponseError, match="are not stored on the same node"):
            client.sunionstore("key-0", *names)
        assert client.rename("{a}1", "{a}2") if client.set("{a}1", 1) else False
        pipe = client.pipeline()
        pipe.incr("{b}1").incr("{b}1").get("{b}1")
        assert pipe.execute() == [1, 2, "2"]
        client.flushall()


def test_a_zone_fails_and_every_key_can_be_read_and_written(node):  # noqa: F811
    """Each shard has one replica in each of three zones, so two of any three are left."""
    names = [f"{zone}/{at}" for zone in ("east", "west", "south") for at in (1, 2)]
    world = Replicas(node, 6, {"n": 3, "r": 2, "w": 2}, names)
    keys = [f"key-{at}" for at in range(300)]
    assert world.clients()[0].mset({key: "before" for key in keys})
    zone = random.randrange(3)
    gone = world.nodes[2 * zone : 2 * zone + 2]
    left = [other for other in world.nodes if other not in gone]
    for other in gone:
        other.kill()
    until(lambda: all(other.info()["replicas_reachable"] == 2 for other in left), "it is known who is gone")
    for other in left:
        client = other.one(decode_responses=True)
        for key in random.sample(keys, 100):
            assert client.get(key) in ("before", "after") and client.set(key, "after") and client.get(key) == "after"


def test_keys_that_only_a_dead_node_had_together_are_still_read_together(nodes):
    world = nodes()
    keys = [f"key-{at}" for at in range(100)]
    assert world.clients()[0].mset(dict.fromkeys(keys, "v"))
    world.nodes[4].kill()
    left = world.nodes[:4]
    until(lambda: all(other.info()["replicas_reachable"] == 2 for other in left), "it is known who is gone")
    for other in left:
        client = other.one(decode_responses=True)
        for _ in range(100):
            assert client.mget(random.sample(keys, 2)) == ["v", "v"]


def test_a_scan_goes_on_at_other_nodes(nodes):
    """Each node has an order of its own in which keys of a slot come."""
    client = nodes().clients()[0]
    keys = {f"{{{at % 5}}}-{at}" for at in range(5_000)}
    assert client.mset(dict.fromkeys(keys, "v"))
    cursor, seen = None, []
    while cursor != 0:
        cursor, some = client.scan(cursor or 0, count=20)
        seen += some
        # So that another node is asked next.
        assert client.mget(random.sample(sorted(keys), 3)) == ["v"] * 3
    assert set(seen) == keys
    pipeline = client.pipeline()
    assert pipeline.set("k", "v").dbsize().get("k").execute()[::2] == [True, "v"]


def test_a_reply_does_not_wait_for_replicas_that_have_no_part_in_a_write(nodes):
    """A reply that shows two shards waits for each one's own writes, not for all replicas to reach the newest write."""
    world = nodes()
    client = world.clients()[0]
    for at in range(30):
        assert client.set(f"key-{at}", at) and client.dbsize() == at + 1
        assert client.mget([f"key-{some}" for some in range(at + 1)]) == [str(some) for some in range(at + 1)]
    homes = {f"key-{at}": set() for at in range(30)}
    for one, direct in zip(world.nodes, world.clients()):
        direct.config_set("follower-writes", "moved")
        for key in homes:
            with contextlib.suppress(redis.exceptions.MovedError):
                direct.get(key)
                homes[key].add(one)
    written, other = next(pair for pair in combinations(homes, 2) if len(homes[pair[0]] & homes[pair[1]]) == 1)
    (shared,), (first, second) = homes[other] & homes[written], homes[other] - homes[written]
    client = shared.one(decode_responses=True)
    assert client.set(other, "old")
    client.execute_command("CONSISTENCY", "R", 1, "W", 2)
    with first.frozen(), second.frozen():
        assert client.set(written, "new")
        assert client.mget(written, other) == ["new", "old"]
        # A write to the other shard does need the frozen nodes.
        client.config_set("ack-timeout", 100)
        with pytest.raises(redis.ResponseError, match="UNKNOWN|NOQUORUM"):
            client.set(other, "new")


@pytest.mark.parametrize(
    ("end", "away", "sloppy", "at_once"), [("kill", 1, "no", False), ("kill", 2, "yes", False), ("kill", 2, "yes", True), ("terminate", 1, "no", False)]
)
def test_nodes_are_killed_and_every_key_can_be_read_and_written(nodes, end, away, sloppy, at_once):
    """Any one, and whoever reads sees what was acknowledged; with sloppy quorums any two. One retry is enough, unless they die at once."""
    world = nodes(sloppy=sloppy)

    def strike():
        for _ in range(ROUNDS):
            gone = random.sample(world.nodes, away)
            for node in gone:  # noqa: F811
                getattr(node, end)()
                if not at_once or node is gone[-1]:
                    serves_without_the_dead(world)
            for node in gone:  # noqa: F811
                node.start()
            heard(world.nodes)
            world.await_requests()

    broken, failed, done, slowest = plague(world, 0, strike, 4 if at_once else 2, seeks=not at_once)
    print(f"{done} requests, {len(failed)} failed, the slowest took {slowest:.2f} s")
    assert not failed, failed[:5]
    assert sloppy == "yes" or not broken, broken[:5]
    until(lambda: are_same(world.nodes), "replicas that hold the same")


def serves_without_the_dead(world):
    """Waits until every client has completed a request that began after the survivors had noticed the fault.

    So no request meets two faults, each of which can cost it a try. A request that hangs still fails the test.
    """
    left = [it for it in world.nodes if it.process.poll() is None]
    down = lambda it: sum(row["state"] != "streaming" for row in it.lag())
    until(lambda: all(down(it) == len(world.nodes) - len(left) for it in left), "links that are down")
    if left[0].options["sloppy"] == "yes":
        until(lambda: all(it.info()["replicas_reachable"] == 3 for it in left), "stand-ins for the dead nodes")
    for _ in range(2):
        world.await_requests()


def test_a_slow_copy_is_hurried_once_its_node_is_needed(nodes):
    """Who is told a copy acknowledges nothing to its donor, of shards that it has already neither."""
    world = nodes(3, static=True, move_bandwidth="100kb")
    keys = [f"key-{at}" for at in range(10_000)]
    assert world.clients()[0].mset(dict.fromkeys(keys, "v" * 100))
    new = world.start(**announce(world, "n3"))
    until(lambda: new.info()["shards"], "a first share")
    for client in world.clients():
        client.config_set("move-bandwidth", 10)
    until(lambda: new.info()["shards_coming"]["step"] == "copying", "the next copy")
    # The last one is the donor. A single piece at this pace takes longer than a write waits.
    donor = world.clients()[2]
    world.nodes[0].kill()
    until(lambda: all(any(row["state"] != "streaming" for row in it.lag()) for it in world.nodes[1:]), "it is known who is gone")
    for key in keys[:200]:
        assert donor.set(key, "new")


def test_a_sixth_node_takes_its_share_while_all_go_on(nodes):
    world = nodes(static=True)
    world.clients()[0].mset({f"{{old}}-{at}": at for at in range(3_000)})
    shares = lambda: [node.info()["shards"] for node in world.nodes]

    def change():
        world.nodes.append(world.start(**announce(world, "n5")))

        def has_moved():
            # The new node is read first: its share only grows, and the others' surplus only shrinks.
            taken = world.nodes[-1].info()["shards"]
            surplus = sum(node.info()["shards_to_go"] for node in world.nodes[:-1])
            assert taken + surplus <= 16 + BATCH, "a batch was imported before the previous one was released"
            return taken == 16 and surplus == 0

        # Nobody has to stop writing for that.
        until(has_moved, "shards that were moved and released", 120)
        assert shares() == [16] * 6

    broken, failed, done, slowest = plague(world, 0, change, 2)
    print(f"{done} requests, {len(failed)} failed, the slowest took {slowest:.2f} s")
    assert not broken, broken[:5]
    assert not failed, failed[:5]
    until(lambda: are_same(world.nodes), "replicas that hold the same")
    for client in world.clients():
        assert client.mget([f"{{old}}-{at}" for at in range(3_000)]) == [str(at) for at in range(3_000)]

    # One leaves, and the others take over what lay there.
    gone = world.nodes.pop(0)
    for node in list(world.nodes):  # noqa: F811
        assert node.terminate() == 0
        node.options["regions"] = re.sub("n0=[^,]*", "n0=", gone.options["regions"])
        node.start()
        heard(world.nodes, ["n0"])
    gone.kill()
    until(lambda: sum(shares()) == 96, "three replicas of each shard", 60)
    until(lambda: are_same(world.nodes), "replicas that hold the same")
    for client in world.clients():
        assert client.mget([f"{{old}}-{at}" for at in range(3_000)]) == [str(at) for at in range(3_000)]
