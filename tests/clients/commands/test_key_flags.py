"""COMMAND GETKEYSANDFLAGS agrees with Valkey for every command, and ACL key permissions agree with it."""

import re

import pytest
from harness.reference.command_info import REDIS_8
from harness.reference.side_by_side import both  # noqa: F401
from harness.reference.valkey import valkey  # noqa: F401
from raw_resp import RawConnection
from redis_servers import start_redis  # noqa: F401

pytestmark = pytest.mark.trefoil

LENGTH_MAX = 8
WRITE_FLAGS = {b"insert", b"update", b"delete"}

# Calls whose options move their keys or change their flags. Each key is named `k` and a digit.
WITH_OPTIONS = """SET k1 v; SET k1 v GET; SET k1 get; SET k1 v NX get EX 1; SET k1 v XX; SET k1 v IFEQ w;
    SET k1 v IFEQ w GET; BITFIELD k1; BITFIELD k1 GET u8 0; BITFIELD k1 OVERFLOW SAT GET u8 0;
    BITFIELD k1 GET u8 0 SET u8 0 1; BITFIELD_RO k1 GET u8 0;
    BITFIELD k1 incrby u8 0 1; BITFIELD k1 GET u8; BITFIELD k1 OVERFLOW; BITFIELD k1 GET u8 SET;
    SORT k1 STORE k2; SORT k1 STORE k2 STORE k3; SORT k1 BY STORE ALPHA; SORT k1 LIMIT 0 1 store k2 DESC; SORT k1 STORE;
    SORT k1 LIMIT STORE k2; SORT_RO k1 STORE k2; GETEX k1 PERSIST; GEOSEARCHSTORE k1 k2 FROMMEMBER m BYRADIUS 1 m;
    GEORADIUS k1 0 0 1 m STORE k2; GEORADIUS k1 0 0 1 m STOREDIST k2; GEORADIUS k1 0 0 1 m STORE k2 STOREDIST k3;
    GEORADIUS k1 0 0 1 m STOREDIST k2 STORE k3; GEORADIUSBYMEMBER k1 m 1 m STORE k2; GEORADIUS_RO k1 0 0 1 m STORE k2;
    MIGRATE h 1 k1 0 1; MIGRATE h 1 k1 0 1 COPY; MIGRATE h 1 '' 0 1 KEYS k1 k2; MIGRATE h 1 '' 0 1 AUTH KEYS KEYS k1;
    XREAD STREAMS k1 k2 0 0; XREAD COUNT 1 BLOCK 0 STREAMS k1 0; XREADGROUP GROUP g c NOACK STREAMS k1 k2 > >;
    EVAL s 0; EVAL s -1 k1; EVAL s 3 k1; MSETEX 2 k1 v k2 v NX; ZUNION 0 k1"""
OF_REDIS_8 = "DELEX k1 IFEQ v; DELEX k1 IFDNE d; SET k1 v IFNE w; SET k1 v IFDEQ d; SET k1 v IFDNE d GET"
# Valkey takes ALPHA for the destination of this call, although it stores the result in the key `store`.
MISREAD_BY_VALKEY = "SORT k1 STORE store ALPHA"


def parsed(table):
    return [[word.strip("'").encode() for word in call.split()] for call in table.split(";")]


def ask(port, commands):
    with RawConnection(port) as connection:
        return connection.ask(commands, at_once=500)


def names_of(port):
    return ask(port, [[b"COMMAND", b"LIST"]])[0].split(b"\r\n")[2::2]


def calls_of(name):
    """Calls of each length: with keys only, and with a count of two keys in each place where one can be."""
    for length in range(LENGTH_MAX + 1):
        keys = [b"k%d" % at for at in range(1, length + 1)]
        yield [*name.split(b"|"), *keys]
        for at in range(min(length, 3)):
            yield [*name.split(b"|"), *keys[:at], b"2", *keys[at + 1 :]]


def flags_of(port, calls):
    return ask(port, [[b"COMMAND", b"GETKEYSANDFLAGS", *call] for call in calls])


def keys_in(reply):
    """Pairs of a key and its flags."""
    found = re.findall(rb"\$\d+\r\n(.*)\r\n\*\d+\r\n((?:\+\w+\r\n)+)", reply)
    return [(key, set(re.findall(rb"\w+", flags))) for key, flags in found]


