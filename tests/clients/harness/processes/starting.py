"""Nodes for tests of start-up: `start` returns at once, and the node can be held at a file."""

import contextlib
import itertools
import pathlib
import signal
import subprocess
from collections.abc import Iterator

import pytest
from clusters import DEADLINE_SECONDS, until
from conftest import ServerLog, free_port
from deployments import HttpNode, http_get


class StartingNode(HttpNode):
    """A node that keeps its ports, and is not running until `start` is called."""

    def __init__(self, folder: pathlib.Path, options: dict[str, object]) -> None:
        self.port, self.peer_port, self.process = free_port(), free_port(), None
        self.folder, self.data = folder, folder / "data"
        self.log = ServerLog.of(self)
        self.options = {"http": f"127.0.0.1:{free_port()}", "peer": f"127.0.0.1:{self.peer_port}", **options}
        self.data.mkdir(parents=True)

    def start(self, *prefix: str) -> "StartingNode":
        """Starts the process with an empty log file."""
        with self.log.open("wb") as log:
            words = [*prefix, *self.words(self.options)]
            self.process = subprocess.Popen(words, cwd=self.folder, stdout=log, stderr=log)
        return self

    def listening(self) -> "StartingNode":
        assert self.becomes_ready(), self.log_tail()
        return self

    def stop(self, number: int = signal.SIGTERM) -> None:
        self.process.send_signal(number)
        self.assert_stopped()

    def assert_stopped(self) -> None:
        assert self.process.wait(DEADLINE_SECONDS) == 0, self.log_tail()
        assert not (self.data / "trefoil.pid").exists()

    def assert_alive_and_unready(self, reason: str) -> None:
        until(lambda: reason in http_get(self)[1], f"the reason {reason!r}")
        assert (http_get(self, "/livez")[0], http_get(self)[0]) == (200, 503)

    @contextlib.contextmanager
    def started_until(self, file: str) -> Iterator[None]:
        """Starts the node and holds it at the first file whose name contains `file`. Needs `faulty_disk.c`."""
        (self.folder / "is-stuck").unlink(missing_ok=True)
        (self.folder / "stuck-file").symlink_to(file)
        self.start()
        until((self.folder / "is-stuck").exists, f"access to {file}")
        yield
        (self.folder / "stuck-file").unlink()


@pytest.fixture
def new_node(tmp_path):
    """Creates one more node. All are killed in the end."""
    nodes, numbers = [], itertools.count()

    def create(**options: object) -> StartingNode:
        nodes.append(StartingNode(tmp_path / f"node-{next(numbers)}", options))
        return nodes[-1]

    yield create
    for node in nodes:
        if node.process:
            node.kill()
