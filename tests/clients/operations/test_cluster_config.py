"""`trefoil config` on all nodes of a cluster, and the alert about parameters that differ."""

import json
import subprocess

import pytest
from clusters import until
from conftest import binary, free_port
from harness.clusters.status_api import api, eventually, healthy, row, world  # noqa: F401

pytestmark = pytest.mark.trefoil


def config(node, *words, code=0, stdin=""):
    command = [binary(), "config", words[0], "-p", str(node.port), *map(str, words[1:])]
    ran = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


def values(nodes, name):
    return [node.one(decode_responses=True).config_get(name)[name] for node in nodes]


def differences(status):
    return [alert for alert in status["alerts"] if alert["kind"] == "parameters"]


def join(world, via, **options):
    return world.add(join=via.options.get("peer", f"127.0.0.1:{via.peer_port}"), **options)


def start(world, topology):
    if topology == "leaderless":
        world.start("leaderless")
    elif topology == "regions":
        world.start("region-follower")
        join(world, world.nodes[1], member_kind="witness")
    elif topology == "replicaof":
        world.add(replicaof=f"127.0.0.1 {world.add().port}")
    else:
        first = world.add(**({"shards": 2, "shard_size": 2} if topology == "sharded" else {}))
        for _ in range(3 if topology == "sharded" else 1):
            join(world, first)
        join(world, first, member_kind="witness")
        join(world, first, member_kind="read-replica")
    healthy(world.origin, len(world.nodes))
    return world.nodes


@pytest.mark.parametrize("topology", ["single-leader", "sharded", "regions", "leaderless", "replicaof"])
def test_a_parameter_is_set_and_shown_on_every_node(world, topology):
    nodes = start(world, topology)
    for number, asked in enumerate([nodes[0], nodes[-1]], start=1):
        output = config(asked, "set", "slowlog-max-len", number, "slowlog-log-slower-than", -1)
        assert output.count(": changed\n") == len(nodes), output
        assert values(nodes, "slowlog-max-len") == [str(number)] * len(nodes)
    rows = json.loads(config(nodes[0], "get", "slowlog-*", "--json"))
    assert sorted(it["address"] for it in rows) == sorted(f"127.0.0.1:{node.port}" for node in nodes)
    assert all(it["parameters"] == {"slowlog-max-len": "2", "slowlog-log-slower-than": "-1"} for it in rows)
    assert config(nodes[0], "get", "port", "timeout").endswith("The nodes differ in port.\n")
    assert differences(api(nodes[0])) == []


def test_bad_requests_change_nothing(world):
    nodes = start(world, "replicaof")
    for words, error in [
        (["port", 1], "port is only read at start-up"),
        (["appendfsync", "always"], "trefoil keyspace alter default fsync=always"),
        (["failover", "manual"], "trefoil keyspace alter default failover=manual"),
        (["maxmemory", "lots"], "invalid maxmemory: argument must be a memory value"),
        (["colour", "red"], "there is no parameter colour"),
        (["maxmemory"], "expected one value after each name"),
        (["requirepass", "two", "hunter2", "words"], "a word after the value of requirepass"),
        (["requirepass", "-"], "standard input has no value"),
        (["peer-secret", "hunter2"], "needs a restart of all nodes"),
        (["--rewrite"], "has no configuration file"),
    ]:
        output = config(nodes[0], "set", "timeout", 77, *words, code=1)
        assert error in output and "nothing was changed" in output and "hunter2" not in output, output
    assert values(nodes, "timeout") == ["0", "0"]
    assert "no parameter matches colour" in config(nodes[0], "get", "colour", code=1)


def test_a_node_that_is_down_is_named(world):
    world.start("follower")
    other, asked, dead = world.nodes
    healthy(asked, 3)
    dead.kill()
    output = config(asked, "set", "timeout", 77, code=1)
    assert "nothing was changed" in output and f"127.0.0.1:{dead.port}): connection refused" in output
    assert values([other, asked], "timeout") == ["0", "0"]
    assert f"127.0.0.1:{dead.port}" in config(asked, "get", "timeout", code=1)
    output = config(asked, "set", "timeout", 77, "--skip-unreachable", code=1)
    assert "incomplete on 1 of 3 nodes" in output and f"{dead.port}): not changed" in output
    assert values([other, asked], "timeout") == ["77", "77"]


def test_a_user_who_cannot_list_the_nodes_changes_none(world):
    nodes = start(world, "single-leader")
    nodes[0].ask("ACL", "SETUSER", "tuner", "on", ">secret", "+config", "+info", "+ping")
    login = ["--user", "tuner", "--password", "secret"]
    for words in (["set", *login, "timeout", 77], ["get", *login, "timeout"]):
        assert "refuses REPLICATION STATUS" in config(nodes[0], *words, code=1)
    assert values(nodes, "timeout") == ["0"] * len(nodes)


