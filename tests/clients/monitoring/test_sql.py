"""The SQL endpoint, through psql and psycopg, and PostgreSQL's settings."""

import contextlib
import datetime
import os
import subprocess
import sys

import psycopg
import pytest
import tools
from clusters import caught_up, fill, node, pairs, until  # noqa: F401
from conftest import binary, command_line, free_port
from harness.clients.sql import SQL, connect, conninfo
from harness.clusters.peer_network import Authority
from harness.clusters.topologies import PresetCluster

pytestmark = pytest.mark.trefoil

LAG = (
    "SELECT client_addr, state, sent_lsn, write_lsn, flush_lsn, replay_lsn, "
    "(sent_lsn - replay_lsn) AS replication_lag FROM pg_stat_replication;"
)
# More rows than any limit allows.
PRODUCT = "pg_settings a, pg_settings b, pg_settings c, pg_settings d, pg_settings e, pg_settings f, pg_settings g"


@pytest.fixture(autouse=True)
def no_libpq_defaults(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PGPASSFILE", str(tmp_path / "no-passwords"))


def run_psql(server, *statements, **options):
    words = [tools.program("psql"), "-XAtwq", "-v", "ON_ERROR_STOP=1", conninfo(server, **options), "-f", "-"]
    return subprocess.run(words, input=";\n".join(statements), capture_output=True, text=True, timeout=60)


def psql(server, *statements, **options):
    ran = run_psql(server, *statements, **options)
    assert ran.returncode == 0, ran.stderr
    return [line.split("|") for line in ran.stdout.splitlines()]


def refusal(server, statement="SELECT 1", **options):
    ran = run_psql(server, statement, **options)
    assert ran.returncode != 0 and not ran.stdout, ran.stdout
    return ran.stderr


def lsn(number):
    return f"{number >> 32:X}/{number & 0xFFFFFFFF:X}"


def test_psql_shows_the_lag_of_a_paused_follower_rise_and_return_to_zero(node):
    leader = node(repl_timeout=120, **SQL)
    follower = node(primary_conninfo=f"host=127.0.0.1 port={leader.port}", primary_slot_name="standby_1", **SQL)
    fill(leader, 10)
    caught_up(leader, follower)

    def shows(sent, acked):
        row = ["127.0.0.1", "streaming", lsn(sent), lsn(acked), lsn(acked), lsn(acked), str(sent - acked)]
        until(lambda: psql(leader, LAG) == [row], f"the row {row}")

    def lags_are(condition):
        columns = ", ".join(f"{stage}_lag {condition}" for stage in ("write", "flush", "replay"))
        until(lambda: psql(leader, f"SELECT {columns} FROM pg_stat_replication") == [["t"] * 3], condition)

    start = leader.end()
    shows(start, start)
    with follower.frozen():
        for written in (100, 200):
            fill(leader, 100)
            shows(start + written, start)
        lags_are("> interval '500 ms'")
    shows(start + 200, start + 200)
    lags_are("= '0'")

    end = lsn(start + 200)
    positions = "SELECT pg_is_in_recovery(), pg_current_wal_lsn(), pg_last_wal_replay_lsn()"
    assert psql(leader, positions) == [["f", end, ""]]
    assert psql(follower, positions, LAG) == [["t", "", end]]
    receiver = "SELECT status, slot_name, sender_port, pg_last_xact_replay_timestamp() > now() - interval '1 h'"
    receiver += " FROM pg_stat_wal_receiver"
    assert psql(follower, receiver) == [["streaming", "standby_1", str(leader.port), "t"]]
    follower.kill()
    slots = "SELECT slot_name, active, restart_lsn, wal_status FROM pg_replication_slots"
    until(lambda: psql(leader, slots, LAG) == [["standby_1", "f", end, "reserved"]], "an inactive slot")


def owners(nodes, keys):
    """For each key, a node that stores it and so does not forward its commands."""
    client, by_port = nodes[0].one(), {it.port: it for it in nodes}
    client.execute_command("SESSION ROUTING REDIRECT")
    ranges = client.execute_command("CLUSTER SLOTS")
    slots = {key: client.execute_command("CLUSTER KEYSLOT", key) for key in keys}
    return {key: by_port[it[2][1]] for key, slot in slots.items() for it in ranges if it[0] <= slot <= it[1]}


@pytest.mark.parametrize("topology", ["regions", "leaderless", "partitioned"])
def test_a_paused_peer_lags_and_the_others_do_not(tmp_path, topology):
    deployment = PresetCluster(tmp_path, topology)
    try:
        first, paused, *_ = deployment.start(repl_timeout=120, **SQL)
        with connect(first) as connection:

            def peers(condition):
                query = f"SELECT client_port FROM pg_stat_replication WHERE state = 'streaming' AND {condition}"
                return {port for (port,) in connection.execute(query)}

            others = {it.port for it in deployment.nodes[1:]}
            current = "sent_lsn - replay_lsn = 0 AND replay_lag = '0'"
            until(lambda: peers(current) == others, "peers without lag")
            writers = owners(deployment.nodes, range(100))
            with paused.frozen():
                for key, writer in writers.items():
                    if writer is not paused:
                        writer.ask("SET", key, "v")
                until(lambda: peers(current) == others - {paused.port}, "lag on one peer only")
                until(lambda: peers("sent_lsn > replay_lsn AND replay_lag > '0.5 s'") == {paused.port}, "its lag")
            until(lambda: peers(current) == others, "a peer that has caught up")
        expected = [[it.options["region"], "t"] for it in deployment.nodes[1:]]
        assert psql(first, "SELECT slot_name, active FROM pg_replication_slots ORDER BY 1") == expected
    finally:
        deployment.kill()


def test_a_driver_gets_typed_results_in_both_formats(node):
    server = node(**SQL)
    query = "SELECT %s + 1, %s / 2, upper(%s), NOT %s, %s * 2, %s + interval '1 h', '0/A'::pg_lsn - %s, NULL"
    noon = datetime.datetime(2024, 2, 29, 12, 0, 0, 250_000, datetime.UTC)
    values = (41, 0.5, "it's'; --", False, datetime.timedelta(days=1, seconds=1.5), noon, 3)
    expected = (42, 0.25, "IT'S'; --", True, datetime.timedelta(days=2, seconds=3), noon.replace(hour=13))
    with connect(server) as connection:
        for binary_format, position in ((False, "0/7"), (True, (7).to_bytes(8))):
            row = connection.execute(query, values, binary=binary_format, prepare=True).fetchone()
            assert row == (*expected, position, None)
        connection.autocommit = False
        connection.execute("SET application_name = 'dashboard'")
        with pytest.raises(psycopg.errors.UndefinedColumn):
            connection.execute("SELECT nothing FROM pg_stat_replication WHERE pid = %s", [1])
        with pytest.raises(psycopg.errors.InFailedSqlTransaction):
            connection.execute("SELECT 1")
        connection.rollback()
        assert connection.execute("SHOW transaction_read_only").fetchall() == [("on",)]


def test_nothing_can_be_written_and_no_file_is_touched(node, tmp_path):
    server, path = node(**SQL), tmp_path / "made.db"
    for statement in [
        f"ATTACH '{path}' AS other",
        f"VACUUM INTO '{path}'",
        f"COPY pg_settings TO '{path}'",
        "PRAGMA database_list",
        "CREATE TABLE t (a int)",
        "DELETE FROM pg_settings",
    ]:
        assert "read-only" in refusal(server, statement), statement
    assert "does not exist" in refusal(server, f"SELECT load_extension('{path}')")
    assert "does not exist" in refusal(server, "SELECT * FROM pragma_database_list")
    assert "cannot be changed" in refusal(server, "SET synchronous_commit = off")
    assert not path.exists()


def test_limits_end_the_query_but_not_the_server(node):
    server = node(**SQL)
    with connect(server) as connection:
        wide = "x" * 30_000
        for query, reason in [
            (f"SELECT 1 FROM {PRODUCT}", "10000 rows"),
            (f"SELECT '{wide}' FROM {PRODUCT}", "result exceeds the limit of 1048576 bytes"),
            (f"SELECT string_agg(name, '{wide}') FROM pg_settings", "a value exceeds"),
            (f"SELECT '{wide}' || a.name FROM {PRODUCT} ORDER BY 1", "memory exceeds"),
            ("SELECT " + "(" * 1_000, "nesting exceeds"),
        ]:
            with pytest.raises(psycopg.OperationalError, match=reason):
                connection.execute(query)
        connection.prepared_max = None
        with pytest.raises(psycopg.OperationalError, match="prepared statements"):
            for number in range(100):
                connection.execute(f"SELECT {number}, length('{wide}')", prepare=True)
        server.ask("CONFIG", "SET", "sql-timeout", 100)
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute(f"SELECT count(*) FROM {PRODUCT} WHERE a.name <> g.name")
        server.ask("CONFIG", "SET", "sql-timeout", 30_000)
        assert connection.execute("SELECT 1").fetchone() == (1,)
        assert "limit of 65536 bytes" in refusal(server, f"SELECT '{wide * 100}'")
    with contextlib.ExitStack() as stack:
        for _ in range(32):
            stack.enter_context(until(lambda: try_connect(server), "a free connection"))
        assert "too many connections" in refusal(server)
    until(lambda: run_psql(server, "SELECT 1").stdout == "1\n", "a free connection")


def try_connect(server):
    with contextlib.suppress(psycopg.OperationalError):
        return connect(server)


def test_passwords_and_acls_apply_at_login_and_to_open_connections(node):
    server = node(**SQL)
    assert psql(server, "SELECT current_user", user="postgres") == [["default"]]
    server.ask("CONFIG", "SET", "requirepass", "secret")
    server.options["requirepass"] = "secret"
    assert "no password supplied" in refusal(server)
    for user, password in [("default", "wrong"), ("postgres", "secret")]:
        assert "authentication failed" in refusal(server, user=user, password=password)
    assert psql(server, "SELECT 1", password="secret") == [["1"]]

    app = {"user": "app", "password": "pw"}
    server.ask("ACL", "SETUSER", "app", "on", ">pw", "+@all", "-@admin")
    assert "permission denied" in refusal(server, **app)
    log = [(it["reason"], it["username"]) for it in server.one().acl_log()]
    assert log == [("command", "app"), ("auth", "postgres"), ("auth", "default")]
    server.ask("ACL", "SETUSER", "app", "-@all", "+replication|lag")
    with connect(server, **app) as connection:
        assert connection.execute("SELECT current_user", prepare=True).fetchone() == ("app",)
        assert "secret" not in str(connection.execute("SHOW ALL").fetchall())
        server.ask("ACL", "SETUSER", "app", "off")
        assert "authentication failed" in refusal(server, **app)
        server.ask("ACL", "SETUSER", "app", "-@all")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("SELECT current_user", prepare=True)
        server.ask("ACL", "DELUSER", "app")
        with pytest.raises(psycopg.OperationalError, match="deleted"):
            connection.execute("SELECT 1")


def test_tls_and_client_certificates_are_required_if_the_node_requires_them(node, tmp_path):
    files = {name: path for name, path in Authority(tmp_path / "ca").issue("localhost").items() if "peer" not in name}
    server = node(tls_port=free_port(), **files, **SQL)
    verified = {"host": "localhost", "hostaddr": "127.0.0.1", "sslmode": "verify-full"}
    verified["sslrootcert"] = files["tls_ca_cert_file"]
    assert "requires TLS" in refusal(server, sslmode="disable")
    assert "certificate required" in refusal(server, sslcert=tmp_path / "none", **verified)
    assert psql(server, "SELECT 1", sslcert=files["tls_cert_file"], sslkey=files["tls_key_file"], **verified) == [["1"]]


# Runs in a private network namespace, where the loopback interface also has a non-loopback address.
REMOTE_CLIENT = """
import subprocess, sys
subprocess.run("ip link set lo up && ip address add 192.0.2.1/32 dev lo", shell=True, check=True)
words = [sys.argv[1], "server", "--persistence", "no", "--sql", "192.0.2.1:5432"]
server = subprocess.Popen(words, stdout=subprocess.PIPE)
try:
    server.stdout.readline()
    subprocess.run(["psql", "-Xw", "-h", "192.0.2.1", "-U", "default", "-c", "SELECT 1"])
finally:
    server.kill()
"""


@pytest.mark.needs("namespaces", "psql")
def test_protected_mode_refuses_remote_clients():
    words = ["unshare", "-rn", sys.executable, "-c", REMOTE_CLIENT, binary()]
    ran = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert "FATAL:  Trefoil is in protected mode" in ran.stderr and not ran.stdout, ran.stderr


def test_postgresql_settings_configure_replication(node, tmp_path):
    leader_file, follower_file = tmp_path / "leader.conf", tmp_path / "follower.conf"
    leader_file.write_text(
        "wal_level = replica  # the default\nmax_wal_senders=1\nsynchronous_commit = remote_apply\n"
        "synchronous_standby_names = 'ANY 1 (*)'\nrequirepass = 'a #1'\n"
    )
    leader = node(config=leader_file, **SQL)
    follower_file.write_text(
        f"primary_conninfo = 'host=127.0.0.1 port={leader.port} password=''a #1'''\nprimary_slot_name = 'first'\n"
    )
    follower = node(config=follower_file)
    leader.options["requirepass"] = "a #1"
    caught_up(leader, follower)
    policy = pairs(leader.ask("CONFIG GET", "acks", "ack-level", "fsync"))
    assert policy == {"acks": "semi-sync:1", "ack-level": "applied", "fsync": "always"}
    senders = "SELECT application_name, sync_state FROM pg_stat_replication"
    shown = psql(leader, "SHOW synchronous_commit", senders, password="a #1")
    assert shown == [["remote_apply"], ["first", "quorum"]]

    second = node(config=follower_file, primary_slot_name="second")
    until(lambda: "max_wal_senders" in second.trouble(), "a refused follower")
    leader.ask("CONFIG", "SET", "max_wal_senders", 2)
    caught_up(leader, second)

    # A promoted follower must not follow its old leader again after a restart.
    follower.lead()
    follower.ask("CONFIG", "REWRITE")
    follower.terminate()
    follower.restart()
    assert follower.info()["role"] == "master"
    assert pairs(follower.ask("CONFIG GET", "primary_*")) == {"primary_conninfo": "", "primary_slot_name": "first"}


def test_unsupported_settings_stop_the_start_without_showing_a_password(tmp_path):
    path = tmp_path / "bad.conf"
    path.write_text("wal_level = logical\nprimary_conninfo = 'host=a password=top secret sslmode=require'\n")
    ran = subprocess.run(command_line(0, tmp_path, {"config": path}), capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1 and "secret" not in ran.stderr
    assert "line 1: invalid value for `wal_level`: logical decoding is not supported" in ran.stderr
    assert "line 2: invalid value for `primary_conninfo`" in ran.stderr
