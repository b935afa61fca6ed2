"""`trefoil changes --exec` and the example script keep a real PostgreSQL table equal through crashes of each side."""

import contextlib
import os
import random
import shlex
import signal
import subprocess
import sys

import psycopg
import pytest
import tools
from clusters import node, until  # noqa: F401
from conftest import binary, free_port
from harness.features.change_feeds import await_feed, background

pytestmark = pytest.mark.trefoil

SCRIPT = shlex.join([sys.executable, str(tools.ROOT / "examples/changes/to_postgresql.py")])


def unprivileged(name):
    """PostgreSQL refuses to run as root. In a user namespace, root has another id and can still reach its files."""
    if os.geteuid() != 0:
        return [tools.program(name)]
    return [tools.program("unshare"), "--map-user=65534", "--map-group=65534", tools.program(name)]


@pytest.fixture
def postgresql(tmp_path, monkeypatch):
    """A context manager that runs a server, and ends it without a checkpoint. libpq's variables point at it."""
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
    variables = {"PGHOST": "127.0.0.1", "PGPORT": free_port(), "PGUSER": "postgres", "PGDATA": tmp_path / "postgresql"}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    options = "--username=postgres --auth=trust --encoding=UTF8 --no-locale --no-sync --wal-segsize=1"
    subprocess.run([*unprivileged("initdb"), *options.split()], check=True)

    @contextlib.contextmanager
    def running():
        options = "--listen_addresses=127.0.0.1 --unix_socket_directories= --shared_buffers=8MB --fsync=off"
        with subprocess.Popen([*unprivileged("postgres"), *options.split()]) as process:
            try:
                until(lambda: query("SELECT 1"), "a running PostgreSQL")
                yield
            finally:
                process.send_signal(signal.SIGQUIT)

    return running


def query(statement):
    with contextlib.suppress(psycopg.OperationalError, psycopg.errors.UndefinedTable), psycopg.connect() as database:
        return database.execute(statement).fetchall()
    return []


def write(server, prefix):
    """Changes shared keys, and keys with this prefix, which no later call can repair."""
    with server.one() as client, client.pipeline(transaction=False) as batch:
        for _ in range(100):
            key, other = (f"{random.choice([prefix, 'shared'])}:{random.randrange(15)}" for _ in range(2))
            field = random.choice("abc")
            common = [("HSET", key, field, random.randrange(1000)), ("HINCRBY", key, field, 1), ("HDEL", key, field)]
            rare = [("DEL", key), ("SET", key, "text"), ("RENAME", key, other), ("PEXPIRE", key, 1)]
            batch.execute_command(*random.choice([*common * 4, *rare, ("HPEXPIRE", key, 1, "FIELDS", 1, field)]))
        batch.hset(prefix, "name", "O'Brien, é\n")
        assert batch.execute(raise_on_error=False)[-1] == 1


def await_equal(server):
    def is_equal():
        with server.one(decode_responses=True) as client:
            hashes = {key: client.hgetall(key) for key in client.scan_iter(count=1000, _type="hash")}
        return hashes and dict(query("SELECT key, fields FROM hashes")) == hashes

    until(is_equal, "an equal table")


def test_a_table_stays_equal_through_crashes_of_the_consumer_and_both_servers(node, postgresql, tmp_path):
    server, log = node(), tmp_path / "consumer.log"
    await_feed(server)
    write(server, "before the slot")
    server.ask("CHANGES", "SLOT", "CREATE", "postgresql", "SNAPSHOT")
    words = [binary(), "changes", "--follow", "--slot", "postgresql", "-p", server.port, "--exec"]

    with postgresql():
        # The consumer dies between the commit and the acknowledgement.
        with background([*words, f"{SCRIPT} && kill -9 $PPID"], log, log) as consumer:
            assert consumer.wait(120) == -signal.SIGKILL
        server.ask("DEL", query("SELECT min(key) FROM hashes")[0][0])
    write(server, "without a consumer")

    with background([*words, SCRIPT], log, log) as consumer:
        until(lambda: "sending the batch again" in log.read_text(), "a failed attempt")
        with postgresql():
            await_equal(server)
            write(server, "before PostgreSQL crashes")
        write(server, "before Trefoil crashes")
        server.kill()
        server.restart()
        await_feed(server)
        write(server, "after both")
        with postgresql():
            await_equal(server)
            server.ask("FLUSHALL")
            server.ask("HSET", b"{tag}\xff", "\\", b"\0")
            row = (r"{tag}\xff", {r"\\": r"\x00"}, 8338)
            until(lambda: query("SELECT * FROM hashes") == [row], "only the binary key")
            consumer.terminate()
            assert consumer.wait(60) == 0, log.read_text()
