"""SCRIPT and FUNCTION commands reach the nodes that run a client's scripts, through every kind of address."""

import hashlib

import pytest
from clusters import (
    follows,
    node,  # noqa: F401
    until,
)
from harness.clients.raw_client import Client
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.clusters.topologies import deployed

pytestmark = pytest.mark.trefoil

KEYS = "abcdef"
SOURCE = "return 7"
DIGEST = hashlib.sha1(SOURCE.encode()).hexdigest()
LIBRARY = "#!lua name=lib\nredis.register_function('spin', function() while true do end end)"


@pytest.fixture(params=["unsharded", "sharded", "partitioned"])
def site(request, sharded, proxy, tmp_path):
    """A cluster's nodes, and the addresses that forward to them."""
    if request.param == "partitioned":
        with deployed(tmp_path, "partitioned", static=True) as nodes:
            yield nodes, [nodes[0], proxy(nodes)]
    elif request.param == "sharded":
        group = sharded(2, 2, shard_routing="forward")
        yield group.nodes, [group.leader(0), group.follower(1), proxy(group.nodes)]
    else:
        group = sharded(1, 2)
        follower, replica = group.follower(0), group.join(member_kind="read-replica")
        until(lambda: follows(replica, group.leader(0)), "a read replica")
        yield group.nodes, [follower, replica, proxy(group.nodes)]


def replies(client):
    """The first words of the replies to EVALSHA, on keys that are spread over the cluster."""
    lines = [f"{name} {DIGEST} 1 {key}" for name in ("EVALSHA", "EVALSHA_RO") for key in KEYS]
    return {reply.split()[0] for reply in client(*lines).split("|")}


def check_flush(nodes, entries, entry):
    client = Client(entry)
    for load in (f'SCRIPT LOAD "{SOURCE}"', f'EVAL "{SOURCE}" 1 a'):
        client(load)
        assert replies(client) == {":7"} and client(f"SCRIPT EXISTS {DIGEST}") == "*1 :1"
        leaders = [one for one in nodes if one.info()["role"] == "master"]
        assert client("SCRIPT FLUSH") == "+OK"
        assert replies(client) == {"-NOSCRIPT"} and client(f"SCRIPT EXISTS {DIGEST}") == "*1 :0"
        assert [one.ask("SCRIPT", "EXISTS", DIGEST) for one in leaders] == [[0]] * len(leaders)

    # The clients of a proxy bring the script back to the nodes.
    if entry is not entries[-1] and entry not in leaders:
        other = Client(entries[-1])
        other(f'SCRIPT LOAD "{SOURCE}"')
        assert replies(other) == {":7"} and replies(client) == {"-NOSCRIPT"}


def await_busy(nodes):
    until(lambda: any(Client(one)("PING").startswith("-BUSY") for one in nodes), "a busy node")


def check_kill(nodes, entry, key):
    runner, killer = Client(entry), Client(entry)
    runner.socket.sendall(f'EVAL "while true do end" 1 {key}\r\n'.encode())
    await_busy(nodes)
    assert killer("SCRIPT KILL") == "+OK" and b"killed" in runner.reply()

    runner.socket.sendall(f"FCALL spin 1 {key}\r\n".encode())
    await_busy(nodes)
    assert "$4 spin" in killer("FUNCTION STATS")
    assert killer("FUNCTION KILL") == "+OK" and b"killed" in runner.reply()
    assert killer("SCRIPT KILL").startswith("-NOTBUSY")


def test_flush_kill_and_stats_reach_the_nodes_that_run_scripts(site):
    nodes, entries = site
    for entry in entries:
        check_flush(nodes, entries, entry)

    entries[0].ask("FUNCTION", "LOAD", LIBRARY)
    for one in nodes:
        one.ask("CONFIG", "SET", "busy-reply-threshold", 10)
        until(lambda one=one: one.ask("FUNCTION", "LIST"), "the library")
    for entry in entries:
        for key in "ab":
            check_kill(nodes, entry, key)


def test_a_failover_neither_loses_a_script_nor_brings_one_back(sharded, proxy):
    group = sharded(1, 3)
    leader, front = group.leader(0), proxy(group.nodes)
    for one in group.nodes:
        one.ask("SCRIPT", "LOAD", SOURCE)
    client = Client(front, "SCRIPT FLUSH")
    kept = client('SCRIPT LOAD "return 8"').split()[1]
    leader.kill()
    assert client(f"EVALSHA {kept} 0") == ":8" and replies(client) == {"-NOSCRIPT"}
