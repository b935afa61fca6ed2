"""Real Redis and Valkey servers, a workload of all types, and a comparison of two servers' data."""

import contextlib
import itertools
import random
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import random_commands
import redis
import tools
from clusters import Node, pairs, until
from conftest import binary
from harness.clusters.topologies import YEAR_2100_MS, PresetCluster
from harness.reference.valkey import valkey_binary
from harness.workloads import random_streams
from raw_resp import RawConnection

LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return {} end)"
DATABASES = (0, 3, 15)


def program(kind: str) -> Path:
    if kind == "valkey":
        return valkey_binary().resolve()
    # Debian's redis-check-rdb is the server; the program's name selects what it does.
    return Path(tools.program({"redis7": "redis-check-rdb", "redis8": "redis-server"}[kind])).absolute()


class Redis(Node):
    def words(self, options: dict[str, object]) -> list[str]:
        defaults = {"save": "", "enable_debug_command": "yes", "repl_diskless_sync_delay": 0, "bind": "127.0.0.1"}
        words = [str(self.folder / "redis-server"), "--port", str(self.port), "--dir", str(self.data)]
        for name, value in (defaults | self.options).items():
            words += ["--" + name.replace("_", "-"), str(value)]
        return words


@pytest.fixture
def start_redis(tmp_path: Path) -> Iterator[Callable[..., Redis]]:
    servers: list[Redis] = []

    def start(kind: str = "valkey", rdb: Path | None = None, **options: object) -> Redis:
        folder = tmp_path / f"{kind}-{len(servers)}"
        (folder / "data").mkdir(parents=True)
        (folder / "redis-server").symlink_to(program(kind))
        if rdb:
            shutil.copy(rdb, folder / "data/dump.rdb")
        servers.append(Redis(folder, options))
        until(lambda: servers[-1].ask("PING"), "a loaded server")
        return servers[-1]

    yield start
    for server in servers:
        server.kill()


@contextlib.contextmanager
def deployed(folder: Path, topology: str) -> Iterator[list[Node]]:
    deployment = PresetCluster(folder / topology, topology)
    try:
        nodes = deployment.start()
        if topology == "cluster":
            nodes = leader_first(nodes)
        for node in nodes:
            until(lambda node=node: node.ask("DEL", "ready") == 0, "an empty deployment")
        yield nodes
    finally:
        deployment.kill()


def leader_first(nodes: list[Node]) -> list[Node]:
    """Waits for a leader. Returns the nodes, leader first."""
    leader = until(lambda: [node for node in nodes if node.info("cluster")["cluster_lease"] == "held"], "a leader")[0]
    return [leader, *(node for node in nodes if node is not leader)]


def trefoil(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=60, check=False)


def populate(server: Node, *, field_expiry: bool = True) -> None:
    """Writes every type in its small and its large encoding."""
    server.ask("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(42))
    for db, size in zip(DATABASES, (3, 600, 1), strict=True):
        with server.one(db=db) as client, client.pipeline(transaction=False) as pipe:
            words = [f"word {at}" for at in range(size)]
            pipe.mset({"text": "abc" * size, "number": -size * 999, b"\xff\r\n": b""})
            pipe.rpush("list", *words, size).sadd("set", *words).sadd("integers", *range(size))
            pipe.hset("hash", mapping=dict.fromkeys(words, size)).pexpireat("hash", YEAR_2100_MS)
            pipe.zadd("zset", {word: at / 4 for at, word in enumerate(words)})
            pipe.geoadd("geo", (13.4, 52.5, "Berlin")).pfadd("hll", *range(size * 9))
            for at in range(size // 4 + 3):
                pipe.xadd("stream", {"n": at})
            pipe.execute_command("XGROUP", "CREATE", "stream", "group", 0)
            pipe.xreadgroup("group", "ann", {"stream": ">"}, count=2)
            if field_expiry:
                pipe.hpexpireat("hash", YEAR_2100_MS + 1, words[0])
            pipe.execute()


def random_writes(seed: int) -> list[list[bytes]]:
    rng = random.Random(seed)
    families = sorted(random_commands.FAMILIES)
    commands = random_commands.sequence(rng, families[seed % len(families)], 60) + random_streams.sequence(seed, 40)
    # SORT with ALPHA and BY leaves ties in an order that each server chooses.
    commands = [command for command in commands if not {b"ALPHA", b"BY"} <= set(map(bytes.upper, command))]
    excluded = (b"FLUSH", b"SWAPDB", b"SELECT", b"MOVE", b"COPY", b"BL", b"BR", b"BZ")
    lines = [
        f"SELECT {rng.choice(DATABASES)}",
        *("MULTI", "INCR counter", f"RPUSH history {seed}", "EXEC"),
        f"PFADD hll a{seed} b{seed}",
        f"SET brief{seed} v PX 5",
    ]
    return [
        *(line.encode().split() for line in lines),
        [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY.format(seed).encode()],
        [b"EVAL", b"return redis.call('APPEND', KEYS[1], 'x')", b"1", b"scripted"],
        *(command for command in commands if not command[0].upper().startswith(excluded)),
    ]


@contextlib.contextmanager
def writing(server: Node, batch: Callable[[int], list[list[bytes]]] = random_writes) -> Iterator[Callable[[], None]]:
    """Writes in the background. Yields a function that waits for ten more batches."""
    stop, done = threading.Event(), []

    def write() -> None:
        with RawConnection(server.port) as connection:
            for seed in itertools.count():
                connection.ask(batch(seed))
                done.append(seed)
                if stop.wait(0.03):
                    return

    def wait() -> None:
        target = len(done) + 10
        until(lambda: len(done) >= target, "more writes")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield wait
        finally:
            stop.set()
        writer.result()


def value_of(client: redis.Redis, key: bytes) -> object:
    """The value, including the parts that DEBUG DIGEST leaves out."""
    ask = client.execute_command
    match ask("TYPE", key):
        case b"string":
            return ask("PFCOUNT" if key == b"hll" else "GET", key)
        case b"list":
            return ask("LRANGE", key, 0, -1)
        case b"set":
            return sorted(ask("SMEMBERS", key))
        case b"zset":
            flat = ask("ZRANGE", key, 0, -1, "WITHSCORES")
            return flat[::2], [float(score) for score in flat[1::2]]
        case b"hash":
            fields, deadlines = sorted(ask("HKEYS", key)), [-1] * ask("HLEN", key)
            with contextlib.suppress(redis.ResponseError):  # Redis 7.0 has no field expiry.
                deadlines = ask("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
            return fields, ask("HMGET", key, *fields), deadlines
    groups = [pairs(group) for group in ask("XINFO", "GROUPS", key)]
    pending = [[row[:2] for row in ask("XPENDING", key, group["name"], "-", "+", 1000)] for group in groups]
    return ask("XRANGE", key, "-", "+"), [(group["name"], group["last-delivered-id"]) for group in groups], pending


def data_of(server: Node) -> dict[object, object]:
    found: dict[object, object] = {}
    for db in DATABASES:
        with server.one(db=db, protocol=2) as client:
            client.response_callbacks.clear()
            found["functions"] = [pairs(row)["library_code"] for row in client.function_list(withcode=True)]
            for key in client.keys():
                found[db, key] = (value_of(client, key), client.pexpiretime(key))
    return found


def assert_same_data(expected: Node, *others: Node) -> None:
    for other in others:
        try:
            until(lambda other=other: data_of(other) == data_of(expected))
        except AssertionError:
            found, wanted = data_of(other), data_of(expected)
            for key in found | wanted:
                assert found.get(key) == wanted.get(key), (key, found.get(key), wanted.get(key), other.log_tail())
