"""What a node sends to systemd, with the environment of the packaged unit and a socket in systemd's place."""

import contextlib
import re
import socket
import tempfile
import threading
import uuid

import pytest
from clusters import fill, until
from conftest import free_port
from harness.processes.faults import disk_fault, library, preloaded  # noqa: F401
from harness.processes.starting import new_node  # noqa: F401
from tools import ROOT

pytestmark = pytest.mark.trefoil

UNIT = ROOT / "packaging/debian/trefoil.service"
EXTEND = "EXTEND_TIMEOUT_USEC=90000000"


class Manager:
    """Collects the assignments that arrive at a notification socket."""

    def __init__(self, address: str) -> None:
        self.socket, self.lines = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), []
        self.socket.bind(re.sub("^@", "\0", address))
        variables = re.findall(r"^Environment=(.*)$", UNIT.read_text(), flags=re.MULTILINE)
        self.prefix = ["env", f"NOTIFY_SOCKET={address}", *variables]
        threading.Thread(target=self.receive, daemon=True).start()

    def receive(self) -> None:
        with contextlib.suppress(OSError):
            while message := self.socket.recv(4096):
                self.lines += message.decode().split("\n")

    def expect(self, pattern: str) -> None:
        until(lambda: any(re.fullmatch(pattern, line) for line in self.lines), f"the line {pattern}")

    def close(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()


@pytest.fixture
def manager():
    # pytest's folders have names too long for a Unix socket.
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(Manager(f"{folder}/notify")) as manager:
        yield manager


def test_a_slow_start_asks_for_time_until_the_node_is_ready(new_node, manager):
    node = new_node().start().listening()
    fill(node, 20_000, size=1000)
    node.stop()
    with disk_fault("slow-reads", node):
        node.start(*manager.prefix)
        until(lambda: manager.lines.count(EXTEND) >= 2, "extensions")
        manager.expect(r"STATUS=loading: \d+ MiB read or written")
        assert "READY=1" not in manager.lines
    manager.expect("READY=1")
    assert node.ask("DBSIZE") == 20_000 and node.info("server")["process_supervised"] == "systemd"
    manager.expect("STATUS=ready")
    node.stop()
    manager.expect("STOPPING=1")


@pytest.mark.parametrize("mode", ["single-leader", "multi-leader"])
def test_the_first_of_several_nodes_completes_its_start_without_the_others(new_node, manager, mode):
    first, second = [new_node(mode=mode, region=name) for name in ("eu", "us")]
    for node in (first, second):
        node.options["join"] = f"{first.options['peer']} {second.options['peer']}"
    first.start(*manager.prefix)
    manager.expect("READY=1")
    manager.expect(f"STATUS=not ready: .*{second.options['peer']}.*")
    second.start()
    manager.expect("STATUS=ready")


def test_a_stop_during_start_up_is_reported_to_an_abstract_socket(new_node):
    with contextlib.closing(Manager(f"@trefoil-{uuid.uuid4()}")) as manager:
        node = new_node(mode="multi-leader", region="eu", join=f"127.0.0.1:{free_port()}").start(*manager.prefix)
        manager.expect("STATUS=not ready: .*")
        node.stop()
        manager.expect("STOPPING=1")


def test_a_missing_socket_costs_one_warning(new_node, tmp_path):
    node = new_node(supervised="systemd").start("env", f"NOTIFY_SOCKET={tmp_path}/missing").listening()
    node.stop()
    assert node.log.read_text().count("cannot report to systemd") == 1
