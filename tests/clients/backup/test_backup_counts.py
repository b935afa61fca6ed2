"""The backup commands report what they did, and refuse ambiguous times."""

import contextlib
import os
import pty
import re
import subprocess

import pytest
from clusters import (
    fill,
    node,  # noqa: F401
    until,
)
from conftest import binary
from harness.clusters.sharded import forwarding, lose_shard, replace_shard, sharded
from harness.clusters.topologies import PresetCluster
from harness.features.backups import archived, archiving, backup, listing, refusal, restored, run, search

pytestmark = pytest.mark.trefoil
__all__ = ["sharded"]

KEYS = 5_000


@pytest.fixture
def store(tmp_path):
    return tmp_path / "backups"


@pytest.fixture(params=["alone", "sharded", "regions", "leaderless"])
def nodes(request, tmp_path, sharded):
    if request.param == "sharded":
        yield sharded(2, 1).nodes
        return
    deployment = PresetCluster(tmp_path / "deployment", request.param, static=True)
    with contextlib.ExitStack() as stack:
        stack.callback(deployment.kill)
        yield deployment.start(threads=1)


def test_undo_fails_and_counts_what_remains_if_keys_are_evicted(store, node, nodes):
    source = node()
    fill(source, KEYS, size=2_000)
    backup("create", "-p", source.port, "--to", store)
    for server in nodes:
        limit = server.info("memory")["used_memory"] + 2_000_000
        server.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", limit)
    undo = ["undo", "--from", store, "-p", nodes[0].port, "--match", "*"]
    result = run(*undo)
    assert result.returncode == 1, result.stdout + result.stderr
    copied = int(re.search(r"copied back: (\d+);", result.stdout)[1])
    assert f"{KEYS - copied} more keys were evicted" in result.stderr
    assert copied < KEYS

    for server in nodes:
        server.ask("CONFIG", "SET", "maxmemory", 0)
    until(lambda: f"identical: {KEYS}." in backup(*undo), "all keys")


def test_a_replaced_shard_that_evicts_the_restored_keys_is_reported(tmp_path, store, sharded):
    keys = tmp_path / "keys"
    keys.write_text("5" * 64)
    cluster = sharded(3, 1, **archiving(store), backup_key_file=keys)
    heir, lost = cluster.leader(1), cluster.leader(2)
    fill(lost, KEYS, size=2_000, prefix=f"{{{cluster.key_in(2)}}}")
    archived(lost)
    limit = heir.info("memory")["used_memory"] + 2_000_000
    heir.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", limit)
    lose_shard(cluster, 2)
    words = ["--from", store, "--with", 1, "--force"]
    assert "pass its key file" in replace_shard(cluster, 2, *words, code=1)
    output = replace_shard(cluster, 2, *words, "--backup-key-file", keys, code=1)
    assert f"while the backup's {KEYS} were written" in output
    assert "Restored" not in output

    heir.ask("CONFIG", "SET", "maxmemory", 0)
    undo = ["undo", "--from", store, "--backup-key-file", keys, "--shard", 2, "-p", heir.port, "--match", "*"]
    until(lambda: run(*undo).returncode == 0, "open slots")
    assert heir.ask("DBSIZE") == KEYS


def test_keys_that_have_expired_since_the_point_are_reported_or_kept(tmp_path, store, nodes):
    client = forwarding(nodes[0])
    client.set("lasting", 1, ex=3_600)
    client.hset("hash", mapping={"short": 1, "plain": 2})

    def back_up_before_the_expiry(ms):
        client.set("short", 1, px=ms)
        client.hset("hash", "short", 1)
        client.execute_command("HPEXPIRE", "hash", ms, "FIELDS", 1, "short")
        backup("create", "-p", nodes[0].port, "--to", store)
        return client.exists("short")

    assert any(back_up_before_the_expiry(ms) for ms in (1_500, 6_000, 24_000))
    until(lambda: not client.exists("short") and not client.hexists("hash", "short"), "the expiry")
    report = "expired since the restore point: 1; hash fields: 1. They are not restored; --keep-expired"
    assert report in backup("restore", "--from", store, "--data-dir", tmp_path / "dropped")
    assert "have expired" not in backup("restore", "--from", store, "--data-dir", tmp_path / "x", "--skip-expiry-check")
    with restored(tmp_path, store, "--keep-expired") as copy:
        assert (copy.ask("TTL", "short"), copy.ask("HLEN", "hash")) == (-1, 2)
        assert copy.ask("TTL", "lasting") > 0

    client.delete("hash")
    undo = ["undo", "--from", store, "-p", nodes[0].port, "--match"]
    assert "point: 1; hash fields: 0." in backup(*undo, "short")
    assert not client.exists("short")
    assert "copied back: 2;" in backup(*undo, "*", "--keep-expired")
    assert (client.ttl("short"), client.hlen("hash")) == (-1, 2)


def test_ambiguous_times_are_refused(tmp_path, store):
    restore = ["restore", "--from", store, "--data-dir", tmp_path / "new"]
    for words, expected in [
        ([*restore, "--time", "09:00:00"], "with its date and UTC offset"),
        (["undo", "--from", store, "--match", "*", "--time", "9:00:00"], "with its date and UTC offset"),
        (["log", "--from", store, "--since", "09:00:00"], "with its date and UTC offset"),
        (["log", "--from", store, "--since", "1h", "--until", "2h"], "is after --until"),
        (["prune", "--from", store, "--keep", "6m"], "write minutes or months"),
        (["prune", "--from", store, "--keep", "2999-01-01T00:00:00Z"], "in the future"),
    ]:
        assert expected in refusal(*words)


def test_prune_asks_on_a_terminal(store, node):
    server = node()
    for _ in range(2):
        server.ask("INCR", "step")
        backup("create", "-p", server.port, "--to", store)
    oldest = listing(store)["backups"][0]["backup"]
    for answer, code, remaining in [(b"\n", 1, 2), (b"y\n", 0, 1)]:
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer)
        words = [binary(), "backup", "prune", "--from", store, "--keep", "0s"]
        result = subprocess.run(words, stdin=terminal, capture_output=True, text=True, timeout=60, check=False)
        os.close(keyboard)
        os.close(terminal)
        assert f"Would delete backup {oldest}" in result.stdout
        assert (result.returncode, len(listing(store)["backups"])) == (code, remaining)


def test_a_search_names_the_log_that_is_missing(store, node):
    server = node(**archiving(store))
    for value in range(3):
        archived(server)
        server.ask("SET", "key", value)
    server.terminate()
    assert run("log", "--from", store).stderr == ""
    sorted(store.glob("log/*/0*"))[-2].unlink()
    assert len(search(store, "--key", "key")) == 2
    assert "writes may be missing" in run("log", "--from", store, "--json").stderr


def test_a_broken_newest_backup_is_not_silently_replaced_by_an_older_one(tmp_path, store, node):
    server = node()
    for _ in range(2):
        server.ask("INCR", "step")
        backup("create", "-p", server.port, "--to", store)
    older, newer = (row["backup"] for row in listing(store)["backups"])
    (store / "base" / newer / "0-snapshot-000000").unlink()
    assert f"backup {newer} may hold a later state" in refusal("restore", "--from", store, "--data-dir", tmp_path / "x")
    with restored(tmp_path, store, "--backup", older) as copy:
        assert copy.ask("GET", "step") == b"1"
