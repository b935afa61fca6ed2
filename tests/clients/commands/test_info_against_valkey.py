"""INFO and CLIENT LIST have Valkey's fields, except those that COMPATIBILITY.md lists, and the fields measure."""

import contextlib
import fnmatch
import random
import re
import signal
import subprocess

import clusters
import pytest
from clusters import (
    caught_up,
    cluster,  # noqa: F401
    fill,
    node,  # noqa: F401
    until,
)
from conftest import free_port
from harness.clients.acl_client import Client
from harness.clusters.sharded import sharded  # noqa: F401
from raw_resp import encode
from redis_servers import (
    LIBRARY,
    deployed,
    start_redis,  # noqa: F401
)
from tools import ROOT

pytestmark = pytest.mark.trefoil

PAGE = (ROOT / "COMPATIBILITY.md").read_text()
TABLE = PAGE.partition("\n## INFO and CLIENT LIST\n")[2].partition("\n## ")[0]
OMITTED = [name for cell in re.findall(r"^\| (`.*?) \|", TABLE, re.MULTILINE) for name in re.findall("`(.*?)`", cell)]
MEGABYTE = 1 << 20


def names_in_info(server):
    """The names of all fields, and as `field.part` those of the parts of a value."""
    with server.one(protocol=2) as client:
        client.response_callbacks.clear()
        lines = client.execute_command("INFO", "everything").decode().splitlines()
    fields = dict(line.split(":", 1) for line in lines if ":" in line)
    # Which commands and errors appear depends on the traffic.
    names = {
        name
        for name in fields
        if not name.startswith(("cmdstat_", "errorstat_", "latency_perc")) or name.endswith("_set")
    }
    return names | {f"{name}.{part}" for name in names for part in re.findall(r"(?:^|,)([\w.]+)=", fields[name])}


def row_of(client, other=None):
    line = client("CLIENT INFO") if other is None else client(f"CLIENT LIST ID {other}")
    return dict(re.findall(r"([\w-]+)=(\S*)", line))


def stat(server, name):
    return server.info("everything")[name]


def test_each_field_of_valkey_is_present_or_a_listed_omission(cluster, start_redis, tmp_path):
    primary = start_redis()
    theirs = [primary, start_redis(replicaof=f"127.0.0.1 {primary.port}", unixsocket=tmp_path / "v")]
    ours = cluster(1)
    ours.append(clusters.Node(tmp_path, {"replicaof": f"127.0.0.1 {ours[0].port}", "unixsocket": tmp_path / "t"}))
    try:
        missing = set()
        for leader, follower in (ours, theirs):
            leader.ask("SET", "key", "value", "EX", 1000)
            until(lambda follower=follower: follower.info("keyspace"), "a replica with the key")
        for mine, other in zip(ours, theirs, strict=True):
            wanted, present = (names_in_info(it) for it in (other, mine))
            # A replica of Valkey counts the commands that it receives.
            missing |= {name for name in wanted - present if mine is ours[0] or "_set" not in name}
            assert list(row_of(Client(mine.port))) == list(row_of(Client(other.port)))
    finally:
        ours[1].kill()
    missing = {name for name in missing if name.partition(".")[0] not in missing - {name}}
    assert {name for name in missing if not any(fnmatch.fnmatch(name, it) for it in OMITTED)} == set()
    assert [it for it in OMITTED if not fnmatch.filter(missing, it)] == [], "these are not omitted"
    present = names_in_info(ours[0])
    assert [name for it in OMITTED for name in fnmatch.filter(present, it)] == [], "a pattern is too wide"


