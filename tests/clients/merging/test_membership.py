"""Live membership: multi-leader and leaderless clusters grow, shrink and recover without restarts."""

import re
import subprocess

import pytest
import redis
from clusters import until
from conftest import command_line, free_port
from harness.clusters.live_members import fleet, refusal, settle, table, trefoil  # noqa: F401
from harness.clusters.peer_network import formed
from harness.clusters.topologies import fingerprint, unpack
from harness.processes.certificates import peer_tls
from harness.workloads.loads import KeyLoad

pytestmark = pytest.mark.trefoil


def stored_keys(nodes):
    return sum(node.info("keyspace").get("db0", {"keys": 0})["keys"] for node in nodes)


def test_a_leaderless_cluster_grows_from_three_to_six_and_shrinks_to_four_under_load(fleet):
    a, b, c = nodes = fleet.bootstrap("abc", mode="leaderless")
    with KeyLoad(nodes, reads_back=True) as load:
        # Two nodes join at the same moment, through different members and without --mode.
        load.nodes = nodes = settle(nodes + fleet.start_together({"via": b}, {"via": c}))
        load.nodes = nodes = settle([*nodes, fleet.start(via=nodes[-1])])
        assert [(row["id"], row["shards"]) for row in table(a)["nodes"]] == [(at, 16) for at in range(6)]
        assert "a is leaving" in trefoil("cluster", "remove", "a", "-p", c.port)
        load.nodes = nodes[1:]
        assert "b was removed" in trefoil("cluster", "remove", "b", "-p", b.port)
        load.nodes = nodes = settle(nodes[2:])
    with pytest.raises(redis.RedisError, match="removed"):
        a.ask("GET", "key")
    a.kill()
    b.kill()
    load.assert_kept(nodes)
    assert [error for error in load.errors if "removed" not in error] == []
    until(lambda: stored_keys(nodes) == 3 * len(load.acknowledged), "three replicas of each key")
    headline = "HEALTHY  4 of 4 nodes reachable; .* take writes; leaderless, n 3, r quorum, w quorum"
    until(lambda: re.match(headline, trefoil("status", "-p", c.port, code=None)), "a healthy cluster")
    assert "was removed from the cluster" in refusal(a.data)


def test_a_leaderless_cluster_without_quorums_or_partitions_still_shares_its_messages(fleet):
    a, b = fleet.bootstrap("ab", mode="leaderless", n="all", r=1, w=1)
    with b.one().pubsub() as listener:
        listener.subscribe("news")
        assert listener.get_message(timeout=10)["type"] == "subscribe"
        a.ask("PUBLISH", "news", "everywhere")
        assert listener.get_message(timeout=10)["data"] == b"everywhere"


def test_n_changes_by_command_and_a_restart_needs_no_flags(fleet):
    a = fleet.start(mode="leaderless", region="a", n=2, sloppy="yes")
    with KeyLoad([a], reads_back=True) as load:
        nodes = settle([a, *fleet.start_together({"via": a, "r": 1}, {"via": a, "zone": "west"})])
        load.nodes = nodes
        trefoil("keyspace", "alter", "default", "n=3", "-p", nodes[1].port)
        # The command waits only for the table of the node that it asked.
        assert [row["shards"] for row in table(nodes[1])["nodes"]] == [32] * 3
        until(lambda: [row["shards"] for row in table(a)["nodes"]] == [32] * 3, "the same table on another node")
    assert load.errors == []
    for node in nodes:
        assert node.terminate() == 0
    before = fingerprint(a.data)
    for flags in ({"mode": "multi-leader"}, {"region": "b"}, {"n": 5}, {"regions": "a=127.0.0.1:1,b=127.0.0.1:2"}):
        assert "the data directory has leaderless data" in refusal(a.data, **flags)
    assert fingerprint(a.data) == before
    # Two of the nodes also move to new addresses.
    nodes = [fleet.start(folder=a.folder, peer=a.options["peer"]), *(fleet.start(folder=it.folder) for it in nodes[1:])]
    load.assert_kept(settle(nodes))
    expected = {"mode": "leaderless", "n": "3", "r": "quorum", "w": "quorum", "sloppy": "yes"}
    assert [node.one(decode_responses=True).config_get(*expected) for node in nodes] == [expected] * 3
    trefoil("keyspace", "alter", "default", "n=2", "-p", nodes[2].port)
    until(lambda: stored_keys(nodes) == 2 * len(load.acknowledged), "two replicas of each key")
    load.assert_kept(nodes)


