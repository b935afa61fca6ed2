"""A sound follower never differs from its leader, whatever runs during the comparison."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import random_commands
from clusters import pairs
from deployments import deploy

pytestmark = pytest.mark.trefoil

PASSES = 8
SCRIPT = "redis.call('incr', '{tag}' .. ARGV[1]) return redis.call('rpush', 'undeclared', ARGV[1])"


def write(node, seed, stop):
    """Runs commands of all types, expiring keys, scripts and catalog changes."""
    rng, client = random.Random(seed), node.one(db=seed)
    client.response_callbacks.clear()
    types = list(pairs(client.execute_command("DEBUG", "TYPES")))
    while not stop.wait(0.005):
        kind, number = rng.choice(types), rng.randrange(5_000)
        commands = [
            *random_commands.sequence(rng, rng.choice(sorted(random_commands.FAMILIES)), 10),
            *client.execute_command("DEBUG", "TYPE-SAMPLE", kind, kind, rng.getrandbits(63), 3),
            [b"EVAL", SCRIPT, 0, number],
            [b"PEXPIRE", f"{{tag}}{number // 2}", 20],
            [b"HSET", "{tag}hash", number, "changed"],
            [b"HPEXPIRE", "{tag}hash", 20, "FIELDS", 1, number // 2],
            [b"PFADD", "sketch", number],
            [b"ACL", "SETUSER", "someone", "resetkeys", f"~{number}"],
        ]
        pipeline = client.pipeline(transaction=False)
        for words in commands:
            if words[0].upper() not in (b"FLUSHALL", b"FLUSHDB", b"SWAPDB", b"SELECT"):
                pipeline.execute_command(*words)
        pipeline.execute(raise_on_error=False)


@pytest.mark.parametrize("mode", ["follower", "region-follower"])
def test_concurrent_writes_raise_no_false_alarm(tmp_path, mode):
    with deploy(mode, tmp_path, threads=2) as world, ThreadPoolExecutor() as pool:
        leader, stop = world.origin, threading.Event()
        leader.one().mset({f"{{tag}}{at}": at for at in range(5_000)})
        leader.one().hset("{tag}hash", mapping={at: at for at in range(5_000)})
        writers = [pool.submit(write, node, seed, stop) for seed in (0, 1) for node in world.nodes[:2]]
        try:
            for _ in range(PASSES):
                rows = [pairs(row) for row in leader.ask("REPLICATION", "REPAIR", "FOLLOWERS")]
                assert {(row["state"], row["same-stripes"]) for row in rows} == {("same", 1024)}, rows
        finally:
            stop.set()
        for writer in writers:
            writer.result()
