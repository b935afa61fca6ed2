"""A replica that has missed a renewal must not destroy the key (P18), in multi-leader and leaderless mode.

`SECONDS=120` runs the lock test at full length.
"""

import contextlib
import itertools
import os
import random
import threading
import time

import pytest
import redis
from clusters import BRIEF, node, until  # noqa: F401
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.regions import regions, state  # noqa: F401
from redis.backoff import NoBackoff
from redis.retry import Retry

pytestmark = pytest.mark.trefoil

SECONDS = int(os.environ.get("SECONDS", "12"))
QUORUMS = {"r": "quorum", "w": "quorum"}
# Time enough to replicate and renew the keys on a busy machine.
TTL_MS = 4_000
LONG_MS = 600_000

VALUES = {
    "string": ["SET {} text"],
    "counter": ["INCRBY {} 5", "INCRBY {} 2"],
    "list": ["RPUSH {} a b c"],
    "set": ["SADD {} a b"],
    "hash": ["HSET {} a 1", "HINCRBY {} b 2"],
    "zset": ["ZADD {} 1 a", "ZINCRBY {} 2.5 b"],
    "stream": ["XADD {} 1-1 f a", "XGROUP CREATE {} readers 0"],
    "sketch": ["PFADD {} a b c"],
}
RENEWALS = ["EXPIRE {} 600", "PEXPIRE {} 600000 GT", "EXPIREAT {} 4102444800", "PERSIST {}"]
STRING_RENEWALS = ["GETEX {} EX 600", "GETEX {} PERSIST", "EVAL redis.call('PEXPIRE',KEYS[1],600000) 1 {}"]
FIELD_RENEWALS = ["HEXPIRE {} 600 FIELDS 1 a", "HPERSIST {} FIELDS 1 a", "HGETEX {} EX 600 FIELDS 1 a"]


def now_ms():
    return int(time.time() * 1000)


def sleep_past(deadline_ms):
    """Also leaves the background scan a second in which to do its damage."""
    time.sleep(max(0, deadline_ms + 1_000 - now_ms()) / 1000)


def run(client, line, key):
    return client.execute_command(*line.format(key).split())


def have_keys(world, count):
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(one.local(**BRIEF))) for one in world.nodes]
        until(lambda: all(client.dbsize() == count for client in clients), f"{count} keys on every node")


def test_a_lock_that_a_majority_renewed_outlives_a_partition(regions):  # noqa: F811
    world = regions(**QUORUMS)
    clients = [one.one() for one in world.nodes]
    deadline = now_ms() + TTL_MS
    assert clients[0].set("lock", "a", pxat=deadline)
    assert clients[2].get("lock") == b"a"
    world.sever(2)
    assert clients[0].pexpire("lock", LONG_MS)
    sleep_past(deadline)
    world.mend()
    for client in reversed(clients):
        assert until(lambda client=client: [client.get("lock")], "a quorum") == [b"a"]
        assert until(lambda client=client: [client.set("lock", "b", nx=True)], "a primary") == [None]
    assert world.agree()[b"lock"][0] == b"a"


def test_a_paused_node_expires_only_the_keys_that_nobody_renewed(regions):  # noqa: F811
    world = regions(**QUORUMS)
    keys = [f"key:{at}" for at in range(1_100)]
    renewed = keys[:1_000]
    pipe, deadline = world.nodes[0].one().pipeline(transaction=False), now_ms() + TTL_MS
    for key in keys:
        pipe.set(key, key, pxat=deadline)
    pipe.execute()
    have_keys(world, len(keys))
    with world.nodes[2].frozen():
        for key in renewed:
            pipe.pexpire(key, LONG_MS)
        assert all(pipe.execute())
        sleep_past(deadline)
    for one in reversed(world.nodes):
        assert until(lambda one=one: one.ask("MGET", *keys)) == [key.encode() for key in renewed] + [None] * 100
    have_keys(world, len(renewed))


