"""What a user sees of the feed, who may use a slot, and whether its state is honest, in each topology."""

import json

import pytest
import redis
from clusters import until
from conftest import binary
from deployments import Deployment, deploy
from harness.clients.raw_client import Client
from harness.clusters.sharded import start_sharded
from harness.clusters.status_api import eventually, kinds, metric
from harness.clusters.topologies import cli
from harness.features.change_feeds import Feed, add_user, await_feed, background, connect, lone, shared, slots, summary  # noqa: F401
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil


@pytest.fixture(params=["follower", "region", "sharded", "shards"])
def world(request, tmp_path):
    """`sharded` is leaderless with partial copies, and `shards` has two leaders."""
    world = Deployment(tmp_path, {})
    try:
        if request.param == "shards":
            start_sharded(world.add, 2, 1, shard_routing="forward")
        else:
            world.start(request.param)
        await_feed(*world.nodes)
        yield world
    finally:
        for node in world.nodes:
            node.kill()


def snapshot(node, *options, **login):
    feed = Feed(node, "SNAPSHOT", *options, **login)
    events = feed.read()
    while feed.in_snapshot:
        events += feed.read()
    return events


def check_expiry_of_fields(world):
    feeds = [Feed(node, "$", "MATCH", "{h}*") for node in (world.origin, world.entry)]
    world.origin.ask("HSET", "{h}", "a", 1, "b", 1, "hexpired", 1)
    for command, expected in [
        ("HDEL {h} hexpired", [(b"hdel", b"command")]),
        ("HPEXPIRE {h} 50 FIELDS 1 a", [(b"hdel", b"expiry")]),
        ("HPEXPIRE {h} 50 FIELDS 1 b", [(b"del", b"expiry")]),
    ]:
        world.origin.ask(*command.split())
        for feed in feeds:
            events = []
            while not events:
                batch = feed.read("BLOCK", 60_000)
                assert batch, command
                events = [(it["op"], it["cause"]) for it in batch if it["op"] == expected[0][0]]
            assert events == expected, command


def check_databases(world):
    login = add_user(world.nodes, "tenant", "+select|2")
    for key in (world.remote("{a}"), "{b}"):
        feed = Feed(world.entry, "$", "MATCH", f"{key}*", **login)
        for db in (0, 1, 2):
            connect(world.origin, db=db).set(key, 1)
        world.origin.ask("SET", f"{key}end", 1)
        assert [it["db"] for it in feed.through(f"{key}end".encode())] == [0, 2]
        assert sorted(it["db"] for it in snapshot(world.entry, "MATCH", key, **login)) == [0, 2]


def check_owners(world):
    ann, bob = (connect(world.entry, **add_user(world.nodes, name, "")) for name in ("ann", "bob"))
    cursor = world.origin.ask("CHANGES", "SLOT", "CREATE", "s", "OWNER", "ann").decode()
    until(lambda: slots(world.entry).get("s", {}).get("owner") == b"ann", "the slot")
    for line in ("READ SLOT s", f"SLOT ACK s {cursor}", "SLOT OWNER s bob"):
        with pytest.raises(redis.ResponseError, match="belongs to another user"):
            bob.execute_command("CHANGES", *line.split())
        ann.execute_command("CHANGES", *line.split())
    with pytest.raises(redis.ResponseError, match="belongs to another user"):
        ann.execute_command("CHANGES", "SLOT", "DROP", "s")
    bob.execute_command("CHANGES", "SLOT", "DROP", "s")


def check_deleted_user(world):
    def states(status):
        return [(slot["state"], slot["error"]) for slot in status["changes-slots"]]

    client = connect(world.origin, **add_user(world.nodes, "eve", "+xadd"))
    client.execute_command("CHANGES", "SLOT", "CREATE", "into", "MATCH", "order", "INTO", "out")
    world.origin.ask("ACL", "DELUSER", "eve")
    status = eventually(world.entry, lambda it: states(it) == [("stalled", "NOPERM user eve has been deleted")])
    assert status["health"] != "healthy" and "changes-slot-stalled" in kinds(status)
    assert "user eve has been deleted" in " ".join(cli(world.entry, "status").split())
    name = 'trefoil_changes_slot_state{slot="into",state="stalled"}'
    appender = until(lambda: [node for node in world.nodes if metric(node, name)], "the metric")[0]
    assert (slots(appender)["into"]["state"], appender.info()["changes_slot0"]["state"]) == (b"stalled", "stalled")
    world.origin.ask("SET", "order", 1)
    add_user(world.nodes, "eve", "+xadd")
    assert "changes-slot-stalled" not in kinds(eventually(world.entry, lambda it: states(it) == [("ok", None)]))
    until(lambda: world.origin.ask("XLEN", "out"), "the delayed event")


def test_causes_permissions_and_states(world):
    """One test, so that parallel workers do not each start the cluster."""
    for check in (check_expiry_of_fields, check_databases, check_owners, check_deleted_user):
        check(world)


