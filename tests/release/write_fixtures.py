"""Writes the files that tests/clients/storage/test_release_fixtures.py opens:

PYTHONPATH=tests/clients target/peers/venv/bin/python tests/release/write_fixtures.py BINARY tests/fixtures/VERSION

Further arguments select kinds of fixtures. The kinds of write_unmerged.py work with a binary of any release. Those of
write_homes.py, `homes` and `imposed` need 0.6.0 or later, and the others 0.5.0 or later.
"""

import functools
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import write_homes
import write_unmerged
from clusters import caught_up, pairs, until
from conftest import free_port
from harness.clients.memcached_client import ANY_PORT
from harness.clusters.failover import Witness, all_vote
from harness.clusters.home_rules import set_default, set_home
from harness.clusters.levels import level
from harness.clusters.live_members import Fleet, settle, trefoil
from harness.clusters.sharded import Sharded
from harness.clusters.topologies import YEAR_2100_MS
from harness.features.backups import FIXTURE_KEY, archived, backup
from harness.features.change_feeds import await_feed
from harness.processes.data_files import TARGET, flip, repaired
from harness.workloads import level3_samples, level4_samples, level5_samples, level6_samples
from harness.workloads.release_samples import assert_samples, change, connect, create, write_sample
from harness.workloads.unmerged_samples import level_of
from write_unmerged import HOST, SINCE

# Relative to a node's folder, so that no file records a path of this machine.
BACKUPS = {"backup_to": "../backups", "backup_key_file": "../backup.keys", "backup_log_interval": 2_000}
PARTS = ["snapshot", "both", "log"]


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


def write_ordered(node, part):
    """From level 6, counts and takes a lock through a default home or a primary. Returns the values."""
    if "region" not in node.options or level(node) < SINCE["default_home"]:
        return {}
    count, lock = f"{part}:ordered:count", f"{part}:ordered:lock"
    assert [node.ask("INCRBY", count, by) for by in (3, 4)] == [3, 7]
    assert node.ask("SET", lock, "owner", "NX", "PXAT", YEAR_2100_MS)
    # Leaderless replicas log this as one record, although its keys are in several partitions.
    spanning = {f"{part}:spanning:{at}": str(at) for at in range(32)}
    assert node.ask("MSET", *itertools.chain(*spanning.items()))
    return {count: "7", lock: "owner", **spanning}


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
    for module in (level4_samples, level5_samples):
        module.create(first, "both")
        module.write_sample(first, "snapshot")
        module.assert_samples(nodes, ["snapshot"])
    # One rule is in the snapshots, and the other in the logs.
    homes = list(level4_samples.HOMES) if first.options.get("mode") == "multi-leader" else []
    for prefix in homes[:1]:
        level4_samples.create_home(nodes, prefix)
    begun = level3_samples.create(first, "both")
    ordered = write_ordered(last, "snapshot")
    samples = {"snapshot": write_sample(first, "snapshot")}
    level3 = {"snapshot": level3_samples.write_sample(first, "snapshot")}
    assert_samples(nodes, samples)
    level3_samples.assert_samples(nodes, level3)
    for node in nodes:
        assert node.ask("SAVE")
    backup("create", "-p", first.port, "--to", folder / "backups", "--backup-key-file", folder / "backup.keys")
    for prefix in homes[1:]:
        level4_samples.create_home(nodes, prefix)
    for module in (level4_samples, level5_samples):
        module.change(last, "both")
        module.write_sample(last, "log")
        module.assert_samples(nodes, PARTS)
    ordered |= write_ordered(last, "log")
    samples |= {"both": change(last, "both"), "log": write_sample(last, "log")}
    level3 |= {"both": level3_samples.change(last, "both", begun), "log": level3_samples.write_sample(last, "log")}
    assert_samples(nodes, samples)
    level3_samples.assert_samples(nodes, level3)
    for node in nodes:
        for part, issued in level3.items():
            level3_samples.assert_feed(node, part, issued)
    archived(*nodes)
    return {"samples": samples, "level3": level3, "level4": PARTS, "level5": PARTS, "ordered": ordered}


