"""Moves a cluster into another with `trefoil migrate`, or by sending the MIGRATION commands by hand."""

import contextlib
import fcntl
import os
import pathlib
import select
import signal
import subprocess
import tempfile

import pytest
from clusters import until
from conftest import binary
from deployments import deploy, send

from harness.clusters.proxies import addresses

PATIENT = ["--max-pause", "60000", "--timeout", "300"]
LASTING = {"once_ttl": 3_600_000, "stream_idmp_duration": 3_600, "peer_secret": "shared"}


@pytest.fixture
def cleanup():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def cluster(tmp_path, cleanup):
    def start(mode, **options):
        folder = pathlib.Path(tempfile.mkdtemp(dir=tmp_path, prefix=mode))
        return cleanup.enter_context(deploy(mode, folder, **LASTING, **options)).nodes

    return start


def command(old, new, *words):
    source, target = (",".join(f"127.0.0.1:{one.port}" for one in nodes) for nodes in (old, new))
    return [binary(), "migrate", "--from", source, "--to", target, *words]


def migrate(old, new, *words, code=0):
    ran = subprocess.run(command(old, new, *words), capture_output=True, text=True, timeout=300)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


class Tool:
    """A running `trefoil migrate`. Its output is a pipe with room for one line, so it cannot get a phase ahead."""

    def __init__(self, cleanup, words):
        self.output, writer = os.pipe2(os.O_DIRECT)
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 1)
        self.process, self.text = subprocess.Popen(words, stdout=writer, stderr=writer), ""
        os.close(writer)
        cleanup.callback(os.close, self.output)
        cleanup.callback(self.kill)

    def step(self):
        self.process.send_signal(signal.SIGCONT)
        assert select.select([self.output], [], [], 300)[0], self.text
        self.process.send_signal(signal.SIGSTOP)
        line = os.read(self.output, 65_536).decode()
        self.text += line
        return line

    def stop_in(self, phase):
        while phase not in (line := self.step()):
            assert line, self.text

    def finish(self):
        while self.step():
            pass
        self.process.send_signal(signal.SIGCONT)
        assert self.process.wait(60) == 0, self.text
        return self.text

    def kill(self):
        self.process.kill()
        self.process.wait()


class Side:
    """A cluster. Its first node takes the MIGRATION commands, and a fence names the `entries`."""

    def __init__(self, nodes, entries=None):
        self.nodes, self.entries = nodes, entries or nodes
        self.id = f"to-{nodes[0].port}"

    def migration(self, *words):
        self.nodes[0].ask("MIGRATION", *words)

    def hold(self, ms):
        for one in self.nodes:
            one.ask("MIGRATION", "HOLD", ms)

    def claim(self, source):
        self.migration("CLAIM", self.id, "token", "source", "")
        users = source.nodes[0].ask("MIGRATION", "EXPORT")
        for at in range(0, len(users), 3):
            self.migration("IMPORT", "token", *users[at : at + 3])

    def fence(self, target, migration=None):
        peers = ",".join(one.options.get("peer", f"127.0.0.1:{one.peer_port}") for one in target.entries)
        self.migration("FENCE", migration or target.id, "token", addresses(target.entries), peers)


def block(client, side):
    send(client, "BLPOP jobs 0")
    until(lambda: any(one.info("clients")["blocked_clients"] for one in side.nodes), "a blocked pop")
