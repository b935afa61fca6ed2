"""`trefoil cluster drain`: maintenance and removal of running nodes, in every mode."""

import signal

import pytest
import redis
from clusters import fill, until
from deployments import http_get, wait_ready
from harness.clusters.live_members import table, trefoil
from harness.clusters.numbered import drain, numbered, read_until, running, undisturbed, wait_healthy  # noqa: F401
from harness.clusters.peer_network import members
from harness.clusters.status_api import api
from harness.clusters.zones import leads, member, settled

pytestmark = pytest.mark.trefoil


def acks(node):
    return node.ask("CONFIG", "GET", "acks")[b"acks"].decode()


def test_a_drained_leader_gives_up_its_roles_serves_its_clients_and_returns_after_a_restart(numbered):
    first, *others = numbered.grow(4)
    assert member(first, first)["vote"] == "voter"
    with undisturbed(others), first.one(client_name="worker") as client:
        output = drain(others[0], "db-0")
        assert "still open on db-0: 1\n  1 from 127.0.0.1 (user default, name worker)" in output
        assert "safe to stop" in output
        row = member(others[0], first)
        assert (row["leads"], row["vote"], row["electable"]) == (0, "learner", 1)
        code, text = http_get(first)
        assert (code, text.partition(":")[0], http_get(first, "/healthz")[0]) == (503, "draining", 200)
        until(lambda: len(api(others[0], "nodes")) == 3, "discovery without the node")
        assert "draining" in trefoil("status", "-p", others[0].port, code=1)
        assert client.set("through", "a drained node") and client.get("through") == b"a drained node"
        assert "safe to stop" in drain(first, "db-0")
        first.kill()
        first.start()
        wait_healthy(first, 4)
    wait_ready(first)
    assert member(first, first)["priority"] == 100


def test_a_second_drain_is_refused_until_the_first_is_cancelled(numbered):
    a, b, c = numbered.grow(3)
    drain(a, "db-1")
    refusal = drain(a, "db-2", code=1)
    assert "no majority; db-1 is drained" in refusal and "--force" in refusal
    assert http_get(c)[0] == 200
    assert "back in service" in drain(a, "db-1", "--cancel")
    assert "was not drained" in drain(a, "db-1", "--cancel")
    wait_ready(b)
    b.kill()
    assert "db-1 is down" in drain(a, "db-2", code=1)
    assert "cannot reach db-1" in drain(a, "db-1", code=1)
    assert "causes an outage" in drain(a, "db-2", "--force")
    assert "no member matches" in drain(a, "db-7", code=1)
    with pytest.raises(redis.ResponseError, match="syntax"):
        a.ask("REPLICATION", "DRAIN", "sideways")


def test_a_standalone_node_is_drained_only_by_force(numbered):
    (alone,) = numbered.grow(1)
    assert "no other data node" in drain(alone, "db-0", code=1)
    assert "cannot remove db-0" in drain(alone, "db-0", "--remove", code=1)
    drain(alone, "db-0", "--force")
    assert http_get(alone)[0] == 503 and alone.ask("SET", "key", 1)


def test_either_node_of_a_pair_can_be_stopped_after_a_drain(numbered):
    a, b = numbered.grow(2)
    for name, stopped, serving in [("db-0", a, b), ("db-0", a, b), ("db-1", b, a)]:
        with undisturbed([serving]):
            drain(serving, name)
            stopped.kill()
        stopped.start()
        wait_healthy(serving, 2)
    a.alter(acks="semi-sync:1")
    assert "for acks semi-sync:1" in drain(a, "db-1", code=1)
    assert "for acks semi-sync:1" in drain(a, "db-1", "--remove", code=1)


def test_leader_zones_do_not_bring_the_leader_back_to_a_drained_node(numbered):
    east, *west = [numbered.add(zone=zone) for zone in ("east", "west", "west")]
    numbered.settle()
    east.alter(leader_zones="east,west")
    drain(west[0], "db-0")
    assert not member(west[0], east)["may-lead"]
    trefoil("failover", "-p", east.port)
    assert not member(west[0], east)["leads"]
    drain(west[0], "db-0", "--cancel")
    leads(east)


