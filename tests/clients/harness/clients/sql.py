"""Connects psycopg to a node's SQL endpoint."""

import re

import psycopg
from clusters import until

SQL = {"sql": "127.0.0.1:0", "sql_timeout": 30_000}


def conninfo(server, **options):
    port = until(lambda: re.findall(r"postgresql://127.0.0.1:(\d+)", server.log.read_text()), "the SQL port")[-1]
    return psycopg.conninfo.make_conninfo(**{"host": "127.0.0.1", "port": port, "user": "default", **options})


def connect(server, **options):
    return psycopg.connect(conninfo(server, **options), autocommit=True)
