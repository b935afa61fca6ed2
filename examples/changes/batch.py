"""Translates a batch of events into the commands of one Valkey transaction."""

import hashlib
import json
import re
from pathlib import Path
from typing import Any

import redis

Event = dict[str, Any]

# Database N + 16 holds the metadata of database N, so that a flush or a swap can treat both alike.
DATABASES = 16
EXPIRES, FIELD_EXPIRES, POSITIONS = PREFIXES = (b"expires:", b"field-expires:", b"positions:")
SCRIPT = Path(__file__).with_name("edits.lua").read_bytes()
SCRIPT_SHA = hashlib.sha1(SCRIPT).hexdigest()


def call_in(valkey: redis.Redis, db: int, *words: Any) -> Any:
    """Runs one command in a database."""
    pipe = valkey.pipeline()
    pipe.select(db)
    pipe.execute_command(*words)
    return pipe.execute()[1]


class Batch:
    """Collects `commands`. Valkey is only read, for the JSON values that events edit."""

    def __init__(self, valkey: redis.Redis) -> None:
        self.valkey = valkey
        self.commands: list[tuple[Any, ...]] = [("SCRIPT", "LOAD", SCRIPT)]
        self.selected: int | None = None
        # Until the transaction runs, a swapped database is still stored under its old number.
        self.stored_as = list(range(DATABASES))
        self.json_texts: dict[tuple[int, bytes], bytes] = {}

    def run(self, db: int, *words: Any) -> None:
        if db != self.selected:
            self.commands.append(("SELECT", db))
            self.selected = db
        self.commands.append(words)

    def edit(self, db: int, key: bytes, name: str, *arguments: Any) -> None:
        """Calls a function of edits.lua."""
        self.commands.append(("EVALSHA", SCRIPT_SHA, 1, key, name, db, db + DATABASES, *arguments))

    def add(self, event: Event) -> None:
        op, db, key = event["op"].decode(), event["db"], event.get("key", b"")
        value, elements, metadata = event.get("value"), event.get("elements", []), db + DATABASES
        match op:
            case "set" | "replace" | "del":
                self.run(metadata, "DEL", *(prefix + key for prefix in PREFIXES))
                self.run(db, "DEL", key)
                if op != "del":
                    self.create(event)
                if "expires" in event:
                    self.run(metadata, "SET", EXPIRES + key, event["expires"])
            case "expire":
                self.run(metadata, "SET", EXPIRES + key, event["expires"])
            case "persist":
                self.run(metadata, "DEL", EXPIRES + key)
            case "hset" | "hdel":
                self.run(db, op, key, *elements)
                fields = elements[::2] if op == "hset" else elements
                self.run(metadata, "HDEL", FIELD_EXPIRES + key, *fields)
                for field in fields if "expires" in event else []:
                    self.run(metadata, "HSET", FIELD_EXPIRES + key, field, event["expires"])
            case "sadd" | "srem" | "zadd" | "zrem" | "rpush" | "lpush" | "pfadd" | "xdel":
                self.run(db, op, key, *elements)
            case "append":
                self.run(db, op, key, value)
            case "setrange" | "lset":
                self.run(db, op, key, event["index"], value)
            case "linsert":
                self.edit(db, key, "splice", event["index"], 0, value)
            case "lremove":
                self.edit(db, key, "splice", event["index"], event["count"])
            case "lput":
                for position, item in zip(elements[::2], elements[1::2], strict=True):
                    self.edit(db, key, op, position, item)
            case "ldel":
                for position in elements:
                    self.edit(db, key, op, position)
            case "xadd":
                self.edit(db, key, op, event["id"], *elements)
            case "xtrim":
                self.edit(db, key, op, event["count"])
            case "json.set" | "json.del" | "json.strappend" | "json.arrinsert":
                self.set_json(db, key, edit_json(self.get_json(db, key), event))
            case "doc.apply":
                self.run(db, "RPUSH", key, value)
            case "flushdb" if "slots" in event:
                self.edit(db, key, "flushslots", event["slots"], *PREFIXES)
            case "flushdb":
                self.run(db, "FLUSHDB")
                self.run(metadata, "FLUSHDB")
            case "swapdb":
                other = event["other"]
                self.commands += [("SWAPDB", db, other), ("SWAPDB", metadata, other + DATABASES)]
                self.stored_as[db], self.stored_as[other] = self.stored_as[other], self.stored_as[db]
            case _:
                raise ValueError(f"unknown operation {op}; this consumer is older than the server")

    def create(self, event: Event) -> None:
        db, key = event["db"], event["key"]
        match event["type"]:
            case b"string":
                self.run(db, "SET", key, event["value"])
            case b"ReJSON-RL":
                self.set_json(db, key, event["value"])
            case b"document":
                self.run(db, "RPUSH", key, event["value"])
            case b"stream":
                self.run(db, "XGROUP", "CREATE", key, "empty", 0, "MKSTREAM")
                self.run(db, "XGROUP", "DESTROY", key, "empty")
            case kind:
                command = {b"list": "RPUSH", b"set": "SADD", b"hash": "HSET", b"zset": "ZADD"}[kind]
                self.run(db, command, key, *event["elements"])
                for position in event.get("positions", []):
                    self.run(db + DATABASES, "ZADD", POSITIONS + key, 0, position)

    def get_json(self, db: int, key: bytes) -> bytes:
        stored_db = self.stored_as[db]
        return self.json_texts.get((stored_db, key)) or bytes(call_in(self.valkey, stored_db, "GET", key))

    def set_json(self, db: int, key: bytes, text: bytes) -> None:
        self.json_texts[self.stored_as[db], key] = text
        self.run(db, "SET", key, text)


def edit_json(text: bytes, event: Event) -> bytes:
    """Applies one edit, whose path looks like $["name"][0] and can end in a slice."""
    root = [json.loads(text)]
    parent: Any = root
    step: str | int | slice = 0
    for name, index, end in re.findall(r'\["([^"]*)"\]|\[(\d+):?(\d*)\]', event["path"].decode()):
        parent = parent[step]
        step = slice(int(index), int(end)) if end else int(index) if index else name
    match event["op"]:
        case b"json.set":
            parent[step] = json.loads(event["value"])
        case b"json.del":
            del parent[step]
        case b"json.strappend":
            parent[step] += json.loads(event["value"])
        case b"json.arrinsert":
            parent[step][event["index"] : event["index"]] = map(json.loads, event["elements"])
    return json.dumps(root[0], separators=(",", ":")).encode()