def test_a_client_line_has_the_totals_that_valkey_has(node, start_redis):
    rows = []
    for server in (node(), start_redis()):
        client = Client(server.port)
        client("SET key value")
        client.send("GET key", "NOTHING", "LPUSH list a")
        assert [client.read()[0] for _ in range(3)] == ["$", "-", ":"]
        client("BLPOP none 0.01")
        rows.append(row_of(client))
    assert [rows[0][name] for name in ("tot-net-in", "tot-net-out")] == [
        rows[1][it] for it in ("tot-net-in", "tot-net-out")
    ]
    # Valkey leaves out the unknown command.
    assert [row["tot-cmds"] for row in rows] == ["5", "4"]


def test_buffers_and_the_disconnections_at_their_limits(node):
    server = node(client_query_buffer_limit="1mb", client_output_buffer_limit="normal 64mb 0 0")
    admin, sender, reader = (Client(server.port) for _ in range(3))
    sender_id, reader_id = (it("CLIENT ID")[1:] for it in (sender, reader))
    sender("MULTI"), sender(f"SET key {'v' * 5_000}")
    sender.socket.sendall(encode([b"SET", b"key", b"v" * 2 * MEGABYTE])[:100_000])
    until(lambda: row_of(admin, sender_id)["qbuf"] == "100000", "a partial request")
    assert (
        int(row_of(admin, sender_id)["multi-mem"]) > 5_000 and stat(server, "client_recent_max_input_buffer") >= 100_000
    )
    with contextlib.suppress(OSError):
        sender.socket.sendall(b"v" * MEGABYTE)
    assert sender.gets_closed()

    admin(f"SETRANGE large {40 * MEGABYTE} x")
    reader.send("GET large")
    row = until(lambda: (it := row_of(admin, reader_id))["events"] == "rw" and int(it["rbs"]) and it, "unread replies")
    assert int(row["omem"]) > MEGABYTE
    admin("CONFIG SET client-output-buffer-limit 'normal 1mb 0 0'")
    names = [f"client_{side}_buffer_limit_disconnections" for side in ("query", "output")]
    until(lambda: [stat(server, name) for name in names] == [1, 1], "two disconnections")

    queuing, greedy = Client(server.port), Client(server.port)
    replies = queuing.ask([[b"MULTI"], *[[b"SET", b"key", bytes(600_000)]] * 2], at_once=1)
    assert [reply[:1] for reply in replies] == [b"+", b"+", b"-"]
    assert admin("SADD set member") and greedy("SRANDMEMBER set -1000000")[0] == "-"
    assert [stat(server, name) for name in names] == [2, 2]
    admin("CONFIG RESETSTAT")
    assert [stat(server, name) for name in names] == [0, 0]


def test_blocked_keys_scripts_memory_and_snapshots(node, start_redis):
    for server in (start_redis(), node()):
        server.ask("XGROUP", "CREATE", "group", "g", "$", "MKSTREAM")
        waiting = [Client(server.port) for _ in range(3)]
        lines = ["BLPOP list 0", "XREAD BLOCK 0 STREAMS plain $", "XREADGROUP GROUP g c BLOCK 0 STREAMS group >"]
        for client, line in zip(waiting, lines, strict=True):
            client.send(line)
        until(lambda server=server: stat(server, "total_blocking_keys") == 3, "blocked clients")
        assert stat(server, "total_blocking_keys_on_nokey") == 1
        server.ask("DEL", "group")
        until(lambda server=server: stat(server, "total_blocking_keys_on_nokey") == 0, "an ended wait")
        server.ask("FUNCTION", "LOAD", LIBRARY.format(1))
        Client(server.port).ask([[b"EVAL", b"return %d" % at, b"0"] for at in range(503)])
        assert (stat(server, "evicted_scripts"), stat(server, "number_of_libraries")) == (3, 1)

    assert stat(server, "used_memory_functions") == len(LIBRARY.format(1))
    fill(server, 1_000)
    server.ask("CONFIG", "SET", "maxmemory", 1_000)
    until(lambda: stat(server, "current_eviction_exceeded_time") > 0, "time above the limit")
    server.ask("CONFIG", "SET", "maxmemory", 0)
    until(lambda: stat(server, "current_eviction_exceeded_time") == 0, "the end of that time")
    for name in (
        "total_eviction_exceeded_time",
        "total_reads_processed",
        "total_writes_processed",
        "eventloop_duration_sum",
    ):
        assert stat(server, name) > 0, name
    assert server.ask("SAVE") and server.terminate() == 0
    server.restart()
    assert stat(server, "rdb_last_load_keys_loaded") == 1_000


