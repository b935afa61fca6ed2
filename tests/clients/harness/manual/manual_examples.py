"""Parses the manual's `console` blocks and runs them on loopback addresses and free ports.

`$ command` runs in the shared directory, and `name$ command` in the subdirectory of the machine `name`.
A line that starts with `>` continues the command. Other lines are expected output, in which `...` matches any text.
A line of only `...` matches any number of lines. A shell command whose comment starts with `# repeat` is polled,
and one whose comment starts with `# fails` must exit with 1.

`$ redis-cli -p PORT` without a command opens a connection, which runs the later `127.0.0.1:PORT> command` lines.
They run once. `SESSION RESUME TOKEN` there gets the reply to the shell's latest SESSION TOKEN.
"""

import contextlib
import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import tools
from ports import CLUSTER_PORT_OFFSETS, free_base_port

TIMEOUT_SECONDS = 60
ADDRESS = r"\b\d+\.\d+\.\d+\.\d+\b"
LOCAL_FAULT_COMMAND = r"trefoil cluster (delay|partition|pause-replication|heal|kill|start|faults)\b"
STATUS_EXIT_CODES = {"DEGRADED": 1, "DOWN": 2}


@dataclass
class Example:
    machine: str
    command: str
    expected: list[str] = field(default_factory=list)
    is_repeated: bool = False
    fails: bool = False
    # The port in the prompt of an interactive redis-cli.
    prompt_port: int | None = None

    @property
    def opened_port(self) -> int | None:
        """The port, if the command starts an interactive redis-cli."""
        return int(call[1]) if (call := re.fullmatch(r"redis-cli -p (\d+)", self.command)) else None

    def matches(self, output: str) -> bool:
        """Whether the output starts with the expected lines. The width of a table's columns may differ."""

        def pattern(line: str) -> str:
            cells = (".*".join(map(re.escape, cell.split("..."))) for cell in re.split(" {2,}", line))
            return r"(?:.*\n)*?" if line == "..." else " {2,}".join(cells) + r"\n"

        return re.match("".join(map(pattern, self.expected)), output + "\n") is not None

    def check(self, command: str, output: str, errors: str = "") -> None:
        report = f"{command}\nexpected {self.expected}, got:\n{output}{errors}"
        assert output.count("(error)") == "".join(self.expected).count("(error)"), report
        assert self.matches(output), report


def parse(page: Path) -> list[Example]:
    examples: list[Example] = []
    for block in re.findall(r"^```console\n(.*?)^```", page.read_text(), flags=re.MULTILINE | re.DOTALL):
        for line in block.splitlines():
            if prompt := re.fullmatch(r"(?:(\w*)\$|127\.0\.0\.1:(\d+)>) (.*?)(?: +# (.*))?", line):
                machine, port, command, comment = prompt.groups("")
                is_repeated, prompt_port = comment.startswith("repeat"), int(port) if port else None
                fails = comment.startswith("fails")
                examples.append(Example(machine, command, [], is_repeated, fails, prompt_port))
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

    def restore(self, output: str) -> str:
        """Puts the manual's ports back into a command's output."""
        ports = {str(own): str(shown) for shown, own in self.ports.items()}
        return re.sub(r"(-p |\.\d+:)(\d+)", lambda port: port[1] + ports.get(port[2], port[2]), output)

    @staticmethod
    def with_defaults(call: str) -> str:
        if re.match(LOCAL_FAULT_COMMAND, call):
            return call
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


class Prompt:
    """An interactive redis-cli, which keeps its connection between commands."""

    END = "end-of-reply"

    def __init__(self, command: str, env: dict[str, str]) -> None:
        self.reader, writer = socket.socketpair()
        self.reader.settimeout(TIMEOUT_SECONDS)
        with writer:
            self.process = subprocess.Popen(command.split(), env=env, stdin=writer, stdout=writer, stderr=writer)
        self.ask("PING")

    def ask(self, command: str) -> str:
        self.reader.sendall(f"{command}\nECHO {self.END}\n".encode())
        output, end = b"", f'"{self.END}"\n'.encode()
        while not output.endswith(end):
            piece = self.reader.recv(4096)
            assert piece, f"redis-cli has exited after {command}: {output!r}"
            output += piece
        return output.removesuffix(end).decode()

    def close(self) -> None:
        self.reader.close()
        self.process.kill()
        self.process.wait()


class Terminal:
    """Runs examples as a reader would, waiting for each background job to start or stop."""

    def __init__(self, folder: Path, binary: Path) -> None:
        tools.require("redis-cli")
        self.folder = folder
        self.network = Network()
        self.jobs: dict[str, subprocess.Popen[bytes]] = {}
        self.prompts: dict[int, Prompt] = {}
        self.token = ""
        (folder / "bin").mkdir()
        (folder / "bin/trefoil").symlink_to(binary)
        self.env = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "PASSWORD": "password", "SECRET": "secret"}
        for name in ("PASSWORD", "SECRET"):
            (folder / name).write_text(self.env[name])
            self.env[f"{name}_FILE"] = str(folder / name)

    def run(self, example: Example) -> None:
        if example.prompt_port:
            self.run_at_prompt(example, example.prompt_port)
            return
        command = self.network.localize(example.command)
        folder = self.folder / example.machine
        folder.mkdir(exist_ok=True)
        if command.endswith("&"):
            self.start_job(example, command.removesuffix("&"), folder)
        elif port := example.opened_port:
            assert port not in self.prompts, f"the previous prompt is still open before: {command}"
            self.prompts[port] = Prompt(command, self.env)
        elif "$!" in command:
            job = self.jobs[example.machine]
            self.check(example, command.replace("$!", str(job.pid)), folder)
            job.wait(TIMEOUT_SECONDS)
            del self.jobs[example.machine]
        elif example.is_repeated or re.search(r" M?GET | INFO |trefoil status|trefoil backup log", command):
            # Replication is asynchronous, so reads are polled. Writes run exactly once.
            eventually(lambda: self.check(example, command, folder))
        else:
            self.check(example, command, folder)

    def run_at_prompt(self, example: Example, port: int) -> None:
        command = example.command.replace("RESUME TOKEN", f"RESUME {self.token}")
        if command == "QUIT":
            self.prompts.pop(port).close()
        else:
            example.check(command, self.prompts[port].ask(command))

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
        example.check(command, self.network.restore(result.stdout), result.stderr)
        report = f"{command}\nexited with {result.returncode}:\n{result.stdout}{result.stderr}"
        assert result.returncode == STATUS_EXIT_CODES.get(result.stdout.partition(" ")[0], int(example.fails)), report
        if command.endswith("SESSION TOKEN"):
            self.token = result.stdout.strip()
        if "trefoil status" in command and not result.stdout.startswith("DOWN"):
            # The headline is the same during the last steps of a failover, when the next command could be refused.
            assert not re.search("is in progress|not-ready", result.stdout), report

    def start_job(self, example: Example, command: str, folder: Path) -> None:
        machine = example.machine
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
            assert example.matches(self.network.restore(text)), f"{command}\nexpected {example.expected}, got:\n{text}"

        eventually(check_ready)

    def close(self) -> None:
        for prompt in self.prompts.values():
            prompt.close()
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
