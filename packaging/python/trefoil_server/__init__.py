"""Local Trefoil clusters for tests. This module only runs `trefoil cluster` and its subcommands."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from importlib import metadata
from pathlib import Path
from typing import IO, Protocol

__all__ = ["Cluster", "ClusterError", "ClusterFactory", "Node", "executable"]

_LOG_LINES = 40

# A cluster ends when its standard input closes, so a forked process must not keep that pipe open.
_pipes: weakref.WeakSet[IO[bytes]] = weakref.WeakSet()


def _close_pipes() -> None:
    for pipe in _pipes:
        pipe.close()


os.register_at_fork(after_in_child=_close_pipes)


class ClusterError(Exception):
    """A cluster could not start, refused a command, or did not reach a state in time."""


def executable() -> str:
    """The path of the `trefoil` that was installed with this package, or else of the one on PATH."""
    paths = []
    with contextlib.suppress(metadata.PackageNotFoundError):
        paths = [str(file.locate()) for file in metadata.files("trefoil-server") or () if file.name == "trefoil"]
    # `pip install --target` moves the scripts after it has recorded their paths.
    moved = str(Path(__file__).parent.parent / "bin" / "trefoil")
    for path in (moved, *paths, "trefoil"):
        if found := shutil.which(path):
            return os.path.abspath(found)
    raise ClusterError("the trefoil executable is missing: reinstall the trefoil-server wheel, or put it on PATH")


@dataclass(frozen=True)
class Node:
    """One server. It keeps its address and its data when it is killed and started again."""

    name: str
    url: str
    host: str
    port: int
    region: str | None
    shard: int | None
    _cluster: Cluster = field(repr=False)

    def delay(self, ms: float) -> None:
        """Delays its traffic with the other nodes by this many milliseconds each way."""
        self._cluster._run("delay", self.name, f"{ms:f}ms")

    def partition(self) -> None:
        """Cuts it off from all other nodes. Clients still reach it."""
        self._cluster.partition(self)

    def pause_replication(self) -> None:
        """Stops writes from being replicated to or from it. Votes and forwarded commands still pass."""
        self._cluster._run("pause-replication", self.name)

    def kill(self) -> None:
        """Crashes it with SIGKILL."""
        self._cluster._run("kill", self.name)

    def start(self) -> None:
        """Starts it again, and returns when it answers. It may still have to catch up."""
        self._cluster._run("start", self.name)


class Cluster:
    """Starts a cluster on free ports, and waits until it is ready. Use it in a `with` block, or call `stop`.

    `round_trip` is in milliseconds, and `parameters` are those of `trefoil server`, such as `{"acks": "async"}`.
    With `readonly_followers`, followers answer writes with READONLY, like Redis replicas, instead of forwarding them.
    """

    def __init__(
        self,
        *,
        nodes: int | None = None,
        shards: int | None = None,
        regions: Sequence[str] = (),
        leaderless: bool = False,
        round_trip: int | None = None,
        readonly_followers: bool = False,
        parameters: Mapping[str, str | int | bool] | None = None,
    ) -> None:
        parameters = dict(parameters or {})
        if readonly_followers:
            if leaderless:
                raise ClusterError("a leaderless cluster has no followers; remove readonly_followers")
            if "follower-writes" in parameters:
                raise ClusterError("readonly_followers sets follower-writes; remove one of them")
            parameters["follower-writes"] = "readonly"
        names = regions if isinstance(regions, str) else ",".join(regions)
        options = {"nodes": nodes, "shards": shards, "regions": names or None, "round-trip": round_trip}
        words = [f"--{name}={value}" for name, value in options.items() if value is not None]
        words += ["--leaderless", "--"] if leaderless else ["--"]
        for name, value in parameters.items():
            words += [f"--{name}", "yes" if value is True else "no" if value is False else str(value)]
        self._executable = executable()
        self._final_logs = ""
        with contextlib.ExitStack() as cleanup:
            self._directory = Path(tempfile.mkdtemp(prefix="trefoil-"))
            cleanup.callback(weakref.finalize(self, _remove, self._directory, os.getpid()))
            errors = self._directory / "cluster.log"
            process = subprocess.Popen(
                self._command("--faults", "--base-port=auto", "--json", "--kill-on-eof") + words,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=cleanup.enter_context(errors.open("wb")),
                # It must survive a SIGKILL for our process group, in order to kill the nodes.
                start_new_session=True,
            )
            # Leaving the process's context closes its pipes, and waits for it.
            cleanup.enter_context(process)
            assert process.stdin and process.stdout
            _pipes.add(process.stdin)
            if not (ready := process.stdout.readline()):
                raise ClusterError(_tail(errors) or f"trefoil cluster ended with status {process.wait()}")
            self.nodes: list[Node] = [
                Node(it["name"], it["url"], it["host"], it["port"], it["region"], it["shard"], self)
                for it in json.loads(ready)["nodes"]
            ]
            self._cleanup = cleanup.pop_all()

    @property
    def leader(self) -> Node:
        """The only leader. During a failover, this waits for the new one."""
        leaders = self.leaders
        if len(leaders) != 1:
            raise ClusterError(f"the cluster has {len(leaders)} leaders; use `leaders` or `nodes`")
        return leaders[0]

    @property
    def leaders(self) -> list[Node]:
        """The leader of each shard or region. A leaderless cluster has none."""
        return self._with_role("leader")

    @property
    def followers(self) -> list[Node]:
        """The running nodes other than the leaders. A leaderless cluster has none."""
        return self._with_role("follower")

    def partition(self, *nodes: Node | str) -> None:
        """Cuts these nodes or named regions off from the rest. They still reach each other."""
        self._run("partition", *(node.name if isinstance(node, Node) else node for node in nodes))

    def heal(self) -> None:
        """Ends all delays, partitions and pauses. Killed nodes stay down."""
        self._run("heal")

    def wait_converged(self, timeout: float = 60) -> None:
        """Waits until the running nodes have each other's writes, for at most `timeout` seconds."""
        self._run("wait", "converged", f"--timeout={timeout}")

    def logs(self) -> str:
        """The last lines of each node's log."""
        return self._final_logs or "\n\n".join(
            f"{node.name} ({node.url}):\n{_tail(self._directory / node.name / 'output.log')}" for node in self.nodes
        )

    def stop(self) -> None:
        """Kills the nodes, and deletes their data. A second call does nothing."""
        with self._cleanup:
            self._final_logs = self.logs()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _with_role(self, role: str) -> list[Node]:
        roles = {it["name"]: it["role"] for it in json.loads(self._run("wait", "leaders", "--json"))["nodes"]}
        return [node for node in self.nodes if roles[node.name] == role]

    def _command(self, *words: str) -> list[str]:
        return [self._executable, "cluster", *words, f"--data-dir={self._directory}"]

    def _run(self, *words: str) -> str:
        result = subprocess.run(self._command(*words), capture_output=True, encoding="utf-8")
        if result.returncode != 0:
            raise ClusterError(result.stderr.strip())
        return result.stdout


class ClusterFactory(Protocol):
    """The type of the `trefoil_cluster` fixture, which takes the options of `Cluster`."""

    def __call__(
        self,
        *,
        nodes: int | None = None,
        shards: int | None = None,
        regions: Sequence[str] = (),
        leaderless: bool = False,
        round_trip: int | None = None,
        readonly_followers: bool = False,
        parameters: Mapping[str, str | int | bool] | None = None,
    ) -> Cluster: ...


def _remove(directory: Path, owner: int) -> None:
    # A forked process also runs this when it exits.
    if os.getpid() == owner:
        shutil.rmtree(directory, ignore_errors=True)


def _tail(path: Path) -> str:
    return "\n".join(path.read_text("utf-8", "replace").splitlines()[-_LOG_LINES:])