def test_a_drained_node_passes_on_writes_that_no_other_node_has(numbered):
    leader, drained, behind = numbered.grow(3)
    drain(leader, "db-1")
    behind.kill()
    fill(leader, 2_000)
    leader.kill()
    behind.start()
    leads(behind)
    assert behind.ask("DBSIZE") == 2_001 and http_get(drained)[0] == 503


def test_the_only_voter_hands_its_vote_over(numbered):
    nodes = numbered.grow(3)
    nodes[0].ask("CLUSTER", "VOTERS", 1)

    def voters():
        return [row["name"] for row in members(nodes[0]) if row["vote"] == "voter"]

    (name,) = until(lambda: len(voters()) == 1 and voters(), "one voter")
    voter = nodes[int(name[-1])]
    with undisturbed([node for node in nodes if node is not voter]):
        drain(voter, name)
        voter.kill()


def test_witnesses_and_read_replicas_are_drained_and_removed(numbered):
    a, b = numbered.grow(2)
    witness = numbered.add("arbiter", member_kind="witness")
    numbered.settle()
    near = numbered.add("near", member_kind="read-replica", zone="far")
    relayed = numbered.add("relayed", member_kind="read-replica", zone="far")
    numbered.settle()
    with undisturbed([b]):
        drain(b, "arbiter")
        assert "arbiter is drained" in drain(b, "db-0", code=1)
        drain(b, "arbiter", "--cancel")
        drain(b, "near")
        assert http_get(near)[0] == 503
        drain(b, "db-0")
        for name in ("db-0", "near"):
            drain(b, name, "--cancel")
        for name, node, left in [("relayed", relayed, 4), ("near", near, 3), ("arbiter", witness, 2)]:
            assert f"{name} was removed" in drain(node, name, "--remove")
            wait_healthy(b, left)
            node.kill()
    settled([a, b])


@pytest.mark.parametrize("policy", ["default", "sync"])
def test_running_nodes_are_removed_down_to_what_acks_allows(numbered, policy):
    nodes = numbered.grow(4)
    last = nodes[-1]
    if policy == "sync":
        last.alter(acks="sync")
    with undisturbed([last]):
        for at in range(3 if policy == "default" else 2):
            assert "was removed" in drain(nodes[at], f"db-{at}", "--remove")
            wait_healthy(last, 3 - at)
            assert http_get(nodes[at])[0] == 503
            nodes[at].kill()
    if policy == "sync":
        assert "for acks sync" in drain(last, "db-2", "--remove", code=1)
        return
    assert acks(last) == "async"
    numbered.grow(2)
    assert acks(last) == "semi-sync:1"


def test_a_cancelled_removal_makes_the_follower_electable_again(numbered):
    leader, follower, other = numbered.grow(3)
    follower.ask("REPLICATION", "DRAIN", "REMOVAL")
    until(lambda: not member(leader, follower)["electable"], "a follower outside the electable set")
    assert leader.ask("SET", "key", 1) and member(leader, other)["electable"]
    drain(leader, "db-1", "--cancel")
    wait_healthy(leader, 3)
    assert member(leader, follower)["electable"]


def test_a_leaving_follower_is_readmitted_when_the_other_one_fails(numbered):
    leader, leaving, other = numbered.grow(3)
    leaving.ask("REPLICATION", "DRAIN", "REMOVAL")
    until(lambda: not member(leader, leaving)["electable"], "a follower outside the electable set")
    other.kill()
    until(lambda: member(leader, leaving)["electable"], "the readmission")
    until(lambda: leader.ask("SET", "key", 1), "an acknowledged write")


