"""What load balancers and clients see of a node that `cluster scale` or `drain --remove` removes."""

import contextlib
import itertools
import select
import socket
import socketserver
import threading

import pytest
import redis
from clusters import DEADLINE_SECONDS, until
from deployments import http_get
from harness.clusters.live_members import trefoil
from harness.clusters.numbered import numbered, read_until, running, scale, scale_words, undisturbed, wait_healthy  # noqa: F401
from harness.clusters.peer_network import members
from harness.clusters.zones import leads, member

pytestmark = pytest.mark.trefoil

SHARDED = {"shards": 2, "shard_size": 2, "shard": "by-name", "shard_routing": "forward"}
MODES = {
    "single-leader": {},
    "sharded": SHARDED,
    "region": {"mode": "multi-leader", "region": "us"},
    "leaderless": {"mode": "leaderless", "n": 2},
}


@contextlib.contextmanager
def in_grace(words):
    """Runs a command up to its wait for load balancers, and interrupts it after the block."""
    with running(*words) as command:
        read_until(command, "for load balancers")
        yield


def flags(mode):
    return ["--shards", 1] if mode == "sharded" else []


@pytest.mark.parametrize("mode", MODES)
def test_all_surplus_nodes_are_unready_and_serve_during_the_grace_period(numbered, mode):
    nodes = numbered.grow(4, **MODES[mode])
    with in_grace(scale_words(nodes[3], 2, *flags(mode), grace=3_600)), undisturbed(nodes):
        assert [http_get(node)[0] for node in nodes] == [200, 200, 503, 503]
        assert [http_get(node, "/healthz")[0] for node in nodes] == [200] * 4
    assert scale(nodes[3], 4).count("is back in service") == 2
    wait_healthy(nodes[0], 4)


def test_a_leader_hands_over_before_the_grace_period_and_acks_stays(numbered):
    nodes = numbered.grow(3)
    with in_grace(["cluster", "drain", "db-0", "--remove", "--grace", 3_600, "-p", nodes[0].port]):
        until(lambda: sorted(http_get(node, "/primary")[0] for node in nodes[1:]) == [200, 503], "a ready leader")
        assert http_get(nodes[0])[0] == 503 and member(nodes[1], nodes[0])["electable"]
        assert nodes[1].ask("CONFIG", "GET", "acks")[b"acks"] == b"semi-sync:1"
    assert "--remove" in trefoil("cluster", "drain", "db-0", "--grace", 1, "-p", nodes[0].port, code=2)


def test_a_shard_that_is_about_to_be_removed_can_fail_over(numbered):
    nodes = numbered.grow(4, **SHARDED)
    trefoil("failover", "--to", "db-2", "-p", nodes[0].port, code=None)
    leads(nodes[2])
    with in_grace(scale_words(nodes[0], 2, "--shards", 1, grace=3_600)):
        nodes[2].kill()
        leads(nodes[3])


def test_a_failure_during_the_grace_period_puts_the_nodes_back_into_service(numbered):
    nodes = numbered.grow(3)
    with running(*scale_words(nodes[0], 2, grace=3)) as command:
        read_until(command, "for load balancers")
        nodes[1].kill()
        read_until(command, "db-2 is back in service")
        assert command.wait() == 1
    assert len(members(nodes[0])) == 3 and http_get(nodes[2])[0] == 200


@pytest.mark.parametrize("mode", MODES)
def test_a_removed_node_disconnects_its_clients_and_serves_no_stale_data(numbered, mode):
    nodes = numbered.grow(4, **MODES[mode])
    nodes[0].ask("SET", "key", "old")
    with contextlib.ExitStack() as stack:
        clients = []
        for node in nodes[2:]:
            for command in (b"PING", b"SUBSCRIBE channel", b"PING\r\nBLPOP queue 0"):
                client = stack.enter_context(socket.create_connection(("127.0.0.1", node.port), DEADLINE_SECONDS))
                client.sendall(command + b"\r\n")
                assert client.recv(1)
                clients.append(client)
        scale(nodes[0], 2, *flags(mode))
        for client in clients:
            with contextlib.suppress(ConnectionResetError):
                while client.recv(1_000):
                    pass
    nodes[0].ask("SET", "key", "new")
    for node in nodes[2:]:
        with node.one() as client:
            with pytest.raises(redis.ResponseError, match="was removed"):
                client.execute_command("SUBSCRIBE", "channel")
            if mode != "leaderless":
                client.execute_command("CONSISTENCY", "eventual")
            if mode == "sharded":
                assert client.get("key") == b"new"
                continue
            for words in (["GET", "key"], ["SET", "key", 1], ["BLPOP", "queue", 0], ["EVAL", "return 1", 0]):
                with pytest.raises(redis.ResponseError, match="was removed"):
                    client.execute_command(*words)


@contextlib.contextmanager
def round_robin(nodes):
    """The port of a load balancer that ignores readiness."""
    ports = itertools.cycle([node.port for node in nodes])

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", next(ports))) as node:
                other = {node: self.request, self.request: node}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65_536):
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.mark.parametrize("mode", MODES)
def test_scale_converges_through_a_load_balancer_that_still_lists_removed_nodes(numbered, mode):
    nodes = numbered.grow(4, **MODES[mode])
    with round_robin(nodes[::-1]) as port, undisturbed(nodes[:2]):
        words = ["cluster", "scale", "--prefix", "db-", "--nodes", 2, *flags(mode), "--grace", 0, "-p", port]
        assert "Done." in trefoil(*words)
        for _ in nodes:
            assert trefoil(*words) == "Nothing to change.\n"
    wait_healthy(nodes[0], 2)
