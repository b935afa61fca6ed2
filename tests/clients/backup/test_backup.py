"""Backups in a folder: every mode, undo, verification, pruning, outages and bad input."""

import contextlib
import datetime
import json
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

import clusters
import pytest
from clusters import (
    cluster,  # noqa: F401
    fill,
    node,  # noqa: F401
    until,
)
from conftest import binary, command_line, free_port
from harness.clusters.topologies import FIXTURES, PresetCluster, cli, status
from harness.features.backups import (
    FIXTURE_TOPOLOGIES,
    HANDLER,
    archived,
    archiving,
    assert_everything,
    backup,
    fill_everything,
    listing,
    refusal,
    restored,
    search,
)
from harness.manual.manual_examples import Terminal, parse
from redis_servers import leader_first
from tools import ROOT

pytestmark = pytest.mark.trefoil


@pytest.fixture
def store(tmp_path):
    return tmp_path / "backups"


@pytest.fixture
def deploy(tmp_path):
    with contextlib.ExitStack() as stack:

        def create(name, topology, static=False):
            deployment = PresetCluster(tmp_path / name, topology, static)
            stack.callback(deployment.kill)
            return deployment

        yield create


def now():
    """A time that is after all earlier writes and before all later ones."""
    time.sleep(0.003)
    moment = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    time.sleep(0.003)
    return moment


@pytest.mark.parametrize("topology", ["cluster", "regions", "partitioned"])
def test_a_flushall_is_undone_and_the_backup_seeds_a_new_cluster(tmp_path, store, deploy, topology):
    old = deploy("old", topology)
    old.start(**archiving(store), threads=1)
    if topology == "cluster":
        old.nodes = leader_first(old.nodes)
    archived(*old.nodes)
    first, last = old.nodes[0], old.nodes[-1]
    fill_everything(old)
    created = backup("create", "-p", first.port, "--to", tmp_path / "manual")
    assert {"cluster": "from a follower", "regions": "from us", "partitioned": "covers all shards"}[topology] in created
    with restored(tmp_path, tmp_path / "manual") as copy:
        assert_everything(copy)
        assert copy.ask("DBSIZE") == first.ask("DBSIZE")
        for field in ("trefoil_node", "trefoil_cluster"):
            assert copy.info()[field] not in [member.info()[field] for member in old.nodes]

    keys = first.ask("DBSIZE") + 1
    first.ask("FLUSHALL")
    first.ask("SET", "ready", "newer")
    until(lambda: last.ask("GET", "ready") == b"newer")
    archived(*old.nodes)
    point = ["--from", store, "--before", search(store, "--flushes")[0]["position"]]
    undo = ["undo", *point, "-p", last.port, "--match", "*"]
    preview = backup(*undo, "--dry-run")
    assert 'missing  [0] "\\xff\\x1b[2J"' in preview
    assert 'changed  [0] "ready"' in preview
    assert last.ask("DBSIZE") == 1
    assert f"copied back: {keys - 1}; changed since and left alone: 1; identical: 0." in backup(*undo)
    until(lambda: last.one(db=5).get("elsewhere"))
    assert_everything(last)
    assert last.ask("GET", "ready") == b"newer"
    assert f"copied back: 0; changed since and left alone: 1; identical: {keys - 1}." in backup(*undo)
    old.kill()
    backup("verify", "--from", store)

    new = deploy("new", topology, static=True)
    for at, folder in enumerate(new.folders[:1] if topology == "cluster" else new.folders):
        flags = [f"--{name}={value}" for name, value in new.flags(at).items() if name in ("region", "regions", "n")]
        backup("restore", *point, "--data-dir", folder / "data", *flags)
    nodes = new.start(threads=1)
    first, *_, last = leader_first(nodes) if topology == "cluster" else nodes
    assert_everything(last)
    if topology != "cluster":
        assert HANDLER in str(last.ask("CONFLICT", "HANDLER", "GET", "default"))
    last.ask("RPUSH", "log:list", "c")
    last.ask("DEL", "wide")
    last.ask("INCR", "log:counter")
    until(lambda: first.ask("GET", "log:counter") == b"8" and not first.ask("EXISTS", "wide"))
    assert first.ask("LRANGE", "log:list", 0, -1) == [b"a", b"b", b"c"]


