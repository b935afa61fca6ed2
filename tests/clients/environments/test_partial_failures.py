"""Stalls, stuck threads and slow disks: the cluster carries on, and says what is wrong."""

import contextlib
import socket
import time

import pytest
from clusters import SlowLink, caught_up, node, pairs, until
from conftest import free_port
from deployments import call, http_get, send, wait_ready
from harness.clusters.live_members import trefoil
from harness.clusters.peer_network import formed, members, node_id
from harness.clusters.status_api import alert_for, eventually, healthy, metric, world
from harness.processes.faults import disk_fault, library, preloaded
from raw_resp import RawConnection, encode

__all__ = ["library", "node", "preloaded", "world"]

pytestmark = pytest.mark.trefoil

OK = b"+OK\r\n"
STUCK_COMMANDS = {
    "sleep": (["DEBUG", "SLEEP", "600"], "thread-stalled"),
    "pattern": (["EVAL", "return string.find(string.rep('a', 200), string.rep('.*', 12) .. 'b')", "0"], None),
    "script": (["EVAL", "redis.call('set', 'half', 1) while true do end", "0"], "script-busy"),
}


def start_cluster(world):
    world.start("follower")
    leader = formed(world.nodes)
    return leader, [one for one in world.nodes if one is not leader]


def successor(nodes):
    def find():
        return next((one for one in nodes if http_get(one, "/primary")[0] == 200), None)

    return until(find, "a new leader")


def unready(one, text):
    until(lambda: (reply := http_get(one))[0] == 503 and text in reply[1], f"the reason {text!r}")


@contextlib.contextmanager
def running(one, words):
    with contextlib.closing(one.one()) as client:
        client.connection.send_command(*words)
        yield


def test_stalls_shorter_than_the_timeout_cause_no_failover(world):
    leader, followers = start_cluster(world)
    # The stalls are longer than the default timeout, and far below this one even on a loaded machine.
    followers[0].alter(failover_timeout=20_000)
    for _ in range(2):
        with leader.frozen():
            time.sleep(2)
        until(lambda: leader.ask("SET", "k", 1), "a write")
    assert not any(one.says("is no longer the leader") for one in world.nodes)
    for one in world.nodes:
        one.kill()
    for one in world.nodes:
        one.restart()
    assert pairs(formed(world.nodes).ask("KEYSPACE", "INFO"))["failover-timeout"] == 20_000


def test_a_crash_is_noticed_without_the_timeout(world):
    leader, followers = start_cluster(world)
    leader.alter(failover_timeout=60_000)
    leader.kill()
    # The wait for the longer lease takes 15 s, and the timeout would outlast this one.
    until(lambda: any(one.says("it was unreachable") for one in followers), "a revocation", 55)


def test_the_timeout_is_validated_and_redis_users_are_pointed_to_it(node, tmp_path):
    server = node(cluster_node_timeout=5000)
    assert server.says("failover-timeout")
    with RawConnection(server.port) as client:
        assert b"between 500 and 60000" in call(client, "KEYSPACE ALTER default failover-timeout 10")
        assert b"on its own" in call(client, "KEYSPACE ALTER default failover-timeout 900 acks sync")
    (tmp_path / "trefoil.conf").write_text("failover-timeout 3000\n")
    assert "trefoil keyspace alter" in trefoil("server", tmp_path / "trefoil.conf", code=None)


def test_a_leader_is_elected_although_every_sync_is_slow(world):
    leader, followers = start_cluster(world)
    controller = pairs(leader.ask("CLUSTER", "VIEW"))["raft-leader"]
    with disk_fault("slow-syncs", *world.nodes):
        for one in [leader, *(one for one in followers if node_id(one) == controller)]:
            one.kill()
            one.restart()
        until(lambda: successor(world.nodes).ask("SET", "k", 1), "a write")
        alert = alert_for(leader, "timers")
        assert alert["health"] == "healthy" and "failover-timeout" in alert["advice"]