@pytest.mark.parametrize("isolated", ["renewing region", "stale region"])
def test_every_kind_of_renewal_keeps_every_type_whole(regions, isolated):  # noqa: F811
    world = regions(memcache=ANY_PORT, local=True)
    client, memcached = world.nodes[0].one(), Text(port_of(world.nodes[0]))
    cases = [*itertools.product(VALUES, RENEWALS), *itertools.product(["string", "counter"], STRING_RENEWALS)]
    cases = {f"{kind}:{at}": (VALUES[kind], renewal) for at, (kind, renewal) in enumerate(cases)}
    fields = {f"fields:{at}": renewal for at, renewal in enumerate(FIELD_RENEWALS)}
    for key, (lines, _) in cases.items():
        for line in lines:
            run(client, line, key)
    for key in fields:
        client.hset(key, mapping={"a": 1, "b": 2})
        client.pexpire(key, LONG_MS)
    assert memcached("set touched 7 0 1|x|set got 7 0 1|y|set forgotten 0 0 1|z") == "STORED|STORED|STORED"
    pipe, deadline = client.pipeline(transaction=False), now_ms() + TTL_MS
    for key in [*cases, "touched", "got", "forgotten"]:
        pipe.pexpireat(key, deadline)
    for key in fields:
        pipe.hpexpireat(key, deadline, "a", "b")
    pipe.set("last", 1).execute()
    have_keys(world, len(cases) + len(fields) + 4)

    world.sever(0 if isolated == "renewing region" else 2)
    for key, renewal in [*((key, renewal) for key, (_, renewal) in cases.items()), *fields.items()]:
        run(pipe, renewal, key)
    pipe.execute()
    assert memcached("touch touched 600|gat 600 got") == "TOUCHED|VALUE got 7 1|y|END"
    sleep_past(deadline)
    expected = state(world.nodes[0])
    assert set(expected) == {key.encode() for key in [*cases, *fields, "touched", "got", "last"]}
    assert list(state(world.nodes[2])) == [b"last"] or isolated == "stale region"

    world.mend()
    world.settle()
    assert world.agree() == expected
    assert Text(port_of(world.nodes[2]))("get touched") == "VALUE touched 7 1|x|END"
    for one in world.nodes:
        assert one.terminate() == 0
        one.restart()
    assert world.agree() == expected


def test_writes_in_a_stale_region_apply_to_the_restored_value(regions):  # noqa: F811
    world = regions(local=True)
    us, eu, ap = [one.one(decode_responses=True) for one in world.nodes]
    keys, deadline = ["cart", "hits", "token", "logout"], now_ms() + TTL_MS
    us.sadd("cart", "tea", "milk")
    us.mset({"hits": 10, "token": "old", "logout": "me"})
    assert all([us.pexpireat(key, deadline) for key in keys])
    until(lambda: eu.pttl("logout") > 0 and ap.pttl("logout") > 0, "the deadlines")
    world.sever(2)
    # Both of these regions will restore the keys.
    for client in (us, eu):
        assert all([client.pexpire(key, LONG_MS) for key in keys])
        client.incr("hits")
    eu.srem("cart", "milk")
    sleep_past(deadline)
    assert [ap.sadd("cart", "bread"), ap.incr("hits"), ap.set("token", "new"), ap.delete("logout")] == [1, 1, True, 0]
    world.mend()
    world.settle()
    values = {key.decode(): value for key, (value, _) in world.agree().items()}
    assert values == {"cart": {b"tea", b"bread"}, "hits": b"13", "token": b"new"}
    assert all(ap.pttl(key) > 0 for key in values)


@pytest.mark.parametrize("writer", [0, 2], ids=["majority", "minority"])
def test_expired_values_are_freed_while_a_replica_is_away(regions, writer):  # noqa: F811
    world = regions()
    world.sever(2)
    one = world.nodes[writer]
    until(lambda: one.info()["replicas_reachable"] == (1 if writer else 2), "a partition")
    # Keys that were written before the node noticed the partition wait for its end.
    probes = itertools.count()

    def frees_a_new_key():
        before = one.info("stats")["expired_keys"]
        one.ask("SET", f"probe:{next(probes)}", 1, "PX", 1)
        time.sleep(0.3)
        return one.info("stats")["expired_keys"] > before

    until(frees_a_new_key, "expiry")
    pipe = one.one().pipeline(transaction=False)
    for at in range(2_000):
        pipe.set(f"key:{at}", "x" * 10_000, px=200)
    pipe.execute()
    until(lambda: one.info("memory")["used_memory"] < 2_000_000, "less than a tenth of the written bytes")
    world.mend()
    have_keys(world, 0)


