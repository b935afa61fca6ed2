"""Writes of every type, and a comparison of Trefoil's data with the copy that examples/changes keeps."""

import collections
import contextlib
import itertools
import json
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pycrdt
import redis
from clusters import Node, until
from raw_resp import Closed, RawConnection

from harness.clusters.sharded import forwarding

DATABASES = (0, 3)
METADATA_OFFSET = 16

# @ is the key's hash tag, # a small number, and ? a word. `;` separates the commands of a transaction.
WRITES = (
    r"""
SET @string ?|SET @string ? EX 100#00|APPEND @string ?|SETRANGE @string # ?|SETBIT @string #7 1|GETDEL @string
APPEND @text ?|INCRBY @number #|INCRBYFLOAT @float 0.#|MSET @string ? @other ?|PEXPIRE @other #00|PERSIST @other
SET @brief ? PX #0|SET @renewed ? PX 40;PEXPIRE @renewed 100#00000|PFADD @hll ? ?|PFMERGE @union-hll @hll
HSET @hash f# ? f# ?|HDEL @hash f#|HINCRBY @hash n #|HEXPIRE @hash 100#00 FIELDS 1 f#|HPERSIST @hash FIELDS 1 f#
HPEXPIRE @hash #0 FIELDS 1 f#|EXPIRE @hash 100#00|COPY @hash @copy REPLACE|COPY @list @copy REPLACE
SADD @set m# m# ?|SREM @set m#|SPOP @set|SUNIONSTORE @stored @set|EXPIRE @set 100#00|PERSIST @set
ZADD @zset #.5 m# -# m#|ZADD @zset inf ?|ZINCRBY @zset 0.1 m#|ZREM @zset m#|ZPOPMIN @zset|GEOADD @geo 1# 5# m#
RPUSH @list m# m# ?|LPUSH @list m# ?|LPOP @list|RPOP @list 2|LSET @list -# ?|LINSERT @list BEFORE m# ?|LREM @list 0 m#
LTRIM @list 1 -2|LMOVE @list @queue LEFT RIGHT|SORT @list ALPHA STORE @sorted|RPUSH @history ?;APPEND @text ?
XADD @stream * f ?|XADD @stream MAXLEN # * f ? g ?|XTRIM @stream MAXLEN #|COPY @stream @copy REPLACE
XADD @numbered #-# f ?|XDEL @numbered #-#|XGROUP CREATE @empty group $ MKSTREAM|RENAME @copy @renamed
JSON.SET @json $ {"n":1,"s":"é","a":[1,[],{}],"o":{"k#":null}} NX|JSON.NUMINCRBY @json $.n #|JSON.DEL @json $.o.k#
JSON.SET @json $.o.k# {"x":#.5}|JSON.ARRAPPEND @json $.a # "x"|JSON.ARRINSERT @json $.a 1 [#]|JSON.ARRPOP @json $.a 0
JSON.STRAPPEND @json $.s "#"|JSON.SET @json $.a[1] true|JSON.MERGE @json $.o {"k#":null,"z":#}|EXPIRE @json 100#00
DOC.APPEND @doc word#|DOC.INSERT @doc 0 #|DOC.DELETE @doc 1 2|DOC.COMPACT @doc
SET @mixed ?|SADD @mixed ?|RPUSH @mixed ?|HSET @mixed f ?|DEL @mixed|PEXPIRE @mixed #0
""".strip()
    .replace("\n", "|")
    .split("|")
)


def commands(template: str, tag: int, rng: random.Random) -> list[list[bytes]]:
    def expand(character: str) -> str:
        return {"@": f"{{{tag}}}", "#": str(rng.randint(1, 4))}.get(character, character)

    def word(text: str) -> bytes:
        return rng.randbytes(3) if text == "?" else "".join(map(expand, text)).encode()

    each = [[word(text) for text in command.split()] for command in template.split(";")]
    return each if len(each) == 1 else [[b"MULTI"], *each, [b"EXEC"]]


