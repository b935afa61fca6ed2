"""An acknowledged REPLICAOF survives kill -9."""

import pytest
from clusters import cluster, node, until  # noqa: F401
from harness.clients.raw_client import Client

pytestmark = pytest.mark.trefoil


def test_an_acknowledged_role_change_survives_a_crash(cluster):  # noqa: F811
    leader, other = cluster(2)
    for line, role in [("REPLICAOF NO ONE", "master"), (f"REPLICAOF 127.0.0.1 {leader.port}", "slave")] * 4:
        with Client(other, line):
            other.kill()
        other.start()
        assert other.info()["role"] == role


def test_a_role_that_cannot_be_saved_is_not_taken(cluster):  # noqa: F811
    _, follower = cluster(2)
    # A directory is in the way of the temporary file.
    obstacle = follower.data / "replication.role.part"
    obstacle.mkdir()
    with Client(follower) as first, Client(follower) as client:
        first.socket.sendall(b"REPLICAOF NO ONE\r\n")
        until(lambda: follower.says("cannot save this node's role"), "the failure")
        assert follower.info()["role"] == "slave"
        obstacle.rmdir()
        assert client("REPLICAOF NO ONE") == "+OK"
        until(lambda: client("SET k v") == "+OK", "a write")
