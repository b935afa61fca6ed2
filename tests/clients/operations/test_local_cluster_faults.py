"""`trefoil cluster delay`, `partition`, `pause-replication`, `heal`, `kill`, `start` and `faults`."""

import functools
import socket
import stat
import subprocess

import pytest
import redis
from clusters import until
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, fault, local_cluster
from harness.clusters.topologies import FIXTURES
from harness.processes.certificates import peer_tls
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil


def local_value(port, key):
    """What one node of a single-leader cluster holds, without asking the leader."""
    with client(port) as connection:
        return connection.pipeline(transaction=False).execute_command("CONSISTENCY", "eventual").get(key).execute()[1]


def role(port):
    return client(port).info("replication")["role"]


def test_a_partitioned_leader_is_replaced_and_rejoins(tmp_path):
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    with local_cluster(tmp_path, port, "--faults"):
        trefoil("status", "-p", port, "--wait")
        leader = until(lambda: [at for at in range(3) if role(port + at) == "master"], "a leader")[0]
        other = port + (leader + 1) % 3
        assert run("partition", f"node-{leader}") == f"node {leader}: cut off from the other nodes"
        until(lambda: client(other).set("key", "new"), "a new leader")
        assert client(port + leader).ping()
        with pytest.raises(redis.RedisError):
            client(port + leader).get("key")
        assert run("heal") == "no faults"
        until(lambda: local_value(port + leader, "key") == "new", "the old leader's return")


def test_a_delay_holds_writes_back_and_ends_with_the_run(tmp_path):
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    with local_cluster(tmp_path, port, "--faults", "--nodes", "2"):
        assert run("delay", port + 1, "300ms") == "node 1: delayed by 300ms each way"

        def lag_ms():
            client(port).incr("writes")
            return client(port).execute_command("REPLICATION", "LAG")[0]["lag-ms"]

        until(lambda: lag_ms() >= 300, "lag")
        assert client(port).set("key", "late")
        until(lambda: local_value(port + 1, "key") == "late", "the delayed write")
        assert run("delay", 1, 0) == "no faults"
        assert run("pause-replication", 1) == run("faults") == "node 1: replication paused"
    assert not (tmp_path / "data/control.sock").exists()
    with local_cluster(tmp_path, port, "--faults"):
        assert run("faults") == "no faults"
        # The leader may have handed over while both nodes were stopping.
        leader, follower = (port, port + 1) if role(port) == "master" else (port + 1, port)
        run("pause-replication", follower)
        until(lambda: client(leader).set("key", "held"), "a write")
        assert client(follower).get("key") == "held"
        assert local_value(follower, "key") == "late"


def test_a_region_is_partitioned_as_a_whole(tmp_path):
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    with local_cluster(tmp_path, port, "--regions", "us,eu", "--nodes", "3", "--round-trip", "10"):
        assert run("partition", "us") == "nodes 0, 2: cut off from the other nodes"
        assert client(port + 2).rpush("visits", "us") == 1
        assert client(port + 1).rpush("visits", "eu") == 1
        run("heal")
        until(lambda: [client(port + at).llen("visits") for at in range(3)] == [2] * 3, "the merge")


def test_killed_nodes_start_with_their_data_and_the_current_policy(tmp_path):
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    with local_cluster(tmp_path, port, "--acks", "async"):
        trefoil("status", "-p", port, "--wait")
        trefoil("keyspace", "alter", "default", "acks=semi-sync:1", "-p", port)
        trefoil("status", "-p", port, "--wait")
        assert client(port).set("key", "value")
        assert run("kill", 0, 1, 2) == "nodes 0, 1, 2: stopped"
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        assert run("start", 0, 1) == "node 2: stopped"
        assert run("start", 1, 2) == "no faults"
        assert until(lambda: client(port + 2).get("key"), "the stored key") == "value"
        assert "semi-sync:1" in trefoil("status", "-p", port, "--wait")


@pytest.mark.parametrize("fixture", ["0.2.0/sharded", "0.1.0/leaderless"])
def test_directories_of_earlier_releases_take_faults(tmp_path, fixture):
    subprocess.run(["tar", "-xzf", FIXTURES / f"{fixture}.tar.gz", "-C", tmp_path], check=True)
    (tmp_path / "data").mkdir()
    for folder in tmp_path.glob("node-*"):
        (folder / "data").rename(tmp_path / "data" / folder.name)
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    # The sharded nodes remember other ports, and need --join to find each other.
    moved = ["--", "--join", *(f"127.0.0.1:{port + 2000 + at}" for at in range(4))]
    with local_cluster(tmp_path, port, "--faults", *(moved if "sharded" in fixture else ["--leaderless"])):
        trefoil("status", "-p", port, "--wait")
        run("partition", 1)
        until(lambda: not trefoil("status", "-p", port, code=None).startswith("HEALTHY"), "an alert")
        run("kill", 1)
        run("heal")
        assert run("start", 1) == "no faults"
        trefoil("status", "-p", port, "--wait")


def test_mistakes_get_an_error_and_change_nothing(tmp_path):
    # The path is too long for a socket address.
    folder = tmp_path / ("long" * 30)
    port, refusal = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, folder, code=1)
    assert "no local cluster is running in" in refusal("heal")
    (folder / "data").mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as abandoned:
        abandoned.bind(str(tmp_path / "s"))
    (tmp_path / "s").rename(folder / "data/control.sock")
    assert "no local cluster is running in" in refusal("faults")
    for duration in ("200", "-1s", "11s", "soon"):
        assert "such as 200ms" in refusal("delay", 0, duration, code=2)
    with local_cluster(folder, port, "--nodes", "2"):
        assert stat.S_IMODE((folder / "data/control.sock").stat().st_mode) == 0o600
        assert 'has no node "7"; its nodes are 0, 1' in refusal("kill", 0, 7)
        assert "\x1b" not in refusal("kill", "\x1b[2J")
        assert "start it again with --faults" in refusal("partition", 1)
        assert "already running" in refusal("--base-port", free_base_port(CLUSTER_PORT_OFFSETS))
        assert fault(folder, "faults") == "no faults"
    with local_cluster(folder, port, "--faults"):
        assert "these are all the nodes" in refusal("partition", 0, 1)


def test_network_faults_are_refused_under_peer_tls(tmp_path):
    files = peer_tls(tmp_path / "tls")
    flags = [word for name, path in files.items() for word in (f"--{name.replace('_', '-')}", path)]
    with local_cluster(tmp_path, free_base_port(CLUSTER_PORT_OFFSETS), "--faults", "--nodes", "2", "--", *flags):
        assert "peer TLS hides" in fault(tmp_path, "partition", 1, code=1)
