"""Writes every kind of value, and reads all of it back by ordinary commands, to check a copy of a cluster.

The functions take a connection from `connect`, and use its database.
"""

import shlex

import redis
from clusters import pairs
from conftest import REPLY_SECONDS

LATER_MS = 4_102_444_800_000
MANY = " ".join(map(str, range(1_200)))

# The commands that build each value. `@` stands for its key, and `;` separates commands.
VALUES = {
    "string": "SET @ some; APPEND @ text",
    "empty": "SET @ ''",
    "bitmap": f"SETBIT @ 5000000 1; PEXPIREAT @ {LATER_MS}",
    "counter": f"INCRBY @ 41; PEXPIREAT @ {LATER_MS}",
    "float": "INCRBYFLOAT @ 0.1; INCRBYFLOAT @ 0.2",
    "item": "MC.SET @ cached F77 T100000",
    "stale-item": "MC.SET @ cached F5; MC.DEL @ I",
    "sparse-hll": "PFADD @ a b c",
    "dense-hll": "PFADD @ " + " ".join(map(str, range(3_000))),
    "list": "RPUSH @ a b a c; LPUSH @ first; LINSERT @ AFTER b inner; LREM @ -1 a",
    "long-list": f"RPUSH @ {MANY}; PEXPIREAT @ {LATER_MS}",
    "set": "SADD @ x y z; SREM @ y",
    "large-set": f"SADD @ {MANY}",
    "hash": f"HSET @ a 1 b 2; HINCRBY @ n 5; HPEXPIREAT @ {LATER_MS - 1} FIELDS 1 a; PEXPIREAT @ {LATER_MS}",
    "large-hash": f"HSET @ {MANY}",
    "zset": "ZADD @ -inf low 1 a 1 b; ZINCRBY @ 0.1 a; GEOADD @ 13.4 52.5 berlin",
    "stream": "XADD @ 1-1 n 1; XADD @ 2-1 n 02; XADD @ 3-1 a b c d; XADD @ 4-1 n 4; XADD @ * n unread;"
    "XGROUP CREATE @ workers 0; XGROUP CREATE @ late $; XGROUP CREATECONSUMER @ late idle;"
    "XREADGROUP GROUP workers ann COUNT 4 STREAMS @ >; XACK @ workers 1-1; XCLAIM @ workers bob 0 2-1;"
    f"XDEL @ 3-1; XTRIM @ MAXLEN 3; PEXPIREAT @ {LATER_MS}",
    "empty-stream": "XGROUP CREATE @ ahead 99-9 MKSTREAM; XSETID @ 7-7 ENTRIESADDED 12 MAXDELETEDID 5-5",
    "idmp": "XADD @ IDMP producer message * n 1",
    "once": "ONCE request INCR @",
    "json": """JSON.SET @ $ '{"z":0.1,"list":[1,{"é":null}],"s":""}'; JSON.NUMINCRBY @ $.z 0.2;"""
    """JSON.ARRINSERT @ $.list 1 true; JSON.SET @ $.a 1; JSON.STRAPPEND @ $.s '"more"'""",
    "document": "DOC.APPEND @ Hello; DOC.VERSION SAVE @ first; DOC.COMPACT @; DOC.APPEND @ ' wörld';"
    f"DOC.APPEND @ Greeting TEXT title; DOC.VERSION SAVE @ second; PEXPIREAT @ {LATER_MS}",
}

READS = {
    b"list": "LRANGE @ 0 -1",
    b"zset": "ZRANGE @ 0 -1 WITHSCORES",
    b"ReJSON-RL": "JSON.GET @",
    b"document": "DOC.GET @; DOC.GET @ TEXT title; DOC.READ @ 0; DOC.VERSION LIST @",
}


class Connection(redis.Connection):
    """Returns replies as the server sends them."""

    def attempt(self, commands):
        """Sends a pipeline. An error is returned in place of its reply."""
        self.send_packed_command(self.pack_commands(commands))
        return [self.reply() for _ in commands]

    def reply(self):
        try:
            return self.read_response()
        except redis.ResponseError as error:
            return error

    def run(self, commands):
        replies = self.attempt(commands)
        for reply in replies:
            if isinstance(reply, redis.ResponseError):
                raise reply
        return replies

    def __call__(self, *words):
        return self.run([words])[0]

    def on_key(self, key, lines):
        return self.run([[key if word == "@" else word for word in shlex.split(line)] for line in lines.split(";")])