def differences(ours, theirs, calls):
    replies = zip(calls, flags_of(ours, calls), flags_of(theirs, calls), strict=True)
    return {b" ".join(call).decode(): (mine, other) for call, mine, other in replies if mine != other}


def test_every_command_has_the_keys_and_flags_that_it_has_in_valkey(server, valkey):
    shared = set(names_of(server.port)) & set(names_of(valkey))
    assert len(shared) > 300
    # MIGRATE has keys only with valid arguments, as in the table. Valkey's DEBUG declares no subcommands.
    calls = [call for name in sorted(shared - {b"migrate", b"debug"}) for call in calls_of(name)]
    # Valkey finds no key in a PFMERGE without sources, which is a valid call.
    assert differences(server.port, valkey, calls + parsed(WITH_OPTIONS)).keys() == {"pfmerge k1", "pfmerge 2"}
    [(ours, theirs)] = differences(server.port, valkey, parsed(MISREAD_BY_VALKEY)).values()
    assert (keys_in(ours)[1][0], keys_in(theirs)[1][0]) == (b"store", b"ALPHA")


def test_the_commands_of_redis_8_have_the_keys_and_flags_that_they_have_there(server, start_redis):
    calls = parsed(OF_REDIS_8) + parsed(
        "DELEX k1; DIGEST k1; INCREX k1; XDELEX k1 IDS 1 1; XACKDEL k1 g IDS 1 1; XNACK k1 g FAIL IDS 1 1"
    )
    assert {call[0].decode().lower() for call in calls} >= REDIS_8
    assert differences(server.port, start_redis("redis8").port, calls) == {}


def test_each_key_needs_the_permissions_that_its_flags_imply(server):
    """For each key of each call, a user may do anything, except that it has only one permission on that key."""
    for digit in range(1, LENGTH_MAX + 1):
        for right in "RW":
            others = [f"~k[^{digit}]", "~[^k]*", f"%{right}~k{digit}"]
            assert server.client().execute_command("ACL", "SETUSER", f"{right}k{digit}", "+@all", "&*", *others)
    calls = [call for name in names_of(server.port) for call in calls_of(name)] + parsed(f"{WITH_OPTIONS};{OF_REDIS_8}")
    checks = []
    for call, reply in zip(calls, flags_of(server.port, calls), strict=True):
        for key, flags in keys_in(reply):
            if key.startswith(b"k"):
                checks += [(b"R" + key, call, not flags & WRITE_FLAGS), (b"W" + key, call, b"access" not in flags)]
    assert len({call[0] for _, call, _ in checks}) > 200
    replies = ask(server.port, [[b"ACL", b"DRYRUN", user, *call] for user, call, _ in checks])
    assert [
        (check, reply) for check, reply in zip(checks, replies, strict=True) if check[2] != (reply == b"+OK\r\n")
    ] == []


def test_a_script_gets_the_members_of_a_set_sorted(both):
    both.check(["SADD", "set", *(f"m{at * 7 % 50}" for at in range(50))], "SADD numbers 10 9 100", "RPUSH list b c a")
    both.check("ZADD zset 1 b 2 a", "MSET w_9 nine w_10 ten")
    tails = ["", "DESC", "LIMIT 1 2", "GET # GET w_*", "BY w_*", "ALPHA"]
    calls = [f"{key} BY nosort {tail}" for key in ("set", "numbers", "list", "zset") for tail in tails]
    for call in calls:
        for name in ("SORT", "SORT_RO"):
            both.check(["EVAL", "return redis.call(unpack(ARGV))", 0, name, *call.split()])
        both.check(
            ["EVAL", "return redis.call(unpack(ARGV))", 0, "SORT", *call.split(), "STORE", "out"], "LRANGE out 0 -1"
        )
        both.check(f"SORT {call} STORE out", "LRANGE out 0 -1")
    body = "function(keys) return redis.call('SORT', keys[1], 'BY', 'nosort') end"
    library = f"#!lua name=sorts\nredis.register_function('sort', {body})"
    both.check(["FUNCTION", "LOAD", "REPLACE", library], "FCALL sort 1 set", "MULTI", "FCALL sort 1 set", "EXEC")
    # Outside a script, a set of integers keeps its numeric order.
    both.check("SORT numbers BY nosort", "MULTI", "FCALL sort 1 numbers", "SORT numbers BY nosort", "EXEC")
