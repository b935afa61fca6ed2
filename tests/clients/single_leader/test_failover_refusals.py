"""`trefoil failover` explains why no election is possible, instead of letting its request time out."""

import pytest
from clusters import until
from harness.clusters.live_members import trefoil
from harness.clusters.numbered import drain, numbered  # noqa: F401
from harness.clusters.peer_network import members
from harness.clusters.zones import leads, member

pytestmark = pytest.mark.trefoil


def refusal(node, *flags):
    output = trefoil("failover", *flags, "-p", node.port, code=1)
    assert "no election is possible" in output and "UNKNOWN" not in output, output
    return output


def test_without_a_majority_the_missing_voters_are_named(numbered):
    a, b, c = numbered.grow(3)
    b.kill()
    c.kill()
    for flags in ([], ["--plan"], ["--force"]):
        output = refusal(a, *flags)
        assert all(part in output for part in ("1 of 3 voters", "db-1", "db-2", "cluster recover")), output


def test_too_few_reports_need_the_missing_nodes_or_force(numbered):
    nodes = numbered.grow(5)
    nodes[0].ask("CLUSTER", "VOTERS", 5)
    until(lambda: all(row["vote"] == "voter" for row in members(nodes[4])), "five voters")
    until(lambda: all(row["electable"] for row in members(nodes[4])), "five electable nodes")
    # A follower that outlives its leader for a moment reports its log, and four reports are enough.
    nodes[1].kill()
    nodes[0].kill()
    output = refusal(nodes[4])
    assert all(part in output for part in ("only 3 of 5 electable", "db-0", "db-1", "--force")), output
    trefoil("failover", "--force", "-p", nodes[4].port)


def test_each_follower_that_cannot_take_over_is_listed(numbered):
    leader, barred, drained, dead = numbered.grow(4)
    barred.ask("CONFIG", "SET", "replica-priority", 0)
    until(lambda: not member(leader, barred)["may-lead"], "a barred follower")
    drain(leader, "db-2")
    dead.kill()
    parts = ("failover --to db-1", "drain db-2 --cancel", "db-3 is unreachable")
    output = refusal(drained)
    assert all(part in output for part in parts), output
    plan = trefoil("failover", "--plan", "-p", leader.port)
    assert all(part in plan.partition("would be refused")[2] for part in parts), plan
    assert "db-3 is unreachable" in refusal(leader, "--to", "db-3")
    trefoil("failover", "--to", "db-1", "-p", leader.port)
    leads(barred)


def test_a_leader_without_a_running_follower_stays_in_its_epoch(numbered):
    (leader,) = numbered.grow(1)
    for flags in ([], ["--plan"]):
        assert "--join" in trefoil("failover", *flags, "-p", leader.port, code=1)
    numbered.add("replica", member_kind="read-replica")
    assert "the leader has no follower" in refusal(leader)
    (follower,) = numbered.grow(1)
    epoch = leader.info()["epoch"]
    follower.kill()
    assert "db-1 is unreachable" in refusal(leader)
    assert leader.info()["epoch"] == epoch


def test_after_the_leader_has_died_barred_followers_need_an_override(numbered):
    leader, *followers = numbered.grow(3)
    for follower in followers:
        follower.ask("CONFIG", "SET", "replica-priority", 0)
        until(lambda it=follower: not any(member(node, it)["may-lead"] for node in followers), "a barred follower")
    leader.kill()
    assert "failover --to db-2" in refusal(followers[0])
    trefoil("failover", "--to", "db-2", "-p", followers[0].port)


@pytest.mark.parametrize(("mode", "text"), [("leaderless", "cluster drain"), ("multi-leader", "only one node")])
def test_members_without_followers_have_no_election(numbered, mode, text):
    assert text in refusal(numbered.add(mode=mode, region="us"))
