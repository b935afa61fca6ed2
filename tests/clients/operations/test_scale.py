"""`trefoil cluster scale`: shrinking and growing clusters of numbered nodes, in every mode."""

import concurrent.futures

import pytest
from clusters import fill, until
from harness.clusters.live_members import table, trefoil
from harness.clusters.numbered import numbered, read_until, running, scale, scale_words, undisturbed, wait_healthy  # noqa: F401
from harness.clusters.peer_network import members

pytestmark = pytest.mark.trefoil

SHARDED = {"shard_size": 2, "shard": "by-name", "shard_routing": "forward"}


def names(node):
    return sorted(row["name"] for row in members(node))


def test_five_nodes_become_three_and_then_one_through_a_surplus_node(numbered):
    nodes = numbered.grow(5)
    trefoil("failover", "--to", "db-4", "-p", nodes[0].port)
    assert scale(nodes[4], 5) == scale(nodes[4], 9, "--shards", 1) == "Nothing to change.\n"
    assert "  remove db-4\n  remove db-3\nNothing was changed." in scale(nodes[4], 3, "--dry-run")
    wrong = trefoil("cluster", "scale", "--prefix", "bd-", "--nodes", 1, "-p", nodes[0].port, code=1)
    assert "no member is named bd-" in wrong and len(names(nodes[0])) == 5
    with undisturbed(nodes[:3]):
        output = scale(nodes[4], 3)
        assert output.count("Moving leadership") == 1 and "async" not in output
        assert scale(nodes[4], 3) == "Nothing to change.\n"
        wait_healthy(nodes[0], 3)
        for node in nodes[3:]:
            node.kill()
    with undisturbed(nodes[:1]):
        assert "acks changes to async" in scale(nodes[1], 1)
        for node in nodes[1:3]:
            node.kill()
    assert names(nodes[0]) == ["db-0"]


def test_dead_surplus_nodes_go_first_and_a_dead_survivor_stops_the_plan(numbered):
    nodes = numbered.grow(4)
    nodes[1].kill()
    assert "db-1 is down" in scale(nodes[0], 2, code=1)
    assert len(names(nodes[0])) == 4
    nodes[1].start()
    numbered.settle()
    nodes[2].kill()
    with undisturbed(nodes[:2]):
        assert "  remove db-2, which is down\n  remove db-3\n" in scale(nodes[3], 2)
    wait_healthy(nodes[0], 2)


@pytest.mark.parametrize("line", ["now fails /readyz", "from the members", "db-3 was removed"])
def test_an_interrupted_run_is_finished_by_the_next(numbered, line):
    nodes = numbered.grow(4)
    with undisturbed(nodes[:2]):
        with running(*scale_words(nodes[0], 2)) as first:
            read_until(first, line)
        scale(nodes[1], 2)
    assert names(nodes[0]) == ["db-0", "db-1"]
    wait_healthy(nodes[0], 2)


def test_scaling_back_up_cancels_an_unfinished_removal(numbered):
    nodes = numbered.grow(3)
    nodes[2].ask("REPLICATION", "DRAIN", "REMOVAL")
    assert "cancel the removal of db-2" in scale(nodes[0], 3)
    wait_healthy(nodes[0], 3)


def test_shards_are_added_before_their_nodes_start_and_removed_with_them(numbered):
    nodes = numbered.grow(2, **SHARDED)
    fill(nodes[0], 1_000)
    assert "of equal size" in scale(nodes[0], 5, "--shards", 2, code=1)
    assert scale(nodes[1], 6, "--shards", 3).count("Created shard") == 2
    assert scale(nodes[1], 6, "--shards", 3) == "Nothing to change.\n"
    nodes += numbered.grow(4, **SHARDED)
    assert all(0 < int(node.info("keyspace")["db0"]["keys"]) for node in nodes)
    assert "shard 2 would keep 1 of its 2 nodes" in scale(nodes[0], 5, code=1)
    nodes[0].ask("CLUSTER", "REBALANCE", "THROTTLE", 1_000)
    with running(*scale_words(nodes[5], 2, "--shards", 1)) as first:
        read_until(first, "Ctrl-C")
    nodes[0].ask("CLUSTER", "REBALANCE", "THROTTLE", 0)
    with undisturbed(nodes[:2]) as load:
        scale(nodes[5], 2, "--shards", 1)
        for node in nodes[2:]:
            node.kill()
    assert names(nodes[0]) == ["db-0", "db-1"]
    assert nodes[0].ask("DBSIZE") == 1_000 + len(load.acknowledged)
    scale(nodes[0], 4, "--shards", 2)
    assert "remove the empty shard 3" in scale(nodes[0], 2, "--shards", 1)
    wait_healthy(nodes[0], 2)


def test_only_the_nodes_of_one_region_are_scaled(numbered):
    us = numbered.grow(4, mode="multi-leader", region="us")
    eu = [numbered.add(f"eu-{at}", mode="multi-leader", region="eu") for at in (0, 7)]
    numbered.settle()
    assert "no member is named db-" in scale(eu[0], 2, code=1)
    assert "only a single-leader cluster" in scale(us[0], 4, "--shards", 2, code=1)
    us[3].kill()
    with undisturbed([*us[:2], *eu]):
        scale(us[2], 2)
        us[2].kill()
    until(lambda: sorted(row["node-name"] for row in table(eu[0])["nodes"]) == ["db-0", "db-1", "eu-0", "eu-7"], "rows")
    wait_healthy(eu[0], 4)


def test_leaderless_nodes_are_removed_down_to_n(numbered):
    nodes = numbered.grow(5, mode="leaderless")
    fill(nodes[0], 500)
    assert "n is 3" in scale(nodes[4], 2, code=1)
    nodes[3].kill()
    nodes[4].kill()
    assert "only copies of acknowledged writes" in scale(nodes[0], 3, code=1)
    nodes[4].start()
    scale(nodes[4], 3)
    nodes[4].kill()
    wait_healthy(nodes[0], 3)
    assert all(nodes[1].ask("MGET", *[f"k:{at}" for at in range(500)]))


def test_a_run_that_reaches_a_removed_leaderless_node_continues_through_a_member(numbered):
    nodes = numbered.grow(4, mode="leaderless", n=2)
    scale(nodes[0], 3)
    until(lambda: table(nodes[3])["own-state"] == "removed", "the node learning of its removal")
    scale(nodes[3], 2)
    assert scale(nodes[3], 2) == "Nothing to change.\n"
    wait_healthy(nodes[0], 2)


def test_the_password_comes_from_the_environment(numbered, monkeypatch):
    monkeypatch.setenv("TREFOIL_PASSWORD", "secret")
    nodes = numbered.grow(3, requirepass="secret", masterauth="secret", peer_secret="peers")
    scale(nodes[2], 2)
    assert names(nodes[0]) == ["db-0", "db-1"]
    monkeypatch.setenv("TREFOIL_PASSWORD", "wrong")
    assert "WRONGPASS" in scale(nodes[0], 1, code=1)


def test_scale_can_wait_for_the_cluster_to_be_reachable(numbered):
    nodes = numbered.grow(3)
    leader = next(node for node in nodes if node.info()["role"] == "master")
    stopped = next(node for node in nodes if node is not leader)
    stopped.terminate()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(scale, stopped, 3, "--connect-timeout", 120)
        # The same command without the option gives up meanwhile.
        for _ in range(2):
            trefoil("cluster", "scale", "--prefix", "db-", "--nodes", 3, "-p", stopped.port, code=1)
        stopped.start()
        assert waiting.result() == "Nothing to change.\n"
