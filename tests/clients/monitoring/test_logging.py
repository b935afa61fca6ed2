"""The server log and SIGHUP, tested with real processes."""

import contextlib
import datetime
import json
import os
import pathlib
import re
import signal
import socket
import subprocess

import pytest
import redis
from clusters import caught_up, fill, node, until  # noqa: F401
from conftest import binary, free_port
from harness.clusters.peer_network import node_id
from harness.clusters.status_api import get, world  # noqa: F401
from harness.clusters.zones import in_zones, leads
from harness.processes.starting import new_node  # noqa: F401
from ports import CLUSTER_PORT_OFFSETS, free_base_port

# ruff: noqa: F811
pytestmark = pytest.mark.trefoil

LINE = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z (ERROR|WARN |INFO |DEBUG|TRACE) node=([0-9a-f]{8}|-) epoch=(\d+|-) \S.*")
HOSTILE = "x\x1b[2J\x9b\nforged"
ESCAPED = r"x\u{1b}[2J\u{9b}\nforged"


def trefoil(*words):
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=60, check=False)


def logs(server, pattern):
    return until(lambda: re.search(pattern, server.log.read_text()), f"a log line matching {pattern}")


def test_lines_have_time_level_node_and_current_epoch(node):
    server = node()
    server.kill()
    server.restart()
    own = node_id(server)
    assert server.terminate() == 0
    lines = server.log.read_text().splitlines()
    assert {line for line in lines if not LINE.fullmatch(line)} == {f"ready 127.0.0.1:{server.port}"}
    assert server.says(f"INFO  node={own[:8]} epoch=1 first start")
    assert server.says(f"WARN  node={own[:8]} epoch=2 the last shutdown was not clean")


def test_a_follower_reports_whether_its_shutdown_was_clean(node):
    leader = node()
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    leader.ask("SET", "k", "v")
    caught_up(leader, follower)
    assert follower.terminate() == 0
    follower.start()
    assert follower.says("the last shutdown was clean") and not follower.says("was not clean")
    leader.ask("SET", "k", "w")
    caught_up(leader, follower)
    follower.kill()
    follower.start()
    assert follower.says("the last shutdown was not clean")


def test_a_new_leader_does_not_warn_of_followers_that_have_yet_to_connect(world):
    nodes = in_zones(world, "   ", max_retained_log="1mb")
    for _ in range(10):
        fill(nodes[0], 3, size=100_000)
        caught_up(*nodes)
    nodes[1].ask("FAILOVER", "NOW", "NODE", node_id(nodes[1]))
    leads(nodes[1])
    assert not nodes[1].says("lags by more than")


def test_config_set_changes_the_level(node):
    server = node(loglevel="warning")
    client = server.one()
    client.save()
    assert not server.says("INFO") and not server.says("DEBUG")
    client.config_set("loglevel", "verbose")
    server.ask("SAVE")
    logs(server, 'DEBUG .* new connection client="127.0.0.1:')
    logs(server, "INFO .* saved a snapshot")
    client.config_set("loglevel", "nothing")
    assert server.terminate() == 0
    assert not server.says("stopping")


def test_json_lines_keep_names_intact(node, tmp_path):
    path = tmp_path / "log.json"
    server = node(logfile=path, log_format="json", dir=tmp_path / HOSTILE)
    assert server.terminate() == 0
    assert server.log.read_text() == f"ready 127.0.0.1:{server.port}\n"
    assert not {"\x1b", "\x9b"} & set(path.read_text())
    (line,) = [line for line in map(json.loads, path.read_text().splitlines()) if HOSTILE in line["message"]]
    assert (line["level"], line["epoch"], len(line["node"])) == ("INFO", 1, 32)
    logged = datetime.datetime.strptime(line["timestamp"], "%Y-%m-%dT%H:%M:%S.%f%z")
    assert abs(logged.timestamp() - path.stat().st_mtime) < 600


def test_control_characters_are_escaped_in_logs_and_cli_output(node, tmp_path):
    server = node(region=HOSTILE, dir=tmp_path / HOSTILE)
    page = until(lambda: "forged" in (it := trefoil("status", "--port", server.port).stdout) and it, "the region")
    for output in (server.log.read_text(), page):
        assert ESCAPED in output
        assert not {"\x1b", "\x9b"} & set(output)
    for words in (["server", f"--{HOSTILE}", "1"], ["log", "verify", "--data-dir", HOSTILE], [HOSTILE]):
        refused = trefoil(*words)
        assert refused.returncode != 0 and "forged" in refused.stderr
        assert not {"\x1b", "\x9b"} & set(refused.stderr) and "\nforged" not in refused.stderr


