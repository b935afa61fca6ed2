"""Each state in which clients fail has its own reason, and probes answer however many connections are open."""

import contextlib
import os
import pty
import socket
import subprocess

import psycopg
import pytest
from clusters import node, pairs, until
from conftest import binary, command_line, free_port
from deployments import call, http_get, wait_ready
from harness.clusters.live_members import trefoil
from harness.clusters.peer_network import formed, node_id
from harness.clusters.status_api import alert_for, healthy, metric, world
from harness.processes.faults import disk_fault, library, preloaded
from raw_resp import RawConnection

__all__ = ["library", "node", "preloaded", "world"]

pytestmark = pytest.mark.trefoil

OK = b"+OK\r\n"


def problem(one, cause, severity="unready"):
    until(lambda: metric(one, f'trefoil_problem{{cause="{cause}",severity="{severity}"}}') == 1, cause)
    return http_get(one)


@contextlib.contextmanager
def crowd(port, count):
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(socket.create_connection(("127.0.0.1", int(port)), 20)) for _ in range(count)]


def status_on_a_terminal(one):
    screen, terminal = pty.openpty()
    words, text = [binary(), "status", "-p", str(one.port)], b""
    with subprocess.Popen(words, stdout=terminal, env=os.environ | {"NO_COLOR": "1"}):
        os.close(terminal)
        # Linux ends the output with EIO.
        with contextlib.suppress(OSError):
            while piece := os.read(screen, 4096):
                text += piece
    os.close(screen)
    return text.decode().splitlines()


def test_a_leader_that_is_out_of_memory_is_down_and_stays_ready(world):
    world.start("follower")
    leader = formed(world.nodes)
    leader.ask("SET", "large", "v" * (2 << 20))
    leader.ask("CONFIG", "SET", "maxmemory", 1 << 20)
    with RawConnection(leader.port) as client:
        assert call(client, "SET k v").startswith(b"-OOM")
    assert leader.promise()["writes"].startswith("refused: memory")
    alert = alert_for(leader, "out-of-memory")
    assert (alert["kind"], alert["health"]) == ("writes-refused", "down") and "maxmemory" in alert["advice"]
    assert problem(leader, "out-of-memory", "writes-refused")[0] == 200
    wait_ready(*world.nodes)
    leader.ask("DEL", "large")
    healthy(leader, 3)
    short, piped = status_on_a_terminal(leader), trefoil("status", "-p", leader.port).splitlines()
    assert short[0] == piped[0] and len(short) < 24 and "CURRENT GUARANTEES" in piped
    assert {"Loss", "Memory", "Disk"} <= {line.split(" ")[0] for line in short}


def test_memory_that_eviction_cannot_free_is_reported_before_it_is_full(world):
    server = world.add()
    server.ask("SET", "large", "v" * (8 << 20))
    used = metric(server, 'trefoil_capacity_used_bytes{resource="memory"}')
    assert 0 < metric(server, 'trefoil_capacity_used_bytes{resource="disk"}')
    for percent, policy, expires, is_low in [
        (85, "noeviction", False, False),
        (97, "allkeys-lru", False, False),
        (97, "volatile-lru", True, False),
        (97, "volatile-lru", False, True),
        (110, "noeviction", False, False),
        (93, "noeviction", True, True),
    ]:
        server.ask(*(["EXPIRE", "large", 3600] if expires else ["PERSIST", "large"]))
        server.ask("CONFIG", "SET", "maxmemory", int(used * 100 / percent), "maxmemory-policy", policy)
        assert metric(server, 'trefoil_problem{cause="memory-low",severity="degraded"}') == is_low, (percent, policy)
    assert "% of maxmemory is used" in alert_for(server, "memory-low")["text"]

    def grows():
        server.ask("SET", server.ask("INCR", "keys"), "v")
        has_metric = 'trefoil_capacity_left_seconds{resource="memory"}' in http_get(server, "/metrics")[1]
        return has_metric and "at the current growth" in alert_for(server, "memory-low")["text"]

    until(grows, "the time left", 60)
    server.ask("DEL", "large")
    healthy(server, 1)


def test_a_full_disk_has_its_own_advice(world):
    server = world.add(ack_timeout=200)
    with RawConnection(server.port) as client:
        assert call(client, "SET unsynced v") == OK
    with disk_fault("failing-writes", server), RawConnection(server.port) as client:
        assert call(client, "SET k v").startswith(b"-")
        until(lambda: server.info("persistence")["log_unsynced_age_ms"] == 0, "a sync of the acknowledged write")
        assert call(client, "SET k v").startswith(b"-MISCONF")
        assert problem(server, "log-failed") == (503, "the log can't be written\n")
        assert "free space" in alert_for(server, "log-failed")["advice"]
    healthy(server, 1)


