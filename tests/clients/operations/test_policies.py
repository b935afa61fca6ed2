"""Policies apply to every member, survive restarts, and change only on an explicit order."""

import pytest
from clusters import node, pairs, until  # noqa: F401
from harness.clusters.topologies import PresetCluster, cli

pytestmark = pytest.mark.trefoil


@pytest.fixture
def deployment(request, tmp_path):
    made = PresetCluster(tmp_path, request.param)
    yield made
    made.kill()


def assert_policy(nodes, **expected):
    def shown(one):
        info = pairs(one.ask("KEYSPACE", "INFO"))
        return {name: info[name.replace("_", "-")] for name in expected}

    until(lambda: all(shown(one) == expected for one in nodes), f"{expected} on every node")


@pytest.mark.parametrize("deployment", ["cluster"], indirect=True)
def test_a_cluster_keeps_the_policy_that_it_was_created_with(deployment):
    policy = {"acks": "semi-sync:1", "ack_level": "flushed", "fsync": "always"}
    deployment.start(**policy)
    deployment.kill()
    assert_policy(deployment.start(), **policy)
    deployment.kill()
    for name, weaker in (("acks", "async"), ("fsync", "no")):
        error = deployment.refusal(1, {name: weaker})
        assert policy[name] in error and f"trefoil keyspace alter default {name}={weaker}" in error


@pytest.mark.parametrize("deployment", ["alone", "cluster"], indirect=True)
def test_an_altered_policy_outlives_the_flags_that_it_replaced(deployment):
    flags = {"acks": "async", "fsync": "no"}
    policy = {"fsync": "always", "ack_level": "applied", "on_lost_acks": "degrade"}
    policy |= {"acks": "semi-sync:1"} if deployment.topology == "cluster" else {"failover": "manual", "max_loss": "9"}
    deployment.start(**flags)[-1].alter(**policy)
    assert_policy(deployment.nodes, **policy)
    for again in (flags, {}):
        deployment.kill()
        assert_policy(deployment.start(**again), **policy)
    assert "fsync: always -> everysec" in cli(deployment.nodes[-1], "keyspace", "alter", "default", "fsync=everysec")


@pytest.mark.parametrize("deployment", ["regions", "leaderless", "partitioned"], indirect=True)
def test_an_altered_policy_reaches_a_member_that_was_down(deployment):
    first, *_, last = deployment.start()
    last.kill()
    policy = {"fsync": "always"} | ({} if deployment.topology == "regions" else {"r": "2", "w": "2", "sloppy": "yes"})
    first.alter(**policy)
    last.start()
    assert_policy(deployment.nodes, **policy)
    deployment.kill()
    assert_policy(deployment.start(), **policy)


@pytest.mark.parametrize("deployment", ["leaderless"], indirect=True)
def test_quorums_can_be_lowered_without_a_quorum(deployment):
    survivor, *others = deployment.start()
    for other in others:
        other.kill()
    survivor.alter(r=1, w=1)
    assert survivor.ask("SET", "k", "v")


@pytest.mark.parametrize("deployment", ["cluster", "leaderless"], indirect=True)
def test_a_member_inherits_the_flags_that_it_omits(deployment):
    nodes = deployment.start(lambda at: deployment.flags(at) | ({} if at else {"fsync": "always"}))
    assert_policy(nodes, fsync="always")


def test_a_changed_flag_is_an_order_to_a_lone_node_and_config_set_is_temporary(node):
    alone = node(fsync="no")
    for options in ({"fsync": "always"}, {}):
        alone.kill()
        alone.options = options
        alone.start()
        assert_policy([alone], fsync="always")
        alone.ask("CONFIG", "SET", "appendfsync", "no")


@pytest.mark.parametrize("deployment", ["regions"], indirect=True)
def test_a_member_starts_with_its_rewritten_configuration(deployment, tmp_path):
    config = tmp_path / "trefoil.conf"
    config.touch()
    member = deployment.start(config=config)[0]
    member.ask("CONFIG", "SET", "appendfsync", "always")
    member.ask("CONFIG", "REWRITE")
    member.kill()
    member.start()
    assert_policy([member], fsync="always")


@pytest.mark.parametrize("deployment", ["alone", "regions"], indirect=True)
@pytest.mark.parametrize("flags", [{}, {"fsync": "everysec"}])
def test_a_policy_altered_after_config_rewrite_outlives_the_file(deployment, tmp_path, flags):
    config = tmp_path / "trefoil.conf"
    config.touch()
    first = deployment.start(config=config, **flags)[0]
    first.alter(fsync="no", ack_level="applied")
    first.ask("CONFIG", "REWRITE")
    first.alter(fsync="always", ack_level="flushed")
    for _ in range(2):
        first.kill()
        first.start()
        assert_policy([first], fsync="always", ack_level="flushed")


def test_a_flag_that_was_omitted_at_the_last_start_is_new(node):
    alone = node(fsync="always")
    alone.alter(fsync="no")
    for options, fsync in (({}, "no"), ({"fsync": "always"}, "always")):
        alone.kill()
        alone.options = options
        alone.start()
        assert_policy([alone], fsync=fsync)
