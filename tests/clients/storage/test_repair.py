"""`trefoil repair` on replicas whose data was changed behind their version vectors."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, follows, pairs, same_contents, until
from deployments import Deployment, deploy, wait_ready
from harness.clusters.member_checks import (
    compare_members,
    corrupt,
    member_check,
    repair,
    wait_connected,
    wait_for_faults,
)
from harness.clusters.sharded import start_sharded
from harness.processes.data_files import edit_snapshot

pytestmark = pytest.mark.trefoil


@contextlib.contextmanager
def writing(nodes):
    """Sets and deletes keys through all nodes. Yields the acknowledged state."""
    expected, stop = {}, threading.Event()

    def write():
        clients, turn = [node.one() for node in nodes], 0
        while not stop.wait(0.002):
            turn += 1
            client, key = clients[turn % len(clients)], f"busy{turn % 499}"
            expected[key] = None if expected.get(key) else b"%d" % turn
            client.execute_command(*(["SET", key, turn] if expected[key] else ["DEL", key]))

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield expected
        finally:
            stop.set()
        writer.result()


def digests(nodes):
    return {node.ask("DEBUG", "DIGEST") for node in nodes}


@pytest.mark.data_mismatch
def test_the_majority_repairs_every_type_during_writes(tmp_path):
    with deploy("leaderless", tmp_path) as world:
        client, victim = world.origin.one(), world.entry
        client.set("string", "GOOD", ex=9999)
        client.hset("hash", mapping={"f": "GOOD", **{f"f{at}": at for at in range(500)}})
        client.rpush("list", "a", "GOOD", "z")
        client.sadd("set", "GOOD")
        client.zadd("sorted", {"GOOD": 1})
        client.xadd("stream", {"f": "GOOD"})
        client.xgroup_create("stream", "group", 0)
        world.origin.one(db=3).set("kept\n", 1)
        client.set("gone\n", 1)
        client.delete("gone\n")
        corrupt(world, victim, {"GOOD": "EVIL", "kept\n": "gone\n"})
        assert len(digests(world.nodes)) == 2
        wait_for_faults(world.nodes, [1, 1, 2])
        assert has_mismatch(victim) and world.origin.says('data mismatch with "n2"')
        for node in world.nodes:
            node.ask("CONFIG", "SET", "scrub-interval", 0, "scrub-bandwidth", 1)
            # This pass would take days, and occupies the links.
            node.ask("REPLICATION", "SCRUB")

        before = digests([victim])
        same, differs = map(pairs, world.origin.ask("REPLICATION", "VERIFY"))
        assert (same["state"], same["same-stripes"]) == ("same", 1_024), same
        assert (differs["state"], differs["same-stripes"], differs["busy-stripes"]) == ("differs", 1_016, 0), differs
        assert world.origin.one(db=differs["db"]).exists(differs["key"]) or differs["key"] == "gone\n"
        code, output = repair(victim, "--dry-run")
        assert code == 1 and "0 repaired, 8 different, 0 unverified" in output, output
        for line in ['db 0 "list": wrong value', r'db 3 "kept\n": missing', r'db 3 "gone\n": extra']:
            assert f"different: {line} on n2" in output
        assert digests([victim]) == before
        for node in world.nodes:
            node.ask("CONFIG", "SET", "scrub-bandwidth", 0)

        with writing(world.nodes) as expected:
            code, output = repair(world.origin, "--prefer", "n2")
        assert code == 0 and "8 repaired, 0 different, 0 unverified" in output, output
        wait_for_faults(world.nodes, [0, 0, 0])
        client.linsert("list", "AFTER", "GOOD", "b")
        victim.kill()
        code, output = repair(world.origin)
        assert code == 3 and "skipping n2" in output, output
        assert states(world.origin) == ["down", "same"]
        victim.start()
        wait_connected(world)
        until(lambda: len(digests(world.nodes)) == 1, "equal replicas")
        client = victim.one()
        assert client.lrange("list", 0, -1) == [b"a", b"GOOD", b"b", b"z"] and client.ttl("string") > 0
        assert client.mget(list(expected)) == list(expected.values())
        assert victim.one(db=3).keys() == [b"kept\n"]

        for words in ["COMPARE 0 1025", "COMPARE 5 5", "SAMPLE 16 k", "WRITE 0 k token garbage", "X"]:
            with pytest.raises(redis.ResponseError):
                victim.ask("REPLICATION", "REPAIR", *words.split())


def test_a_lone_node_has_nothing_to_compare(server):
    code, output = repair(server)
    assert code == 3 and "nothing to compare" in output, output
    assert server.client().execute_command("REPLICATION", "VERIFY") == []


@pytest.mark.data_mismatch
def test_each_shard_is_compared_among_its_own_replicas(tmp_path):
    with deploy("sharded", tmp_path, n=3, scrub_interval=0) as world:
        keys = [f"k{at}" for at in range(60)]
        world.origin.one().mset(dict.fromkeys(keys, "GOOD"))
        corrupt(world, world.entry, {"GOOD": "EVIL"})
        stored = world.entry.info("keyspace")["db0"]["keys"]
        assert 0 < stored < len(keys)
        assert states(world.entry) == ["differs"] * 3 and len(member_check(world.entry)["faults"]) == 3
        assert [len(check["faults"]) for check in compare_members(*world.nodes)] == [1, 1, 1, 3]
        code, output = repair(world.origin)
        assert code == 0 and f"4 members: {stored} repaired, 0 different" in output, output
        assert world.entry.one().mget(keys) == [b"GOOD"] * len(keys)
        assert world.entry.info("keyspace")["db0"]["keys"] == stored
        assert [check["state"] for check in compare_members(*world.nodes)] == ["verified"] * 4


@pytest.mark.data_mismatch
def test_a_mismatch_outlasts_an_outage_and_ends_with_the_removal_of_the_member(tmp_path):
    with deploy("leaderless", tmp_path, scrub_interval=1) as world:
        *others, victim = world.nodes
        world.origin.one().mset({"{tag}long": "x" * 70_000 + "GOOD", **{f"{{tag}}{at}": at for at in range(500)}})
        corrupt(world, victim, {"GOOD": "EVIL"})
        wait_for_faults(others, [1, 1])
        victim.kill()
        for check in compare_members(*others):
            assert check["faults"] and '"n2": the link is down' in check["unverified"], check
        until(lambda: world.origin.ask("MEMBER", "REMOVE", "n2", "FORCE"), "the removal")
        until(lambda: all(member_check(node)["state"] == "verified" for node in others), "a pass without it")


@pytest.mark.data_mismatch
def test_two_regions_need_a_preference_and_lag_is_not_a_difference(tmp_path):
    with deploy("region-follower", tmp_path) as world:
        leader, other, follower = world.nodes
        leader.one().mset({"k": "GOOD", "old": 1})
        corrupt(world, other, {"GOOD": "EVIL"})
        code, output = repair(follower)
        assert code == 1 and "no majority among n0, n1" in output, output
        assert repair(follower, "--prefer", "nobody")[0] == 3
        wait_for_faults(world.nodes, [1, 1, 0])
        assert not member_check(follower)["applies"]

        # A paused region merges nothing, so it still has the deleted key and lacks the new one.
        other.ask("CLIENT", "PAUSE", 240_000, "WRITE")
        leader.one().pipeline().delete("old").set("new", 1).execute()
        code, output = repair(leader, "--prefer", "n1", "--wait", "1")
        assert code == 3 and "0 repaired, 0 different, 3 unverified" in output, output
        other.ask("CLIENT", "UNPAUSE")

        code, output = repair(leader, "--prefer", "n1", "--wait", "60")
        assert code == 0 and 'repaired: db 0 "k": wrong value on n0' in output, output
        assert leader.one().mget("k", "old", "new") == other.one().mget("k", "old", "new") == [b"EVIL", None, b"1"]
        wait_for_faults(world.nodes, [0, 0, 0])
        same_contents(leader, follower)

        corrupt_follower(leader, follower, {"EVIL": "VILE"})
        rows = [pairs(row) for row in leader.ask("REPLICATION", "VERIFY")]
        assert [row["region"] for row in rows] == ["n1", "n0"] and rows[1]["state"] == "differs", rows
        code, output = repair(other, "--prefer", str(leader.port), "--wait", "60")
        assert code == 0 and "followers: 1 repaired" in output and "2 members: 0 repaired" in output, output
        same_contents(leader, follower)


def corrupt_follower(leader, follower, replacements):
    until(lambda: len(digests([leader, follower])) == 1, "equal data")
    edit_snapshot(follower, replacements)
    until(lambda: follows(follower, leader), "the link")


def states(leader):
    return sorted(pairs(row)["state"] for row in leader.ask("REPLICATION", "VERIFY"))


def has_mismatch(node):
    return "data-mismatch" in str(node.ask("REPLICATION", "STATUS"))


@pytest.mark.data_mismatch
def test_a_leader_and_a_relayed_replica_are_repaired_during_writes(tmp_path):
    with deploy("follower", tmp_path, scrub_interval=1) as world:
        first, sound, victim = world.nodes
        far = {"join": f"127.0.0.1:{first.peer_port}", "member_kind": "read-replica", "zone": "far"}
        relay = world.add(**far)
        wait_ready(relay)
        relayed = world.add(**far)
        first.one().mset({"k": "GOOD", **{f"{{tag}}{at}": at for at in range(2_000)}})
        corrupt_follower(first, relayed, {"GOOD": "VILE"})
        until(lambda: [row["state"] for row in relay.lag()].count("streaming") and len(first.lag()) == 3, "the relay")
        until(lambda: has_mismatch(first) and first.says("data mismatch"), "the alert")
        corrupt_follower(first, victim, {"GOOD": "EVIL"})
        assert states(first) == ["differs", "differs", "same", "same"]

        caught_up(first, victim)
        first.ask("FAILOVER", "NOW", "NODE", pairs(victim.ask("REPLICATION", "REPAIR", "NODE"))["node"])
        until(lambda: states(victim) == ["differs"] * 4, "all followers of the new leader")
        kept = {node: node.files("aside-") for node in world.nodes}
        code, output = repair(sound, "--dry-run")
        assert code == 1 and "has the wrong data" in output and victim.info()["role"] == "master", output

        with writing([first, sound]) as expected:
            code, output = repair(relayed, "--prefer", str(victim.port), "--wait", "60")
        assert code == 0 and "handed over" in output and "2 repaired, 0 different, 0 unverified" in output, output
        until(lambda: len(digests(world.nodes)) == 1, "equal replicas")
        assert victim.local().mget("k", *expected) == [b"GOOD", *expected.values()]
        assert [node for node in world.nodes if node.files("aside-") != kept[node]] == [victim, relayed]
        until(lambda: not any(has_mismatch(node) for node in world.nodes), "the end of the alert")


@pytest.mark.data_mismatch
def test_two_copies_need_a_preference_and_an_absent_follower_is_unverified(tmp_path):
    with deploy("alone", tmp_path, scrub_interval=0) as world:
        leader, follower = world.origin, world.add()
        follower.follow(leader)
        caught_up(leader, follower)
        leader.one(db=5).hset("hash", "field", "GOOD")
        with writing([leader]):
            assert states(leader) == ["same"]
        corrupt_follower(leader, follower, {"GOOD": "EVIL"})
        for flags, text in [((), "no majority"), (("--prefer", str(follower.port)), "cannot hand over")]:
            code, output = repair(follower, *flags)
            assert code == 1 and text in output, output
        for node, words in [(follower, ["VERIFY"]), *[(node, ["REPAIR", "RESYNC", "x"]) for node in world.nodes]]:
            with pytest.raises(redis.ResponseError):
                node.ask("REPLICATION", *words)

        code, output = repair(follower, "--prefer", str(leader.port))
        assert code == 0 and "1 repaired" in output, output
        follower.kill()
        code, output = repair(leader)
        assert code == 3 and "1 unverified" in output, output
        follower.start()
        caught_up(leader, follower)
        assert follower.local(db=5).hget("hash", "field") == b"GOOD"


@pytest.mark.data_mismatch
def test_the_followers_of_every_shard_are_repaired(tmp_path):
    world = Deployment(tmp_path, {})
    try:
        cluster = start_sharded(world.add, 2, 2)
        leader, follower = cluster.leader(1), cluster.follower(1)
        leader.one().set(cluster.key_in(1), "GOOD")
        corrupt_follower(leader, follower, {"GOOD": "EVIL"})
        code, output = repair(cluster.follower(0), "--prefer", str(leader.port))
        assert code == 0 and "4 leaders and followers: 1 repaired" in output, output
    finally:
        for node in world.nodes:
            node.kill()