@pytest.mark.parametrize("n", [3, "all"])
def test_a_node_that_lost_its_disk_is_replaced_under_its_name(fleet, n):
    a, b, c = nodes = fleet.bootstrap("abc", mode="leaderless", n=n, peer_secret="secret")
    with KeyLoad(nodes, reads_back=True) as load:
        until(lambda: len(load.acknowledged) > 20, "writes")
        load.nodes = [a, b]
        c.kill()
        until(lambda: "trefoil cluster replace c" in trefoil("status", "-p", a.port, code=None), "advice")
        trefoil("cluster", "replace", "c", "-p", a.port)
        new = fleet.start(**c.options)
        settle([a, b, new])
    assert [(row["name"], row["id"]) for row in table(a)["nodes"]][-1] == ("c", 3)
    a.kill()
    load.assert_kept([b, new])


def test_a_third_region_joins_live_and_another_leaves(fleet):
    us, eu = fleet.bootstrap(["us", "eu"], mode="multi-leader")
    with KeyLoad([us, eu], reads_back=False) as load:
        until(lambda: len(load.acknowledged) > 20, "writes")
        # One of these founds the region, and the other becomes its follower.
        ap = fleet.start_together({"via": us, "region": "ap"}, {"via": eu, "region": "ap"})
        settle([us, eu, *ap])
        headline = "HEALTHY  4 of 4 nodes reachable; .* take writes; multi-leader, regions ap, eu, us"
        until(lambda: re.match(headline, trefoil("status", "-p", ap[0].port, code=None)), "a healthy cluster")
        assert load.errors == []
        load.nodes = [us, eu, *ap]
        until(lambda: trefoil("failover", "-p", ap[0].port, code=None).count("leads") > 0, "a failover")
        trefoil("cluster", "remove", "us", "-p", eu.port)
    us.kill()
    load.assert_kept([eu, *ap])
    third = fleet.start(via=eu, region="ap")
    settle([eu, *ap, third])
    until(lambda: trefoil("cluster", "members", "-p", third.port, code=None).count("voter") == 3, "three voters")
    leader = formed([*ap, third])
    follower, other = (node for node in [*ap, third] if node is not leader)
    follower.kill()
    until(lambda: leader.info()["connected_slaves"] == 1, "a lost follower")
    until(lambda: "was removed" in trefoil("cluster", "remove", follower.port, "-p", leader.port, code=None), "removal")
    load.assert_kept(settle([eu, leader, other]))


def test_the_survivor_of_two_regions_recovers_and_fences_the_other(fleet):
    us, eu = fleet.bootstrap(["us", "eu"], mode="multi-leader")
    with eu.frozen():
        until(lambda: "--recover" in trefoil("status", "-p", us.port, code=None), "advice")
        assert us.ask("SET", "written", "without a majority")
        trefoil("cluster", "remove", "--recover", "eu", "-p", us.port)
    until(lambda: table(eu)["own-state"] == "removed", "a fenced region")
    with pytest.raises(redis.RedisError, match="removed"):
        eu.ask("SET", "key", "value")
    _, new = settle([us, fleet.start(via=us, region="eu")])
    assert new.ask("GET", "written") == b"without a majority"


@pytest.mark.parametrize("mode", ["multi-leader", "leaderless"])
def test_converted_data_of_release_0_1_0_reaches_a_second_member(fleet, tmp_path, mode):
    (tmp_path / "old").mkdir()
    deployment = unpack(tmp_path / "old", "alone")
    old, new = deployment.folders[0] / "data", tmp_path / "new"
    assert "trefoil convert" in refusal(old, mode=mode, region="us")
    convert = ["convert", "--data-dir", old, "--to", new / "data", "--mode", mode, "--region", "us"]
    trefoil(*convert)
    assert "not empty" in trefoil(*convert, code=1)
    us = fleet.start(folder=new)
    deployment.nodes = settle([us, fleet.start(via=us, region="eu")])
    deployment.assert_whole()
    for node in deployment.nodes:
        node.ask("INCR", "log:counter")
    until(lambda: [node.ask("GET", "log:counter") for node in deployment.nodes] == [b"9"] * 2, "merged counters")
    deployment.nodes = [fleet.start(folder=old.parent)]
    deployment.assert_whole()


