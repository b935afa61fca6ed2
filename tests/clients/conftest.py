"""Starts the server under test and connects redis-py to it.

`cargo xtask test` sets SERVER_UNDER_TEST (the binary) and SERVER_KIND (trefoil or valkey). Valkey is
there to show whether a test itself is right; what only Trefoil has is marked `@pytest.mark.trefoil`.

Fixtures:
* `start_server(**options)` starts one more server; all are killed when the test ends.
* `server` is one server with default options for all tests of a file.
* `client` is an empty `server` seen through redis-py, once in RESP2 and once in RESP3.

A panic, an unexpected exit or a data mismatch of any server fails the test (crashes.py), and clients do not retry.
"""

import collections
import contextlib
import functools
import inspect
import os
import pathlib
import random
import re
import shutil
import socket
import subprocess
import time

import crashes
import pytest
import redis
from ports import free_port

KIND = os.environ.get("SERVER_KIND", "trefoil")
READY_SECONDS = 60
# redis-py gives up after 5 seconds, which a loaded machine turns into failures.
REPLY_SECONDS = 60
PORT_ATTEMPTS = 5
# A test of the third tier takes about as long as this many others that start servers.
THIRD_TIER_COST = 5
CRASH_LOG = pytest.StashKey()

crashes.watch_processes()

# A retry hides a dropped connection and can repeat a write. A test of redis-py's own recovery asks for this value.
LIBRARY_RETRY = inspect.signature(redis.Redis.__init__).parameters["retry"].default
redis.Redis.__init__ = functools.partialmethod(redis.Redis.__init__, retry=None, socket_timeout=REPLY_SECONDS)

# The limits of the container that runs the tests must not change the servers' settings or alerts.
os.environ["TREFOIL_CGROUP_LIMITS"] = "no"

# Trefoil's options, as Valkey spells them.
VALKEY_NAMES = {"fsync": "appendfsync", "threads": "io-threads", "password": "requirepass"}


def binary():
    path = os.environ.get("SERVER_UNDER_TEST")
    if not path:
        pytest.exit("run these tests with `cargo xtask test --only clients`", returncode=2)
    return path


def command_line(port, folder, options):
    if KIND == "valkey":
        words = [binary(), "--port", str(port), "--dir", str(folder), "--save", "", "--appendonly", "yes"]
        options = {VALKEY_NAMES.get(name, name): value for name, value in options.items()}
    else:
        words = [binary(), "server", "--port", str(port), "--data-dir", str(folder), "--http", "off"]
    for name, value in options.items():
        words += ["--" + name.replace("_", "-"), str(value)]
    return words


def pause_between_polls(waited):
    """Polls slow down from 10 ms to 100 ms as a wait goes on, so that a long wait costs little CPU."""
    time.sleep(min(0.01 + waited / 8, 0.1))


def tail_of(log):
    return "\n".join(log.read_text(errors="replace").splitlines()[-40:])


class ServerLog(pathlib.PosixPath):
    """A server writes its log in the background. Reading waits for the lines that it has logged so far."""

    server = None

    @classmethod
    def of(cls, server):
        log = cls(server.folder / "server.log")
        log.server = server
        return log

    def is_being_written(self):
        process = getattr(self.server, "process", None)
        for stat in pathlib.Path(f"/proc/{process.pid}/task").glob("*/stat") if process else []:
            with contextlib.suppress(OSError):
                if re.search(r"\(log-stderr\) [RD] ", stat.read_text()):
                    return True
        return False

    def read_text(self, *arguments, **options):
        deadline = time.monotonic() + READY_SECONDS
        # A thread can end while the threads are listed.
        with contextlib.suppress(OSError):
            while self.is_being_written() and time.monotonic() < deadline:
                time.sleep(0.001)
        return super().read_text(*arguments, **options)


