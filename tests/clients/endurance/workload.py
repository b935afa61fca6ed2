"""The seeded commands. They repeat in cycles of equal work, so that different parts of a run are comparable."""

import itertools
import json
import random
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

import pycrdt

Command = tuple[str | int | bytes, ...]

# The typical value size of each phase, and the multiple of the deployment's capacity that the phase writes.
PHASES = [(40_000, 0.8), (5_000, 0.6), (100, 0.05), (1_000, 0.25), (200_000, 0.5), (12_000, 0.3)]
CAPACITIES_PER_CYCLE = sum(share for _, share in PHASES)
KEY_OVERHEAD_BYTES = 80
BATCH_COMMANDS = 200
BATCH_BYTES = 256 << 10
NOISE_BYTES = 1 << 20
# An eviction or a failover can remove a consumer group, or the document that an update builds on.
MISSING_KEY_ERRORS = (b"-NOGROUP", b"-BUSYGROUP", b"-INCOMPLETE", b"-ERR could not perform this operation on a key")


@dataclass(frozen=True)
class Step:
    """A pipeline of the bulk loader, and one of an application."""

    bulk: list[Command]
    application: list[Command]
    # The number of cycles done, with a fraction.
    progress: float


class Workload:
    """`capacity` is the sum of `maxmemory` over the shards."""

    def __init__(self, seed: int, capacity: int) -> None:
        self.random, self.capacity = random.Random(seed), capacity
        self.noise = self.random.randbytes(NOISE_BYTES)
        self.ids = itertools.count(1)
        self.cycle = 0
        kinds = [self.hot_keys, self.small_collections, self.large_collections, self.queues, self.json_documents]
        self.applications = itertools.cycle([*kinds, self.yjs_documents().__next__])

    def steps(self) -> Iterator[Step]:
        while True:
            keys: list[str] = []
            written, total = 0, self.capacity * CAPACITIES_PER_CYCLE
            for typical, share in PHASES:
                size = min(int(typical * self.random.uniform(0.7, 1.4)), self.capacity // 32)
                cost = size + KEY_OVERHEAD_BYTES
                count = max(1, min(BATCH_COMMANDS, min(BATCH_BYTES, self.capacity // 32) // cost))
                for _ in range(int(self.capacity * share / (count * cost))):
                    bulk = self.strings(count, size)
                    keys += [str(command[1]) for command in bulk]
                    yield Step(bulk, next(self.applications)(), self.cycle + written / total)
                    written += count * cost
            for bulk in self.mass_delete(keys):
                yield Step(bulk, self.hot_keys(), self.cycle + (written - 1) / total)
            self.cycle += 1

    def value(self, typical: int) -> bytes:
        size = self.random.randint(typical * 3 // 4, typical * 5 // 4)
        start = self.random.randrange(NOISE_BYTES - size)
        return self.noise[start : start + size]

    def strings(self, count: int, size: int) -> list[Command]:
        prefix = f"{{tenant{self.random.randrange(4)}}}" if self.random.random() < 0.3 else "cache"
        lifetimes: list[Command] = [(), ("PX", self.random.randint(200, 3_000)), ("EX", self.random.randint(30, 600))]
        chosen = self.random.choices(lifetimes, weights=[6, 1, 3], k=count)
        return [("SET", f"{prefix}:{next(self.ids)}", self.value(size), *lifetime) for lifetime in chosen]

    def mass_delete(self, keys: list[str]) -> Iterator[list[Command]]:
        """Leaves a scattered tenth of the cycle's strings, which fragments the heap."""
        deleted = [key for key in keys if self.random.random() < 0.9]
        deleted += [f"large:{kind}:{self.cycle}" for kind in ("hash", "set", "zset", "list")]
        for start in range(0, len(deleted), BATCH_COMMANDS):
            name = self.random.choice(["DEL", "UNLINK"])
            yield [(name, key) for key in deleted[start : start + BATCH_COMMANDS]]

    def hot_keys(self) -> list[Command]:
        first, *others = (f"hot:{self.random.randrange(100)}" for _ in range(5))
        counter = f"counter:{next(self.ids) // 1_000}"
        writes: list[Command] = [("SET", first, self.value(200)), ("INCR", counter), ("EXPIRE", counter, 5)]
        return [*writes, *(("GET", key) for key in others)]

    def add_elements(self, prefix: str, number: int, count: int) -> list[Command]:
        members = [f"member:{next(self.ids)}" for _ in range(count)]
        flat = itertools.chain.from_iterable
        return [
            ("HSET", f"{prefix}:hash:{number}", *flat((member.encode(), self.value(100)) for member in members)),
            ("SADD", f"{prefix}:set:{number}", *members),
            ("ZADD", f"{prefix}:zset:{number}", *flat((str(self.random.random()), member) for member in members)),
            ("RPUSH", f"{prefix}:list:{number}", *(self.value(100) for _ in members)),
        ]

    def small_collections(self) -> list[Command]:
        commands = self.add_elements("small", next(self.ids), self.random.randint(1, 20))
        session = commands[0][1]
        return [*commands, ("EXPIRE", session, self.random.randint(1, 60)), ("HGETALL", session)]

    def large_collections(self) -> list[Command]:
        return [*self.add_elements("large", self.cycle, 50), ("ZPOPMIN", f"large:zset:{self.cycle}", 5)]

    def queues(self) -> list[Command]:
        """The queues outlive the cycles, but have a bounded length."""
        number = self.random.randrange(2)
        jobs, events = f"jobs:{number}", f"events:{number}"
        return [
            ("LPUSH", jobs, *(self.value(300) for _ in range(20))),
            ("RPOP", jobs, self.random.randint(1, 30)),
            ("LTRIM", jobs, 0, 200),
            ("XGROUP", "CREATE", events, "workers", 0, "MKSTREAM"),
            *(("XADD", events, "MAXLEN", "~", 200, "*", "body", self.value(300)) for _ in range(10)),
            ("XREADGROUP", "GROUP", "workers", "worker", "COUNT", 20, "STREAMS", events, ">"),
            # This also drops the pending entries that were trimmed.
            ("XAUTOCLAIM", events, "workers", "janitor", 0, 0, "COUNT", 20, "JUSTID"),
        ]

    def json_documents(self) -> list[Command]:
        key = f"json:{self.random.randrange(200)}"
        items = [{"id": at, "note": self.value(30).hex()} for at in range(self.random.choice([1, 10, 100]))]
        return [
            ("JSON.SET", key, "$", json.dumps({"views": 0, "items": items})),
            ("JSON.NUMINCRBY", key, "$.views", 1),
            ("JSON.ARRAPPEND", key, "$.items", json.dumps(items[0])),
            ("JSON.GET", key, "$.items[0]"),
        ]

    def yjs_documents(self) -> Iterator[list[Command]]:
        """Edits two documents at a time, and leaves each to eviction after about 40 updates."""
        editors: deque[tuple[str, pycrdt.Doc[pycrdt.Map[str]]]] = deque(maxlen=2)
        for number in self.ids:
            editors.append((f"doc:{number}", pycrdt.Doc(client_id=number)))
            for _ in range(40):
                key, document = self.random.choice(editors)
                cells, before = document.get("cells", type=pycrdt.Map), document.get_state()
                with document.transaction():
                    for _ in range(50):
                        cells[str(self.random.randrange(100))] = self.value(10).hex()
                yield [
                    ("DOC.APPLY", key, document.get_update(before)),
                    ("DOC.APPEND", key, self.value(40).hex()),
                    ("DOC.GET", key),
                ]
