"""Applies one batch of `trefoil changes --exec` to a PostgreSQL table with a row for each hash of database 0.

libpq's environment variables, such as PGHOST and PGDATABASE, select the server. Any error ends the script with exit
code 1, so the batch comes again. Every statement is safe to repeat.
"""

import base64
import binascii
import json
import re
import sys
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

SCHEMA = "CREATE TABLE IF NOT EXISTS hashes (key text PRIMARY KEY, fields jsonb NOT NULL, hash_slot int NOT NULL)"
UPSERT = "INSERT INTO hashes VALUES (%s, %s, %s) ON CONFLICT (key) DO UPDATE SET fields = "


def raw(string: str | dict[str, str]) -> bytes:
    return string.encode() if isinstance(string, str) else base64.b64decode(string["base64"])


def text(string: str | dict[str, str]) -> str:
    """Escapes NUL and invalid UTF-8, which PostgreSQL cannot store as text, and the backslash itself."""
    return raw(string).replace(b"\\", rb"\\").replace(b"\0", rb"\x00").decode(errors="backslashreplace")


def hash_slot(key: bytes) -> int:
    """As CLUSTER KEYSLOT. Each shard reports a flush for its own hash slots."""
    tag = re.match(rb"[^{]*\{([^}]+)\}", key)
    return binascii.crc_hqx(tag[1] if tag else key, 0) % 16384


def apply(database: psycopg.Connection[Any], event: dict[str, Any]) -> None:
    key, elements = text(event.get("key", "")), [text(element) for element in event.get("elements", [])]
    match event:
        case {"op": "swapdb"} if 0 in (event["db"], event["other"]):
            sys.exit("database 0 was swapped: empty the table, and create the slot again with SNAPSHOT")
        case {"db": 0, "op": "flushdb"}:
            for span in event.get("slots", "0-16383").split(","):
                ends = [int(end) for end in span.split("-")]
                database.execute("DELETE FROM hashes WHERE hash_slot BETWEEN %s AND %s", (ends[0], ends[-1]))
        case {"db": 0, "op": "hset" | "replace" as op, "type": "hash"}:
            fields = Jsonb(dict(zip(elements[::2], elements[1::2], strict=True)))
            update = "hashes.fields || excluded.fields" if op == "hset" else "excluded.fields"
            database.execute(UPSERT + update, (key, fields, hash_slot(raw(event["key"]))))
        case {"db": 0, "op": "hdel"}:
            database.execute("UPDATE hashes SET fields = fields - %s::text[] WHERE key = %s", (elements, key))
        case {"db": 0, "op": "del"} | {"db": 0, "type": _}:
            # The key is gone, or has another type now.
            database.execute("DELETE FROM hashes WHERE key = %s", (key,))


def main() -> None:
    with psycopg.connect() as database, database.pipeline():
        database.execute(SCHEMA)
        # The server may still be working on an attempt that has timed out. Readers are not blocked.
        database.execute("LOCK TABLE hashes IN EXCLUSIVE MODE")
        for line in sys.stdin.buffer:
            apply(database, json.loads(line))


if __name__ == "__main__":
    try:
        main()
    except psycopg.Error as error:
        sys.exit(f"PostgreSQL: {error}")