@pytest.mark.needs("openssl")
def test_the_walk_throughs_in_the_manual_work(tmp_path):
    examples = parse(ROOT / "docs/backup.md")
    assert sum("backup undo" in example.command for example in examples) >= 2
    with contextlib.closing(Terminal(tmp_path, Path(binary()).resolve())) as terminal:
        for example in examples:
            terminal.run(example)


def test_a_write_in_transit_at_the_restore_point_is_restored(tmp_path, store, deploy):
    regions = deploy("regions", "regions")
    us, eu = regions.start(lambda at: regions.flags(at) | (archiving(store) if at else {}))
    eu.ask("INCRBY", "visits", 1)
    archived(eu)
    with eu.frozen():
        us.ask("INCRBY", "visits", 10)
        point = now()
        us.ask("INCRBY", "visits", 100)
    until(lambda: eu.ask("GET", "visits") == b"111")
    archived(eu)
    with restored(tmp_path, store, "--time", point) as copy:
        assert copy.ask("GET", "visits") == b"11"


def test_a_member_that_was_down_at_the_restore_point_is_not_used(tmp_path, store, deploy):
    regions = deploy("regions", "regions")
    archived(*regions.start(**archiving(store)))
    # Streams are tried in the order of their ids.
    stale, current = sorted(regions.nodes, key=lambda member: member.info()["trefoil_cluster"])
    stale.terminate()
    current.ask("SET", "key", "value")
    point = now()
    current.ask("SET", "later", 1)
    current.terminate()
    stale.restart()
    until(lambda: stale.ask("SET", "partitioned", 1))
    archived(stale)
    for source, value in [([], b"value"), (["--source", stale.options["region"]], None)]:
        with restored(tmp_path, store, "--time", point, *source) as copy:
            assert copy.ask("GET", "key") == value
    diverged = now()
    stale.ask("SET", "later", 2)
    archived(stale)
    assert "no member had every write" in backup(
        "restore", "--from", store, "--data-dir", tmp_path / "x", "--time", diverged
    )


def test_uncommitted_writes_reach_no_backup(tmp_path, store, cluster):
    leader, follower = cluster(2, acks="sync", **archiving(store))
    leader.ask("SET", "key", "committed")
    archived(leader)
    end = leader.end()
    with follower.frozen():
        writer = threading.Thread(target=lambda: leader.one().pipeline(False).set("key", "pending").execute(False))
        writer.start()
        until(lambda: leader.end() > end)
        client = leader.one()
        client.execute_command("REPLICATION", "BACKUP", "BEGIN", 0)
        polls_after_snapshot = 0
        while polls_after_snapshot < 10:
            assert clusters.pairs(client.execute_command("REPLICATION", "BACKUP", "NEXT"))["kind"] == "wait"
            polls_after_snapshot += leader.info("persistence")["rdb_changes_since_last_save"] == 0
            time.sleep(0.03)
        assert [row["command"] for row in search(store, "--key", "key") if "pending" in row["command"]] == []
    writer.join()
    archived(leader)
    assert "pending" in search(store, "--key", "key")[-1]["command"]


def test_undo_takes_only_the_chosen_keys_and_overwrites_only_on_request(store, node):
    server = node(**archiving(store))
    archived(server)
    client, other = server.one(), server.one(db=1)
    client.mset({"user:1": "good", "user:2": "good", "cart:1": "good"})
    other.set("user:3", "good")
    client.set("user:1", "bad")
    client.delete("user:2", "cart:1")
    other.flushdb()
    archived(server)
    rows = search(store, "--key", "user:1")
    assert [row["command"] for row in rows] == ['[0] SET "user:1" "good"', '[0] SET "user:1" "bad"', "[1] FLUSHDB"]
    assert search(store, "--match", "user:*", "--limit", 1) == rows[-1:]
    undo = ["undo", "--from", store, "-p", server.port, "--before", rows[1]["position"], "--match", "user:*", "--db", 0]
    backup(*undo)
    assert (client.mget("user:1", "user:2", "cart:1"), other.dbsize()) == ([b"bad", b"good", None], 0)
    backup(*undo, "--overwrite")
    assert client.get("user:1") == b"good"


