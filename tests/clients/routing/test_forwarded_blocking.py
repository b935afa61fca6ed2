"""A blocking command ends with its client, also when it was forwarded to another node."""

import socket
import time

import pytest
from clusters import until
from deployments import call, deploy, send
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil


@pytest.fixture(scope="module", params=["follower", "region-follower", "sharded"])
def world(request, tmp_path_factory):
    with deploy(request.param, tmp_path_factory.mktemp("world")) as deployment:
        yield deployment


@pytest.fixture
def queue(world):
    return world.remote(f"queue-{time.monotonic_ns()}")


@pytest.fixture
def worker(world):
    with RawConnection(world.entry.port) as connection:
        connection.id = int(call(connection, "CLIENT ID")[1:])
        yield connection


def block(world, worker, *lines):
    send(worker, *lines)
    until(world.blocked, "a blocked client")


def assert_job_is_kept(world, queue):
    until(lambda: world.blocked() == 0, "cancellation")
    assert world.origin.ask("RPUSH", queue, "job") == 1
    assert world.origin.ask("LLEN", queue) == 1


@pytest.mark.parametrize(
    "lines",
    [
        ["BLPOP @ 0"],
        ["BLMOVE @ @2 LEFT LEFT 0"],
        ["BZPOPMIN @ 0"],
        ["BLPOP @ 0", "BRPOP @ 0", "RPUSH @ never", "PING"],
        ["CLIENT REPLY OFF", "BLMPOP 0 1 @ LEFT"],
    ],
)
def test_a_disconnect_cancels_the_command(world, queue, worker, lines):
    block(world, worker, *[line.replace("@", queue) for line in lines])
    worker.socket.close()
    assert_job_is_kept(world, queue)
    until(lambda: not world.entry.one().client_list(client_id=[str(worker.id)]), "a closed connection")


def test_a_disconnected_consumer_claims_no_stream_entry(world, queue, worker):
    assert call(worker, f"XGROUP CREATE {queue} g $ MKSTREAM") == b"+OK\r\n"
    block(world, worker, f"XREADGROUP GROUP g c BLOCK 0 STREAMS {queue} >")
    worker.socket.close()
    until(lambda: world.blocked() == 0, "cancellation")
    client = world.origin.one()
    client.xadd(queue, {"job": 1})
    assert client.xpending(queue, "g")["pending"] == 0


def test_client_kill_cancels_the_command(world, queue, worker):
    block(world, worker, f"BLPOP {queue} 0")
    assert world.entry.one().client_list(client_id=[str(worker.id)])[0]["flags"] == "b"
    assert world.entry.info("clients")["blocked_clients"] == 1
    assert world.entry.ask("CLIENT", "KILL", "ID", worker.id) == 1
    assert_job_is_kept(world, queue)


@pytest.mark.parametrize(("reason", "reply"), [("TIMEOUT", b"*-1"), ("ERROR", b"-UNBLOCKED")])
def test_client_unblock_ends_the_wait_and_the_pipeline_continues(world, queue, worker, reason, reply):
    block(world, worker, f"INCR {queue}n", f"BLPOP {queue} 0", f"INCR {queue}n")
    assert worker.reply() == b":1\r\n", "an earlier reply doesn't wait for the blocked command"
    assert world.entry.ask("CLIENT", "UNBLOCK", worker.id, reason) == 1
    assert worker.reply().startswith(reply)
    assert worker.reply() == b":2\r\n"
    assert world.entry.ask("CLIENT", "UNBLOCK", worker.id) == 0
    assert_job_is_kept(world, queue)


def test_a_job_that_races_with_unblock_is_delivered_or_kept(world, queue, worker):
    with RawConnection(world.entry.port) as admin, RawConnection(world.origin.port) as producer:
        for _ in range(20):
            block(world, worker, f"BLPOP {queue} 0")
            send(admin, f"CLIENT UNBLOCK {worker.id} ERROR")
            assert call(producer, f"RPUSH {queue} job") == b":1\r\n"
            admin.reply()
            assert (worker.reply() + call(producer, f"LPOP {queue}")).count(b"job") == 1


def test_a_client_that_disconnects_while_writes_are_paused_pops_nothing(world, queue, worker):
    world.origin.ask("RPUSH", queue, "job")
    for node in world.nodes[:-1]:
        node.ask("CLIENT", "PAUSE", 60_000, "WRITE")
    try:
        block(world, worker, f"BLPOP {queue} 0")
        assert worker.everything_after(b"") == b""
    finally:
        for node in world.nodes[:-1]:
            node.ask("CLIENT", "UNPAUSE")
    assert world.origin.ask("LLEN", queue) == 1


def test_wait_can_be_unblocked_and_abandoned_through_a_follower(tmp_path):
    with deploy("follower", tmp_path) as world, RawConnection(world.entry.port) as client:
        client_id = int(call(client, "CLIENT ID")[1:])
        block(world, client, "WAIT 9 0")
        assert world.entry.ask("CLIENT", "UNBLOCK", client_id) == 1
        assert client.reply() == b":2\r\n"
        block(world, client, "WAITAOF 0 9 0")
        client.socket.close()
        until(lambda: world.blocked() == 0, "cancellation")


def test_an_abandoned_command_is_not_retried_on_the_next_leader(tmp_path):
    # With these timeouts, only the disconnect can end the command.
    with deploy("follower", tmp_path, acks="semi-sync:1", leader_wait=600_000, forward_timeout=600_000) as world:
        until(lambda: world.origin.ask("RPUSH", "q", "job"))
        # A leader that is elected within 250 ms of the disconnect still gets the command, so delay the election.
        with world.nodes[1].frozen():
            world.origin.kill()
            with RawConnection(world.entry.port) as worker:
                worker_id = int(call(worker, "CLIENT ID")[1:])
                send(worker, "BLPOP q 0", "PING")
            until(lambda: not world.entry.one().client_list(client_id=[str(worker_id)]), "a closed connection")
        until(lambda: world.entry.ask("SET", "k", "v"), "a new leader")
        assert world.entry.ask("LLEN", "q") == 1


def test_a_command_and_the_end_of_its_connection_arrive_together(tmp_path):
    with deploy("alone", tmp_path) as world, RawConnection(world.entry.port) as worker:
        with world.entry.frozen():
            send(worker, "RPUSH q first", "BLPOP q 0", "BLPOP q 0")
            worker.socket.shutdown(socket.SHUT_WR)
        assert worker.reply() == b":1\r\n"
        assert b"first" in worker.reply()
        assert_job_is_kept(world, "q")


def test_nothing_is_popped_for_a_client_that_was_just_killed(server):
    with RawConnection(server.port) as worker, RawConnection(server.port) as admin:
        worker_id = int(call(worker, "CLIENT ID")[1:])
        send(worker, "BLPOP q 0")
        until(lambda: b"blocked_clients:1" in call(admin, "INFO clients"))
        send(admin, f"CLIENT KILL ID {worker_id}", "RPUSH q job", "LLEN q")
        assert [admin.reply() for _ in range(3)] == [b":1\r\n"] * 3
