"""A client-side cache never keeps a stale value, in any replication mode."""

import itertools
import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tools
from clusters import until
from deployments import MODES, deploy, send
from harness.clusters.proxies import Proxy
from harness.processes.programs import output_of
from raw_resp import RawConnection
from tools import APPS

pytestmark = pytest.mark.trefoil

READS = {
    "plain": ["GET @"],
    "transaction": ["MULTI", "GET @", "EXEC"],
    "script": ["EVAL return(redis.call('GET',KEYS[1])) 1 @"],
    "undeclared": ["EVAL return(redis.call('GET',ARGV[1])) 1 @-other @"],
}


class Cache(RawConnection):
    """The simplest cache: it keeps a reply until a later message invalidates the key."""

    def __init__(self, node, options=""):
        super().__init__(node.port, 3)
        self.values = {}
        assert self.run(f"CLIENT TRACKING ON {options}") == b"+OK\r\n"

    def on_push(self, message):
        assert message.startswith(b">2\r\n$10\r\ninvalidate\r\n")
        if message.endswith(b"\r\n_\r\n"):
            self.values.clear()
        for key in message.split()[5::2]:
            self.values.pop(key.decode(), None)

    def next_reply(self):
        while (reply := self.reply()).startswith(b">"):
            self.on_push(reply)
        return reply

    def run(self, *lines):
        send(self, *lines)
        return [self.next_reply() for _ in lines][-1]

    def has(self, key):
        while self.buffer or select.select([self.socket], [], [], 0)[0]:
            self.on_push(self.reply())
        return key in self.values

    def get(self, key, lines=("GET @",)):
        if not self.has(key):
            reply = self.run(*[line.replace("@", key) for line in lines])
            if reply.startswith(b"-"):
                return reply
            self.values[key] = reply.split()[-1].decode()
        return self.values[key]

    def settle(self, key, value, lines=("GET @",)):
        """Waits until the value is cached and stays cached."""

        def is_stable():
            found = self.get(key, lines)
            time.sleep(0.05)
            return found == value and self.has(key)

        until(is_stable, f"{key} cached as {value}")


@pytest.fixture(scope="module", params=MODES)
def world(request, tmp_path_factory):
    with deploy(request.param, tmp_path_factory.mktemp("world")) as deployment:
        yield deployment


@pytest.fixture
def key(world):
    return world.remote(f"key-{time.monotonic_ns()}")


@pytest.mark.parametrize("options", ["", "BCAST PREFIX key"])
def test_writes_expiry_and_flushes_on_another_node_invalidate(world, key, options):
    with Cache(world.entry, options) as cache:
        cache.settle(key, "_")
        for removal in (["PEXPIRE", key, 200], ["FLUSHALL"]):
            world.origin.ask("SET", key, "v")
            cache.settle(key, "v")
            world.origin.ask(*removal)
            cache.settle(key, "_")


OWN_WRITES = [
    ["SET @ v", "GET @"],
    ["MULTI", "PEXPIRE @ 100000", "GET @", "EXEC"],
    ["EVAL redis.call('PEXPIRE',KEYS[1],200000)return(redis.call('GET',KEYS[1])) 1 @"],
    ["DEL @", "RPUSH @ a", "LLEN @", "BLPOP @ 0", "MSET @ v unrelated v", "GET @"],
    [f"SET @ {'v' * 300_000}", "GET @"],
]


def test_noloop_hides_only_the_connections_own_writes(world, tmp_path, request):
    front = Proxy(tmp_path, {"cluster": f"127.0.0.1:{world.entry.port}"})
    request.addfinalizer(front.kill)
    for one, mode in itertools.product([front, *world.nodes], ["", "BCAST PREFIX own"]):
        key = world.remote(f"own-{time.monotonic_ns()}")
        with Cache(one, f"NOLOOP {mode}") as cache, Cache(one, f"NOLOOP {mode}") as other:
            # A feed invalidates everything when it starts.
            other.run(f"SET {key}-first v")
            until(lambda key=key: stays_cached(cache, f"{key}-first"), "running feeds")
            cache.settle(key, "_")
            for lines in OWN_WRITES:
                other.get(key)
                assert not cache.run(*[line.replace("@", key) for line in lines]).startswith(b"-")
                until(lambda key=key: not other.has(key), "the other connection's invalidation")
                assert cache.run("PING") and cache.has(key), (one.options, mode, lines[0][:50])
            other.run(f"SET {key} w")
            cache.settle(key, "w")
            assert cache.get(f"{key}-new", READS["undeclared"]) == "_"
            other.run(f"SET {key}-new w")
            cache.settle(f"{key}-new", "w")


def test_noloop_keeps_no_value_from_before_the_connections_own_write(world, key):
    with Cache(world.entry, "NOLOOP") as cache:
        cache.run("CONSISTENCY eventual")
        for value in map(str, range(10)):
            cache.values[key] = cache.run(f"SET {key} {value}", f"GET {key}").split()[-1].decode()
            cache.settle(key, value)
            cache.run(f"SET {key} {value}b")
            cache.values.clear()
            cache.settle(key, f"{value}b")


def stays_cached(cache, key):
    cache.get(key)
    time.sleep(0.3)
    return cache.has(key)


