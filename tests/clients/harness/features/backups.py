"""Helpers for the backup tests, and the writer of the backup format's fixture:

PYTHONPATH=tests/clients SERVER_UNDER_TEST=BINARY python -m harness.features.backups tests/fixtures/backup-vN.tar.gz
"""

import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from clusters import Node, until
from conftest import binary

from harness.clusters.topologies import PresetCluster

LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)"
HANDLER = "return siblings[1].value"
FIXTURE_TOPOLOGIES = ["alone", "partitioned"]
FIXTURE_KEY = "0123456789abcdef" * 4


def run(*words: object) -> subprocess.CompletedProcess[str]:
    command = [binary(), "backup", *map(str, words)]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)


def backup(*words: object) -> str:
    """Runs `trefoil backup`, which must succeed, and returns its output."""
    result = run(*words)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def refusal(*words: object) -> str:
    result = run(*words)
    assert result.returncode in (1, 2), result.stdout + result.stderr
    return result.stdout + result.stderr


def listing(location: object, *words: object) -> dict[str, Any]:
    return json.loads(backup("list", "--from", location, "--json", *words))


def search(location: object, *words: object) -> list[dict[str, str]]:
    return json.loads(backup("log", "--from", location, "--json", *words))


def archiving(location: object) -> dict[str, object]:
    return {"backup_to": location, "backup_log_interval": 100}


def archived(*nodes: Node) -> None:
    """Waits until everything that these nodes have logged can be restored."""
    for node in nodes:
        last = node.info("persistence")["log_last_lsn"]

        def is_archived(node: Node = node, last: int = last) -> bool:
            info = node.info("persistence")
            return info["backup_state"] in ("ok", "standby") and info["backup_archived_lsn"] >= last

        until(is_archived, f"an archive up to record {last}", seconds=60)


@contextlib.contextmanager
def restored(parent: Path, location: object, *point: object) -> Iterator[Node]:
    """A standalone node with the state at a restore point."""
    folder = Path(tempfile.mkdtemp(dir=parent))
    backup("restore", "--from", location, "--data-dir", folder / "data", *point)
    node = Node(folder, {"threads": 1})
    try:
        yield node
    finally:
        node.kill()
    shutil.rmtree(folder)


def fill_everything(deployment: PresetCluster) -> None:
    """Writes every type, small and large, a second database, a user, a function and a conflict handler."""
    client = deployment.nodes[0].one()
    client.function_load(LIBRARY)
    client.execute_command("ACL", "SETUSER", "alice", "on", ">secret", "~*", "+@all")
    if deployment.topology not in ("alone", "cluster"):
        client.execute_command("CONFLICT", "HANDLER", "SET", "default", "oldest", HANDLER)
    client.rpush("long", *range(1500))
    client.expire("long", 2_000_000_000)
    client.hset("wide", mapping={at: at for at in range(1000)})
    client.set(b"\xff\x1b[2J", "x" * 50_000)
    client.xadd("events", {"field": "value"}, id="1-1")
    client.xgroup_create("events", "readers", id="0")
    client.pfadd("visitors", "a", "b")
    deployment.nodes[0].one(db=5).set("elsewhere", "5")
    deployment.fill()


def assert_everything(node: Node) -> None:
    single = PresetCluster(node.folder, "alone")
    single.nodes = [node]
    single.assert_whole()
    client = node.one(username="alice", password="secret")
    assert client.fcall("answer", 0) == 42
    assert client.lrange("long", 0, -1) == [b"%d" % at for at in range(1500)]
    assert client.ttl("long") > 0
    assert client.hlen("wide") == 1000
    assert client.strlen(b"\xff\x1b[2J") == 50_000
    assert client.xrange("events") == [(b"1-1", {b"field": b"value"})]
    assert [group["name"] for group in client.xinfo_groups("events")] == [b"readers"]
    assert client.pfcount("visitors") == 2
    assert node.one(db=5).get("elsewhere") == b"5"


def write_fixture(into: Path) -> None:
    """For each topology: an encrypted archive with an empty base backup, a full one, and a final FLUSHALL."""
    with tempfile.TemporaryDirectory() as name:
        keys = Path(name) / "keys"
        keys.write_text(FIXTURE_KEY)
        for topology in FIXTURE_TOPOLOGIES:
            location = Path(name) / topology
            deployment = PresetCluster(Path(name) / f"{topology}-nodes", topology, static=True)
            try:
                archived(*deployment.start(**archiving(location), backup_key_file=keys))
                fill_everything(deployment)
                backup("create", "-p", deployment.nodes[0].port, "--to", location, "--backup-key-file", keys)
                deployment.nodes[0].ask("SET", "late", "1")
                deployment.nodes[0].ask("FLUSHALL")
                deployment.stop()
            finally:
                deployment.kill()
        subprocess.run(["tar", "--numeric-owner", "-czf", into, "-C", name, *FIXTURE_TOPOLOGIES], check=True)


def forked(server):
    """Waits until a node reports the fork and has archived its writes. Returns its branch."""
    last = server.info("persistence")["log_last_lsn"]

    def branch():
        info = server.info("persistence")
        is_archived = info["backup_base_age_ms"] >= 0 and info["backup_archived_lsn"] >= last
        return info["backup_state"] == "forked" and is_archived and info["backup_branch"]

    return until(branch, "a reported fork")


if __name__ == "__main__":
    write_fixture(Path(sys.argv[1]))