class LockClients:
    """An owner that renews a lock every second through any node, and rivals that try to take it on every node."""

    TTL_MS = 3_000

    def __init__(self, world):
        self.is_done = threading.Event()
        self.renewals, self.refusals, self.lapses, self.errors = 0, 0, 0, []
        # The lock's name, and the time until which acknowledged commands have given it to the owner.
        self.lock = ("", 0)
        self.world = world
        self.take()
        work = [self.renew, *(lambda one=one: self.contend(one) for one in world.nodes)]
        self.threads = [threading.Thread(target=target) for target in work]
        for thread in self.threads:
            thread.start()

    @staticmethod
    def ask(one, seconds, *words):
        """The reply in a list, or an empty list if the outcome is unknown."""
        options = {"socket_timeout": seconds, "retry": Retry(NoBackoff(), 0), **BRIEF}
        with contextlib.suppress(redis.RedisError), contextlib.closing(one.one(**options)) as client:
            return [client.execute_command(*words)]
        return []

    def take(self):
        """Takes a lock of a new name, which no earlier command can affect."""
        name, nodes, begun = f"lock:{self.lapses}", itertools.cycle(self.world.nodes), now_ms()
        until(lambda: self.ask(next(nodes), 1, "SET", name, "owner", "PX", self.TTL_MS), "a quorum")
        self.lock = (name, begun + self.TTL_MS)

    def renew(self):
        nodes = itertools.cycle(self.world.nodes)
        while not self.is_done.wait(0.05):
            begun, (name, owned_until) = now_ms(), self.lock
            reply = self.ask(next(nodes), 0.4, "PEXPIRE", name, self.TTL_MS)
            if now_ms() >= owned_until:
                # The machine was too busy to renew in time, so a rival may have won. That proves nothing.
                self.lapses += 1
                self.take()
            elif reply == [1]:
                self.renewals, self.lock = self.renewals + 1, (name, begun + self.TTL_MS)
                self.is_done.wait(max(0, begun + 950 - now_ms()) / 1000)
            elif reply:
                self.errors.append("a renewal found no lock")

    def contend(self, one):
        while not self.is_done.wait(0.02):
            name = self.lock[0]
            for words, expected in [(["GET", name], b"owner"), (["SET", name, "rival", "NX"], None)]:
                reply = self.ask(one, 10, *words)
                self.refusals += reply == [None] and expected is None
                current, owned_until = self.lock
                if reply and reply != [expected] and name == current and now_ms() < owned_until:
                    self.errors.append(f"{words} returned {reply}")

    def finish(self):
        self.is_done.set()
        for thread in self.threads:
            thread.join()


def test_a_renewed_lock_keeps_one_owner_through_pauses_and_partitions(regions):  # noqa: F811
    world = regions(**QUORUMS)
    clients, dice, end = LockClients(world), random.Random(1), time.monotonic() + SECONDS
    try:
        for is_pause in itertools.takewhile(lambda _: time.monotonic() < end, itertools.cycle([True, False])):
            at = dice.randrange(3)
            with world.nodes[at].frozen() if is_pause else contextlib.nullcontext(world.sever(at)):
                time.sleep(dice.uniform(3.2, 4.5))
            world.mend()
            until(lambda: all(row["state"] == "streaming" for one in world.nodes for row in one.lag()), "links")
            time.sleep(0.5)
    finally:
        clients.finish()
    print(f"{clients.renewals} renewals, {clients.refusals} refused rivals, {clients.lapses} late renewals")
    assert not clients.errors
    assert clients.renewals and clients.refusals