class Server:
    """A running server; `restart` and `kill` are for tests of what survives."""

    def __init__(self, folder, options):
        self.folder = pathlib.Path(folder)
        self.options = options
        self.log = ServerLog.of(self)
        self.data = self.folder / "data"
        self.data.mkdir(exist_ok=True)
        self.start()

    def start(self):
        for _ in range(PORT_ATTEMPTS):
            words = self.next_command()
            with self.log.open("ab") as log:
                self.process = subprocess.Popen(words, cwd=self.folder, stdout=log, stderr=log)
            if self.becomes_ready():
                return
            self.process.wait()
            # Another program may take the port between our look and the server's bind: then try another.
            if b"Address already in use" not in self.process.output():
                break
        pytest.fail(f"the server does not start: {' '.join(words)}\n{self.log_tail()}")

    def next_command(self):
        self.port = free_port()
        return command_line(self.port, self.data, self.options)

    def becomes_ready(self):
        begun = time.monotonic()
        while (waited := time.monotonic() - begun) < READY_SECONDS:
            if self.process.poll() is not None:
                return False
            try:
                with socket.create_connection(("127.0.0.1", self.port), timeout=1) as connection:
                    connection.sendall(b"PING\r\n")
                    # Any whole answer will do: +PONG, or an error because a password is set.
                    if connection.recv(64)[:1] in (b"+", b"-"):
                        return True
            except OSError:
                pass
            pause_between_polls(waited)
        self.kill()
        return False

    def log_tail(self):
        return tail_of(self.log)

    def client(self, protocol=2, **arguments):
        arguments.setdefault("decode_responses", False)
        return redis.Redis(port=self.port, protocol=protocol, **arguments)

    def kill(self):
        """kill -9: nothing is flushed that was not flushed before."""
        self.process.kill()
        self.process.wait()

    def terminate(self):
        """A clean stop; returns the exit code."""
        self.process.terminate()
        return self.process.wait(timeout=READY_SECONDS)

    def restart(self):
        """Starts again on the same data."""
        assert self.process.poll() is not None, "stop the server first"
        self.start()


@pytest.fixture
def start_server(tmp_path):
    servers = []

    def start(**options):
        folder = tmp_path / f"server-{len(servers)}"
        folder.mkdir()
        server = Server(folder, options)
        servers.append(server)
        return server

    yield start
    for server in servers:
        server.kill()


@pytest.fixture(scope="module", autouse=True)
def module_folders(request, tmp_path_factory):
    """Removes the folders of a module's shared servers if it passed."""
    base, failed = tmp_path_factory.getbasetemp(), request.session.testsfailed
    before = set(base.iterdir())
    yield
    if request.session.testsfailed == failed:
        for folder in set(base.iterdir()) - before:
            shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(autouse=True)
def seeded(request):
    """Seeds the `random` module with the test's name, so that every run makes the same draws."""
    random.seed(request.node.name)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    running = Server(tmp_path_factory.mktemp("server"), {})
    yield running
    running.kill()


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def protocol(request):
    return request.param


@pytest.fixture
def client(server, protocol):
    if server.process.poll() is not None:
        pytest.fail(f"the server died in an earlier test\n{server.log_tail()}")
    connection = server.client(protocol)
    connection.flushall()
    yield connection
    connection.close()


def pytest_configure(config):
    config.addinivalue_line("markers", "trefoil: of Trefoil's own, Valkey has no equal")
    config.addinivalue_line("markers", "data_mismatch: makes replicas differ on purpose")
    # Makes xdist hand out files in the order of collection, not by their number of tests.
    config.option.loadscopereorder = False
    config.stash[CRASH_LOG] = crashes.CrashLog()
    config.add_cleanup(config.stash[CRASH_LOG].close)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    try:
        return (yield)
    finally:
        if reports := item.config.stash[CRASH_LOG].new_reports(bool(item.get_closest_marker("data_mismatch"))):
            pytest.fail(f"a server crashed or found that replicas differ:\n{reports}")


pytest_runtest_teardown = pytest_runtest_call


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the logs of a test's own servers, as they are when it fails, to its report."""
    report = yield
    if report.failed and report.when == "call" and (folder := item.funcargs.get("tmp_path")):
        for log in sorted(folder.rglob("server.log")):
            report.sections.append((f"End of {log.relative_to(folder)}", tail_of(log)))
    return report


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    # Slow files go first, so that workers finish together. The slow tests are those with servers of their own.
    costs = collections.Counter()
    for item in items:
        costs[item.path] += THIRD_TIER_COST if item.get_closest_marker("slow") else "tmp_path" in item.fixturenames
    items.sort(key=lambda item: (-costs[item.path], item.path))
    for item in items:
        if KIND != "trefoil" and item.get_closest_marker("trefoil"):
            item.add_marker(pytest.mark.skip(reason="of Trefoil's own"))
