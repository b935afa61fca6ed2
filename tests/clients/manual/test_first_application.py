"""The shell commands of the tutorial's first application work in both languages, and print what the chapter shows."""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from clusters import until
from conftest import binary, free_port
from harness.features.guestbooks import ROOT
from harness.manual.manual_examples import TIMEOUT_SECONDS
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil

CHAPTER = ROOT / "docs/tutorial/first-application.md"
# The suite has installed the same packages already.
INSTALL_COMMANDS = ("python3 -m venv", "npm ci")
END = "end-of-output"


class Shell(contextlib.ExitStack):
    """One bash process, with the chapter's ports replaced by free ones."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        base = free_base_port(CLUSTER_PORT_OFFSETS)
        self.ports = {f"700{node}": base + node for node in range(3)} | {"5001": free_port(), "5002": free_port()}
        (folder / "bin").mkdir()
        (folder / "bin/trefoil").symlink_to(Path(binary()).resolve())
        self.reader, writer = (self.enter_context(end) for end in socket.socketpair())
        self.reader.settimeout(TIMEOUT_SECONDS)
        self.unread = b""
        env = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}"}
        bash = subprocess.Popen(["bash"], cwd=folder, env=env, stdin=writer, stdout=writer, start_new_session=True)
        self.callback(bash.wait)
        self.callback(os.killpg, bash.pid, signal.SIGTERM)

    def run(self, commands: str) -> list[str]:
        commands = re.sub(r"\b(700[012]|500[12])\b", lambda port: str(self.ports[port[0]]), commands)
        self.reader.sendall(f"{{ {commands}\n}} </dev/null; echo {END}\n".encode())
        while f"{END}\n".encode() not in self.unread:
            self.unread += self.reader.recv(4096)
        # A background job can write after the marker.
        output, _, self.unread = self.unread.partition(f"{END}\n".encode())
        return [line.strip() for line in output.decode().splitlines()]

    def await_cluster(self) -> None:
        """Waits as the chapter tells the reader to: for the cluster's report."""
        output = []
        until(lambda: output.extend(self.run(":")) or "The cluster is up" in "".join(output), "the cluster")

    def await_web_processes(self) -> None:
        for port in (5001, 5002):
            until(lambda port=port: self.run(f"curl -s -o /dev/null 127.0.0.1:{port}/absent; echo $?")[-1] == "0")
        until(lambda: self.run("trefoil status -p 7000 >/dev/null; echo $?")[-1] == "0", "a healthy cluster")

    def check(self, block: str) -> None:
        for example in block.split("$ ")[1:]:
            command, *expected = example.splitlines()
            if command.startswith("show"):
                # Polling lets node 1 catch up. It cannot hide a stale read from node 2, whose replication is paused.
                until(lambda command=command, expected=expected: self.run(command) == expected, example)
            else:
                assert self.run(command) == expected, command


@pytest.mark.parametrize("language", ["python", pytest.param("node", marks=pytest.mark.needs("node"))])
@pytest.mark.needs("curl", "openssl")
def test_the_chapter_runs(tmp_path, language):
    source, copy = (root / "examples" / language for root in (ROOT, tmp_path))
    shutil.copytree(source, copy, ignore=shutil.ignore_patterns("node_modules", ".venv"))
    (copy / "node_modules").symlink_to(source / "node_modules")
    (copy / ".venv").symlink_to(sys.prefix)
    blocks = re.findall(r"^```(sh|console)\n(.*?)^```", CHAPTER.read_text(), flags=re.MULTILINE | re.DOTALL)
    assert sum(kind == "console" for kind, _ in blocks) >= 4
    with Shell(tmp_path) as shell:
        for kind, block in blocks:
            if kind == "console":
                shell.check(block)
            elif not block.startswith("cd examples/") or block.startswith(f"cd examples/{language}"):
                output = shell.run("\n".join(it for it in block.splitlines() if not it.startswith(INSTALL_COMMANDS)))
                if "cluster=$!" in block and "The cluster is up" not in "".join(output):
                    shell.await_cluster()
                if "two=$!" in block:
                    shell.await_web_processes()
        assert shell.run("jobs -r") == []
