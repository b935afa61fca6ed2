"""Small sets of integers are returned in ascending order, as Valkey returns them."""

import random

import pytest
from harness.reference.side_by_side import both
from harness.reference.valkey import valkey

pytestmark = pytest.mark.trefoil
__all__ = ["both", "valkey"]


@pytest.mark.parametrize("size", [4, 100, 510])
def test_every_command_returns_valkeys_order(both, size):
    members = [2**63 - 1, *random.Random(size).sample(range(-1_000, 1_000), size), -(2**63)]
    both.check(["SADD", "s", *members], ["SADD", "t", *members[::2]])
    both.check("SMEMBERS s", "SSCAN s 0", "SSCAN s 0 MATCH *1* COUNT 1", "SRANDMEMBER s 600", "SORT s BY nosort")
    for operation in ("SINTER", "SUNION", "SDIFF"):
        both.check(f"{operation} s t", f"{operation} t s", f"{operation}STORE d s t", "SMEMBERS d")
    both.check("SPOP s 600")
