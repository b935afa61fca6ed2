"""JSON keys move in and out in RedisJSON's format. No installed server has that module, so the bytes are built here."""

import itertools
import json
import random
import string

import pytest
import redis
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.clusters.topologies import YEAR_2100_MS
from harness.reference.fake_redis import dump_payload, fake_replica, fake_source, rdb_file, rdb_length, rdb_string
from harness.workloads.type_samples import attempt, plain, samples
from raw_resp import encode
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil

# The tags of a module's fields.
END, UNSIGNED, STRING = b"\x00", b"\x02", b"\x05"
TEXT = '{"z":[1,2.5,null],"a":{"é":"\\"\\n"},"big":18446744073709551615}'.encode()
FIELD = STRING + rdb_string(TEXT)


def module_value(fields, version=3):
    alphabet = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
    name = int("".join(f"{alphabet.index(letter):06b}" for letter in "ReJSON-RL"), 2)
    return b"\x07" + rdb_length(name << 10 | version) + fields + END


def document(text):
    return module_value(STRING + rdb_string(text))


# Two literal bytes, a copy of 99 bytes from one byte back, and another literal.
LZF = b'\x01"a' + bytes([0xE0, 99 - 9, 0]) + b'\x00"'
INDEX = UNSIGNED + b"\x01" + STRING + rdb_string(b"index") + STRING + rdb_string(b"key")
READABLE = {
    "version 3": (module_value(FIELD), TEXT),
    "version 2": (module_value(FIELD + UNSIGNED + b"\x00", version=2), TEXT),
    "version 2 with an index": (module_value(FIELD + INDEX, version=2), TEXT),
    "compressed": (
        module_value(STRING + b"\xc3" + rdb_length(len(LZF)) + rdb_length(102) + LZF),
        b'"%s"' % (b"a" * 100),
    ),
    "8 bits": (module_value(STRING + b"\xc0\x07"), b"7"),
    "16 bits": (module_value(STRING + b"\xc1\xd4\xfe"), b"-300"),
    "32 bits": (module_value(STRING + b"\xc2\xa0\x86\x01\x00"), b"100000"),
    "white space": (document(b' [ 1 , "\\u0041" ] '), b'[1,"A"]'),
    "long": (document(b"[%s0]" % (b"0," * 9_000)), b"[%s0]" % (b"0," * 9_000)),
}
# RedisJSON 1.x saves a tree of tagged nodes. This one is null.
VERSION_0 = module_value(UNSIGNED + b"\x01", version=0)
UNREADABLE = {
    "malformed": document(b'{"a":'),
    "empty": document(b""),
    "not UTF-8": document(b'"\xff"'),
    "too deep": document(b"[" * 129 + b"]" * 129),
    "no text": module_value(UNSIGNED + b"\x01"),
    "no end": module_value(FIELD)[:-1],
    "version 0": VERSION_0,
    "version 99": module_value(FIELD, version=99),
}

# RedisJSON replicates its commands as the client sent them.
WRITES = [
    'JSON.SET j . {"n":1,"s":"a","on":true,"list":[1],"gone":0,"old":0,"map":{"a":1}}',
    "MULTI",
    "JSON.NUMINCRBY j $.n 2",
    "JSON.NUMMULTBY j .n 1.5",
    "EXEC",
    'json.strappend j s "b"',
    "JSON.TOGGLE j $.on",
    "JSON.ARRAPPEND j $.list 2 3 4",
    "JSON.ARRINSERT j $.list 0 0",
    "JSON.ARRPOP j $.list",
    "JSON.ARRTRIM j $.list 1 -1",
    "JSON.DEL j $.list[?(@==2)]",
    "JSON.FORGET j gone",
    "JSON.CLEAR j $.map",
    'JSON.MERGE j $ {"old":null,"new":[]}',
    'JSON.MSET j $.map.b 2 base $.a "edited"',
]
WRITTEN = {
    "j": b'{"n":4.5,"s":"ab","on":false,"list":[1,3],"map":{"b":2},"new":[]}',
    "base": b'{"a":"edited"}',
}
BASE = rdb_file({"base": document(b'{"a":0}')})
STREAM = b"".join(encode(line.encode().split()) for line in ["SELECT 0", *WRITES])


def documents(one):
    client = one.one()
    return {key.decode(): client.execute_command("JSON.GET", key) for key in client.scan_iter(_type="ReJSON-RL")}


def start_on(node, name, contents):
    folder = node.new_folder()
    (folder / "data").mkdir()
    (folder / "data" / name).write_bytes(contents)
    return node(folder=folder)


def test_dump_and_restore(node):
    one = node()
    client = one.one()
    for key, (value, text) in READABLE.items():
        assert client.restore(key, 0, dump_payload(value))
        assert client.dump(key)[:-10] == document(text), key
    for key, value in UNREADABLE.items():
        with pytest.raises(redis.ResponseError, match="Bad data format"):
            client.restore(key, 0, dump_payload(value))
    assert documents(one) == {key: text for key, (_, text) in READABLE.items()}
    assert client.execute_command("JSON.ARRAPPEND", "long", ".", 1) == 9_002
    assert client.dump("long")[:-10] == document(b"[%s1]" % (b"0," * 9_001))


