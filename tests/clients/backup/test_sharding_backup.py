"""Backups, restores, imports and exports of sharded single-leader clusters."""

import shutil
import subprocess
import time
from datetime import UTC, datetime

from clusters import until
from conftest import binary
from harness.clusters.sharded import forwarding, node, sharded
from harness.features.backups import LIBRARY, archived, archiving, backup, listing, refusal, restored, search
from redis.crc import key_slot

__all__ = ["node", "sharded"]


def write(one, value):
    """Sets keys all over the slot range, and returns them."""
    keys = {b"key:%d" % at: value for at in range(200)}
    assert forwarding(one).mset(keys)
    return keys


def strings(one, **arguments):
    client = forwarding(one, **arguments)
    keys = client.keys("key:*")
    return dict(zip(keys, client.mget(keys), strict=True)) if keys else {}


def slots_of(cluster, shard):
    first, last = map(int, cluster.status()["shards"][shard]["slots"].split("-"))
    return range(first, last + 1)


def now():
    """A time after all earlier writes and before all later ones."""
    millisecond = time.time_ns() // 1_000_000 + 1
    until(lambda: time.time_ns() // 1_000_000 > millisecond, "the next millisecond")
    return datetime.fromtimestamp(millisecond / 1000, UTC).isoformat()


def trefoil(*words):
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=120, check=False)


def test_one_command_backs_up_all_shards_from_their_followers(sharded, tmp_path):
    cluster, location = sharded(2, 2), tmp_path / "backups"
    entry = cluster.follower(1)
    keys, client, long = write(entry, b"1"), forwarding(entry), cluster.key_in(1, "long")
    client.rpush(long, *range(20_000))
    client.function_load(LIBRARY)
    output = backup("create", "-p", entry.port, "--to", location)
    assert "a follower of shard-0" in output
    assert "a follower of shard-1" in output
    assert "Each shard is consistent at its own point" in output
    assert [row["sources"] for row in listing(location)["backups"]] == ["shard-0,shard-1"]
    backup("verify", "--from", location)

    with restored(tmp_path, location) as whole:
        assert strings(whole) == keys
        assert whole.one().lrange(long, 0, -1) == [b"%d" % at for at in range(20_000)]
        assert whole.one().fcall("answer", 0) == 42
    slots = slots_of(cluster, 1)
    with restored(tmp_path, location, "--shard", 1) as part:
        assert strings(part) == {key: b"1" for key in keys if key_slot(key) in slots}

    assert client.flushall()
    output = backup("undo", "-p", cluster.follower(0).port, "--from", location, "--match", "*")
    assert "copied back: 201;" in output
    assert strings(entry) == keys


def test_a_restore_follows_the_slots_through_migrations(sharded, tmp_path):
    location = tmp_path / "backups"
    cluster = sharded(1, 1, **archiving(location))
    first = cluster.nodes[0]
    archived(first)
    states = [(write(first, b"unsharded"), now())]
    cluster.add_shard()
    second = cluster.nodes[1]
    until(lambda: second.info("persistence")["backup_state"] == "ok", "a base backup of the empty shard")
    archived(first, second)
    states.append((write(first, b"before"), now()))
    cluster.rebalance()
    moved, keys = cluster.key_in(1), write(first, b"after")
    assert forwarding(first).delete(moved) == 1
    del keys[moved.encode()]
    states.append((keys, now()))
    archived(first, second)
    deleted = [row for row in search(location, "--key", moved) if row["shard"] == 1][-1]
    with restored(tmp_path, location, "--before", deleted["position"]) as one:
        assert one.ask("GET", moved) == b"after"

    # The first shard's only base backup is from before the cluster was sharded.
    slots = slots_of(cluster, 0)
    with restored(tmp_path, location, "--shard", 0) as one:
        assert strings(one) == {key: value for key, value in keys.items() if key_slot(key) in slots}

    # Without the target's archive, the slots that the source gave away are missing.
    partial = shutil.copytree(location, tmp_path / "partial", ignore=shutil.ignore_patterns(".upload-*"))
    shutil.rmtree(next((partial / "log").glob("*-1")))
    error = refusal("restore", "--from", partial, "--data-dir", tmp_path / "refused")
    assert f"slots {cluster.status()['shards'][1]['slots']} have no backup" in error
    assert not list((tmp_path / "refused").iterdir())

    assert cluster.ask("CLUSTER", "REMOVE-SHARD", 0) == b"OK"
    until(lambda: [row["shard"] for row in cluster.status(second)["shards"]] == [1], "one shard")
    latest = write(second, b"removed")
    archived(second)
    for keys, at in states:
        with restored(tmp_path, location, "--time", at) as one:
            assert strings(one) == keys
    assert {row["source"] for row in listing(location)["ranges"]} == {"shard-0", "shard-1"}
    backup("create", "-p", second.port, "--to", location)
    assert "Deleted backup" in backup("prune", "--from", location, "--keep", now())
    backup("verify", "--from", location)
    with restored(tmp_path, location) as one:
        assert strings(one) == latest


def test_a_backup_during_a_rebalance_is_whole_or_fails(sharded, node, tmp_path):
    cluster, location = sharded(1, 1), tmp_path / "backups"
    first = cluster.nodes[0]
    keys = write(first, b"swapped")
    assert first.ask("SWAPDB", 0, 3)
    cluster.add_shard()
    assert cluster.ask("CLUSTER", "REBALANCE", "START") == b"OK"
    result = trefoil("backup", "create", "-p", first.port, "--to", location)
    cluster.await_balance()
    if result.returncode != 0:
        assert "slots kept moving" in result.stderr
        backup("create", "-p", first.port, "--to", location)

    # The restored node is unsharded, and can be sharded again.
    with restored(tmp_path, location) as one:
        assert strings(one, db=3) == keys
        assert one.ask("CLUSTER", "ADD-SHARD", 1) == 1
        added = node(join=f"127.0.0.1:{one.peer_port}", threads=1)
        assert one.ask("CLUSTER", "REBALANCE", "START") == b"OK"
        until(lambda: cluster.is_balanced(one) and cluster.is_balanced(added), "a finished rebalance")
        assert strings(added, db=3) == keys

    slots = cluster.status()["shards"][1]["slots"]
    cluster.nodes[1].kill()
    assert f"slots {slots} have no reachable replica" in refusal("create", "-p", first.port, "--to", location)
    assert [row["state"] for row in listing(location)["backups"]].count("complete") == 1


def test_export_and_import_cover_all_shards(sharded, tmp_path):
    first, second = sharded(2, 1).nodes
    keys, file = write(first, b"1"), tmp_path / "copy.rdb"
    assert "exported 200 keys" in trefoil("export", file, "-p", second.port).stdout
    assert forwarding(first).flushall()
    assert "imported 200 keys" in trefoil("import", file, "-p", first.port).stdout
    assert strings(second) == keys

    # Without forwarding, the export would silently hold a single shard.
    first.ask("ACL", "SETUSER", "limited", "on", ">secret", "~*", "+@all", "-session")
    result = trefoil("export", tmp_path / "part.rdb", "-p", first.port, "--user", "limited", "--password", "secret")
    assert "NOPERM" in result.stderr
    assert not (tmp_path / "part.rdb").exists()