def filled(form):
    """Gives a cluster of this form the whole contents."""

    def build(fleet):
        form(fleet)
        return {**fill(fleet.nodes, fleet.folder), "tokens": [session_token(node) for node in fleet.nodes]}

    return build


def homes(fleet):
    """Three regions with every kind of rule, after a planned failover in one and the evacuation of another."""
    first = start(fleet, mode="multi-leader", region="us")
    nodes = settle([first, *(start(fleet, via=first, region=name) for name in ("us", "eu", "ap"))])
    _, second, eu, ap = nodes
    archived(*nodes)
    first.alter(ack_level="flushed")
    set_default(nodes, "eu", "MAJORITY")
    set_home(nodes, "elected:", "eu", "MAJORITY")
    set_home(nodes, "fixed:", "us")
    set_home(nodes, "evacuated:", "ap")
    set_default(nodes, "LOCAL", prefix="local:")
    level6_samples.assert_rules(nodes, level6_samples.RULES | {"evacuated:": ("ap", False)})
    level6_samples.write_sample(ap, "snapshot")
    trefoil("failover", "-p", first.port)
    caught_up(second, first)
    trefoil("region", "evacuate", "ap", "--to", "us", "--grace", 0, "-p", eu.port)
    level6_samples.assert_rules(nodes)
    level6_samples.assert_samples(nodes, ["snapshot"])
    # The other two nodes, and the archive, have the rules only in their logs.
    assert second.ask("SAVE") and eu.ask("SAVE")
    level6_samples.write_sample(first, "log")
    level6_samples.assert_samples(nodes, ["snapshot", "log"])
    keys = ["--backup-key-file", fleet.folder / "backup.keys"]
    backup("create", "-p", eu.port, "--to", fleet.folder / "backups-base", *keys)
    archived(*nodes)
    return {"parts": ["snapshot", "log"]}


def imposed(fleet):
    """A pair with a witness, whose follower was forced to lead. The old leader has been down since, with one write."""

    def addresses():
        return {"peer": f"{HOST}:{free_port()}", "bind": f"127.0.0.1 {HOST}", "client_announce": HOST}

    leader = fleet.start(**addresses(), memcache=ANY_PORT)
    follower = fleet.start(via=leader, **addresses(), memcache=ANY_PORT)
    (fleet.folder / "witness").mkdir()
    witness = Witness(fleet.folder / "witness", {**addresses(), "threads": 1, "join": leader.options["peer"]})
    fleet.nodes.append(witness)
    all_vote(fleet.nodes)
    leader.alter(ack_level="flushed")
    samples = {"snapshot": write_sample(leader, "snapshot")}
    caught_up(leader, follower)
    until(lambda: sum(pairs(row)["electable"] for row in leader.ask("CLUSTER", "MEMBERS")) == 2, "a whole pair")
    assert follower.ask("SAVE")
    follower.kill()
    assert leader.ask("SET", "only-copy", 1)
    leader.kill()
    follower.restart()
    until(lambda: "--force" in trefoil("failover", "-p", follower.port, code=1), "the refusal of a lossless failover")
    trefoil("failover", "--force", "-p", follower.port)
    return {"samples": samples | {"log": write_sample(follower, "log")}}


def write_small_sample(node, part):
    level4_samples.write_sample(node, part)
    return write_sample(node, part)


