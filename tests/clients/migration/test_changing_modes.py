"""The way from one mode to another: advice on a mismatch, and a source that has lost a member."""

import subprocess

import pytest
from clusters import until
from conftest import command_line, free_port
from harness.clusters.live_members import fleet, refusal, settle, trefoil  # noqa: F401
from harness.features.migrations import migrate

pytestmark = pytest.mark.trefoil


def test_a_mismatch_of_modes_names_its_cause_and_the_way(fleet, tmp_path):  # noqa: F811
    single, region = fleet.start(), fleet.start(mode="multi-leader", region="us")
    peer, lone = region.options["peer"], single.options["peer"]
    log = tmp_path / "joiner.log"
    flags = {"peer": f"127.0.0.1:{free_port()}", "join": lone, "mode": "multi-leader", "region": "eu"}
    words = command_line(free_port(), tmp_path / "joiner", flags)
    with log.open("w") as out, subprocess.Popen(words, stdout=out, stderr=out) as joiner:
        try:
            until(lambda: f"{lone} belongs to a single-leader cluster" in log.read_text(), "the cause")
        finally:
            joiner.kill()
    assert "trefoil migrate" in log.read_text() and "peer-secret" not in log.read_text()

    follower = fleet.start(region, mode="single-leader")
    until(lambda: follower.says("differ from the cluster's") and follower.says("trefoil migrate"), "a refusal")
    said = refusal(tmp_path / "leaderless", mode="leaderless", join=peer)
    assert "but the cluster is multi-leader" in said and "trefoil migrate" in said

    for words in (["--dry-run"], []):
        said = trefoil("cluster", "add-shard", *words, "-p", region.port, code=1)
        assert "only a single-leader cluster" in said and "trefoil migrate" in said
    assert "Nothing was changed" in trefoil("cluster", "add-shard", "--dry-run", "-p", single.port)
    assert "not sharded" in trefoil("cluster", "rebalance", "--dry-run", "-p", single.port, code=1)

    assert region.terminate() == 0
    assert "trefoil migrate" in refusal(region.data, mode="leaderless")


def test_a_cluster_migrates_after_a_member_was_removed(fleet):  # noqa: F811
    *old, removed = fleet.bootstrap(["us", "eu", "ap"], mode="multi-leader")
    removed.ask("SET", "k", "v")
    trefoil("cluster", "remove", "ap", "-p", old[0].port)
    removed.kill()
    settle(old)
    new = fleet.start()
    migrate(old, [new], "--cutover")
    assert new.ask("GET", "k") == b"v"
