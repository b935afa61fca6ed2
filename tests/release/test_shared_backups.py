"""Leaders of the previous release and of this one take turns on one backup location."""

from clusters import caught_up, cluster, node, until  # noqa: F401
from harness.features.backups import archived, archiving, backup, listing, restored
from releases import new, old  # noqa: F401
from upgrades import using


def test_both_releases_continue_and_restore_one_archive(tmp_path, cluster, old, new):
    store, expected = tmp_path / "backups", b""
    with using(old):
        # The third node keeps the old release, so the feature level stays and the others can roll back.
        leader, follower, third = cluster(3, **archiving(store))
    archived(leader)
    for turn, binary in enumerate([new, old, new, new, old]):
        assert follower.terminate() == 0
        with using(binary):
            follower.restart()
        caught_up(leader, follower)
        follower.lead()
        leader.follow(follower)
        third.follow(follower)
        leader, follower = follower, leader
        caught_up(leader, follower, third)
        until(lambda leader=leader: leader.ask("EXISTS", "text") >= 0, "a leader that serves")
        for tool in (old, new):
            leader.ask("APPEND", "text", turn)
            expected += b"%d" % turn
            archived(leader)
            with using(tool):
                backup("create", "-p", leader.port, "--to", store)
        leader.ask("APPEND", "text", ",")
        expected += b","
        archived(leader)
        assert leader.info("persistence")["backup_gaps"] == 0

    assert listing(store)["branches"] == []
    for tool in (old, new):
        with using(tool):
            assert len(listing(store)["ranges"]) == 1
            assert "unfinished" not in backup("list", "--from", store).replace(str(store), "")
            backup("verify", "--from", store)
            with restored(tmp_path, store) as copy:
                assert copy.ask("GET", "text") == expected