def fenced(fleet):
    """The source of a finished `trefoil migrate`, which refuses its data. The target is not part of the fixture."""
    common = {"bind": f"127.0.0.1 {HOST}", "client_announce": HOST, "memcache": ANY_PORT}
    source = fleet.start(peer=f"{HOST}:{free_port()}", **common)
    target = fleet.start(peer=f"{HOST}:{free_port()}", mode="multi-leader", region="us", **common)
    samples = {"log": write_small_sample(source, "log")}
    moved_to = f"{HOST}:{target.port}"
    trefoil("migrate", "--from", f"{HOST}:{source.port}", "--to", moved_to, "--cutover", "--max-pause", 60_000)
    fleet.nodes.pop().kill()
    return {"samples": samples, "moved_to": moved_to}


def damaged_and_repaired(fleet):
    """A lone node that has repaired a snapshot and a segment from memory, and then lost a record to `log repair`."""
    node = fleet.start(peer=f"{HOST}:{free_port()}", memcache=ANY_PORT, scrub_interval=1)
    samples = {"snapshot": write_small_sample(node, "snapshot")}
    node.ask("SET", "repaired", TARGET)
    node.ask("SAVE")
    flip(node, "snap-")
    repaired(node)
    node.ask("SET", "repaired", TARGET)
    flip(node, "wal-")
    repaired(node, 2)
    samples["both"] = write_small_sample(node, "both")
    node.ask("SET", "lost", TARGET)
    node.kill()
    flip(node, "wal-")
    assert "lost records" in trefoil("log", "repair", "--data-dir", node.data)
    node.restart()
    until(lambda: node.ask("EXISTS", "repaired", "lost") == 1, "the repaired data")
    return {"samples": samples | {"log": write_small_sample(node, "log")}}


def session_token(node):
    with connect(node) as client:
        client.get("log:string")
        return client.execute_command("SESSION", "TOKEN")


def terminate(nodes):
    for node in nodes:
        node.process.terminate()
    assert [node.process.wait(timeout=60) for node in nodes] == [0] * len(nodes)


def kill(nodes):
    assert all(node.process.poll() is None for node in nodes)
    for node in nodes:
        node.kill()


def kill_survivors(nodes):
    kill([node for node in nodes if node.process.poll() is None])


def write_fixture(build, stop, folder, archive):
    fleet = Fleet(folder)
    (folder / "backup.keys").write_text(FIXTURE_KEY)
    try:
        expected = build(fleet)
        snapshots = [node.files("snap-") for node in fleet.nodes]
        stop(fleet.nodes)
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
    for log in sorted([*folder.rglob("data/*.log"), *folder.rglob("data/damaged*")]):
        subprocess.run(["cp", "--sparse=always", log, f"{log}.sparse"], check=True)
        Path(f"{log}.sparse").replace(log)
    paths = [folder / "expected.json", *sorted(folder.glob("backups*")), *(node.data for node in fleet.nodes)]
    for file in filter(Path.is_file, (file for path in paths for file in path.rglob("*"))):
        assert bytes(folder) not in file.read_bytes(), f"{file} records a path of this machine"
    members = [path.relative_to(folder) for path in paths]
    tar = ["tar", "--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", archive]
    subprocess.run([*tar, "-C", folder, *members], check=True)


def main(binary, into, kinds):
    os.environ["SERVER_UNDER_TEST"] = str(binary.resolve(strict=True))
    into.mkdir(exist_ok=True)
    clusters = {"sharded": filled(sharded), "leaderless": filled(leaderless), "multi-leader": filled(multi_leader)}
    stopped = clusters | {"homes": homes, "fenced": fenced, "repaired": damaged_and_repaired}
    fixtures = {kind: (build, terminate) for kind, build in stopped.items()} | {"imposed": (imposed, kill_survivors)}
    for kind, build in (write_unmerged.BUILDERS | write_homes.BUILDERS).items():
        fixtures[kind] = (functools.partial(build, level=level_of(into.name)), kill)
    for kind in kinds or fixtures:
        build, stop = fixtures[kind]
        with tempfile.TemporaryDirectory() as folder:
            write_fixture(build, stop, Path(folder), into / f"{kind}.tar.gz")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
