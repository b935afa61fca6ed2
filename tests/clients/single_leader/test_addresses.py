"""A member is identified by its data directory, not by its address."""

import subprocess

import pytest
from clusters import node, until  # noqa: F401
from conftest import command_line, free_port
from harness.clusters.peer_network import formed, free_addresses, logs, members, node_id

pytestmark = pytest.mark.trefoil


@pytest.fixture
def three(node):
    peers = free_addresses(3)
    nodes = [node(peer=peer, join=" ".join(peers), failover_per_minute_max=0) for peer in peers]
    formed(nodes)
    until(lambda: nodes[0].ask("SET", "k", "v"), "a write")
    return nodes


def addresses(one):
    return {row["node"]: row["peers"] for row in members(one)}


def test_all_nodes_move_to_new_addresses_and_then_swap_them(three):
    moved = [f"127.0.0.{20 + at}:{free_port()}" for at in range(3)]
    for peers in (moved, moved[1:] + moved[:1]):
        for one in three:
            one.kill()
        for one, peer in zip(three, peers, strict=True):
            one.options |= {"peer": peer, "join": " ".join(moved)}
            one.start()
        leader = formed(three)
        assert addresses(leader) == dict(zip(map(node_id, three), peers, strict=True))
        until(lambda: [one.ask("GET", "k") for one in three] == [b"v"] * 3, "the data on every node")


def test_two_processes_never_act_as_one_member(three, tmp_path, request):
    leader = formed(three)
    original = next(one for one in three if one is not leader)
    (elsewhere,) = free_addresses(1)
    options = original.options | {"peer": elsewhere}

    def copy(name):
        files = ["--sparse", "--exclude=spare-*", "-C", original.data, "."]
        (tmp_path / name).mkdir()
        subprocess.run(["tar", "-cf", tmp_path / "copy.tar", *files], check=True)
        subprocess.run(["tar", "-xf", tmp_path / "copy.tar", "-C", tmp_path / name], check=True)
        return command_line(free_port(), tmp_path / name, options)

    with original.frozen():
        words = copy("while-running")
    formed(three)
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1
    assert f"already running at {original.options['peer']}" in ran.stderr
    assert addresses(formed(three))[node_id(original)] == original.options["peer"]

    with original.frozen():
        successor = subprocess.Popen(copy("while-frozen"))
        request.addfinalizer(successor.wait)
        request.addfinalizer(successor.kill)
        until(lambda: addresses(leader)[node_id(original)] == elsewhere, "a takeover")
    assert original.process.wait(timeout=30) == 1
    logs(original, f"a later start of this node at {elsewhere}")
    assert successor.poll() is None


def test_clients_and_peers_get_separate_addresses(node):
    (peer,) = free_addresses(1, "localhost")
    leader = node(peer=peer, bind="127.0.0.1 127.0.0.7", client_announce="127.0.0.7")
    follower = node(join=peer)
    until(lambda: follower.ask("SET", "k", "v"), "a forwarded write")
    assert addresses(follower)[node_id(leader)] == peer
    assert follower.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [b"127.0.0.7", b"%d" % leader.port]
    assert follower.info()["master_host"] == "127.0.0.7"


def test_a_leader_lists_a_follower_at_the_host_that_it_announces(node):
    leader = node()
    node(replicaof=f"127.0.0.1 {leader.port}", client_announce="[::1]:7001")
    until(lambda: leader.info().get("slave0", {}).get("state") == "online", "a linked follower")
    assert [leader.info()["slave0"][name] for name in ("ip", "port")] == ["::1", 7001]
    assert leader.ask("ROLE")[2][0][:2] == [b"::1", b"7001"]
    assert b" ::1:7001@" in leader.ask("CLUSTER", "NODES"), "Redis puts no brackets around an IPv6 host"
