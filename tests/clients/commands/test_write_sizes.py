"""A write logs about what it changes, on every node and whatever the size of its value."""

import itertools
import json
import shlex

import pytest
from clusters import node, until
from deployments import deploy
from harness.clusters.regions import regions
from harness.workloads.every_value import LATER_MS, connect

__all__ = ["node", "regions"]
pytestmark = pytest.mark.trefoil

SMALL, LARGE = 40, 2_000
PADDING = "x" * 100
# Covers the progress records of the merging modes, and is a tenth of a large value.
SLACK_BYTES = 20_000
ADD_ENTRIES = "for i, v in ipairs(ARGV) do redis.call('XADD', KEYS[1], i .. '-1', 'f', v) end"
FIELD = "FIELDS 1 f"

# The writes for each value, in order. `@` stands for its key, and `+` marks a step that is not measured.
WRITES = {
    "string": f"""APPEND @ x; SETRANGE @ 0 y; SETBIT @ 9 0; BITFIELD @ INCRBY u8 16 1 SET u8 800 1;
        EXPIRE @ 900; PEXPIRE @ 900000; EXPIREAT @ {LATER_MS}; PEXPIREAT @ {LATER_MS}; APPEND @ timed;
        GETEX @ EX 900; PERSIST @; ONCE id APPEND @ x; MC.APPEND @ x 9999999; MC.GAT @ T900; APPEND @ item;
        EVAL "redis.call('SETBIT', KEYS[1], 9, 1) return redis.call('APPEND', KEYS[1], 'x')" 1 @;
        SETNX @ v; MSETNX @ v; MC.CAS @ v ME; MC.CLAIM @; DELIFEQ @ other;
        {"; ".join(f"+COPY @ @{number}" for number in range(9))};
        SET @0 v; SETEX @1 900 v; PSETEX @2 900000 v; MSET @3 v; MSETEX 1 @4 v; GETSET @5 v; MC.SET @6 v;
        GETDEL @7; DELEX @8; MC.DEL @""",
    "list": """LPUSH @ a; RPUSH @ b; LPUSHX @ c; RPUSHX @ d; LSET @ 20 e; LINSERT @ BEFORE e f; LREM @ 1 e;
        LPOP @; RPOP @; BLPOP @ 1; BRPOP @ 1; LMPOP 1 @ LEFT; BLMPOP 1 1 @ RIGHT; LTRIM @ 1 -2;
        LMOVE @ @ LEFT RIGHT; BLMOVE @ @ RIGHT LEFT 1; RPOPLPUSH @ @; BRPOPLPUSH @ @1 1;
        SORT @ ALPHA LIMIT 0 1 STORE @2; EXPIRE @ 900; LPUSH @ timed; LTRIM @ 1 0""",
    "set": """SADD @ a b; SREM @ a; SMOVE @ @1 b; SPOP @; SPOP @ 2; SINTERSTORE @2 @ @1; SDIFFSTORE @2 @1 @;
        SUNIONSTORE @ @1""",
    "hash": f"""HSET @ f 1; HMSET @ g 1; HSETNX @ h 1; HINCRBY @ f 1; HINCRBYFLOAT @ f 0.5; HDEL @ g;
        HEXPIRE @ 900 {FIELD}; HPEXPIRE @ 900000 {FIELD}; HEXPIREAT @ {LATER_MS // 1000} {FIELD};
        HPEXPIREAT @ {LATER_MS + 1} {FIELD}; HPERSIST @ {FIELD}; HGETEX @ EX 900 {FIELD};
        HSETEX @ EX 900 {FIELD} v; HGETDEL @ {FIELD}; UNLINK @""",
    "zset": """ZADD @ -1 a -2 b; ZINCRBY @ 1 a; ZREM @ a; ZREMRANGEBYSCORE @ -2 -2; ZREMRANGEBYRANK @ 5 6;
        ZREMRANGEBYLEX @ - (1; ZPOPMIN @; ZPOPMAX @; BZPOPMIN @ 1; BZPOPMAX @ 1; ZMPOP 1 @ MIN; BZMPOP 1 1 @ MAX;
        GEOADD @ 13 52 g; GEORADIUS @ 13 52 1 km STORE @1; GEORADIUSBYMEMBER @ g 1 km STORE @1;
        GEOSEARCHSTORE @1 @ FROMMEMBER g BYRADIUS 1 km; ZRANGESTORE @1 @ 0 0; ZINTERSTORE @2 2 @ @1;
        ZDIFFSTORE @2 2 @1 @; ZUNIONSTORE @ 1 @1""",
    "stream": """XGROUP CREATE @ g 0; XGROUP CREATECONSUMER @ g c; XREADGROUP GROUP g c COUNT 6 STREAMS @ >;
        XACK @ g 1-1; XCLAIM @ g d 0 2-1; XAUTOCLAIM @ g e 0 0 COUNT 1; XNACK @ g FAIL IDS 1 3-1;
        XACKDEL @ g IDS 1 4-1; XDEL @ 5-1; XDELEX @ IDS 1 6-1; XTRIM @ MINID 8; XSETID @ 9999-1; XADD @ * f v;
        XGROUP SETID @ g $; XGROUP DELCONSUMER @ g c; XGROUP DESTROY @ g; DEL @""",
    "json": """JSON.SET @ $.n 2; JSON.MSET @ $.b true; JSON.MERGE @ $ '{"o":{"p":1}}'; JSON.TOGGLE @ $.b;
        JSON.NUMINCRBY @ $.n 1; JSON.NUMMULTBY @ $.n 2; JSON.NUMPOWBY @ $.n 2; JSON.STRAPPEND @ $.text '"x"';
        JSON.ARRAPPEND @ $.list 1; JSON.ARRINSERT @ $.list 5 1; JSON.ARRPOP @ $.list 9; JSON.ARRTRIM @ $.list 1 -2;
        JSON.CLEAR @ $.o; JSON.DEL @ $.list[3]; JSON.FORGET @ $.o""",
    "document": """+DOC.VERSION SAVE @ v; DOC.APPEND @ x; DOC.INSERT @ 9 x; DOC.DELETE @ 20 1; DOC.SET @ t TEXT title;
        DOC.APPLY @ '\x01\x01\x07\x00\x04\x01\x01u\x01x\x00'; DOC.VERSION REVERT @ v; DOC.VERSION DELETE @ v;
        +PING; FLUSHDB; FLUSHALL""",
}
# These store a whole value, or change every key.
WHOLE = """bitop copy move rename renamenx restore migrate migration.restore doc.compact doc.rebuild doc.version|save
    mc.expireall"""
