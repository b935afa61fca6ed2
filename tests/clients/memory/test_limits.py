"""Nodes under the memory and CPU limits of a pretended cgroup, and their disk space.

LIMIT_MB and VALUE_BYTES (up to 60,000) set the size of the test that fills a node. `-s` shows the measured memory.
"""

import itertools
import os

import pytest
from clusters import caught_up, node, until  # noqa: F401
from conftest import free_port
from harness.clusters.founding import live_flags, start_together, wait_linked
from harness.clusters.peer_network import members
from harness.clusters.topologies import unpack
from harness.processes.memory import MB, fill, limited, notice, peak_mb, replace_cgroup_file, status_mb  # noqa: F401
from raw_resp import RawConnection
from redis_servers import trefoil

pytestmark = pytest.mark.trefoil

LIMIT_MB = int(os.environ.get("LIMIT_MB", "128"))
VALUE_BYTES = int(os.environ.get("VALUE_BYTES", "200"))


def memory(server):
    info = server.info("memory")
    return info["maxmemory"] / MB, info["maxmemory_derived"], info["cgroup_memory_limit"] / MB


@pytest.mark.parametrize(("version", "name"), [(2, "memory.max"), (2, "memory.high"), (1, "memory.limit_in_bytes")])
def test_maxmemory_follows_the_limit(limited, version, name):
    server = limited(files={name: 128 * MB}, version=version)
    assert memory(server) == (67, 1, 128)
    assert "the memory limit is 128mb, so maxmemory is 67mb" in server.log.read_text()
    assert not notice(server)
    replace_cgroup_file(server, name, 256 * MB)
    until(lambda: memory(server) == (156, 1, 256), "a higher maxmemory")
    replace_cgroup_file(server, name, 1 << 60)
    until(lambda: memory(server) == (0, 0, 0), "no maxmemory")


def test_it_can_be_turned_off(limited):
    assert memory(limited(maxmemory=0)) == (0, 0, 128)
    assert memory(limited(cgroup_limits="no")) == (0, 0, 0)


def test_a_rewrite_saves_only_a_configured_value(limited, tmp_path):
    config = tmp_path / "trefoil.conf"
    config.touch()
    server = limited(config=config)
    assert server.ask("CONFIG", "REWRITE") and "maxmemory" not in config.read_text()
    assert server.ask("CONFIG", "SET", "maxmemory", 0) and server.ask("CONFIG", "REWRITE")
    server.kill()
    server.restart()
    assert memory(server) == (0, 0, 128)


def test_a_maxmemory_that_cannot_fit_gets_a_notice(limited):
    server = limited(maxmemory="1gb")
    expected = "maxmemory is 1024mb, but the memory limit of 128mb allows only maxmemory 67mb"
    assert expected in server.log.read_text() and expected in notice(server)
    assert trefoil("status", "-p", server.port).stdout.startswith("HEALTHY")
    server.ask("CONFIG", "SET", "maxmemory", "67mb")
    until(lambda: not notice(server), "the end of the notice")
    server.ask("CONFIG", "SET", "maxmemory", "128mb")
    until(lambda: "maxmemory is 128mb" in notice(server), "a notice")


def test_only_a_configured_maxmemory_evicts(limited):
    server = limited(maxmemory_policy="allkeys-lru")
    assert "evicts nothing until you set maxmemory; 67mb fits" in notice(server)
    assert fill(server, range(10_000)).startswith("OOM")
    assert server.info("stats")["evicted_keys"] == 0
    server.ask("CONFIG", "SET", "maxmemory", "67mb")
    assert fill(server, range(10_000)) is None and server.info("stats")["evicted_keys"] > 0


def test_existing_data_is_kept_and_grows_until_the_limit_is_near(node, limited):  # noqa: F811
    before = node()
    assert fill(before, range(17_000)) is None and before.terminate() == 0
    server = limited(256, folder=before.folder, maxmemory_policy="allkeys-lru")
    assert server.info("memory")["used_memory"] > 156 * MB
    assert fill(server, range(17_000, 17_500)) is None
    assert "the data exceeds the 156mb that are safe" in notice(server)
    numbers = itertools.count(17_500)
    until(lambda: fill(server, numbers) and status_mb(server, "VmRSS") > 230, "a process near its limit")
    assert status_mb(server, "VmRSS") < 256
    assert server.info("stats")["evicted_keys"] == 0 and server.ask("EXISTS", "key:0")


def test_a_slight_excess_takes_writes_and_the_safe_value_returns_with_less_data(node, limited):  # noqa: F811
    before = node(maxmemory="158mb")
    assert fill(before, range(20_000)).startswith("OOM") and before.terminate() == 0
    server = limited(256, folder=before.folder)
    assert server.ask("SET", "new", 1) and "the data exceeds the 156mb" in notice(server)
    server.ask("FLUSHALL")
    until(lambda: memory(server)[0] == 156 and not notice(server), "the safe value")


def test_a_process_above_a_soft_limit_keeps_taking_writes(node, limited):  # noqa: F811
    before = node()
    assert fill(before, range(7_000)) is None and before.terminate() == 0
    server = limited(files={"memory.high": 64 * MB, "memory.max": 512 * MB}, folder=before.folder)
    assert status_mb(server, "VmRSS") > 64 and fill(server, range(7_000, 8_000)) is None


