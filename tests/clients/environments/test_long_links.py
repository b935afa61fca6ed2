"""`repl-compression`, `sync-bandwidth`, and the measurements of replication links."""

import contextlib
import os
import re

import pytest
from clusters import SlowLink, caught_up, fill, follows, node, same_contents, until
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, fault, local_cluster
from harness.workloads.log_fillers import drop_early_log
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil
__all__ = ["node"]


def link_to(leader, follower):
    return next((row for row in leader.lag() if row["address"].endswith(f":{follower.port}")), {})


def saved_bytes(row):
    return row["uncompressed-bytes"] - row["sent-bytes"]


def test_the_log_is_compressed_between_zones_unless_the_setting_differs(node):
    leader = node(zone="a")
    near, far = (node(zone=zone, join=f"127.0.0.1:{leader.peer_port}", member_kind="read-replica") for zone in "ab")

    def compressed():
        until(lambda: follows(near, leader) and follows(far, leader), "followers")
        before = [saved_bytes(link_to(leader, it)) for it in (near, far)]
        fill(leader, 20, size=5_000)
        assert same_contents(leader, near) == same_contents(leader, far) == 20
        return [
            saved_bytes(link_to(leader, it)) > saved + 50_000 for it, saved in zip((near, far), before, strict=True)
        ]

    until(lambda: compressed() == [False, True], "auto")
    leader.ask("CONFIG", "SET", "repl-compression", "lz4")
    until(lambda: compressed() == [True, True], "compression")
    leader.ask("CONFIG", "SET", "repl-compression", "no")
    until(lambda: compressed() == [False, False], "no compression")


def test_a_limited_and_compressed_sync_shows_its_progress_and_resumes(node):
    with contextlib.closing(SlowLink(0)) as link:
        leader = node(peer_announce=f"127.0.0.1:{link.port}", repl_compression="yes", sync_bandwidth="10kb")
        link.target = leader.peer_port
        leader.one().mset({at: b"".join(os.urandom(50) * 2 for _ in range(400)) for at in range(100)})
        drop_early_log(leader)
        follower = node(join=f"127.0.0.1:{link.port}")
        until(lambda: follower.info().get("master_sync_read_bytes", 0) > 10_000, "a transfer")
        row = until(lambda: "snapshot-left-ms" in (it := link_to(leader, follower)) and it, "an estimate")
        assert row["snapshot-left-ms"] > 10_000 and row["round-trip-ms"] is not None and saved_bytes(row) > 0
        progress = re.compile(r"snapshot,? \d+ %, [\d.]+ (Ki)?B/s, .* left")
        until(lambda: progress.search(trefoil("status", "-p", leader.port, code=None)), "the time left")
        link.cut()
        until(lambda: re.search(r"starting at byte [1-9]", follower.log.read_text()), "a resumed transfer")
        leader.ask("CONFIG", "SET", "sync-bandwidth", 0)
        caught_up(leader, follower)
        assert same_contents(leader, follower) == 100


def test_a_throttled_region_lags_and_its_link_is_measured(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    for rate in ("fast", "-1", "999"):
        assert "such as 125k" in fault(tmp_path, "throttle", "eu", rate, code=2)
    with local_cluster(tmp_path, port, "--regions", "us,eu", "--nodes", "2", "--round-trip", "40"):
        us, eu = client(port), client(port + 1)

        def link():
            return us.execute_command("REPLICATION", "LAG")[0]

        until(lambda: (link()["round-trip-ms"] or 0) >= 35, "the round trip")
        assert fault(tmp_path, "throttle", "eu", "5k") == "node 1: throttled to 4.9 KiB/s each way"
        us.set("large", os.urandom(1 << 20) + bytes(1 << 20))
        until(lambda: link()["sent-bytes"] > 1 << 20 and saved_bytes(link()) > 1 << 19, "a compressed record")
        assert not eu.exists("large")
        assert fault(tmp_path, "throttle", "eu", 0) == "no faults"
        until(lambda: eu.strlen("large") == 2 << 20, "the record")