# These change no key, or only values of a bounded size.
BOUNDED = """incr incrby incrbyfloat decr decrby mc.incr mc.decr pfadd pfmerge changes.append mc.flushat swapdb
    increx function|delete function|flush function|load function|restore"""


def creation(kind, key, count):
    names = [f"{at}{PADDING}" for at in range(count)]
    return {
        "string": ["SET", key, "".join(names) * 5],
        "list": ["RPUSH", key, *names],
        "set": ["SADD", key, *names],
        "hash": ["HSET", key, *(word for name in names for word in (name, 1))],
        "zset": ["ZADD", key, *(word for name in names for word in (0, name))],
        "stream": ["EVAL", ADD_ENTRIES, 1, key, *names],
        "json": ["JSON.SET", key, "$", json.dumps({"list": names, "text": "".join(names)})],
        "document": ["DOC.SET", key, " ".join(names)],
    }[kind]


def bytes_written(client):
    """Waits for the log, because a follower can apply a committed record before it has written it."""
    applied = client.info("persistence")["log_last_lsn"]
    until(lambda: client.info("persistence")["log_written_lsn"] >= applied, "a written log")
    return client.info("persistence")["log_bytes_written"]


def test_every_write_command_is_listed(node):
    lines = [line.lower().split() for lines in WRITES.values() for line in lines.split(";")]
    measured = {"|".join(words[:count]) for words in lines for count in (1, 2)}
    writes = set(node().one().acl_cat("write"))
    assert writes - measured == {*WHOLE.split(), *BOUNDED.split()}


@pytest.mark.parametrize("mode", ["follower", "region-follower", "leaderless"])
def test_logged_bytes_do_not_follow_the_size_of_the_value(mode, tmp_path):
    with deploy(mode, tmp_path) as deployment:
        client, readers = connect(deployment.origin), [each.local() for each in deployment.nodes]
        totals = [0] * len(readers)

        def logged(commands):
            """The bytes that each node logs for these commands."""
            for words in commands:
                client(*words)
            mark = str(totals).encode()
            client("SET", "{t}mark", mark)
            until(lambda: all(reader.get("{t}mark") == mark for reader in readers), "replication")
            before, totals[:] = totals[:], map(bytes_written, readers)
            return [new - old for old, new in zip(before, totals, strict=True)]

        excess = {}
        for kind, lines in WRITES.items():
            keys = {count: f"{{t}}{kind}:{count}:" for count in (LARGE, SMALL)}
            for count, key in keys.items():
                assert min(logged([creation(kind, key, count)])) > count * len(PADDING)
            for is_setup, group in itertools.groupby(map(str.strip, lines.split(";")), lambda it: it[0] == "+"):
                steps = [step.lstrip("+") for step in group]
                large, small = (logged(shlex.split(it.replace("@", key)) for it in steps) for key in keys.values())
                if not is_setup and max(large) > max(small) + SLACK_BYTES:
                    excess["; ".join(steps)] = (small, large)
        assert excess == {}


def test_an_append_to_a_large_string_merges_like_a_whole_write(regions):
    world, value = regions(local=True), b"a" * 100_000
    us, eu, _ = world.nodes
    earlier = {"deleted": ["DEL"], "replaced": ["SET", "v"], "edited": ["APPEND", "x"]}
    for restarts in (False, True):
        for key in earlier:
            us.ask("SET", key, value)
            us.ask("APPEND", key, "b")
        world.agree()
        world.sever(0)
        for key, (command, *arguments) in earlier.items():
            us.ask(command, key, *arguments)
        if restarts:
            # It forgets the values that the other edits are based on.
            us.terminate()
            us.start()
        for key in [*earlier] * 20:
            eu.ask("APPEND", key, "c")
        world.mend()
        assert world.agree() == {key.encode(): (value + b"b" + b"c" * 20, -1) for key in earlier}
        assert us.says("conflicting string edits") == restarts