def test_a_node_joins_only_if_it_can_grow_to_the_size_of_the_data(node, limited):  # noqa: F811
    leader = node()
    seed = f"127.0.0.1:{leader.peer_port}"
    assert fill(leader, range(8_000)) is None
    small = limited(64, join=seed)
    until(lambda: "would not fit" in small.log.read_text(), "a refusal")
    assert len(members(leader)) == 1
    small.kill()
    large = limited(128, join=seed)
    until(lambda: len(members(leader)) == 2 and large.info("memory")["used_memory"] > 75 * MB, "the data")
    until(lambda: "the data exceeds the 67mb" in notice(large), "a notice")


def test_a_leaderless_node_does_not_join_without_room(node, limited):  # noqa: F811
    first = node(mode="leaderless", region="a", n="all")
    assert fill(first, range(8_000)) is None
    with pytest.MonkeyPatch.context() as patch:
        # A node that is not admitted never accepts clients.
        patch.setattr("clusters.Node.becomes_ready", lambda _: True)
        small = limited(64, mode="leaderless", region="b", join=f"127.0.0.1:{first.peer_port}")
    until(lambda: "would not fit" in small.log.read_text(), "a refusal")


def test_derived_values_do_not_count_as_different_parameters(limited):
    leader = limited(128)
    follower = limited(256, join=f"127.0.0.1:{leader.peer_port}")
    caught_up(leader, follower)
    assert "maxmemory differs" not in trefoil("status", "-p", leader.port).stdout
    follower.ask("CONFIG", "SET", "maxmemory", "100mb")
    until(lambda: "derived on" in trefoil("status", "-p", leader.port).stdout, "an alert")


def test_a_node_that_has_never_joined_is_not_taken_for_an_upgraded_one(limited):
    server = limited(join=f"127.0.0.1:{free_port()}")
    server.kill()
    server.restart()
    assert memory(server) == (67, 1, 128) and "rises while" not in server.log.read_text()


def test_an_upgraded_node_is_not_held_to_the_safe_value(limited, tmp_path):
    server = limited(48, folder=unpack(tmp_path, "alone").folders[0])
    assert "rises while the process has room" in server.log.read_text()


def test_the_largest_client_is_closed_when_the_process_is_about_to_be_killed(limited):
    server = limited(1024)
    with RawConnection(server.port) as large:
        assert large.ask([[b"MULTI"], [b"SET", b"key", b"v" * (100 * MB)]])[-1] == b"+QUEUED\r\n"
        assert server.info("stats")["evicted_clients"] == 0
        replace_cgroup_file(server, "memory.max", 100 * MB)
        until(lambda: server.info("stats")["evicted_clients"] == 1, "a closed connection")


@pytest.mark.parametrize("mode", ["single-leader", "leaderless"])
def test_full_nodes_stay_within_the_limit(limited, mode):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    if mode == "leaderless":
        flags = live_flags(["a", "b", "c"], peers, {"r": 2, "w": 2, "ack_timeout": 60_000})
        each = [{"megabytes": LIMIT_MB, "peer": peer, **own} for peer, own in zip(peers, flags, strict=True)]
        wait_linked(nodes := start_together(limited, each))
    else:
        nodes = [limited(LIMIT_MB, peer=peers[0])]
        nodes.append(limited(LIMIT_MB, join=peers[0]))
        caught_up(*nodes)
    derived = memory(nodes[0])[0]
    assert fill(nodes[0], range(LIMIT_MB * MB // 32), VALUE_BYTES).startswith("OOM")
    until(lambda: all(one.info("memory")["used_memory"] > 0.99 * derived * MB for one in nodes), "full replicas")
    assert nodes[0].ask("SAVE")
    full = max(status_mb(one, "VmHWM") for one in nodes)
    peak = max(map(peak_mb, nodes))
    assert [memory(one)[0] for one in nodes] == [derived] * len(nodes)
    nodes[-1].kill()
    nodes[-1].restart()
    restarted = status_mb(nodes[-1], "VmHWM")
    print(f"{mode}: limit {LIMIT_MB} MB, maxmemory {derived} MB, peak {full} MB, after a restart {restarted} MB")
    # A release build's pages take 15 MB, and those of a debug build much more.
    assert max(peak, peak_mb(nodes[-1])) + 15 < LIMIT_MB


@pytest.mark.parametrize(("quota", "cores"), [(50_000, 1), (150_000, 1), (200_000, 2)])
def test_the_workers_follow_the_cpu_quota(limited, quota, cores):
    server = limited(files={"cpu.max": f"{quota} 100000"})
    assert server.info("server")["worker_threads"] == min(cores, len(os.sched_getaffinity(0)))


def test_heavy_throttling_of_a_member_gets_a_notice(node, limited):  # noqa: F811
    server = limited()
    node(join=f"127.0.0.1:{server.peer_port}")
    assert not notice(server, "cpu-throttled")
    periods = itertools.count(step=1_000)

    def is_reported():
        count = next(periods)
        replace_cgroup_file(
            server, "cpu.stat", f"nr_periods {count}\nnr_throttled {count}\nthrottled_usec {count * 80_000}"
        )
        return notice(server, "cpu-throttled")

    assert "raise or remove the CPU limit" in until(is_reported, "a notice")


@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_a_small_node_takes_little_disk_space(node, fsync):  # noqa: F811
    server = node(fsync=fsync)
    for _ in range(3):
        assert fill(server, range(1_000), 100) is None
        # A running node renames files while they are listed.
        server.kill()
        assert sum(path.stat().st_blocks * 512 for path in server.data.iterdir()) < 5 * MB
        server.restart()
    assert server.ask("DBSIZE") == 1_000