def test_a_drain_that_is_cancelled_meanwhile_is_not_called_safe(numbered):
    nodes = numbered.grow(3)
    with running("cluster", "drain", "db-0", "-p", nodes[0].port) as command:
        read_until(command, "now fails /readyz")
        command.send_signal(signal.SIGSTOP)
        nodes[0].ask("REPLICATION", "DRAIN", "CANCEL")
        command.send_signal(signal.SIGCONT)
        output = command.stdout.read()
    assert "its drain was cancelled" in output and "safe to stop" not in output


def test_the_leader_keeps_a_leaving_follower_that_acks_needs(numbered):
    leader, follower = numbered.grow(2)
    leader.alter(acks="semi-sync:1")
    with undisturbed([leader]) as load:
        follower.ask("REPLICATION", "DRAIN", "REMOVAL")
        until(lambda: len(load.acknowledged) > 150 or load.errors, "writes during several heartbeats")
    assert member(leader, follower)["electable"]


def test_shard_leaders_are_drained_and_removed(numbered):
    nodes = numbered.grow(4, shards=2, shard_size=2, shard="by-name", shard_routing="forward")
    with undisturbed([nodes[1], nodes[3]]):
        for at in (0, 2):
            drain(nodes[3], f"db-{at}")
            nodes[at].kill()
            nodes[at].start()
            wait_healthy(nodes[3], 4)
        trefoil("failover", "--to", "db-2", "-p", nodes[3].port)
        drain(nodes[1], "db-2", "--remove")
        nodes[2].kill()
    for flags in ([], ["--remove"]):
        assert "shard 1 has no other data node" in drain(nodes[1], "db-3", *flags, code=1)


def test_nodes_of_a_region_and_whole_regions_are_removed(numbered):
    us = numbered.grow(3, mode="multi-leader", region="us")
    eu = numbered.add("eu-0", mode="multi-leader", region="eu")
    numbered.settle()
    with undisturbed([us[2], eu]):
        assert "region eu has no other data node" in drain(us[2], "eu-0", code=1)
        drain(eu, "db-0")
        assert not member(us[2], us[0])["leads"]
        drain(eu, "db-0", "--remove")
        us[0].kill()
        wait_healthy(eu, 3)
    with undisturbed([us[2]]):
        eu.ask("SET", "last", "from eu")
        drain(eu, "eu-0", "--remove")
        eu.kill()
        drain(us[1], "db-1", "--remove")
        us[1].kill()
        wait_healthy(us[2], 1)
    assert us[2].ask("GET", "last") == b"from eu"


def test_a_leaderless_node_gives_up_its_primary_roles_and_is_removed_down_to_n(numbered):
    nodes = numbered.grow(4, mode="leaderless")
    for at in range(200):
        nodes[1].ask("SET", f"lock:{at}", 1, "NX")
    assert nodes[0].info()["primary_shards"] > 0
    with undisturbed(nodes[1:], reads_back=True):
        drain(nodes[1], "db-0")
        assert all(nodes[0].ask("SET", f"lock:{at}", 2, "NX") is None for at in range(200))
        assert nodes[0].info()["primary_shards"] == 0
        assert "r and w need; db-0 is drained" in drain(nodes[1], "db-1", code=1)
        assert "was removed" in drain(nodes[0], "db-0", "--remove")
        nodes[0].kill()
    wait_healthy(nodes[1], 3)
    assert "n is 3" in drain(nodes[1], "db-1", "--remove", code=1)
    assert len(table(nodes[1])["nodes"]) == 3


def test_a_removal_that_does_not_fit_puts_the_node_back_into_service(numbered):
    nodes = numbered.grow(3, mode="leaderless", n=2)
    fill(nodes[0], 3_000, size=2_000)
    nodes[0].ask("CONFIG", "SET", "maxmemory", "5mb")
    refusal = drain(nodes[0], "db-2", "--remove", code=1)
    assert "maxmemory" in refusal and "db-2 is back in service" in refusal
    assert http_get(nodes[2])[0] == 200
