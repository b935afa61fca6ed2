"""The `forwarding-failed` alert, between slot shards and with users from an ACL file."""

import pytest
from clusters import node, until
from deployments import deploy, wait_ready
from harness.clusters.peer_network import formed
from harness.clusters.sharded import error_of, forwarding, sharded

__all__ = ["node", "sharded"]

pytestmark = pytest.mark.trefoil


def has_problem(one):
    return "forwarding-failed" in str(one.ask("REPLICATION", "STATUS"))


def test_a_shard_that_rejects_forwarded_commands_is_reported(sharded):
    cluster = sharded(2, 1, leader_wait=200)
    entry, key, admin = cluster.leader(0), cluster.key_in(1), cluster.leader(1).one()
    admin.config_set("requirepass", "secret")
    assert "cannot forward" in error_of(forwarding(entry), "SET", key, 1)
    until(lambda: has_problem(entry), "the problem")
    admin.config_set("requirepass", "")
    until(lambda: not has_problem(entry), "its end")
    assert forwarding(entry).set(key, 1)


def test_a_follower_whose_clients_bring_their_own_passwords_is_ready(tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user default on nopass ~* &* +@all\nuser app on >secret ~* &* +@all\n")
    with deploy("follower", tmp_path, aclfile=users, masteruser="app", masterauth="secret") as world:
        leader = formed(world.nodes)
        follower = next(one for one in world.nodes if one is not leader)
        users.write_text("user default off\nuser app on >secret ~* &* +@all\n")
        for one in world.nodes:
            one.client(username="app", password="secret").acl_load()
        assert follower.client(username="app", password="secret").set("k", "v")
        wait_ready(follower)