def test_a_node_that_has_not_been_admitted_does_not_stand_for_the_cluster(world):
    waiting = world.add(join=f"127.0.0.1:{free_port()}")
    for words in (["set", "timeout", 77], ["get", "timeout"]):
        assert "cannot list all nodes through" in config(waiting, *words, code=1)
    until(lambda: waiting.says("check that this is its peer port"), "advice about --join")
    assert values([waiting], "timeout") == ["0"]


def test_a_refusal_or_a_failed_save_on_one_node_is_reported(world, tmp_path):
    files = [tmp_path / f"{name}.conf" for name in "ab"]
    for file in files:
        file.write_text("timeout 0\n")
    leader = world.add(config=files[0])
    follower = world.add(config=files[1], replicaof=f"127.0.0.1 {leader.port}")
    healthy(leader, 2)
    assert config(leader, "set", "--rewrite", "timeout", 77).count("changed and saved") == 2
    assert all("timeout 77" in file.read_text() for file in files)

    (tmp_path / "b.conf.part").mkdir()
    output = config(leader, "set", "--rewrite", "timeout", 88, code=1)
    assert f"{follower.port}): changed, but not saved" in output and "timeout 88" in files[0].read_text()

    # More clients than file descriptors: only the node with the low limit refuses.
    follower.kill()
    follower.prefix = ("sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh")
    follower.start()
    healthy(leader, 2)
    output = config(follower, "set", "maxclients", 1000, code=1)
    assert f"{leader.port}): changed" in output and f"{follower.port}): not changed" in output, output


def test_the_password_changes_on_all_nodes_and_is_never_shown(world, tmp_path):
    world.options.update(requirepass="first-password", peer_secret="the-peer-secret")
    for name in "abc":
        (tmp_path / name).touch()
    first = world.add(config=tmp_path / "a")
    nodes = [first, *(join(world, first, config=tmp_path / name) for name in "bc")]
    healthy(first, 3, login=":first-password")
    # As after an interrupted run.
    nodes[1].ask("CONFIG", "SET", "requirepass", "second-password")
    login = ["--password", "first-password"]
    output = config(first, "set", *login, "--rewrite", "requirepass", "-", stdin="second-password\n")
    assert output.count("changed and saved") == 3
    assert all(node.one(password="second-password").set("k", "v") for node in nodes)

    login = ["--password", "second-password"]
    output += config(first, "get", *login, "*") + config(first, "get", *login, "*", "--json")
    assert "(hidden)" in output
    output += str(first.one(password="second-password").execute_command("REPLICATION", "STATUS"))
    assert not any(secret in output for secret in ("first-password", "second-password", "the-peer-secret"))


def test_a_difference_is_a_note_unless_the_kind_of_node_explains_it(world):
    leader, follower, witness, read_replica = start(world, "single-leader")
    for node in (witness, read_replica):
        node.ask("CONFIG", "SET", "maxmemory", "1gb", "default-consistency", "eventual")
    witness.ask("CONFIG", "SET", "once-ttl", 5)
    follower.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "timeout", 99)
    status = eventually(leader, differences)
    (alert,) = differences(status)
    assert status["health"] == "healthy"
    assert alert["text"].startswith("maxmemory-policy differs between nodes: ")
    assert f"allkeys-lru on {row(status, follower)['display-name']}" in alert["text"]
    ran = subprocess.run([binary(), *alert["command"].split()[1:]], capture_output=True, text=True, check=True)
    assert "The nodes differ in maxmemory-policy" in ran.stdout

    config(leader, "set", "maxmemory-policy", "volatile-ttl")
    eventually(leader, lambda status: not differences(status))
    read_replica.ask("CONFIG", "SET", "once-ttl", 5)
    eventually(leader, lambda status: [it["text"].split()[0] for it in differences(status)] == ["once-ttl"])


def test_regions_may_have_their_own_limits(world):
    world.start("region-follower")
    leader, other, follower = world.nodes
    other.ask("CONFIG", "SET", "maxmemory", "1gb", "default-bound", 5)
    follower.ask("CONFIG", "SET", "maxmemory", "2gb")
    status = eventually(leader, lambda status: any("2147483648" in it["text"] for it in differences(status)))
    (alert,) = differences(status)
    assert (
        alert["text"].startswith("maxmemory differs between nodes in region n0") and "1073741824" not in alert["text"]
    )


def test_a_weaker_write_quorum_on_one_node_degrades_the_cluster(world):
    nodes = start(world, "leaderless")
    nodes[1].ask("CONFIG", "SET", "r", 1)
    assert eventually(nodes[0], differences)["health"] == "healthy"
    nodes[1].ask("CONFIG", "SET", "w", 1)
    alert = differences(eventually(nodes[0], lambda status: status["health"] == "degraded"))[0]
    assert alert["text"] == "w differs between nodes: 2 on n0, n2; 1 on n1" and "keyspace alter" in alert["advice"]
    nodes[0].alter(r=2, w=2)
    until(lambda: values(nodes, "w") == ["2"] * 3, "the policy on all nodes")
    assert eventually(nodes[0], lambda status: not differences(status))["health"] == "healthy"
