"""`trefoil cluster` with regions and leaderless nodes: new clusters, and directories of earlier releases."""

import pytest
import redis
from clusters import until
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, local_cluster
from harness.clusters.topologies import unpack
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil


def members(port):
    table = client(port).execute_command("MEMBER", "LIST")
    return table["mode"], [row["name"] for row in table["nodes"]]


def test_a_leaderless_cluster_grows_shrinks_and_moves(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--leaderless"):
        assert members(port) == ("leaderless", ["n0", "n1", "n2"])
        assert client(port).set("key", "value")
    with local_cluster(tmp_path, port, "--nodes", "4"):
        assert client(port + 3).get("key") == "value"
        until(lambda: not client(port + 3).execute_command("MEMBER", "LIST")["change"], "the end of the join")
        assert "n0 was removed" in trefoil("cluster", "remove", "n0", "-p", port + 3)
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port) as output:
        assert "node 0: removed from the cluster" in output and "3 of 3 nodes" in output
        assert members(port + 1) == ("leaderless", ["n1", "n2", "n3"])
        assert client(port + 1).get("key") == "value"


def test_a_cluster_with_a_password_starts_even_if_the_launcher_cannot_log_in(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--nodes", "2", "--", "--requirepass", "sesame") as output:
        assert "node 1: caught up" in output and "Clients must log in" in output and "sesame" not in output
        assert redis.Redis(port=port + 1, password="sesame").execute_command("ACL SETUSER default resetpass >stored")
    with local_cluster(tmp_path, port) as output:
        assert "node 0: running; its state is unknown without a login" in output
        until(lambda: redis.Redis(port=port + 1, password="stored").set("k", "v"), "a forwarded write")


def test_the_tools_see_the_roles_of_load_balanced_nodes(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--", "--load-balanced", "yes") as output:
        assert "node 2: caught up" in output
        assert f"web console is at http://127.0.0.1:{port + 1000}/" in output and "token=" not in output
        assert client(port + 2).info("replication")["role"] == "master"
        # Without REPLICATION STATUS, the status comes from INFO.
        client(port).execute_command("ACL", "SETUSER", "default", "-replication|status")

        def is_healthy_with_two_followers():
            status = trefoil("status", "-p", port + 2, code=None)
            return status.startswith("HEALTHY") and status.count(" follower ") == 2

        until(is_healthy_with_two_followers, "two followers in a healthy status")
        until(lambda: "\nnode-2 " in trefoil("status", "-p", port, code=None), "a node named after its directory")


def test_distant_regions_restart_without_flags_and_gain_a_follower(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--regions", "us,eu", "--round-trip", "40"):
        assert members(port) == ("multi-leader", ["us", "eu"])
        assert client(port + 1).set("key", "value")
        until(lambda: client(port).get("key") == "value", "replication")
    with local_cluster(tmp_path, port, "--nodes", "3", "--round-trip", "40") as output:
        assert "node 2: caught up" in output
        assert members(port + 2) == ("multi-leader", ["us", "us", "eu"])
        assert client(port + 2).append("key", "s") == 6
        until(lambda: client(port + 1).get("key") == "values", "replication")


@pytest.mark.parametrize(("topology", "flags"), [("regions", ["--regions=us,eu"]), ("leaderless", ["--leaderless"])])
def test_a_directory_with_a_static_list_keeps_it(tmp_path, topology, flags):
    folders = unpack(tmp_path, topology).folders
    (tmp_path / "data").mkdir()
    for folder in folders:
        (folder / "data").rename(tmp_path / "data" / folder.name)
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    # Release 0.1.0 wrote no manifest. After the first run there is one, as in a directory of 0.2.0.
    for count, arguments in ((len(folders), flags), (len(folders) + 1, ["--nodes", str(len(folders) + 1)])):
        with local_cluster(tmp_path, port, *arguments):
            last = client(port + count - 1)
            assert until(lambda last=last: last.get("log:counter"), "the stored data") == "7"
            assert last.set("count", count)
            until(lambda count=count: client(port).get("count") == str(count), "replication")
            with pytest.raises(redis.ResponseError, match="without --regions"):
                members(port)