@pytest.mark.needs("openssl")
def test_the_certificates_in_use_and_not_their_files(node, tmp_path):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"

    def issue(serial, days):
        request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -days {days}"
        words = [*request.split(), "-set_serial", f"0x{serial}", "-out", cert, "-keyout", key]
        subprocess.run(words, check=True, capture_output=True)

    def shown():
        info, names = server.info("tls"), ("server", "client", "ca")
        return {
            (info[f"tls_{it}_cert_serial"], round(info[f"tls_{it}_cert_expires_in_seconds"] / 86_400)) for it in names
        }

    issue("AB01", 2)
    files = {"tls_cert_file": cert, "tls_key_file": key, "tls_ca_cert_file": cert}
    server = node(tls_port=(port := free_port()), **files, **{f"peer_{name}": it for name, it in files.items()})
    assert server.info("server")["listener2"] == {"name": "tls", "bind": "127.0.0.1", "port": port}
    assert shown() == {("AB01", 2)}
    issue("0C", 9)
    server.process.send_signal(signal.SIGHUP)
    until(lambda: shown() == {("0C", 9)}, "the new certificates")


def assert_replicates(sender, receivers):
    """A megabyte of writes that do not compress shows as replication traffic on both ends."""
    for server in (sender, *receivers):
        server.ask("CONFIG", "RESETSTAT")
    sender.ask("SET", "random", random.randbytes(MEGABYTE))
    until(lambda: stat(sender, "total_net_repl_output_bytes") >= len(receivers) * MEGABYTE, "bytes sent")
    for receiver in receivers:
        until(lambda receiver=receiver: stat(receiver, "total_net_repl_input_bytes") >= MEGABYTE, "bytes received")
    until(
        lambda: sender.ask("APPEND", "log", "x" * 999) and stat(sender, "instantaneous_output_repl_kbps") > 0, "a rate"
    )


def test_replication_traffic_with_followers_and_with_valkey(cluster, start_redis):
    (leader, follower), source, replica = cluster(2, repl_timeout=600), start_redis(), start_redis()
    replica.follow(leader)
    until(lambda: replica.info()["master_link_status"] == "up", "a link")
    assert_replicates(leader, [follower, replica])
    assert stat(follower, "total_net_input_bytes") < MEGABYTE
    replica.kill()
    with follower.frozen():
        # More than the sockets' buffers hold.
        leader.ask("SET", "large", bytes(32 * MEGABYTE))
        until(lambda: stat(leader, "mem_clients_slaves"), "a full link")
        assert stat(leader, "mem_not_counted_for_evict") > 0
    caught_up(leader, follower)
    until(lambda: stat(leader, "mem_not_counted_for_evict") == 0, "empty buffers")
    follower.follow(source)
    until(lambda: follower.info().get("source_state") == "streaming", "a link")
    assert_replicates(source, [follower])


def test_replication_traffic_between_regions(tmp_path):
    with deployed(tmp_path, "regions") as (first, second):
        assert_replicates(first, [second])


def test_the_traffic_of_moving_slots(sharded):
    group = sharded(1, 1)
    fill(group.nodes[0], 2_000, size=500)
    group.add_shard()
    group.rebalance()
    assert stat(group.nodes[0], "total_net_cluster_slot_export_bytes") > 400_000
    assert stat(group.nodes[1], "total_net_cluster_slot_import_bytes") > 400_000
    assert stat(group.nodes[0], "total_net_cluster_slot_import_bytes") < 100_000
