"""A real Valkey or Redis Cluster as the source of a migration, its workload, and a comparison of its data."""

import contextlib
import itertools
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import redis
from clusters import Node, until
from conftest import free_port
from redis.crc import key_slot
from redis_servers import LIBRARY, Redis, value_of

from harness.clusters.topologies import YEAR_2100_MS

# The bounds split Trefoil's groups of 16 slots, and one primary has two ranges.
SLOTS = [[(0, 5460)], [(5461, 9000), (16000, 16383)], [(9001, 15999)]]


class SourceCluster:
    """Three primaries. `owners` maps each slot to the server that takes its writes."""

    def __init__(self, start: Callable[..., Redis], kind: str = "valkey", **options: object) -> None:
        self.start, self.kind = start, kind
        self.options = {"cluster_enabled": "yes", "repl_backlog_size": "64mb", **options}
        self.primaries = [self.new_node() for _ in SLOTS]
        self.owners: dict[int, Redis] = {}
        for epoch, (primary, ranges) in enumerate(zip(self.primaries, SLOTS, strict=True), 1):
            primary.ask("CLUSTER", "SET-CONFIG-EPOCH", epoch)
            primary.ask("CLUSTER", "ADDSLOTSRANGE", *itertools.chain(*ranges))
            primary.ask("FUNCTION", "LOAD", LIBRARY.format(42))
            self.owners |= {slot: primary for first, last in ranges for slot in range(first, last + 1)}
        for primary in self.primaries[1:]:
            self.introduce(primary)
        for primary in self.primaries:
            self.await_ok(primary)

    def new_node(self) -> Redis:
        return self.start(self.kind, cluster_port=free_port(), **self.options)

    def introduce(self, server: Redis) -> None:
        for other in self.primaries:
            server.ask("CLUSTER", "MEET", "127.0.0.1", other.port, other.options["cluster_port"])

    def await_ok(self, server: Redis) -> None:
        until(lambda: b"cluster_state:ok" in server.ask("CLUSTER", "INFO"), "a formed cluster")

    def add_replica(self, primary: Redis) -> Redis:
        replica = self.new_node()
        self.introduce(replica)
        until(lambda: replica.ask("CLUSTER", "REPLICATE", primary.ask("CLUSTER", "MYID")), "a known primary")
        until(lambda: replica.info()["master_link_status"] == "up", "a replica")
        return replica

    def fail_over(self, primary: Redis, replica: Redis) -> None:
        until(lambda: replica.info()["slave_repl_offset"] == primary.info()["master_repl_offset"], "a current replica")
        primary.kill()
        replica.ask("CLUSTER", "FAILOVER", "TAKEOVER")
        self.primaries[self.primaries.index(primary)] = replica
        self.owners = {slot: replica if owner is primary else owner for slot, owner in self.owners.items()}
        self.await_ok(replica)

    def owner_of(self, key: str) -> Redis:
        return self.owners[key_slot(key.encode())]

    def ask(self, *words: object) -> object:
        return self.owner_of(str(words[1])).ask(*words)

    def write(self, seed: int, count: int = 40) -> None:
        """Writes of all types, most of which would show if they were applied twice or not at all."""
        rng, batches = random.Random(seed), {}
        for tag in (f"{{{rng.randrange(300)}}}" for _ in range(count)):
            batches.setdefault(self.owner_of(tag), []).extend(
                rng.choice(
                    [
                        [("INCR", f"{tag}n"), ("PEXPIREAT", f"{tag}n", YEAR_2100_MS + seed)],
                        [("MULTI",), ("RPUSH", f"{tag}l", seed, 0), ("RPOPLPUSH", f"{tag}l", f"{tag}m"), ("EXEC",)],
                        [("SADD", f"{tag}s", seed), ("SUNIONSTORE", f"{tag}u", f"{tag}s", f"{tag}u")],
                        [("HINCRBY", f"{tag}h", seed % 5, 1), ("ZINCRBY", f"{tag}z", 1, seed % 7)],
                        [("XADD", f"{tag}x", "*", "n", seed), ("DEL", f"{tag}s")],
                        [("EVAL", "return redis.call('APPEND', KEYS[1], 'x')", 1, f"{tag}e")],
                        [("SET", f"{tag}t", seed), ("RENAME", f"{tag}t", f"{tag}r")],
                    ]
                )
            )
        for server, commands in batches.items():
            with server.one() as client, client.pipeline(transaction=False) as pipe:
                for command in commands:
                    pipe.execute_command(*command)
                pipe.execute()

    @contextlib.contextmanager
    def writing(self) -> Iterator[Callable[[], None]]:
        """Writes in the background. Yields a function that waits for ten more batches."""
        stop, done = threading.Event(), []

        def write() -> None:
            while not stop.wait(0.01):
                self.write(len(done))
                done.append(None)

        def wait() -> None:
            target = len(done) + 10
            until(lambda: len(done) >= target or writer.done(), "more writes")

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield wait
            finally:
                stop.set()
            writer.result()


def keys_on(servers: list[Node], db: int = 0) -> dict[bytes, object]:
    """The keys that these leaders hold themselves. None may be on two of them."""
    found: dict[bytes, object] = {}
    for server in servers:
        with server.one(protocol=2, db=db) as client:
            client.response_callbacks.clear()
            for key in client.keys():
                assert key not in found, key
                found[key] = (value_of(client, key), client.pexpiretime(key))
    return found


def assert_copied(source: SourceCluster, leaders: list[Node]) -> None:
    """Waits until the leaders together have the keys of a source that takes no writes."""
    expected = keys_on(source.primaries)
    with contextlib.suppress(AssertionError, redis.RedisError):
        until(lambda: keys_on(leaders) == expected)
    assert keys_on(leaders) == expected, [leader.log_tail() for leader in leaders]