def test_verify_names_each_bad_file_and_restore_leaves_nothing_behind(tmp_path, store, node):
    server = node(**archiving(store))
    for at in range(3):
        archived(server)
        server.ask("SET", "key", at)
    assert server.terminate() == 0
    assert search(store, "--key", "key")[-1]["command"].endswith('"2"'), "a shutdown archives the rest"
    files = [path for path in store.rglob("*") if path.is_file() and path.name != ".lock"]
    assert len(files) >= 8
    for path in files:
        name, good = path.relative_to(store), path.read_bytes()
        assert path.stat().st_mode & 0o077 == 0
        for content, problem in [(good[:-1] + bytes([good[-1] ^ 1]), "damaged"), (good[:-5], "truncated")]:
            path.write_bytes(content)
            assert f"{name} is {problem}" in refusal("verify", "--from", store)
        if path.name == "head":
            path.unlink()
            assert f"{name} is missing" in backup("verify", "--from", store)
        elif path.name in ("claim", "list"):
            backup("restore", "--from", store, "--data-dir", tmp_path / path.name)
        else:
            assert f"{name} is truncated" in refusal("restore", "--from", store, "--data-dir", tmp_path / "new")
            path.unlink()
            assert f"{name} is missing" in refusal("verify", "--from", store)
            refusal("restore", "--from", store, "--data-dir", tmp_path / "new")
            assert not list(tmp_path.glob("new/*"))
        path.write_bytes(good)
    assert "intact" in backup("verify", "--from", store)


def test_prune_keeps_every_point_since_the_cutoff(tmp_path, store, node):
    server, times = node(**archiving(store)), []
    for _ in range(4):
        archived(server)
        server.ask("INCR", "step")
        times.append(now())
        server.ask("INCR", "other")
        backup("create", "-p", server.port, "--to", store)
    archived(server)
    prune, files = ["prune", "--from", store, "--keep", times[2]], set(store.rglob("*"))
    assert "Would delete backup" in backup(*prune, "--dry-run")
    anchor = store / "base" / listing(store)["backups"][2]["backup"] / "0-snapshot-000000"
    good = anchor.read_bytes()
    anchor.write_bytes(bytes(len(good)))
    assert "damaged" in refusal(*prune)
    assert all(path.exists() for path in files if not path.name.startswith("."))
    anchor.write_bytes(good)

    backup(*prune)
    backup("verify", "--from", store)
    assert len(listing(store)["backups"]) == 3
    assert len(search(store, "--key", "step")) == 2
    assert "no base backup is as old" in refusal(
        "restore", "--from", store, "--data-dir", tmp_path / "x", "--time", times[0]
    )
    for step in (3, 4):
        with restored(tmp_path, store, "--time", times[step - 1]) as copy:
            assert int(copy.ask("GET", "step")) == step


def test_the_schedule_expires_only_its_own_backups(store, node):
    server = node(**archiving(store))
    archived(server)
    backup("create", "-p", server.port, "--to", store)
    scheduled, manual = listing(store)["backups"]
    server.ask("CONFIG", "SET", "backup-interval", 1, "backup-retention", 1)
    until(lambda: not (store / "base" / scheduled["backup"]).exists())
    assert manual in listing(store)["backups"]


