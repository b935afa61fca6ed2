"""Writes the files that tests/clients/test_release_fixtures.py opens, with the binary of release 0.3.0 or later:

PYTHONPATH=tests/clients target/peers/venv/bin/python tests/release/write_fixtures.py BINARY tests/fixtures/VERSION
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import level3_samples
from backups import FIXTURE_KEY, archived, backup
from change_feeds import await_feed
from conftest import free_port
from live_members import Fleet, settle
from memcached_client import ANY_PORT
from release_samples import assert_samples, change, connect, create, write_sample
from sharded import Sharded

# A node that opens a fixture dials the stored addresses, so they are on a host that no test listens on.
HOST = "127.0.0.200"
# Relative to a node's folder, so that no file records a path of this machine.
BACKUPS = {"backup_to": "../backups", "backup_key_file": "../backup.keys", "backup_log_interval": 2_000}


def start(fleet, **options):
    options |= BACKUPS | level3_samples.OPTIONS | {"bind": f"127.0.0.1 {HOST}"}
    return fleet.start(peer=f"{HOST}:{free_port()}", client_announce=HOST, memcache=ANY_PORT, **options)


def sharded(fleet):
    """Two shards of two nodes."""
    first = start(fleet, shards=2, shard_size=2)
    cluster = Sharded(start=None, size=2, options={})
    cluster.nodes = [first, *(start(fleet, via=first) for _ in range(3))]
    cluster.await_balance()
    cluster.await_nodes()
    first.alter(acks="semi-sync:1")


def leaderless(fleet):
    """Four nodes, three of which store each key."""
    first = start(fleet, mode="leaderless", region="a")
    settle([first, *(start(fleet, via=first, region=name) for name in "bcd")])


def multi_leader(fleet):
    """A region of two nodes and a region of one."""
    first = start(fleet, mode="multi-leader", region="us")
    settle([first, *(start(fleet, via=first, region=name) for name in ("us", "eu"))])


def fill(nodes, folder):
    """Writes one sample before the snapshots and a base backup, one around them and one after.

    Returns the CAS values, cursors and ids that the clients keep.
    """
    first, last = nodes[0], nodes[-1]
    await_feed(*nodes)
    archived(*nodes)
    with connect(first) as client:
        client.execute_command("CHANGES", "SLOT", "CREATE", "appender", "MATCH", "*:feed:*:*", "INTO", "changes")
    create(first, "both")
    begun = level3_samples.create(first, "both")
    samples = {"snapshot": write_sample(first, "snapshot")}
    level3 = {"snapshot": level3_samples.write_sample(first, "snapshot")}
    assert_samples(nodes, samples)
    level3_samples.assert_samples(nodes, level3)
    for node in nodes:
        assert node.ask("SAVE")
    backup("create", "-p", first.port, "--to", folder / "backups", "--backup-key-file", folder / "backup.keys")
    samples |= {"both": change(last, "both"), "log": write_sample(last, "log")}
    level3 |= {"both": level3_samples.change(last, "both", begun), "log": level3_samples.write_sample(last, "log")}
    assert_samples(nodes, samples)
    level3_samples.assert_samples(nodes, level3)
    for node in nodes:
        for part, issued in level3.items():
            level3_samples.assert_feed(node, part, issued)
    archived(*nodes)
    return {"samples": samples, "level3": level3}


def session_token(node):
    with connect(node) as client:
        client.get("log:string")
        return client.execute_command("SESSION", "TOKEN")


def write_fixture(form, folder, archive):
    fleet = Fleet(folder)
    (folder / "backup.keys").write_text(FIXTURE_KEY)
    try:
        form(fleet)
        expected = {**fill(fleet.nodes, folder), "tokens": [session_token(node) for node in fleet.nodes]}
        snapshots = [node.files("snap-") for node in fleet.nodes]
        for node in fleet.nodes:
            node.process.terminate()
        assert [node.process.wait(timeout=60) for node in fleet.nodes] == [0] * len(fleet.nodes)
        assert [node.files("snap-") for node in fleet.nodes] == snapshots, "a later snapshot has replaced the log"
    finally:
        for node in fleet.nodes:
            node.kill()
    (folder / "expected.json").write_text(json.dumps(expected, indent=1))
    # The id of this machine's boot is replaced, so that a fixture opens in the same way on every machine.
    for copy in list(folder.rglob("log.boot.copy-*")):
        copy.unlink()
    for marker in folder.rglob("log.boot"):
        marker.write_text(re.sub(r"^boot \S+", "boot earlier", marker.read_text()))
    # Log segments are preallocated, and tar skips their unused space only if it is a hole.
    for log in sorted(folder.rglob("data/*.log")):
        subprocess.run(["cp", "--sparse=always", log, f"{log}.sparse"], check=True)
        Path(f"{log}.sparse").replace(log)
    members = ["expected.json", "backups", *(node.data.relative_to(folder) for node in fleet.nodes)]
    tar = ["tar", "--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", archive]
    subprocess.run([*tar, "-C", folder, *members], check=True)


def main(binary, into):
    os.environ["SERVER_UNDER_TEST"] = str(binary.resolve(strict=True))
    into.mkdir(exist_ok=True)
    for name, form in {"sharded": sharded, "leaderless": leaderless, "multi-leader": multi_leader}.items():
        with tempfile.TemporaryDirectory() as folder:
            write_fixture(form, Path(folder), into / f"{name}.tar.gz")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
