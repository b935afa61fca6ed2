"""Streams in multi-leader and leaderless modes."""

import pytest
import redis
from clusters import node, pairs, until  # noqa: F401
from harness.clusters.leaderless import replicas  # noqa: F401
from harness.clusters.regions import regions  # noqa: F401
from harness.features.streams import blocked, entries
from harness.workloads.random_streams import sequence
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil

FIELDS = {"f": "v"}


@pytest.fixture
def world(regions):  # noqa: F811
    """Three regions that know the empty stream `s` with the group `g`."""
    started = regions(local=True)
    started.clients = [one.one(decode_responses=True) for one in started.nodes]
    started.clients[0].xgroup_create("s", "g", mkstream=True)
    started.agree()
    return started


def read_new(client, consumer="ann", key="s"):
    return [entry for _, batch in client.xreadgroup("g", consumer, {key: ">"}) for entry, _ in batch]


def test_generated_ids_are_unique_even_in_the_same_millisecond(world):
    # With the last id in the future, all regions generate ids in that millisecond.
    world.clients[0].execute_command("XSETID", "s", 2**50)
    world.agree()
    world.sever(0)
    added = [client.xadd("s", FIELDS, wanted) for client in world.clients * 20 for wanted in ("*", f"{2**50}-*")]
    world.mend()
    world.agree()
    assert len(set(added)) == 120
    assert read_new(world.clients[2]) == sorted(added, key=lambda entry: int(entry.split("-")[1]))
    assert world.clients[1].xinfo_stream("s")["entries-added"] == 120
    with pytest.raises(redis.ResponseError, match="cannot lower"):
        world.clients[1].pipeline().xtrim("s", 0).execute_command("XSETID", "s", 5).execute()


def test_a_late_entry_with_a_smaller_id_reaches_the_group(world):
    us, eu, _ = world.clients
    world.sever(0)
    us.xadd("s", FIELDS, "1-0")
    us.xadd("s", FIELDS, "2-0")
    eu.xadd("s", FIELDS, "9-0")
    assert read_new(eu) == ["9-0"]
    with blocked(world.nodes[1], "XREADGROUP GROUP g bob COUNT 1 BLOCK 0 STREAMS s >") as reply:
        world.mend()
        assert reply() == entries("s", "1-0")
    world.agree()
    assert us.xinfo_groups("s")[0]["lag"] == 1
    us.copy("s", "copied")
    us.restore("restored", 0, us.dump("s"))
    assert read_new(us) == read_new(us, key="copied") == ["2-0"]
    assert read_new(us, key="restored") == ["2-0", "9-0"]


def test_acked_keeps_a_late_entry_and_delref_overrules_a_claim(world):
    us, eu, _ = world.clients
    world.sever(0)
    us.xadd("s", FIELDS, "1-0")
    eu.xadd("s", FIELDS, "8-0")
    eu.xadd("s", FIELDS, "9-0")
    assert read_new(eu) == ["8-0", "9-0"]
    eu.xack("s", "g", "8-0")
    world.mend()
    world.agree()
    assert eu.execute_command("XTRIM", "s", "MAXLEN", 0, "ACKED") == 1
    world.agree()
    world.sever(0)
    assert us.xclaim("s", "g", "bob", 0, ["9-0"], justid=True) == ["9-0"]
    assert eu.execute_command("XDELEX", "s", "DELREF", "IDS", 1, "9-0") == [1]
    world.mend()
    world.agree()
    assert (us.xlen("s"), us.xpending("s", "g")["pending"], read_new(us)) == (1, 0, ["1-0"])


def test_an_acknowledgement_overrules_concurrent_claims_and_deliveries(world):
    us, eu, _ = world.clients
    claimed = us.xadd("s", FIELDS)
    read_new(us)
    twice, unacknowledged = us.xadd("s", FIELDS), us.xadd("s", FIELDS)
    world.agree()
    world.sever(0)
    read_new(us)
    assert us.xack("s", "g", claimed, twice) == 2
    us.save()
    world.nodes[0].kill()
    world.nodes[0].restart()
    assert read_new(eu, "bob") == [twice, unacknowledged]
    assert eu.xclaim("s", "g", "bob", 0, [claimed], justid=True) == [claimed]
    world.mend()
    world.agree()
    world.settle()
    for client in (one.one(decode_responses=True) for one in world.nodes):
        pending = client.xpending_range("s", "g", "-", "+", 9)
        assert [(row["message_id"], row["consumer"]) for row in pending] == [(unacknowledged, "bob")]
        assert read_new(client) == client.execute_command("CONFLICT", "LIST") == []


def test_the_same_explicit_id_in_two_regions_is_reported_as_a_conflict(world):
    us, eu, _ = world.clients
    world.sever(0)
    us.xadd("s", {"from": "us"}, "1-1")
    eu.xadd("s", {"from": "eu"}, "1-1")
    world.mend()
    world.agree()
    # If the entry from `us` wins, the regions agree before `us` has the other one.
    until(lambda: len(us.execute_command("CONFLICT", "SIBLINGS", "s")) >= 2, "both entries")
    siblings = map(pairs, us.execute_command("CONFLICT", "SIBLINGS", "s"))
    assert {(row["name"], row["value"]) for row in siblings} == {("1-1", "from us"), ("1-1", "from eu")}
    assert us.xdel("s", "1-1") == 1
    assert us.execute_command("CONFLICT", "LIST") == []


def test_random_commands_during_partitions_converge(world):
    commands = sequence(7, 2700)
    for turn in range(3):
        world.sever(turn)
        for at, region in enumerate(world.nodes):
            with RawConnection(region.port) as raw:
                raw.ask(commands[900 * turn + at : 900 * (turn + 1) : 3])
        world.mend()
        assert len(world.agree()) > 1


@pytest.mark.parametrize("options", [{"count": 3}, {"count": 4, "n": 3}], ids=["replicated", "sharded"])
def test_a_quorum_hands_out_each_entry_once_through_any_node(replicas, options):  # noqa: F811
    clients = replicas(**options).clients()
    clients[0].xgroup_create("s", "g", mkstream=True)
    for turn in range(24):
        producer, consumer, other = (clients[(turn + at) % len(clients)] for at in range(3))
        entry = producer.xadd("s", FIELDS, maxlen=5, approximate=False)
        assert read_new(consumer) == [entry]
        assert not other.xreadgroup("g", "bob", {"s": ">"}, block=1)
        assert not other.xread({"s": "$"}, block=1)
        assert (other.xack("s", "g", entry), producer.xack("s", "g", entry)) == (1, 0)
    assert {client.xlen("s") for client in clients} == {5}