@pytest.mark.parametrize("case", STUCK_COMMANDS)
def test_a_stuck_leader_gives_way(world, case):
    words, cause = STUCK_COMMANDS[case]
    leader, followers = start_cluster(world)
    assert leader.ask("SET", "kept", 1)
    with running(leader, words):
        new = successor(followers)
        assert new.ask("MGET", "kept", "half") == [b"1", None]
        assert http_get(leader, "/primary")[0] == 503 and http_get(leader, "/livez")[0] == 200
        status = eventually(new, lambda it: any(alert["cause"] for alert in it["alerts"]))
        assert status["health"] == "degraded"
        if cause:
            assert alert_for(new, cause)["advice"]
            assert metric(leader, f'trefoil_problem{{cause="{cause}",severity="unready"}}') == 1
        assert leader.log.read_text().count("stepping down") == 1


def test_a_stuck_leader_stays_if_no_successor_could_be_elected(world):
    leader, followers = start_cluster(world)
    followers[0].kill()
    with running(leader, ["DEBUG", "SLEEP", "7"]):
        until(lambda: leader.says("a worker thread has been stalled"), "a stall")
        until(lambda: leader.ask("SET", "k", 1), "a write")
    assert not leader.says("stepping down")


def test_a_forced_failover_replaces_a_stuck_leader(world):
    leader, followers = start_cluster(world)
    leader.alter(failover="manual")
    with running(leader, STUCK_COMMANDS["sleep"][0]):
        unready(leader, "a worker thread")
        trefoil("failover", "--force", "-p", followers[0].port)
        assert successor(followers).ask("SET", "k", 1)


def test_a_stuck_cache_is_not_ready(world):
    cache = world.add(persistence="no")
    with running(cache, STUCK_COMMANDS["sleep"][0]):
        unready(cache, "a worker thread")


def test_a_hung_fsync_holds_writes_and_reports_their_age(world):
    server = world.add(fsync="everysec", ack_timeout=0)
    with RawConnection(server.port) as writer, RawConnection(server.port) as reader:
        with disk_fault("stuck-syncs", server):
            assert call(writer, "SET k 1") == OK
            until(lambda: server.info("persistence")["aof_delayed_fsync"], "held writes")
            send(writer, "SET k 2")
            unready(server, "has not been synced")
            assert call(reader, "GET k") == b"$1\r\n1\r\n"
            promise = server.promise()
            assert promise["may-be-lost-on-power-loss-ms"] >= 3000 and promise["cause"] == "disk-stalled"
            assert alert_for(server, "disk-stalled")["health"] == "down"
            assert metric(server, "trefoil_log_unsynced_age_seconds") >= 3
        assert writer.reply() == OK
    healthy(server, 1)
    assert metric(server, "trefoil_log_sync_seconds_total") >= 1


def test_a_hung_write_blocks_no_client_and_refused_writes_never_run(world):
    server = world.add(ack_timeout=0)
    assert server.ask("SET", "kept", 1)
    # While a sync runs, the worker would leave its write to the log thread.
    assert server.ask("WAITAOF", 1, 0, 0)
    with RawConnection(server.port) as first, RawConnection(server.port) as client:
        with disk_fault("stuck-writes", server):
            send(first, "SET ran 1")
            unready(server, "has not been written")
            assert [call(client, line) for line in ("PING", "GET kept")] == [b"+PONG\r\n", b"$1\r\n1\r\n"]
            with socket.create_connection(("127.0.0.1", server.port), 60) as closed:
                closed.sendall(b"SET closed 1\r\n")
                closed.shutdown(socket.SHUT_WR)
                assert closed.makefile("rb").read().startswith(b"-MASTERDOWN")
            send(client, "SET held 1", "SET pipelined 1")
            server.ask("CONFIG", "SET", "ack-timeout", 1000)
            assert first.reply().startswith(b"-UNKNOWN")
            assert all(client.reply().startswith(b"-MASTERDOWN") for _ in range(2))
            assert call(client, "BLPOP jobs 0.1") == b"*-1\r\n"
            server.ask("CONFIG", "SET", "ack-timeout", 0)
    healthy(server, 1)
    assert server.ask("MGET", "ran", "closed", "held", "pipelined") == [b"1", None, None, None]


@pytest.mark.parametrize("hang", ["stuck-syncs", "stuck-writes"])
def test_a_leader_with_a_hung_disk_gives_way(world, hang):
    leader, followers = start_cluster(world)
    with disk_fault(hang, leader), running(leader, ["SET", "k", "1"]):
        assert successor(followers).ask("SET", "k", 2)
    healthy(followers[0], 3)