def test_unformed_refused_and_removed_nodes_give_different_reasons(world):
    world.options["peer_secret"] = "the right secret, long enough"
    world.start("follower")
    leader = formed(world.nodes)
    seed = f"127.0.0.1:{leader.peer_port}"
    nobody = f"127.0.0.1:{free_port()}"
    assert f"waiting for {nobody}" in problem(world.add(join=nobody), "unformed")[1]
    code, reason = problem(world.add(join=seed, peer_secret="another secret, long enough"), "peer-refused")
    assert code == 503 and "secret" in reason
    removed = world.add(join=seed)
    wait_ready(removed)
    removed.kill()
    until(lambda: "removed" in trefoil("cluster", "remove", node_id(removed), "-p", leader.port, code=None).lower())
    removed.restart()
    assert problem(removed, "removed") == (503, "this node was removed from the cluster\n")


def test_a_leaderless_node_says_whom_it_waits_for(tmp_path):
    http, nobody = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    options = {"mode": "leaderless", "region": "a", "peer": f"127.0.0.1:{free_port()}", "join": nobody}
    words = command_line(free_port(), tmp_path / "data", options)
    words[words.index("--http") + 1] = http
    waiting = type("Waiting", (), {"options": {"http": http}})
    with subprocess.Popen(words, stderr=subprocess.DEVNULL) as process:
        try:
            until(lambda: f"waiting for {nobody}" in http_get(waiting)[1], "the reason")
        finally:
            process.kill()


def test_the_plan_knows_that_a_failover_needs_a_majority(world):
    leader = world.add()
    world.add_followers(leader, 1)
    wait_ready(*world.nodes)
    plan = pairs(leader.ask("FAILOVER", "PLAN"))
    assert plan["next"] == "" and "not a majority" in plan["outcome"]


def test_idle_http_connections_do_not_silence_the_probes(world):
    server = world.add()
    with crowd(server.options["http"].split(":")[1], 200) as idle:
        assert [http_get(server, path)[0] for path in ("/livez", "/readyz", "/metrics")] == [200] * 3
        assert idle[0].recv(1) == b""


def test_idle_peer_connections_do_not_keep_a_node_from_joining(world):
    leader = world.add()
    with crowd(leader.peer_port, 300) as idle:
        assert idle[0].recv(1) == b""
        world.add_followers(leader, 1)


def test_idle_sql_connections_do_not_keep_a_client_out(node):
    port = free_port()
    node(sql=f"127.0.0.1:{port}")
    with crowd(port, 200), psycopg.connect(host="127.0.0.1", port=port, user="default") as connection:
        assert connection.execute("SELECT 1").fetchone() == (1,)


def test_unauthenticated_connections_give_way_at_maxclients(node):
    memcache = free_port()
    server = node(maxclients=10, requirepass="secret", memcache=f"127.0.0.1:{memcache}")
    with RawConnection(server.port) as first:
        assert call(first, "AUTH secret") == OK
        for port in (server.port, memcache):
            with crowd(port, 30):
                until(lambda: server.ask("PING"), "room for a client")
        assert call(first, "PING") == b"+PONG\r\n"


def test_refused_connections_raise_an_alert(world):
    server = world.add(maxclients=1)

    def hold():
        connection = RawConnection(server.port)
        return connection if call(connection, "PING") == b"+PONG\r\n" else None

    with until(hold), RawConnection(server.port) as second:
        assert b"max number of clients" in second.reply()
        assert alert_for(server, "clients-refused")["health"] == "degraded"


def test_connections_leave_descriptors_for_the_log(node):
    http, sql = free_port(), free_port()
    limited = ["sh", "-c", f'ulimit -n 256 && exec "$@" --http 127.0.0.1:{http}', "sh"]
    server = node(prefix=limited, threads=1, sql=f"127.0.0.1:{sql}")
    with RawConnection(server.port) as client, contextlib.ExitStack() as stack:
        assert b"not able to handle" in call(client, "CONFIG SET maxclients 1000")
        for port in (server.port, server.peer_port, http, sql):
            stack.enter_context(crowd(port, 150))
        # More than one segment of the log.
        for _ in range(10):
            assert call(client, "SETRANGE large 0 " + "v" * (8 << 20)).startswith(b":")
        # The log's growth may have started a background save.
        until(lambda: call(client, "SAVE") == OK, "a snapshot")
    assert not server.says("Too many open files")
