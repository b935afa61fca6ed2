"""`trefoil repair` on replicas whose data was changed behind their version vectors."""

import contextlib
import struct
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import same_contents, until
from conftest import binary
from deployments import deploy, wait_ready
from peer_probe import crc32c

pytestmark = pytest.mark.trefoil


def repair(node, *flags):
    words = [binary(), "repair", "--port", str(node.port), *flags]
    done = subprocess.run(words, capture_output=True, text=True, timeout=240, check=False)
    return done.returncode, done.stdout + done.stderr


def corrupt(world, node, replacements):
    """Restarts the node from a snapshot with edited bytes and valid checksums."""
    code, output = repair(node, "--dry-run", "--wait", "60")
    assert code == 0, output
    until(lambda: node.info()["region_unsettled_keys"] == 0, "stable keys")
    node.ask("SAVE")
    node.terminate()
    path = max(node.data.glob("snap-*.trefoil"))
    data = path.read_bytes()
    for old, new in replacements.items():
        data = data.replace(old.encode(), new.encode())
    data, at = bytearray(data), 16 + struct.unpack_from("<I", data, 12)[0]
    while at < len(data) - 37:
        end = at + 42 + struct.unpack_from("<I", data, at + 4)[0]
        struct.pack_into("<I", data, at, crc32c(data[at + 4 : end]))
        at = end
    path.write_bytes(data)
    node.start()
    wait_connected(world)


def wait_connected(world):
    until(lambda: all(row["state"] == "streaming" for node in world.nodes for row in node.lag()), "links")
    wait_ready(*world.nodes)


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

        before = digests([victim])
        code, output = repair(victim, "--dry-run")
        assert code == 1 and "0 repaired, 8 different, 0 unverified" in output, output
        for line in ['db 0 "list": wrong value', r'db 3 "kept\n": missing', r'db 3 "gone\n": extra']:
            assert f"different: {line} on n2" in output
        assert digests([victim]) == before

        with writing(world.nodes) as expected:
            code, output = repair(world.origin, "--prefer", "n2")
        assert code == 0 and "8 repaired, 0 different, 0 unverified" in output, output
        client.linsert("list", "AFTER", "GOOD", "b")
        victim.kill()
        code, output = repair(world.origin)
        assert code == 3 and "skipping n2" in output, output
        victim.start()
        wait_connected(world)
        until(lambda: len(digests(world.nodes)) == 1, "equal replicas")
        client = victim.one()
        assert client.lrange("list", 0, -1) == [b"a", b"GOOD", b"b", b"z"] and client.ttl("string") > 0
        assert client.mget(list(expected)) == list(expected.values())
        assert victim.one(db=3).keys() == [b"kept\n"]

        for words in [("DIGEST", 1024), ("SAMPLE", 16, "k"), ("WRITE", 0, "k", "token", "not a payload"), ("X",)]:
            with pytest.raises(redis.ResponseError):
                victim.ask("REPLICATION", "REPAIR", *words)


def test_single_leader_mode_gets_advice(server):
    code, output = repair(server)
    assert code == 3 and "needs multi-leader or leaderless mode" in output and "DEBUG DIGEST" in output, output


def test_each_shard_is_compared_among_its_own_replicas(tmp_path):
    with deploy("sharded", tmp_path, n=3) as world:
        keys = [f"k{at}" for at in range(60)]
        world.origin.one().mset(dict.fromkeys(keys, "GOOD"))
        corrupt(world, world.entry, {"GOOD": "EVIL"})
        stored = world.entry.info("keyspace")["db0"]["keys"]
        assert 0 < stored < len(keys)
        code, output = repair(world.origin)
        assert code == 0 and f"4 members: {stored} repaired, 0 different" in output, output
        assert world.entry.one().mget(keys) == [b"GOOD"] * len(keys)
        assert world.entry.info("keyspace")["db0"]["keys"] == stored


def test_two_regions_need_a_preference_and_lag_is_not_a_difference(tmp_path):
    with deploy("region-follower", tmp_path) as world:
        leader, other, follower = world.nodes
        leader.one().mset({"k": "GOOD", "old": 1})
        corrupt(world, other, {"GOOD": "EVIL"})
        code, output = repair(follower)
        assert code == 1 and "no majority among n0, n1" in output, output
        assert repair(follower, "--prefer", "nobody")[0] == 3

        # A paused region merges nothing, so it still has the deleted key and lacks the new one.
        other.ask("CLIENT", "PAUSE", 240_000, "WRITE")
        leader.one().pipeline().delete("old").set("new", 1).execute()
        code, output = repair(leader, "--prefer", "n1", "--wait", "1")
        assert code == 3 and "0 repaired, 0 different, 3 unverified" in output, output
        other.ask("CLIENT", "UNPAUSE")

        code, output = repair(leader, "--prefer", "n1", "--wait", "60")
        assert code == 0 and 'repaired: db 0 "k": wrong value on n0' in output, output
        assert leader.one().mget("k", "old", "new") == other.one().mget("k", "old", "new") == [b"EVIL", None, b"1"]
        same_contents(leader, follower)