@pytest.mark.parametrize("hang", ["stuck-syncs", "stuck-writes", "pause"])
def test_locks_work_while_their_leaderless_primary_hangs(world, hang):
    world.start("leaderless")
    primary, *others = world.nodes
    assert primary.ask("SET", "taken", "first", "NX")
    with primary.frozen() if hang == "pause" else disk_fault(hang, primary):
        for at, one in enumerate(others):
            until(lambda one=one: one.ask("SET", "plain", 1), "a write")
            if hang != "pause":
                unready(primary, "")
            keys = (f"lock:{at}:{attempt}" for attempt in range(10_000))
            until(lambda one=one, keys=keys: one.ask("SET", next(keys), "mine", "NX"), "a lock")
            assert one.ask("SET", "taken", "second", "NX") is None
        if hang != "pause":
            assert primary.ask("GET", "plain") == b"1" and primary.ask("SET", "moved", 1)
    healthy(others[0], 3)


def test_a_follower_whose_disk_blocks_one_write_is_not_ready(world):
    leader = world.add()
    follower = world.add(replicaof=f"127.0.0.1 {leader.port}")
    wait_ready(follower)
    assert leader.ask("SET", "k", 1)
    until(lambda: leader.lag()[0]["flushed-lsn"] == leader.end(), "a synced follower")
    with disk_fault("stuck-writes", follower):
        assert leader.ask("SET", "k", 2)
        unready(follower, "the log has not been written")
    wait_ready(follower)
    until(lambda: follower.ask("GET", "k") == b"2", "the write")


def test_a_follower_that_hears_nothing_from_its_leader_is_not_ready(world):
    leader = world.add()
    follower = world.add(replicaof=f"127.0.0.1 {leader.port}")
    wait_ready(follower)
    with leader.frozen():
        unready(follower, "the leader does not respond")
        assert metric(follower, 'trefoil_problem{cause="no-leader",severity="unready"}') == 1
    wait_ready(follower)


def test_a_follower_that_is_cut_off_from_its_leader_is_not_ready(world):
    with contextlib.closing(SlowLink(0)) as link:
        link.target = free_port()
        leader = world.add(peer=f"127.0.0.1:{link.target}", peer_announce=f"127.0.0.1:{link.port}")
        follower = world.add(join=f"127.0.0.1:{link.port}")
        caught_up(leader, follower)
        wait_ready(follower)
        link.sever()
        unready(follower, "following")
        link.mend()
        wait_ready(follower)


def test_a_replaced_follower_without_a_vote_leaves_the_electable_set(world):
    leader, _ = start_cluster(world)
    seed = f"127.0.0.1:{leader.peer_port}"
    _, dead = [world.add(join=seed) for _ in range(2)]
    wait_ready(*world.nodes)
    assert {row["node"]: row["vote"] for row in members(leader)}[node_id(dead)] == "learner"
    dead.kill()
    wait_ready(world.add(join=seed))
    leader.kill()
    new = successor([one for one in world.nodes if one not in (leader, dead)])
    trefoil("cluster", "remove", node_id(dead), "-p", new.port)


def test_an_archive_of_unacknowledged_writes_is_only_a_notice(world):
    leader, followers = start_cluster(world)
    # The write must reach the log before the lease ends: lengthen the lease, and send most of it first.
    leader.alter(failover_timeout=9_000)
    written = leader.info("persistence")["log_bytes_written"]
    # More than the followers' sockets hold, so that the end reaches only the leader's log.
    request = encode([b"SET", b"unacknowledged", b"v" * (32 << 20)])
    with socket.create_connection(("127.0.0.1", leader.port)) as client:
        client.sendall(request[:-2])
        for one in followers:
            one.freeze()
        client.sendall(request[-2:])
        until(lambda: leader.info("persistence")["log_bytes_written"] > written + (32 << 20), "a logged write")
        leader.kill()
    for one in followers:
        one.thaw()
    new = successor(followers)
    leader.restart()
    status = eventually(new, lambda it: it["health"] == "healthy" and it["receipts"])
    assert [alert["kind"] for alert in status["alerts"] if "never acknowledged" in alert["text"]] == ["diverged"]
    assert metric(leader, "trefoil_replication_diverged_archives_total") == 0
    trefoil("status", "-p", new.port)