def connect(node, db=0, **login):
    """A connection that reaches all keys through one node."""
    client = Connection(host="127.0.0.1", port=node.port, db=db, protocol=2, socket_timeout=REPLY_SECONDS, **login)
    # A proxy refuses this, and does not need it.
    client.attempt([["SESSION", "ROUTING", "FORWARD"]])
    return client


def write_every_value(client, prefix=""):
    """Creates the key PREFIX + NAME for each of `VALUES`.

    The stored replies of ONCE and XADD IDMP expire, so a slow test raises `once-ttl` and `stream-idmp-duration`.
    """
    for name, lines in VALUES.items():
        client.on_key(prefix + name, lines)


def all_keys(client):
    keys, cursor = set(), None
    while cursor != b"0":
        cursor, found = client("SCAN", cursor or 0, "COUNT", 10_000)
        keys.update(found)
    return sorted(keys)


def read_everything(client):
    """Each key's type, deadline and contents, in a form that is equal in all modes and at all times."""
    keys = all_keys(client)
    kinds, deadlines = (client.run([[name, key] for key in keys]) for name in ("TYPE", "PEXPIRETIME"))
    rows = zip(keys, kinds, deadlines, strict=True)
    return {key: (kind, deadline, read_value(client, key, kind)) for key, kind, deadline in rows if kind != b"none"}


def read_value(client, key, kind):
    if kind == b"string":
        # The value and the memcached flags.
        return client("MC.GET", key, "v")[:2]
    if kind == b"set":
        return sorted(client("SMEMBERS", key))
    if kind == b"hash":
        words = client("HGETALL", key)
        deadlines = client("HPEXPIRETIME", key, "FIELDS", len(words) // 2, *words[::2])
        return sorted(zip(words[::2], words[1::2], deadlines, strict=True))
    if kind == b"stream":
        return read_stream(client, key)
    replies = client.on_key(key, READS[kind])
    if kind == b"document":
        replies += [client("DOC.VERSION", "GET", key, version[0]) for version in replies[-1]]
    return replies


def read_stream(client, key):
    """Leaves out the layout in memory, and the counts that a single leader only estimates."""
    stream = pairs(client("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    stream["groups"] = [pairs(group) for group in stream["groups"]]
    for group in stream["groups"]:
        del group["entries-read"], group["lag"]
    return {name: value for name, value in stream.items() if not name.startswith("radix-tree")}


def check_values_work(client, prefix=""):
    """Goes on using a copy of what `write_every_value` wrote. It can be called once for each prefix."""

    def run(name, lines):
        return client.on_key(prefix + name, lines)

    assert run("counter", "INCR @; PEXPIRETIME @") == [42, LATER_MS]
    assert run("hash", "HINCRBY @ n 1") == [6]
    assert run("sparse-hll", "PFADD @ a; PFADD @ d; PFCOUNT @") == [0, 1, 4]
    assert run("list", "LINSERT @ BEFORE c new; LPOP @; LRANGE @ 0 -1")[2] == b"a b inner new c".split()
    assert run("json", "JSON.ARRAPPEND @ $.list 2; JSON.NUMINCRBY @ $.a 1") == [[4], b"[2]"]
    assert run("once", VALUES["once"] + "; GET @") == [1, b"1"]
    repeated, entries = run("idmp", VALUES["idmp"] + "; XRANGE @ - +")
    assert [entry[0] for entry in entries] == [repeated]

    run("stream", "XADD @ * n new")
    for group, expected in {"workers": [b"unread", b"new"], "late": [b"new"]}.items():
        [[(_, entries)]] = run("stream", f"XREADGROUP GROUP {group} cat STREAMS @ >")
        assert [fields[1] for _, fields in entries] == expected
    assert run("stream", "XACK @ workers 1-1 2-1 4-1") == [2]

    cas = run("item", "MC.GET @ c")[0][2]
    replies = run("item", f"MC.CAS @ won F78 C{cas}; MC.CAS @ lost C{cas}; MC.GET @ v")
    assert replies[2][:2] == [b"won", 78]

    # An editor changes its own copy, and sends the difference.
    document, draft = prefix + "document", prefix + "draft"
    cursor, vector = client("DOC.READ", document, 0)[0], client("DOC.VECTOR", document)
    client.run([["DOC.APPLY", draft, client("DOC.STATE", document)], ["DOC.APPEND", draft, "!"]])
    assert client("DOC.APPLY", document, client("DOC.STATE", draft, vector), "CURSOR", cursor) == 1
    assert run("document", "DOC.APPEND @ ?; DOC.GET @")[1].decode() == "Hello wörld!?"
