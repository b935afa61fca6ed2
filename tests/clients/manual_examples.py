"""Parses the manual's `console` blocks and runs them on loopback addresses and free ports.

`$ command` runs in the shared directory, and `name$ command` in the subdirectory of the machine `name`.
A line that starts with `>` continues the command. Other lines are expected output, in which `...` matches any text.
"""

import contextlib
import os
import random
import re
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ports import CLUSTER_PORT_OFFSETS, free_base_port

TIMEOUT_SECONDS = 60
ADDRESS = r"\b\d+\.\d+\.\d+\.\d+\b"


@dataclass
class Example:
    machine: str
    command: str
    expected: list[str] = field(default_factory=list)

    def matches(self, output: str) -> bool:
        lines = [".*".join(map(re.escape, line.split("..."))) for line in self.expected]
        return not lines or re.match("\n".join(lines) + "$", output, flags=re.MULTILINE) is not None


def parse(page: Path) -> list[Example]:
    examples: list[Example] = []
    for block in re.findall(r"^```console\n(.*?)^```", page.read_text(), flags=re.MULTILINE | re.DOTALL):
        for line in block.splitlines():
            if prompt := re.fullmatch(r"(\w*)\$ (.*?)(?: +# .*)?", line):
                examples.append(Example(prompt[1], prompt[2]))
            elif line.startswith(">"):
                examples[-1].command += "\n" + line[1:]
            else:
                examples[-1].expected.append(line)
    return examples


class Network:
    """Maps the manual's addresses and ports, including implicit defaults, to ones that the test owns."""

    def __init__(self) -> None:
        self.subnet = f"127.{random.SystemRandom().randrange(1, 255)}"
        base = free_base_port([5, 6, 7])
        self.ports = {6379: base + 5, 7379: base + 6, 8379: base + 7}

    def localize(self, command: str) -> str:
        if base := re.search(r"--base-port (\d+)", command):
            free = free_base_port(CLUSTER_PORT_OFFSETS)
            self.ports.update({int(base[1]) + node: free + node for node in range(5)})
        command = re.sub(r"\b(?:redis-cli|trefoil) [^;&]*", lambda call: self.with_defaults(call[0]), command)
        command = re.sub(r"\b10\.(\d+)\.0\.(\d+)\b", rf"{self.subnet}.\1.\2", command)
        hosts = re.findall(r"(?:-h|--host|--bind) (\S+)", command) + re.findall(r"([\w.-]+):\d{4}", command)
        for host in hosts + re.findall(ADDRESS, command):
            if not re.fullmatch(r"127(\.\d+){3}", host):
                raise ValueError(f"{host} has no loopback mapping; use 10.X.0.Y in examples")
        pattern = r"(-p |-port |REPLICAOF \S+ |\.\d+:)(\d+)"
        return re.sub(pattern, lambda port: f"{port[1]}{self.ports[int(port[2])]}", command)

    @staticmethod
    def with_defaults(call: str) -> str:
        if call.startswith("redis-cli"):
            # --no-raw selects the output format that a terminal gets.
            return call.replace("redis-cli", "redis-cli --no-raw" + ("" if " -p " in call else " -p 6379"), 1)
        if call.startswith("trefoil backup") and not re.match(r"trefoil backup (create|undo)", call):
            return call
        if call.startswith(("trefoil server", "trefoil witness")):
            host = bind[1] if (bind := re.search(r"--bind (\S+)", call)) else "127.0.0.1"
            defaults = {"--port": "6379", "--peer": "127.0.0.1:7379", "--http": f"{host}:8379"}
            return call + "".join(f" {flag} {value} " for flag, value in defaults.items() if f"{flag} " not in call)
        return call if re.search(r" -p |-port ", call) else f"{call} -p 6379 "


class Terminal:
    """Runs examples as a reader would, waiting for each background job to start or stop."""

    def __init__(self, folder: Path, binary: Path) -> None:
        self.folder = folder
        self.network = Network()
        self.jobs: dict[str, subprocess.Popen[bytes]] = {}
        (folder / "bin").mkdir()
        (folder / "bin/trefoil").symlink_to(binary)
        self.env = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "PASSWORD": "password", "SECRET": "secret"}
        for name in ("PASSWORD", "SECRET"):
            (folder / name).write_text(self.env[name])
            self.env[f"{name}_FILE"] = str(folder / name)

    def run(self, example: Example) -> None:
        command = self.network.localize(example.command)
        folder = self.folder / example.machine
        folder.mkdir(exist_ok=True)
        if command.endswith("&"):
            self.start_job(example.machine, command.removesuffix("&"), folder)
        elif "$!" in command:
            job = self.jobs[example.machine]
            self.check(example, command.replace("$!", str(job.pid)), folder)
            job.wait(TIMEOUT_SECONDS)
            del self.jobs[example.machine]
        elif re.search(r" M?GET | INFO |trefoil status|trefoil backup log", command):
            # Replication is asynchronous, so reads are polled. Writes run exactly once.
            eventually(lambda: self.check(example, command, folder))
        else:
            self.check(example, command, folder)

    def check(self, example: Example, command: str, folder: Path) -> None:
        result = subprocess.run(
            ["bash", "-ec", command],
            cwd=folder,
            env=self.env,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        report = f"{command}\nexpected {example.expected}, got:\n{result.stdout}{result.stderr}"
        assert result.returncode == (1 if result.stdout.startswith("DEGRADED") else 0), report
        assert "(error)" not in result.stdout, report
        assert example.matches(result.stdout), report
        if "trefoil status" in command:
            # The headline is the same during the last steps of a failover, when the next command could be refused.
            assert not re.search("is in progress|not-ready", result.stdout), report

    def start_job(self, machine: str, command: str, folder: Path) -> None:
        assert machine not in self.jobs, f"the previous example is still running before: {command}"
        log = folder / "terminal.log"
        with log.open("wb") as output:
            words = ["bash", "-c", f"exec {command}"]
            job = subprocess.Popen(words, cwd=folder, env=self.env, stdout=output, stderr=output)
        self.jobs[machine] = job

        def check_ready() -> None:
            text = log.read_text()
            if job.poll() is not None:
                raise RuntimeError(f"{command}\nexited with {job.returncode}:\n{text}")
            assert re.search(r"^ready |cluster is up|Ready to accept", text, flags=re.MULTILINE), f"{command}\n{text}"

        eventually(check_ready)

    def close(self) -> None:
        # `trefoil cluster` stops its nodes on SIGTERM, but would leave them running on SIGKILL.
        for machine, job in self.jobs.items():
            job.send_signal(signal.SIGKILL if machine else signal.SIGTERM)
        for job in self.jobs.values():
            job.wait(TIMEOUT_SECONDS)


def eventually(check: Callable[[], None]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            check()
            return
        time.sleep(0.1)
    check()
