"""Random commands that Redis 8 has and Valkey 9 lacks, among older ones that give them data."""

import random

from harness.workloads import random_streams

# The XXH3 hashes of "v" and "123", and two strings that are the hash of no value.
DIGESTS = ["f7042be43fb80714", "404A763B3F4C8C9A", "z" * 16, "short"]
VALUES = ["v", "123", "", "\x7f\x55", "x" * 300]
COMPARISONS = ["IFEQ", "ifne", "IFDEQ", "IFDNE"]
INTEGERS = [*range(-6, 7), 2**63 - 1, -(2**63)]
# Sums of these are the same in binary and in the decimal counters of the merging modes.
FLOATS = ["0.5", "-1.25", "3", "-4", "2.5e1", "0", "inf", "-inf"]

STRINGS = {
    "INCREX {counter} [BYINT {integer}] [LBOUND {integer}] [UBOUND {integer}] [SATURATE] [{expiry}]": 4,
    "INCREX {{k}}f [{expiry}] [UBOUND {float}] BYFLOAT {float} [saturate] [LBOUND {float}]": 3,
    "PEXPIRETIME {counter}": 1,
    "SET {string} {text}": 3,
    "SET {string} {text} {comparison} [EXAT 4102444800]": 4,
    "SET {string} {text} [NX] IFNE {text} [IFNE {text}] [GET] [KEEPTTL]": 1,
    # Redis sends two replies for GET with a malformed digest.
    "SET {string} {text} GET IFDEQ f7042be43fb80714 [IFDNE]": 1,
    "DELEX {string} {comparison}": 3,
    "DELEX {string} [IFEQ] [v]": 0.5,
    "DELEX {string} XX v": 0.2,
    "DIGEST {string}": 2,
    "GET {string}": 3,
    "BITOP {operation} {string} {string} [{string}] [{string}] [{string}]": 3,
    "ZADD {{k}}z {count} {text}": 0.3,
    "ZUNIONSTORE {{k}}y 2 {{k}}z {{k}}y [WEIGHTS {count} 2] AGGREGATE COUNT": 0.3,
    "ZINTER 2 {{k}}z {{k}}y AGGREGATE COUNT [WEIGHTS 3 {count}] WITHSCORES": 0.3,
}
STREAMS = {
    "XADD {key} {new} f v": 14,
    "XADD {key} [{references}] {exact_trim} [{references}] {new} f v": 2,
    "XTRIM {key} {exact_trim} {references}": 1.5,
    "XTRIM {key} DELREF MAXLEN ~ 6 [LIMIT 0]": 0.3,
    "XTRIM {key} MAXLEN ~ 2 [LIMIT 5000] ACKED": 0.5,
    "XDELEX {key} [KEEPREF] IDS 2 {id} {id}": 1,
    "XDELEX {key} IDS 3 {id} {id} {id} ACKED": 2,
    "XACKDEL {key} {group} [{references}] IDS 3 {id} {id} {id}": 5,
    "XGROUP CREATE {key} {group} {position} MKSTREAM": 2,
    "XGROUP DESTROY {key} {group}": 0.2,
    "XREADGROUP GROUP {group} {consumer} COUNT 3 [NOACK] STREAMS {key} >": 7,
    # Without COUNT, because the order of entries that were delivered in one millisecond differs.
    "XREADGROUP GROUP {group} {consumer} CLAIM {idle_min} [NOACK] STREAMS {key} >": 1.5,
    "XACK {key} {group} {id} {id} {id}": 2,
    "XRANGE {key} - +": 2,
    "XPENDING {key} {group} - + 1000": 2,
}
# With the id of an entry that was deleted, a replica ends up with other pending entries than its primary.
NOT_REPLICATED_EXACTLY = {
    "XDELEX {key} DELREF IDS 2 {id} {id}": 1,
    "XNACK {key} {group} {mode} IDS 2 {id} {id} [RETRYCOUNT {count}] [FORCE]": 3,
}


class Words(random_streams.Words):
    def __getitem__(self, name: str) -> object:
        rng = self.rng
        comparison = rng.choice(COMPARISONS)
        choices = {
            "string": ["{k}a", "{k}b", "{k}c"] * 6 + ["{k}list"],
            "counter": ["{k}n"] * 9 + ["{k}a", "{k}list"],
            "integer": INTEGERS,
            "float": FLOATS,
            "expiry": ["EXAT 4102444800", "PXAT 4102444800123 ENX", "PERSIST", "EXAT 1", "ENX PXAT 1"],
            "idle_min": [0, 9_000_000],
            "text": VALUES,
            "comparison": [f"{comparison} {rng.choice(DIGESTS if 'D' in comparison else VALUES)}"],
            "operation": ["DIFF", "diff1", "ANDOR", "ONE"] * 2 + ["AND", "OR", "XOR", "NOT"],
            "references": ["KEEPREF", "DELREF", "acked", "ACKED"],
            "exact_trim": [f"MAXLEN {rng.randrange(20)}", f"MINID = {max(0, self.ms - rng.randrange(-1, 8))}"],
            "mode": ["SILENT", "FAIL", "fatal"],
        }
        return rng.choice(choices[name]) if name in choices else super().__getitem__(name)


def sequence(seed: int, length: int, *, replicated: bool = False) -> list[list[bytes]]:
    """Commands for an empty database. The keys of each command are in one slot."""
    templates = STRINGS | STREAMS | ({} if replicated else NOT_REPLICATED_EXACTLY)
    commands = random_streams.draw(Words(random.Random(seed)), templates, length)
    return [[b"RPUSH", b"{k}list", b"v"], *commands]
