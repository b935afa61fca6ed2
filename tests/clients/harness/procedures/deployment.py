"""Clusters that run under a set of conditions, and the operator's tools for them."""

import contextlib
import itertools
import json
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
import redis
from clusters import BRIEF, DEADLINE_SECONDS, until
from conftest import binary, free_port
from deployments import wait_ready

from harness.processes.starting import StartingNode

from .conditions import (
    CACHE,
    CACHE_BYTES,
    DISK,
    FREE_BYTES,
    IDLE,
    IDLE_SECONDS,
    PORTS,
    TLS,
    USER,
    USERS,
    VOLUME_BYTES,
    Condition,
    Credentials,
    Volume,
    documented_rules,
)

TOOL_SECONDS = 120
HOMED_PREFIX = "{bank}"
CACHED_VALUE = "c" * 4096
REGION = {"mode": "multi-leader", "fsync": "always"}
US, EU = {**REGION, "region": "us"}, {**REGION, "region": "eu"}
TOPOLOGIES: dict[str, list[dict[str, object]]] = {
    "lone": [{}],
    "pair": [{}] * 2,
    "three": [{}] * 3,
    "regions": [US, EU],
    "large_region": [US, US, US, EU],
    "leaderless": [{"mode": "leaderless"}] * 3,
}


def flags(options: dict[str, Any]) -> list[str]:
    return [word for name, value in options.items() for word in ("--" + name.replace("_", "-"), str(value))]