def test_lists_streams_and_functions_survive_conversion_and_a_restore_into_another_mode(fleet, tmp_path):
    old = fleet.start()
    for command in ["XADD x 1 f a", "XADD x 2 f b", "XGROUP CREATE x g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS x >"]:
        old.ask(*command.split())
    old.ask("RPUSH", "list", *range(3000))
    old.ask("PFADD", "sketch", "a", "b")
    old.ask("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('one', function() return 1 end)")
    reads = ["XRANGE x - +", "XPENDING x g", "LRANGE list 0 -1", "PFCOUNT sketch", "FCALL one 0"]

    def contents(node):
        return [node.ask(*command.split()) for command in reads]

    expected = contents(old)
    convert = ["convert", "--data-dir", old.data, "--to", tmp_path / "us/data", "--region", "us"]
    trefoil(*convert, code=1)
    old.terminate()
    trefoil(*convert)
    us = fleet.start(folder=tmp_path / "us")
    _, eu = settle([us, fleet.start(via=us, region="eu")])
    assert contents(us) == contents(eu) == expected
    eu.ask("LINSERT", "list", "AFTER", 7, "new")
    eu.ask("XACK", "x", "g", 1)
    until(lambda: contents(us) == contents(eu) != expected, "merged changes")
    trefoil("backup", "create", "-p", eu.port, "--to", tmp_path / "backup")
    target = ["--data-dir", tmp_path / "a/data", "--mode", "leaderless", "--region", "a"]
    trefoil("backup", "restore", "--from", tmp_path / "backup", *target)
    assert contents(fleet.start(folder=tmp_path / "a")) == contents(eu)


def test_wrong_flags_and_commands_are_refused(fleet, tmp_path):
    us = fleet.start(mode="multi-leader", region="us")
    for text, flags in [
        ("needs --region", {"mode": "multi-leader"}),
        ("needs --region", {"join": us.options["peer"]}),
        ("the cluster is multi-leader", {"join": us.options["peer"], "mode": "leaderless"}),
        ("letters, digits and hyphens", {"mode": "leaderless", "region": "a,b"}),
        ("peer listener", {"mode": "leaderless", "peer": "off"}),
    ]:
        assert text in refusal(tmp_path / "refused", **flags)
    for text, command in [
        ("last active member", "MEMBER REMOVE us"),
        ("last active member", "MEMBER RECOVER us"),
        ("no single member", "MEMBER REPLACE eu"),
        ("syntax", "MEMBER REMOVE us now"),
        ("n cannot be changed", "KEYSPACE ALTER default n 2"),
        ("on its own", "KEYSPACE ALTER default n 2 r 1"),
    ]:
        with pytest.raises(redis.ResponseError, match=text):
            us.ask(*command.split())
    us.kill()
    us.remove_copy("members")
    (us.data / "members").write_bytes(b"damaged")
    assert "`members` is damaged" in refusal(us.data)
    (us.data / "members").unlink()
    assert "`members` is missing" in refusal(us.data)


@pytest.mark.parametrize("credentials", [peer_tls, lambda folder: {"peer_secret": folder.name}], ids=["tls", "secret"])
def test_only_nodes_with_the_credentials_join_and_replicate(fleet, tmp_path, credentials):
    right = credentials(tmp_path / "right")
    us = fleet.start(mode="multi-leader", region="us", **right)
    us.ask("SET", "key", "value")
    flags = {"mode": "multi-leader", "region": "ap", "join": us.options["peer"], "peer": f"127.0.0.1:{free_port()}"}
    with subprocess.Popen(command_line(free_port(), tmp_path / "ap", flags), stderr=subprocess.DEVNULL) as without:
        try:
            until(lambda: us.says("rejected"), "a rejection")
            _, eu = settle([us, fleet.start(via=us, region="eu", **right)])
        finally:
            without.kill()
    assert eu.ask("GET", "key") == b"value"
    eu.terminate()
    us.ask("SET", "key", "newer")
    eu = fleet.start(folder=eu.folder, peer=eu.options["peer"], **credentials(tmp_path / "wrong"))
    until(lambda: eu.says('replication link to "us"'), "a failed link")
    until(lambda: any(word in str(eu.info().get("region_us_trouble")) for word in ("TLS", "secret")), "its cause")
    assert eu.ask("GET", "key") == b"value"