@pytest.mark.parametrize("limit", ["1mb", "1gb"])
def test_an_outage_alerts_and_keeps_log_up_to_the_limit(tmp_path, store, node, limit):
    http = f"127.0.0.1:{free_port()}"
    server = node(**archiving(store), backup_late_after=500, max_retained_log=limit, http=http)
    server.ask("SET", "before", 1)
    archived(server)
    server.terminate()
    store.rename(tmp_path / "unmounted")
    store.touch()
    server.restart()
    fill(server, 20, size=100_000)
    during = now()
    # A restart closes the segment, so that the snapshot can release it.
    server.terminate()
    segments = set(server.files("wal-"))
    server.restart()
    server.ask("SET", "after", 1)
    server.ask("SAVE")
    until(lambda: "log archiving is late" in status(server))
    assert "Not a directory" in json.loads(cli(server, "status", "--json"))["backup"]["last-error"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert b"\ntrefoil_backup_ok 0" in opener.open(f"http://{http}/metrics").read()
    has_gap = limit == "1mb"
    until(lambda: segments.isdisjoint(server.files("wal-")) == has_gap)

    with server.frozen():
        store.unlink()
        (tmp_path / "unmounted").rename(store)
    archived(server)
    until(lambda: status(server).startswith("HEALTHY"))
    assert b"\ntrefoil_backup_newest_write_age_seconds " in opener.open(f"http://{http}/metrics").read()
    assert server.info("persistence")["backup_gaps"] == has_gap
    assert len(listing(store)["ranges"]) == 1 + has_gap
    backup("verify", "--from", store)
    if has_gap:
        assert "nearest earlier point" in refusal(
            "restore", "--from", store, "--data-dir", tmp_path / "x", "--time", during
        )
    with restored(tmp_path, store) as copy:
        assert copy.ask("DBSIZE") == 22


def test_a_location_that_was_emptied_gets_a_new_base_backup(tmp_path, store, node):
    server = node(**archiving(store))
    server.ask("SET", "before", 1)
    archived(server)
    with server.frozen():
        store.rename(tmp_path / "unmounted")
    until(lambda: server.info("persistence")["backup_gaps"] == 1, "a reported gap")
    server.ask("SET", "after", 1)
    archived(server)
    with restored(tmp_path, store) as copy:
        assert copy.ask("MGET", "before", "after") == [b"1", b"1"]


def test_mistakes_are_refused(tmp_path, store, node):
    server = node()
    server.ask("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin")
    create = ["create", "-p", server.port, "--to"]
    assert "NOPERM" in refusal(*create, store, "--user", "app", "--password", "secret")
    assert "there are no backups" in refusal("list", "--from", store)
    assert "s3://" in refusal(*create, "ftp://127.0.0.1/backups")
    assert "two slashes" in refusal(*create, "s3:/bucket")
    backup(*create, store)
    assert "another cluster" in refusal("create", "-p", node().port, "--to", store)

    restore, precious = ["restore", "--from", store, "--data-dir", tmp_path / "new"], tmp_path / "new/precious"
    assert "expected a time" in refusal(*restore, "--time", "2030-01-31 14:05")
    assert "not in the archive" in refusal(*restore, "--position", 999)
    assert "no complete base backup" in refusal(*restore, "--backup", "../x")
    assert "not listed" in refusal(*restore, "--region", "c", "--regions", "a=127.0.0.1:1,b=127.0.0.1:2")
    precious.parent.mkdir()
    precious.touch()
    assert "not empty" in refusal(*restore)
    assert list(precious.parent.iterdir()) == [precious]

    words = command_line(free_port(), tmp_path / "data", {"backup_to": "s3://"})
    assert (
        "invalid --backup-to" in subprocess.run(words, capture_output=True, text=True, timeout=30, check=False).stderr
    )


@pytest.mark.parametrize("topology", FIXTURE_TOPOLOGIES)
def test_format_version_1_is_restored(tmp_path, topology):
    subprocess.run(["tar", "-xzf", FIXTURES / "backup-v1.tar.gz", "-C", tmp_path], check=True)
    store = tmp_path / topology
    assert search(store, "--key", "log:list")[0]["command"].endswith('RPUSH "log:list" "b"')
    backup("verify", "--from", store)
    with restored(tmp_path, store, "--before", search(store, "--flushes")[0]["position"]) as copy:
        assert_everything(copy)
        assert copy.ask("GET", "late") == b"1"
        assert copy.info("cluster")["cluster_data_origin"] == "cluster"
