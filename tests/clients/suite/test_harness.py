"""The fixtures must fail a test whose server crashes, even if the test itself notices nothing."""

import os
import re
import signal
import subprocess
import sys
from xml.etree import ElementTree

import pytest
import redis
from clusters import until
from conftest import CRASH_LOG, binary
from ports import CLUSTER_PORT_OFFSETS, free_base_port
from tools import ROOT

CLIENT_TESTS = ROOT / "tests/clients"
MOCK = CLIENT_TESTS / "harness/processes/crashing_server.py"

# Each fault of crashing_server.py, and the report that it must cause.
REPORTS = {
    "none": None,
    "busy-port": None,
    "panic-at-start": "panicked at",
    "error-at-start": "cannot read the log",
    "caught-panic": "panicked at",
    "exit": "exited unexpectedly with status 0",
    "abort": "exited unexpectedly with status -6",
    "error-at-stop": "exited unexpectedly with status 1",
}
FIXTURES = ["start_server", "node"]

CARELESS_TEST = f"""
import socket
import pytest
from clusters import node, until

@pytest.mark.parametrize("fault", {list(REPORTS)})
@pytest.mark.parametrize("fixture", {FIXTURES})
def test(request, fixture, fault):
    server = request.getfixturevalue(fixture)(fault=fault)
    with socket.create_connection(("127.0.0.1", server.port)) as connection:
        connection.sendall(b"FAIL")
        if not connection.recv(64):
            until(lambda: server.process.poll() is not None)
    server.terminate()
"""


def test_a_crash_fails_a_test_that_checks_nothing(tmp_path):
    mock = tmp_path / "mock"
    mock.write_text(f'#!/bin/sh\nulimit -c 0\nexec "{sys.executable}" -S "{MOCK}" "$@"\n')
    mock.chmod(0o755)
    (tmp_path / "test_careless.py").write_text(CARELESS_TEST)
    variables = {"SERVER_UNDER_TEST": str(mock), "PYTHONPATH": str(CLIENT_TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    words = [sys.executable, "-m", "pytest", "-p", "conftest", "--junit-xml=report.xml", "--basetemp=tmp", "--tb=line"]
    assert subprocess.run(words, cwd=tmp_path, env=variables, timeout=300).returncode == pytest.ExitCode.TESTS_FAILED
    report = ElementTree.parse(tmp_path / "report.xml")
    for fixture in FIXTURES:
        for fault, expected in REPORTS.items():
            cases = report.findall(f".//testcase[@name='test[{fixture}-{fault}]']")
            problems = "".join(problem.get("message") for case in cases for problem in case)
            assert cases and (expected in problems if expected else not problems), (fixture, fault, problems)


@pytest.mark.trefoil
def test_a_panic_of_the_real_executable_is_reported_without_its_output(request, server):
    # The standard library panics when it cannot start a thread, and no thread can have a stack of this size.
    script = f'RUST_MIN_STACK={2**60} "$SERVER_UNDER_TEST" config get -p {server.port} port >/dev/null 2>&1'
    subprocess.run(["sh", "-c", script], timeout=60)
    assert "panicked at" in request.config.stash[CRASH_LOG].new_reports()


@pytest.mark.trefoil
def test_a_crash_in_a_local_cluster_is_reported(request, tmp_path):
    port, log = free_base_port(CLUSTER_PORT_OFFSETS), tmp_path / "cluster.log"
    words = [binary(), "cluster", "--nodes", "2", "--base-port", str(port), "--data-dir", tmp_path / "data"]
    with log.open("w") as output, subprocess.Popen(words, cwd=tmp_path, stdout=output, stderr=output) as cluster:
        try:
            until(lambda: "cluster is up" in log.read_text(), "the cluster")
            os.kill(redis.Redis(port=port + 1).info()["process_id"], signal.SIGABRT)
            assert "node 1 was ended by signal 6" in until(request.config.stash[CRASH_LOG].new_reports)
        finally:
            cluster.terminate()


@pytest.mark.trefoil
@pytest.mark.parametrize("is_expected", [False, True])
def test_a_mismatch_in_the_server_log_is_reported_unless_it_is_expected(request, start_server, tmp_path, is_expected):
    # The server logs the path of its data directory.
    start_server(data_dir=tmp_path / "data mismatch", logfile=tmp_path / "own.log").terminate()
    assert "data mismatch" in (tmp_path / "own.log").read_text()
    assert bool(request.config.stash[CRASH_LOG].new_reports(is_expected)) != is_expected


def test_a_client_does_not_repeat_a_command_after_a_dropped_connection(server):
    with server.client(single_connection_client=True) as client:
        server.client().client_kill_filter(_id=client.client_id())
        with pytest.raises(redis.ConnectionError):
            client.incr("counter")


@pytest.mark.parametrize(
    ("text", "seconds", "outcome"), [("internal error", 60, redis.ResponseError), ("TRYAGAIN", 0, AssertionError)]
)
def test_polling_hides_no_error(text, seconds, outcome):
    def condition():
        raise redis.ResponseError(text)

    with pytest.raises(outcome, match=re.escape(text)):
        until(condition, seconds=seconds)
