"""A running node replaces a damaged log or snapshot from memory, and its readers continue or report their gap."""

import pytest
import redis
from clusters import Node, caught_up, fill, node, same_contents, until  # noqa: F401
from deployments import deploy
from harness.features.backups import archived, archiving, backup, restored
from harness.features.change_feeds import Feed, await_feed, slots
from harness.processes.data_files import TARGET, files_check, flip, newest, repaired

pytestmark = pytest.mark.trefoil

# Without scheduled passes, only a reader or a request can find the damage.
UNSCRUBBED = {"scrub_interval": 0, "threads": 1}


def write(server: Node) -> None:
    """Writes 201 keys, with TARGET in the middle."""
    fill(server, 100, prefix="before")
    server.ask("SET", "target", TARGET)
    fill(server, 100, prefix="after")


def test_a_scheduled_pass_makes_a_lone_node_restartable(node):
    server = node(scrub_interval=1, threads=1)
    write(server)
    server.ask("SAVE")
    server.ask("INCR", "count")
    flip(server, "snap-")
    repaired(server)
    flip(server, "wal-")
    repaired(server, 2)
    assert server.files("damaged.") == ["damaged.segment", "damaged.snapshot"]

    segment = newest(server, "wal-")
    older = segment.read_bytes()
    server.ask("INCR", "count")
    with segment.open("r+b") as file:
        file.write(older)
    repaired(server, 3)
    server.kill()
    server.restart()
    assert (server.ask("DBSIZE"), server.ask("GET", "count")) == (202, b"2")


def test_a_stop_replaces_deleted_files(node):
    server = node(**UNSCRUBBED)
    write(server)
    for prefix in ("wal-", "snap-"):
        newest(server, prefix).unlink()
        assert server.terminate() == 0
        server.restart()
        assert server.ask("DBSIZE") == 201


def test_a_pass_continues_after_a_restart(node):
    server = node(**UNSCRUBBED, scrub_bandwidth=1)
    fill(server, 300, size=10_000)
    server.ask("SAVE")
    server.ask("CONFIG", "SET", "scrub-bandwidth", 1_000, "scrub-interval", 3_600)
    until(lambda: files_check(server)["percent"] > 2, "the first read")
    server.terminate()
    server.restart()
    server.ask("CONFIG", "SET", "scrub-bandwidth", 1_000, "scrub-interval", 3_600)
    # At this rate, a process reads only 256 KB, which is 4% of the files.
    until(lambda: files_check(server)["percent"] > 6, "the second read")
    server.ask("CONFIG", "SET", "scrub-bandwidth", 0, "scrub-interval", 1)
    until(lambda: files_check(server)["verified_age_ms"] >= 0, "a complete pass")
    server.terminate()
    server.restart()
    assert files_check(server)["verified_age_ms"] >= 0


def test_new_followers_get_past_a_damaged_log_and_a_damaged_snapshot(node):
    leader = node(**UNSCRUBBED)
    write(leader)
    for count, prefix in enumerate(["wal-", "snap-"], start=1):
        flip(leader, prefix)
        follower = node(replicaof=f"127.0.0.1 {leader.port}", **UNSCRUBBED)
        assert same_contents(leader, follower) == 201
        repaired(leader, count)

    write(leader)
    caught_up(leader, follower)
    full_syncs = leader.info("stats")["sync_full"]
    flip(follower, "wal-")
    follower.ask("REPLICATION", "SCRUB")
    repaired(follower)
    follower.kill()
    follower.restart()
    assert same_contents(leader, follower) == 201
    assert leader.info("stats")["sync_full"] == full_syncs


@pytest.mark.parametrize("mode", ["region", "leaderless"])
def test_a_member_gets_the_state_in_place_of_a_damaged_log(tmp_path, mode):
    with deploy(mode, tmp_path, scrub_interval=0) as deployment:
        sender, absent = deployment.nodes[0], deployment.nodes[-1]
        absent.terminate()
        write(sender)
        flip(sender, "wal-")
        absent.restart()
        repaired(sender)
        sender.ask("SET", "later", 1)
        until(lambda: absent.local().mget("target", "later") == [TARGET, b"1"], "the missed writes")


def test_the_feed_reports_its_gap(node):
    server = node(**UNSCRUBBED)
    await_feed(server)
    server.ask("CHANGES", "SLOT", "CREATE", "slow")
    write(server)
    flip(server, "wal-")
    with pytest.raises(redis.ResponseError, match="^GAP|is damaged"):
        server.ask("CHANGES", "READ", "SLOT", "slow", "COUNT", 1_000)
    repaired(server)
    with pytest.raises(redis.ResponseError, match="^GAP"):
        server.ask("CHANGES", "READ", "SLOT", "slow")
    assert slots(server)["slow"]["state"] == b"lost"
    feed = Feed(server)
    server.ask("SET", "later", 1)
    assert feed.through(b"later") == []


def test_the_archiver_reports_its_gap_and_takes_a_base_backup(node, tmp_path):
    store = tmp_path / "store"
    server = node(**archiving(store), **UNSCRUBBED)
    server.ask("SET", "first", 1)
    archived(server)
    server.terminate()
    store.rename(tmp_path / "unmounted")
    store.touch()
    server.restart()
    write(server)
    with server.frozen():
        flip(server, "wal-")
        store.unlink()
        (tmp_path / "unmounted").rename(store)
    repaired(server)
    server.ask("SET", "later", 1)
    archived(server)
    assert server.info("persistence")["backup_gaps"] > 0
    with restored(tmp_path, store) as copy:
        assert copy.ask("DBSIZE") == 203


def test_a_backup_never_copies_an_older_damaged_snapshot(node, tmp_path):
    server = node(**UNSCRUBBED)
    write(server)
    server.ask("SAVE")
    flip(server, "snap-")
    backup("create", "-p", server.port, "--to", tmp_path / "store")
    with restored(tmp_path, tmp_path / "store") as copy:
        assert copy.ask("GET", "target") == TARGET