def test_rdb_files(node, tmp_path):
    rdb = rdb_file({key: value for key, (value, _) in READABLE.items()}, {"compressed": YEAR_2100_MS})
    (tmp_path / "in.rdb").write_bytes(rdb)
    started, imported = start_on(node, "dump.rdb", rdb), node()
    assert trefoil("import", tmp_path / "in.rdb", "-p", imported.port).returncode == 0
    for one in (started, imported):
        assert documents(one) == {key: text for key, (_, text) in READABLE.items()}
        assert one.ask("PEXPIRETIME", "compressed") == YEAR_2100_MS
    assert started.ask("SAVE") and trefoil("export", tmp_path / "out.rdb", "-p", imported.port).returncode == 0
    for saved in (started.data / "dump.rdb", tmp_path / "out.rdb"):
        for key, (_, text) in READABLE.items():
            assert b"\x07" + rdb_string(key.encode()) + document(text)[1:] in saved.read_bytes(), key


@pytest.mark.parametrize(
    ("key", "option"), [("version 0", ["--skip-unsupported"]), ("malformed", ["--skip-key", "malformed"])]
)
def test_an_unreadable_document_is_named_and_can_be_skipped(node, tmp_path, key, option):
    one, file = node(), tmp_path / "in.rdb"
    file.write_bytes(rdb_file({"before": document(b"1"), key: UNREADABLE[key], "after": document(b"2")}))
    refused = trefoil("import", file, "-p", one.port)
    assert (refused.returncode, one.ask("DBSIZE")) == (1, 0) and f'"{key}"' in refused.stderr, refused.stderr
    assert trefoil("import", file, "-p", one.port, *option).returncode == 0
    assert documents(one) == {"before": b"1", "after": b"2"}


def test_an_aof(node, tmp_path):
    (tmp_path / "in.aof").write_bytes(BASE + STREAM)
    imported = node()
    assert trefoil("import", tmp_path / "in.aof", "-p", imported.port).returncode == 0
    assert documents(imported) == documents(start_on(node, "appendonly.aof", BASE + STREAM)) == WRITTEN


@pytest.mark.parametrize("options", [{}, {"mode": "multi-leader", "region": "us"}], ids=["alone", "multi-leader"])
def test_following_a_source(node, options):
    one = node(**options)
    with fake_source(BASE, STREAM) as port:
        assert one.ask("REPLICAOF", "127.0.0.1", port)
        until(lambda: one.info().get("source_offset") == len(STREAM), "the end of the stream")
        assert documents(one) == WRITTEN
        with pytest.raises(redis.ReadOnlyError):
            one.ask("JSON.DEL", "j")
        one.lead()
    assert one.ask("JSON.ARRAPPEND", "j", ".new", 1) == 1


def test_an_edit_that_would_differ_from_the_source_stops_the_import(node, tmp_path):
    commands = [[b"JSON.SET", b"twice", b"$", b"[1]"], [b"JSON.NUMINCRBY", b"twice", b"$[0,0]", b"1"]]
    (tmp_path / "in.aof").write_bytes(b"".join(map(encode, commands)))
    result = trefoil("import", tmp_path / "in.aof", "-p", node().port)
    assert result.returncode != 0 and "matches a value twice" in result.stderr


PLAIN = ["'", "a.b", "line\nbreak", "\0\x1f\x7f", "", "$", "*", "0", "[0]", "é😀"]
# RedisJSON cannot write to a path with one of these names.
AWKWARD = ['"', "\\", '\\"', " ", "\\u0041"]


def awkward_writes(key, names):
    """Wildcards and merge patches reach these members, so the server has to spell each path itself."""
    members = {name: {name: [0, "s", True]} for name in names}
    yield "JSON.SET", key, "$", json.dumps({"list": [], "padding": "x" * 20_000})
    yield "JSON.MERGE", key, "$", json.dumps(members)
    edits = ["NUMINCRBY [0] 1", 'STRAPPEND [1] "t"', "TOGGLE [2]", "ARRINSERT  1 {} 5", "ARRPOP  0", "SET [1] 6"]
    for name, path, *values in (edit.split(" ") for edit in edits):
        yield f"JSON.{name}", key, f"$.*.*{path}", *values
    yield "JSON.MERGE", key, "$", json.dumps({name: {name: None, "b": 1} for name in random.sample(names, 7)})
    yield "JSON.DEL", key, "$.*.*[0:2]"


def test_a_replica_can_replay_every_write(node):
    source = node()
    client, keys = plain(source.one()), [f"ReJSON-RL:{at}" for at in range(8)]

    def write(count):
        for key in keys:
            for words in samples(client, key, count):
                attempt(client, *words)

    write(20)
    with fake_replica(source.port) as (rdb, commands):
        replica = start_on(node, "dump.rdb", rdb)
        replaying = plain(replica.one())

        def assert_replayed():
            client.execute_command("SET", "marker", 1)
            for words in itertools.takewhile(lambda words: words[:2] != [b"SET", b"marker"], commands):
                if words[0] != b"REPLCONF":
                    replaying.execute_command(*words)
            assert documents(replica) == documents(source) != {}

        # JSON.DEL of the last member would delete the key, but a patch leaves it empty.
        emptying = [("JSON.SET", "empty", "$", '{"a":1}'), ("JSON.MERGE", "empty", "$", '{"a":null}')]
        for words in [*awkward_writes("plain", PLAIN), *awkward_writes("awkward", PLAIN + AWKWARD), *emptying]:
            client.execute_command(*words)
            assert_replayed()
        for _ in range(30):
            # Edits of a small document are soon folded into its text, and those of a large one are not.
            attempt(client, "JSON.SET", random.choice(keys), "$.padding", json.dumps("x" * 5_000))
            write(5)
            client.execute_command("COPY", random.choice(keys), "copy", "REPLACE")
            client.execute_command("JSON.DEL", random.choice([*keys, *["missing"] * 20]))
            assert_replayed()