class Workload:
    """Writes through any of `nodes`, which the test may change or kill.

    The hash tags in use advance with the writes. A key is thus left alone after a while, and a later write cannot hide
    a lost or repeated event.
    """

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.succeeded: collections.Counter[str] = collections.Counter()
        self.stop = threading.Event()

    def write(self, seed: int) -> None:
        rng = random.Random(seed)
        for turn in itertools.count(seed):
            with contextlib.suppress(Closed, OSError), RawConnection(self.nodes[turn % len(self.nodes)].port) as link:
                link.ask([[b"SESSION", b"ROUTING", b"FORWARD"], [b"SELECT", b"%d" % rng.choice(DATABASES)]])
                tag = self.succeeded.total() // 1_000 + rng.randrange(2)
                for template in rng.choices(WRITES, k=50):
                    self.succeeded[template] += not link.ask(commands(template, tag, rng))[-1].startswith(b"-")
            if self.stop.wait(0.05):
                return

    def more(self, count: int = 1_000) -> None:
        target = self.succeeded.total() + count
        until(lambda: self.succeeded.total() >= target, "more writes")

    @contextlib.contextmanager
    def running(self, writers: int = 2) -> Iterator["Workload"]:
        """At the end of the block, waits until each kind of write has succeeded."""
        self.succeeded.update(dict.fromkeys(WRITES, 0))
        self.stop.clear()
        with ThreadPoolExecutor() as pool:
            started = [pool.submit(self.write, random.getrandbits(32)) for _ in range(writers)]
            try:
                yield self
                with contextlib.suppress(AssertionError):
                    until(lambda: all(self.succeeded.values()))
            finally:
                self.stop.set()
            for writer in started:
                writer.result()
        assert [template for template in WRITES if not self.succeeded[template]] == []


def ask_all(client: redis.Redis, each: list[list[object]]) -> list[object]:
    """Pipelines commands on the client's one connection."""
    client.connection.send_packed_command(client.connection.pack_commands(each))
    return [client.connection.read_response() for _ in each]


def document_text(updates: list[bytes]) -> bytes:
    document = pycrdt.Doc()
    for update in updates:
        document.apply_update(update)
    return str(document.get("text", type=pycrdt.Text)).encode()


def reader(key: bytes, kind: bytes) -> tuple[list[object], Callable[..., object]]:
    """The command that reads a value, and a function that gives its reply the same form for Trefoil and the copy."""
    if key.endswith(b"hll"):
        return ["PFCOUNT", key], int
    if key.endswith(b"json"):
        return ["GET" if kind == b"string" else "JSON.GET", key], json.loads
    if key.endswith(b"doc"):
        is_copy = kind == b"list"
        return (["LRANGE", key, 0, -1], lambda it: document_text(it)) if is_copy else (["DOC.GET", key], bytes)
    return {
        b"string": (["GET", key], bytes),
        b"list": (["LRANGE", key, 0, -1], list),
        b"set": (["SMEMBERS", key], set),
        b"hash": (["HGETALL", key], dict),
        b"zset": (["ZRANGE", key, 0, -1, "WITHSCORES"], list),
        b"stream": (["XRANGE", key, "-", "+"], list),
    }.get(kind, (["EXISTS", key], str))


def values(client: redis.Redis) -> dict[bytes, object]:
    keys = client.keys()
    readers = [reader(*pair) for pair in zip(keys, ask_all(client, [["TYPE", key] for key in keys]), strict=True)]
    replies = ask_all(client, [words for words, _ in readers])
    return {key: reply and form(reply) for key, (_, form), reply in zip(keys, readers, replies, strict=True)}


def original(node: Node) -> dict[tuple[object, ...], object]:
    """Values by (db, key), deadlines by (db, key, None), and those of hash fields by (db, key, field)."""
    found: dict[tuple[object, ...], object] = {}
    for db in DATABASES:
        with forwarding(node, db=db, protocol=3) as client:
            data = values(client)
            found |= {(db, key): value for key, value in data.items()}
            deadlines = ask_all(client, [["PEXPIRETIME", key] for key in data])
            found |= {(db, key, None): at for key, at in zip(data, deadlines, strict=True) if at > 0}
            for key, value in data.items():
                if value and isinstance(value, dict) and not key.endswith(b"json"):
                    deadlines = client.hpexpiretime(key, *value)
                    found |= {(db, key, field): at for field, at in zip(value, deadlines, strict=True) if at > 0}
    return found


def mirrored(valkey: Node) -> dict[tuple[object, ...], object]:
    """The same for the copy, which records deadlines as metadata."""
    found: dict[tuple[object, ...], object] = {}
    for db in DATABASES:
        with valkey.one(db=db, protocol=3) as client, valkey.one(db=db + METADATA_OFFSET) as metadata:
            found |= {(db, key): value for key, value in values(client).items()}
            for name in metadata.keys("*expires:*"):
                prefix, _, key = name.partition(b":")
                deadlines = {None: metadata.get(name) or 0} if prefix == b"expires" else metadata.hgetall(name)
                found |= {(db, key, field): int(at) for field, at in deadlines.items()}
    return found


def differences(node: Node, valkey: Node) -> dict[tuple[object, ...], tuple[object, object]]:
    wanted, found = original(node), mirrored(valkey)
    assert wanted, "there is nothing to compare"
    return {name: (wanted.get(name), found.get(name)) for name in wanted | found if wanted.get(name) != found.get(name)}