def test_a_slot_whose_region_is_down_is_stalled_but_an_idle_one_is_not(tmp_path):
    """Failing consumers are tested here too, because they need the same minute."""
    with deploy("region-follower", tmp_path) as world:
        here, there, follower = world.nodes
        await_feed(*world.nodes)
        here.ask("CHANGES", "SLOT", "CREATE", "idle", "INTO", "a")
        for name in ("unread", "done", "crashed", "failing"):
            here.ask("CHANGES", "SLOT", "CREATE", name, "MATCH", "k")
        here.ask("SET", "k", 1)
        there.ask("CHANGES", "SLOT", "CREATE", "orphan", "INTO", "b")
        until(lambda: "orphan" in slots(follower), "the other region's slot")
        there.kill()
        assert trefoil("changes", "-p", here.port, "--slot", "done").stdout
        cursor = here.ask("CHANGES", "READ", "SLOT", "crashed")[0]

        def stalled():
            status = json.loads(cli(here, "status", "--json"))
            return {it["name"] for it in status["changes-slots"] if it["state"] != "ok"}

        log, fixed = tmp_path / "consumer.log", tmp_path / "fixed"
        words = ["changes", "-p", follower.port, "--follow", "--slot", "failing", "--exec", f"test -e {fixed}"]
        with background([binary(), *words], log, log):
            until(lambda: "attempt 1:" in log.read_text(), "a failure")
            follower.kill()
            follower.restart()
            name = 'trefoil_changes_slot_state{slot="failing",state="stalled"}'
            until(lambda: metric(follower, name), "a failing consumer", seconds=240)
            until(lambda: slots(here)["orphan"]["state"] == b"stalled", "a stalled slot", seconds=240)
            until(lambda: stalled() == {"orphan", "crashed", "failing"}, "three stalled slots")
            assert "its consumer's log" in " ".join(cli(here, "status").split())
            fixed.touch()
            here.ask("CHANGES", "SLOT", "ACK", "crashed", cursor)
            there.restart()
            until(lambda: not stalled(), "slots that advance again", seconds=120)


def test_hidden_databases_are_silent_until_a_swap_reveals_one(lone):
    login = add_user([lone], "narrow", "+xadd (+select|1)")
    client = connect(lone, **login)
    client.execute_command("CHANGES", "SLOT", "CREATE", "into", "MATCH", "k", "INTO", "out")
    feed = Feed(lone, "$", "MATCH", "[ke]*", **login)
    Client(lone, "SELECT 2", "SET k 1", "FLUSHDB", "SWAPDB 2 3", "SELECT 1", "SET k 1", "FLUSHDB", "SET end 1")
    lone.ask("SWAPDB", 1, 2)
    events = feed.through(b"end")
    assert (summary(events), {it["db"] for it in events}) == (["set k", "flushdb"], {1})
    with pytest.raises(redis.ResponseError, match=r"^GAP databases 1 and 2 were swapped"):
        feed.read()
    until(lambda: slots(lone)["into"]["state"] == b"lost", "a lost slot")
    assert lone.ask("XLEN", "out") == 2
    assert "changes-slot-lost" in kinds(json.loads(cli(lone, "status", "--json")))


def test_a_slot_whose_consumer_meets_a_gap_is_lost_until_a_read_succeeds(lone):
    client = connect(lone, **add_user([lone], "plain", ""))
    lone.ask("CHANGES", "SLOT", "CREATE", "s")
    lone.ask("SWAPDB", 0, 1)
    with pytest.raises(redis.ResponseError, match=r"^GAP"):
        client.execute_command("CHANGES", "READ", "SLOT", "s", "BLOCK", 60_000)
    assert slots(lone)["s"]["state"] == b"lost"
    lone.ask("ACL", "SETUSER", "plain", "+select")
    assert client.execute_command("CHANGES", "READ", "SLOT", "s")[1]
    assert slots(lone)["s"]["state"] == b"ok"


def test_a_slot_stops_writing_to_a_database_that_its_user_has_lost(lone):
    client = connect(lone, db=4, **add_user([lone], "mover", "+xadd +select"))
    client.execute_command("CHANGES", "SLOT", "CREATE", "into", "INTO", "out")
    lone.ask("ACL", "SETUSER", "mover", "-select")
    until(lambda: b"needs SELECT" in slots(lone)["into"]["error"], "a stalled slot")


def test_a_slot_is_stalled_while_its_owner_cannot_consume_it(lone):
    with pytest.raises(redis.ResponseError, match="existing user"):
        lone.ask("CHANGES", "SLOT", "CREATE", "s", "OWNER", "owner")
    add_user([lone], "owner", "")
    add_user([lone], "other", "")
    lone.ask("CHANGES", "SLOT", "CREATE", "s", "OWNER", "owner")
    lone.ask("SET", "k", 1)
    ran = trefoil("changes", "-p", lone.port, "--slot", "s", "--user", "other", "--password", "secret", "--exec", "cat")
    assert (ran.returncode, ran.stdout, "belongs to another user" in ran.stderr) == (1, "", True), ran.stderr
    for fault in ("SETUSER owner off", "SETUSER owner -changes|read", "SETUSER owner -changes|slot", "DELUSER owner"):
        lone.ask("ACL", *fault.split())
        assert slots(lone)["s"]["state"] == b"stalled", fault
        add_user([lone], "owner", "")
        assert slots(lone)["s"]["state"] == b"ok"
    lone.ask("CHANGES", "SLOT", "DROP", "s")
    lone.ask("CHANGES", "SLOT", "CREATE", "s")
    assert slots(lone)["s"]["owner"] == b""