@pytest.mark.parametrize("read", READS)
def test_reads_that_race_with_writes_end_with_the_last_value(world, key, read):
    writer = world.origin.one()
    with Cache(world.entry, "OPTIN") as cache, ThreadPoolExecutor() as pool:
        cache.run("CONSISTENCY linearizable")
        lines = ["CLIENT CACHING YES", *READS[read]]
        for _ in range(10):
            burst = pool.submit(lambda: [writer.incr(key) for _ in range(10)][-1])
            while not burst.done():
                cache.get(key, lines)
                time.sleep(0)
            until(lambda burst=burst: cache.get(key, lines) == str(burst.result()), "the last value")


@pytest.mark.parametrize("write", ["HSET @ # v", "RPUSH @ #", "SADD @ #", "ZADD @ 1 #", "XADD @ * f #", "PFADD @ #"])
def test_edits_of_every_type_invalidate(world, key, write):
    with Cache(world.entry) as cache:
        for exists in (":0", ":1"):
            cache.settle(key, exists, ["EXISTS @"])
            world.origin.ask(*write.replace("@", key).replace("#", exists).split())
            until(lambda: not cache.has(key), "an invalidation")


def test_a_blocked_client_receives_invalidations(world, key):
    with Cache(world.entry) as cache:
        cache.settle(key, "_")
        send(cache, f"BLPOP {key}-queue 0")
        until(lambda: world.entry.info("clients")["blocked_clients"])
        world.origin.ask("SET", key, "v")
        until(lambda: not cache.has(key), "an invalidation")


def test_the_client_side_cache_of_node_redis(world, key):
    words = ["node", APPS / "client_cache.js", str(world.entry.port), str(world.origin.port), key]
    assert output_of(words, env=tools.node_environment()) == "ok\n"


def test_an_invalidation_that_overtakes_a_forwarded_reply_is_repeated(tmp_path):
    with deploy("follower", tmp_path) as world, Cache(world.entry) as cache:
        # The read follows the first write to the leader. The second write's invalidation is sent when it is forwarded,
        # before the read is answered.
        send(cache, "SET other v", "GET k", "SET k v")
        assert cache.next_reply() == b"+OK\r\n"
        cache.values["k"] = cache.next_reply()
        assert cache.next_reply() == b"+OK\r\n"
        until(lambda: not cache.has("k"), "a second invalidation")


def test_an_invalidation_never_splits_a_large_forwarded_reply(tmp_path):
    with deploy("follower", tmp_path) as world, Cache(world.entry, "BCAST") as cache, ThreadPoolExecutor() as pool:
        writer, value = world.origin.one(), b"x" * (3 << 20)
        writer.set("big", value)
        writes = pool.submit(lambda: [writer.incr("n") for _ in range(300)])
        while not writes.done():
            is_whole = cache.run("GETEX big PERSIST") == b"$%d\r\n%s\r\n" % (len(value), value)
            assert is_whole


def test_a_monitor_line_never_splits_a_large_forwarded_reply(tmp_path):
    with deploy("follower", tmp_path) as world, RawConnection(world.entry.port) as client, ThreadPoolExecutor() as pool:
        value, other = b"x" * (3 << 20), world.entry.one()
        world.origin.one().set("big", value)
        assert client.ask([[b"MONITOR"]]) == [b"+OK\r\n"]
        pings = pool.submit(lambda: [other.ping() for _ in range(1000)])
        while not pings.done():
            send(client, "GETEX big PERSIST")
            while (reply := client.reply()).startswith(b"+"):
                pass
            is_whole = reply == b"$%d\r\n%s\r\n" % (len(value), value)
            assert is_whole
        assert all(pings.result())


def test_an_invalidation_survives_replies_that_time_out(tmp_path):
    with deploy("leaderless", tmp_path) as world, Cache(world.entry) as cache:
        cache.settle("k", "_")
        cache.run("CONFIG SET ack-timeout 200", "CONSISTENCY R 1 W 3")
        with world.origin.frozen():
            assert cache.run("SET k v").startswith(b"-UNKNOWN")
            until(lambda: not cache.has("k"), "an invalidation")


def test_a_failover_invalidates_everything_and_tracking_continues(tmp_path):
    with deploy("follower", tmp_path) as world, Cache(world.entry) as cache:
        cache.settle("k", "_")
        world.origin.kill()
        until(lambda: not cache.has("k"), "an invalidation")
        for value in "ab":
            until(lambda value=value: world.nodes[1].ask("SET", "k", value))
            cache.settle("k", value)


def test_a_full_resync_invalidates_everything(tmp_path):
    with deploy("alone", tmp_path) as world, Cache(world.add()) as cache:
        world.origin.ask("SET", "k", "theirs")
        world.origin.ask("SAVE")
        cache.run("CONSISTENCY eventual", "SET own 1")
        cache.settle("own", "1")
        cache.settle("k", "_")
        world.entry.follow(world.origin)
        cache.settle("k", "theirs")
        cache.settle("own", "_")


def test_writes_during_a_gap_in_the_feeds_are_not_missed(tmp_path):
    with deploy("sharded", tmp_path) as world, Cache(world.entry) as cache:
        key, others = world.remote("k"), world.nodes[:-1]
        until(lambda: all(node.info("stats")["tracking_total_prefixes"] for node in others), "feeds")
        cache.settle(key, "_")
        for node in others:
            assert node.ask("CLIENT", "KILL", "FLAGS", "t") == 1
        cache.settle(key, "_")
        world.origin.ask("SET", key, "v")
        cache.settle(key, "v")
