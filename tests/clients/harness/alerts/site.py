"""The nodes of one walk, and the operator's shell."""

import contextlib
import itertools
import json
import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis
import tools
from clusters import BRIEF, until
from conftest import binary
from deployments import http_get, wait_ready

from harness.clusters.peer_network import Authority
from harness.clusters.status_api import get
from harness.procedures.deployment import TOOL_SECONDS, flags
from harness.processes.certificates import issue, mount
from harness.processes.faults import libfaketime
from harness.processes.starting import StartingNode

from .relay import Relay

PASSWORD = "it's a $ecret"
EXIT_CODES = {"healthy": 0, "degraded": 1, "down": 2}
MB = 1 << 20

Json = dict[str, Any]


def tls_files(folder: Path, prefix: str = "tls") -> dict[str, Path]:
    files = {"cert_file": "cert", "key_file": "key", "ca_cert_file": "ca"}
    return {f"{prefix}_{option}": folder / "mount" / name for option, name in files.items()}


def shifted_clock(offset: str) -> list[str]:
    """The command prefix of a node whose system clock is wrong."""
    tools.require("faketime")
    variables = [f"LD_PRELOAD={libfaketime()}", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
    return ["env", f"FAKETIME={offset}", *variables]


class Member(StartingNode):
    # Whether REPLICAOF links it to the other nodes.
    is_unmanaged = False

    def __init__(self, site: "Site", name: str, options: dict[str, object]) -> None:
        super().__init__(site.folder / name, {"node_name": name, "threads": 1, "scrub_interval": 0})
        self.site, self.name, self.address = site, name, f"127.0.0.1:{self.port}"
        self.options |= {"port": self.port, "data_dir": self.data}
        mount(self.folder, site.certificate)
        if site.is_secure:
            self.options |= {"port": 0, "tls_port": self.port, "requirepass": PASSWORD, "masterauth": PASSWORD}
            self.options |= tls_files(self.folder) | tls_files(self.folder, "peer_tls")
        if site.has_relays:
            self.relay = site.cleanup.enter_context(contextlib.closing(Relay(self.peer_port)))
            self.options["peer_announce"] = f"127.0.0.1:{self.relay.port}"
        self.seed = self.options.get("peer_announce", self.options["peer"])
        self.options |= options
        site.cleanup.callback(lambda: self.process and self.kill())

    def words(self, options: dict[str, object]) -> list[str]:
        return [binary(), "server", *flags(options)]

    def one(self, **arguments: Any) -> redis.Redis:
        if self.site.is_secure:
            files = zip(("ssl_certfile", "ssl_keyfile", "ssl_ca_certs"), self.site.tls.values(), strict=True)
            arguments = {"ssl": True, **dict(files), **arguments}
        return super().one(**{"host": "127.0.0.1", **BRIEF, **arguments})

    def listening(self) -> "Member":
        until(lambda: self.process.poll() is not None or self.info("server"), f"an answer from {self.name}")
        assert self.process.poll() is None, self.log_tail()
        return self

    def configure(self, **parameters: object) -> None:
        self.ask("CONFIG", "SET", *(word.removeprefix("--") for word in flags(parameters)))

    def writes(self, key: str = "probe", value: str = "1") -> None:
        until(lambda: self.ask("SET", key, value), f"a write on {self.name}")

    def refuses(self, error: str, command: str = "SET probe 1") -> None:
        """Checks the error as redis-cli prints it, because redis-py drops some codes."""
        reply = self.site.shell(f"redis-cli {self.site.redis_cli_options} -p {self.port} {command}").stdout
        assert reply.startswith(tuple(error.split("|"))), reply
        self.site.errors.add(reply.split()[0])

    @contextlib.contextmanager
    def waiting(self, *words: object) -> Iterator[redis.Connection]:
        """Sends a command without reading its reply."""
        with self.one() as client:
            client.connection.send_command(*words)
            yield client.connection

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        """Takes the last connection that `maxclients` allows. Writes work on it."""
        with self.one() as client:
            client.execute_command("CLIENT", "NO-EVICT", "ON")
            client.config_set("maxclients", 1)
            yield
            assert client.set("probe", 1)
            client.config_set("maxclients", 1_000)

    def has_problem(self, cause: str) -> bool:
        metrics = get(self, "/metrics", f"default:{PASSWORD}" if self.site.is_secure else None)[2]
        return bool(re.search(f'^trefoil_problem.cause="{cause}".* 1$', metrics, re.MULTILINE))

    def catch_up(self, leader: "Member") -> None:
        end = leader.end()
        until(lambda: self.end() >= end, f"the leader's writes on {self.name}")

    def await_gossip(self, absent: "Member") -> None:
        """Waits until the other node counts as down, so that its failure has had all its consequences."""
        row = re.compile(rf"^.*{absent.address} .* down[ ,]", re.MULTILINE)
        until(lambda: row.search(self.site.trefoil("cluster members", self)), f"the failure of {absent.name}")

    def follow(self, leader: Any) -> None:
        port = leader.options["port"] if isinstance(leader, Member) else leader.port
        assert self.ask("REPLICAOF", "127.0.0.1", port).startswith(b"OK")

    def is_ready(self) -> bool:
        return http_get(self)[0] == 200


class Site:
    """A secure site has mutual TLS on all ports, and a password in a file or in the environment."""

    def __init__(self, folder: Path, access: str, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.cleanup, self.is_secure = folder, cleanup, access != "plain"
        self.nodes: list[Member] = []
        self.options: dict[str, object] = {"leader_wait": 500}
        self.has_relays = False
        # The error codes that clients have got in the current state.
        self.errors: set[str] = set()
        self.numbers = itertools.count(1)
        self.authority = Authority(folder / "ca")
        self.certificate = self.issue()
        # The suggested commands have to quote this path.
        self.home = folder / "operator's home"
        self.home.mkdir()
        (self.home / "trefoil").symlink_to(binary())
        mount(self.home, self.certificate | {"password": PASSWORD + "\n"})
        self.tls = tls_files(self.home)
        self.environment = os.environ | {"PATH": f"{self.home}{os.pathsep}{os.environ['PATH']}"}
        self.login, self.redis_cli_options = [], ""
        if self.is_secure:
            self.login = ["--tls", *flags(self.tls)]
            files = dict(zip(("cert", "key", "cacert"), self.tls.values(), strict=True))
            self.redis_cli_options = shlex.join(["--tls", *flags(files), "-a", PASSWORD])
        if access == "tls_file":
            self.login += ["--password-file", str(self.home / "mount/password")]
        elif access == "tls_variable":
            self.environment["TREFOIL_PASSWORD"] = PASSWORD

    def issue(self, **details: Any) -> dict[str, str]:
        return issue(self.authority, **{"names": "IP:127.0.0.1", **details})

    def create(self, **options: object) -> Member:
        self.nodes.append(Member(self, f"db-{next(self.numbers)}", self.options | options))
        return self.nodes[-1]

    def add(self, **options: object) -> Member:
        return self.create(**options).start().listening()

    def found(self, *options: dict[str, object]) -> None:
        """Starts one node for each set of options, as a new cluster."""
        nodes = [self.create(**it) for it in options]
        for node in nodes:
            node.options["join"] = " ".join(it.seed for it in nodes)
            node.start()
        self.await_health()

    def discard(self, node: Member) -> None:
        node.kill()
        self.nodes.remove(node)

    def by_role(self) -> list[Member]:
        """The leader, and then its followers."""
        leader = until(lambda: next((it for it in self.nodes if http_get(it, "/primary")[0] == 200), None), "a leader")
        return [leader, *(node for node in self.nodes if node is not leader)]

    @contextlib.contextmanager
    def isolated(self, alone: Member) -> Iterator[None]:
        others = [node for node in self.nodes if node is not alone]
        for node in self.nodes:
            node.relay.restrict([alone] if node is alone else others)
        yield
        for node in self.nodes:
            node.relay.allowed = None

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        options = {"env": self.environment, "cwd": self.home, "timeout": TOOL_SECONDS}
        return subprocess.run(["sh", "-c", line], input="", capture_output=True, text=True, check=False, **options)

    def paste(self, line: str) -> str:
        """Runs a line that must succeed, and returns its output."""
        done = self.shell(line)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def line(self, words: str, node: Member | None = None) -> str:
        return f"trefoil {words} {shlex.join(self.login)}" + (f" --port {node.port}" if node else "")

    def trefoil(self, words: str, node: Member | None = None) -> str:
        return self.paste(self.line(words, node))

    def await_status(self, node: Member, lacks: Callable[[Json], object]) -> Json:
        """Polls `trefoil status` until `lacks` finds nothing to wait for."""
        last: list[object] = []

        def poll() -> Json | None:
            done = self.shell(self.line("status --json", node))
            if done.returncode not in EXIT_CODES.values():
                last[:] = [done.stdout, done.stderr]
                return None
            status = json.loads(done.stdout)
            assert done.returncode == EXIT_CODES[status["health"]]
            last[:] = [lacks(status), status["alerts"], status.get("incidents")]
            return None if last[0] else status

        try:
            return until(poll, "the expected status")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{json.dumps(last, indent=1)}") from None

    def await_health(self) -> None:
        wait_ready(*self.nodes)
        healthy = ("healthy", len(self.nodes))
        self.await_status(self.nodes[0], lambda it: (it["health"], len(it["nodes"])) != healthy and "health")
