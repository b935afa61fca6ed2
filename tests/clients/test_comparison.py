"""The comparison with Valkey finds faults: each of these is planted in our answers, and found.

A fault is a command that is sent to our server in another way than to Valkey, as if a handler did that.
"""

import random

import pytest
from random_commands import sequence
from raw_resp import RawConnection
from harness.reference.valkey import first_difference, valkey

__all__ = ["valkey"]
pytestmark = pytest.mark.trefoil
SEEDS_MAX = 20
LENGTH = 500


def without(word):
    return lambda words: [other for other in words if other.upper() != word]


def last_left_out(words):
    return words[:-1] if len(words) > 3 else words


def shorter_by_one(words):
    try:
        return words[:3] + [b"%d" % (int(words[3]) - 1)]
    except (ValueError, IndexError):
        return words


FAULTS = {
    "LPUSH turns its values round": ("lists", b"LPUSH", lambda words: words[:2] + words[:1:-1]),
    "LTRIM takes one too many": ("lists", b"LTRIM", shorter_by_one),
    "LREM always begins on the left": ("lists", b"LREM", lambda words: [word.lstrip(b"-") for word in words]),
    "SREM forgets the last member": ("sets", b"SREM", last_left_out),
    "SUNIONSTORE keeps the intersection": ("sets", b"SUNIONSTORE", lambda words: [b"SINTERSTORE"] + words[1:]),
    "HDEL forgets the last field": ("hashes", b"HDEL", last_left_out),
    "HSETNX overwrites": ("hashes", b"HSETNX", lambda words: [b"HSET"] + words[1:]),
    "ZADD knows no GT": ("sorted sets", b"ZADD", without(b"GT")),
    "an open end of a range is closed": (
        "sorted sets", b"ZRANGEBYSCORE", lambda words: words[:2] + [word.lstrip(b"(") for word in words[2:]],
    ),
    "HPERSIST does nothing": ("timed hashes", b"HPERSIST", lambda words: [b"HTTL"] + words[1:]),
    "COPY always replaces": ("lexical", b"COPY", lambda words: words[:3] + [b"REPLACE"]),
}


class Defective:
    """Our server with a fault."""

    def __init__(self, connection, name, change):
        self.connection, self.name, self.change = connection, name, change

    def ask(self, commands):
        return self.connection.ask(
            [self.change(words) if words[0].upper() == self.name else words for words in commands]
        )


@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_found(server, valkey, fault):
    family, name, change = FAULTS[fault]
    with RawConnection(server.port) as ours, RawConnection(valkey) as theirs:
        for seed in range(SEEDS_MAX):
            commands = sequence(random.Random(f"{fault} {seed}"), family, LENGTH)
            assert first_difference((ours, theirs), commands) is None, "they differ without a fault"
            if first_difference((Defective(ours, name, change), theirs), commands):
                return
    pytest.fail(f"not found in {SEEDS_MAX} sequences")