class Site:
    """The conditions, credentials and processes of one run."""

    def __init__(self, folder: Path, conditions: Condition, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.conditions, self.cleanup = folder, conditions, cleanup
        self.credentials = Credentials(folder / "credentials")

    def has(self, any_of: Condition) -> bool:
        return bool(self.conditions & any_of)

    def listener_options(self) -> dict[str, object]:
        """The options that nodes and proxies have in common."""
        options = {"threads": 1, "leader_wait": 30_000, **self.credentials.secret_files()}
        if self.has(TLS | PORTS):
            options |= {"tls_port": free_port(), **self.credentials.tls_files()}
        if self.has(TLS):
            options |= self.credentials.tls_files("peer_tls")
        if self.has(IDLE):
            options["timeout"] = IDLE_SECONDS
        return options

    def spawn(self, *words: object) -> "Tool":
        tool = Tool(self.folder, [str(word) for word in words])
        self.cleanup.callback(tool.kill)
        return tool


class Tool:
    """A running `trefoil` command. Its output becomes part of a failed test's report."""

    numbers = itertools.count()

    def __init__(self, folder: Path, words: list[str]) -> None:
        self.log = folder / f"tool-{next(self.numbers)}.log"
        print(time.strftime("%T"), "$ trefoil", *itertools.takewhile(lambda word: word != "--user", words))
        with self.log.open("wb") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen([binary(), *words], cwd=folder, **streams)

    def output(self) -> str:
        return " ".join(self.log.read_text().split())

    def finish(self, code: int = 0) -> str:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(TOOL_SECONDS)
        assert self.process.returncode == code, self.log.read_text()
        if "--json" not in self.process.args:
            print(self.log.read_text())
        return self.output()

    def refuses(self, *phrases: str, code: int = 1) -> None:
        """The command must fail, and name its cause and remedy with these phrases."""
        output = self.finish(code)
        assert all(phrase in output for phrase in phrases), output

    def await_output(self, phrase: str) -> None:
        with contextlib.suppress(AssertionError):
            until(lambda: phrase in self.output() or self.process.poll() is not None)
        assert phrase in self.output(), self.log.read_text()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Endpoint(StartingNode):
    """A node or a proxy. Its clients use TLS if it has a TLS port."""

    def __init__(self, cluster: "Cluster", name: str, options: dict[str, object]) -> None:
        self.cluster, self.site, self.name, self.program = cluster, cluster.site, name, cluster.program
        super().__init__(self.site.folder / name, self.site.listener_options() | options)
        self.client_port = self.options.get("tls_port", self.port)
        self.address = f"127.0.0.1:{self.client_port}"
        self.site.cleanup.callback(lambda: self.process and self.kill())

    def command(self, role: str, options: dict[str, object]) -> list[str]:
        return [self.program, role, *flags({"port": 0 if self.site.has(TLS) else self.port, **options})]

    def one(self, user: str = "admin", **arguments: Any) -> redis.Redis:
        credentials = self.site.credentials
        if "tls_port" in self.options:
            files = {"ssl_ca_certs": credentials.folder / "ca", "ssl_certfile": credentials.folder / "pair"}
            arguments |= {"ssl": True, **files}
        login = {"username": self.cluster.user(user), "password": credentials.password}
        arguments = {**BRIEF, **login, "protocol": 3, "decode_responses": True, **arguments}
        return redis.Redis("127.0.0.1", self.client_port, single_connection_client=True, **arguments)

    def outlast_idle_timeout(self) -> None:
        """With an idle timeout, waits until it has closed a new connection."""
        if self.site.has(IDLE):
            with self.one() as client, pytest.raises(redis.ConnectionError):
                client.connection.read_response()


class ProxyEndpoint(Endpoint):
    def words(self, options: dict[str, object]) -> list[str]:
        options = {name: value for name, value in options.items() if name != "peer"}
        if self.site.has(TLS):
            options["cluster_peers"] = ",".join(node.options["peer"] for node in self.cluster.first_region())
        else:
            options["cluster"] = ",".join(f"127.0.0.1:{node.port}" for node in self.cluster.first_region())
            if self.cluster.has_users:
                options |= {"masteruser": "proxy", "masterauth_file": options["requirepass_file"]}
        return self.command("proxy", options)


class Member(Endpoint):
    def __init__(self, cluster: "Cluster", name: str, options: dict[str, object]) -> None:
        super().__init__(cluster, name, {"node_name": name, "ack_timeout": 30_000, **options})
        self.options["data_dir"] = self.data / "trefoil"
        self.volume = Volume(self.data) if self.site.has(DISK) else None
        self.data = (self.volume.path if self.volume else self.data) / "trefoil"
        if self.volume:
            self.site.cleanup.callback(self.volume.close)
            self.volume.leave(2 * FREE_BYTES)
        if self.site.has(CACHE):
            # Only cache entries have a TTL, so eviction never explains the loss of another key.
            self.options = {"maxmemory": CACHE_BYTES, "maxmemory_policy": "volatile-lru", **self.options}

    def words(self, options: dict[str, object]) -> list[str]:
        return [*(self.volume.prefix if self.volume else []), *self.command("server", options)]


class Cluster:
    def __init__(self, site: Site, name: str, topology: str, program: str | None = None, **options: object) -> None:
        self.site, self.name, self.topology, self.options = site, name, topology, options
        self.program = program or binary()
        self.has_users = False
        self.has_regions = EU in TOPOLOGIES[topology]
        self.numbers = itertools.count()
        self.nodes = [self.new_member(it) for it in TOPOLOGIES[topology]]
        for node in self.nodes:
            if len(self.nodes) > 1:
                node.options["join"] = " ".join(it.options["peer"] for it in self.nodes)
            node.start()

    def new_member(self, options: dict[str, object]) -> Member:
        return Member(self, f"{self.name}-{next(self.numbers)}", self.options | options)

    def join(self) -> Member:
        """Starts an empty node in the first region."""
        node = self.new_member({**TOPOLOGIES[self.topology][0], "join": self.nodes[0].options["peer"]})
        self.nodes.insert(1, node.start())
        return node

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def first_region(self) -> list[Member]:
        return [node for node in self.nodes if node.options.get("region") != "eu"]

    def leader(self) -> Member:
        running = [node for node in self.first_region() if node.process.poll() is None]
        return until(lambda: next((node for node in running if node.info()["role"] == "master"), None), "a leader")

    def ask(self, *words: object) -> Any:
        return self.nodes[0].ask(*words)

    def user(self, name: str) -> str:
        return name if self.has_users else "default"

    def login(self, user: str, plain: bool = False) -> list[str]:
        words = ["--user", self.user(user), "--password", self.site.credentials.password]
        if self.site.has(TLS | PORTS) and not plain:
            words += ["--tls", *flags(self.site.credentials.tls_files())]
        return words

    def spawn(self, *words: object, user: str = "operator", plain: bool = False) -> Tool:
        entry = self.nodes[0]
        port = entry.port if plain else entry.client_port
        return self.site.spawn(*words, *self.login(user, plain), "--port", port)

    def run(self, *words: object, **connection: Any) -> str:
        return self.spawn(*words, **connection).finish()

    def await_health(self, plain: bool = False) -> dict[str, Any]:
        words = ["status", "--wait", "--nodes", len(self.nodes), "--timeout", DEADLINE_SECONDS, "--json"]
        output = self.run(*words, user="monitor", plain=plain)
        status = json.loads(output[output.index('{ "') :])
        assert sorted(it["display-name"] for it in status["nodes"]) == sorted(it.name for it in self.nodes)
        wait_ready(*self.nodes)
        return status

    def prepare(self) -> None:
        """Waits for a new cluster, and gives the application's lock a home if it needs one."""
        wait_ready(*self.nodes)
        self.await_health()
        if self.has_regions:
            self.run("home", "set", HOMED_PREFIX, "us")

    def impose_conditions(self) -> None:
        if self.site.has(USER):
            self.limit_users()
        if self.site.has(CACHE):
            self.fill_cache()
        for node in self.nodes:
            if node.volume:
                node.volume.leave(FREE_BYTES)
                assert shutil.disk_usage(node.data).used > 0.8 * VOLUME_BYTES
            with socket.socket() as probe:
                assert (probe.connect_ex(("127.0.0.1", node.port)) == 0) != self.site.has(TLS)

    def limit_users(self) -> None:
        for user in USERS:
            self.ask("ACL", "SETUSER", user, *documented_rules(user), f">{self.site.credentials.password}")
        self.has_users = True
        self.ask("ACL", "SETUSER", "default", "off")
        for node in self.nodes:
            until(lambda it=node: "off" in it.ask("ACL", "GETUSER", "default")["flags"], "the users on every node")
        for user in USERS.keys() - {"admin"}:
            assert "no permissions" in self.ask("ACL", "DRYRUN", user, "FLUSHALL")

    def fill_cache(self) -> None:
        """Writes cache entries until some are evicted."""

        def evictions() -> int:
            return sum(node.info("stats")["evicted_keys"] for node in self.nodes)

        def evicts() -> bool:
            with self.nodes[0].one() as client, client.pipeline(transaction=False) as pipe:
                for number in itertools.islice(numbers, 100):
                    pipe.set(f"cache:{before}:{number}", CACHED_VALUE, ex=3600)
                pipe.execute()
            return evictions() > before

        before, numbers = evictions(), itertools.count()
        until(evicts, "an eviction")