def test_secrets_and_values_are_not_logged(node):
    options = {"loglevel": "debug", "requirepass": "hunter-1", "masterauth": "hunter-1", "peer_secret": "hunter-2"}
    leader = node(**options)
    options["replicaof"] = f"127.0.0.1 {leader.port}"
    strangers = [node(**{**options, name: "hunter-3"}) for name in ("masterauth", "peer_secret")]
    leader.ask("SET", "key", "hunter-4")
    with pytest.raises(redis.AuthenticationError):
        leader.ask("AUTH", "hunter-5")
    for stranger in strangers:
        logs(stranger, "WARN .* is down")
    leader.ask("CONFIG", "SET", "requirepass", "hunter-6")
    for server in (leader, *strangers):
        assert not server.says("hunter")


def test_startup_errors_reach_the_logfile_and_the_terminal(node, tmp_path):
    words = ["server", "--port", node().port, "--http", "off", "--peer", "off", "--data-dir", tmp_path / "data"]
    refused = trefoil(*words, "--logfile", tmp_path / "missing/log")
    assert refused.returncode == 1 and "cannot open logfile" in refused.stderr
    refused = trefoil(*words, "--logfile", tmp_path / "log")
    assert refused.returncode == 1 and "is in use" in refused.stderr
    assert re.search("ERROR .* is in use", (tmp_path / "log").read_text())


def test_a_link_is_logged_when_it_fails_and_when_it_recovers(node):
    us, eu = (f"127.0.0.1:{free_port()}" for _ in range(2))
    first = node(region="us", peer=us, regions=f"us={us},eu={eu}")
    logs(first, rf'WARN .* link to "eu" \({eu}\) is down')
    assert not first.says("is up")
    node(region="eu", peer=eu, regions=f"us={us},eu={eu}")
    logs(first, 'INFO .* link to "eu" is up')


def test_sighup_does_not_stop_a_node_or_a_witness(node):
    leader = node()
    witness = node(member_kind="witness", join=f"127.0.0.1:{leader.peer_port}")
    for server in (leader, witness):
        server.process.send_signal(signal.SIGHUP)
        logs(server, "ignoring SIGHUP")
        assert server.info("server")["process_id"] == server.process.pid


def test_sighup_reopens_the_logfile_or_keeps_the_old_one(node, tmp_path):
    path, rotated = tmp_path / "log", tmp_path / "log.1"
    server = node(logfile=path)
    path.rename(rotated)
    path.mkdir()
    server.process.send_signal(signal.SIGHUP)
    until(lambda: "still writing to the previous file" in rotated.read_text(), "the failed reopen")
    path.rmdir()
    server.process.send_signal(signal.SIGHUP)
    until(lambda: "reopened the logfile" in path.read_text(), "the new file")
    assert server.terminate() == 0
    assert "stopped" in path.read_text() and "stopped" not in rotated.read_text()


def fill_pipe(path):
    writer = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n")
    os.close(writer)


def test_an_output_that_nobody_reads_stops_neither_the_start_nor_clients_nor_the_stop(new_node, tmp_path):
    pipe, server, output = tmp_path / "pipe", new_node(loglevel="verbose", log_format="json", threads=1), bytearray()
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        fill_pipe(pipe)
        server.start("sh", "-c", f'exec "$@" >{pipe} 2>&1', "sh").listening()

        def log_many_lines():
            for _ in range(500):
                with socket.create_connection(("127.0.0.1", server.port), timeout=60) as connection:
                    connection.sendall(b"INCR n\r\n")
                    assert connection.recv(64).startswith(b":")
            return server.info("stats")["server_log_dropped_lines"]

        def drained():
            output.extend(reader.read() or b"")
            return re.search(rb"WARN.*dropped (\d+) lines", output)

        dropped = until(log_many_lines, "a full queue")
        until(lambda: re.search('cause="log-blocked".* 1\n', get(server, "/metrics")[2]), "the problem")
        assert get(server, "/readyz")[0] == 200
        assert int(until(drained, "the report of the gap")[1]) >= dropped
        assert b"accepting connections" in output
        fill_pipe(pipe)
        server.stop()


def test_a_local_cluster_stops_its_nodes_cleanly_when_its_terminal_closes(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    words = [binary(), "cluster", "--nodes", "2", "--base-port", str(port), "--data-dir", tmp_path]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            assert any("Ctrl-C" in line for line in cluster.stdout)
            pids = [int(path.read_text()) for path in tmp_path.glob("node-*/trefoil.pid")]
            cluster.stdout.close()
            os.kill(cluster.pid, signal.SIGHUP)
            assert cluster.wait(timeout=60) == 0
        finally:
            cluster.terminate()
    assert [pathlib.Path(f"/proc/{pid}").exists() for pid in pids] == [False, False]
    assert [path.read_text().endswith(" stopped\n") for path in tmp_path.glob("node-*/output.log")] == [True, True]
