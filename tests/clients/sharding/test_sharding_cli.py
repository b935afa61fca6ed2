"""The operator's commands and the status of sharded single-leader clusters."""

import contextlib
import json
import subprocess

import pytest
import redis
from clusters import until
from conftest import REPLY_SECONDS, binary, free_port
from harness.clusters.sharded import node, sharded
from harness.clusters.status_api import api, assert_cli_agrees, eventually, get, healthy, kinds, metric, row
from harness.manual.manual_examples import CLUSTER_PORT_OFFSETS
from ports import free_base_port
from server_threads import suspended

__all__ = ["node", "sharded"]
pytestmark = pytest.mark.trefoil

SLOTS = 16_384


def run(port, *words, code=0):
    """The standard output and error of a command that must exit with `code`."""
    done = subprocess.run([binary(), *map(str, words), "--port", str(port)], capture_output=True, text=True, timeout=90)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def cli_status(port):
    return subprocess.run([binary(), "status", "--port", str(port)], capture_output=True, text=True, timeout=90).stdout


@contextlib.contextmanager
def background(output, *words):
    with output.open("w") as log:
        process = subprocess.Popen([binary(), *map(str, words)], stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(REPLY_SECONDS)


def test_a_local_cluster_is_sharded_and_restarts_without_a_removed_shard(tmp_path):
    base, output = free_base_port(CLUSTER_PORT_OFFSETS), tmp_path / "output"
    launch = ["cluster", "--base-port", base, "--data-dir", tmp_path / "cluster"]
    keys = {f"key:{at}": str(at).encode() for at in range(50)}

    def refusal(*words):
        done = subprocess.run([binary(), *map(str, launch), *words], capture_output=True, text=True, timeout=60)
        assert done.returncode != 0
        return done.stderr

    @contextlib.contextmanager
    def launched(*words):
        with background(output, *launch, *words, "--", "--threads", 1):
            until(lambda: "Ctrl-C stops" in output.read_text(), "a running cluster", 120)
            yield output.read_text()

    assert "not a multiple of --shards 3" in refusal("--nodes", "4", "--shards", "3")
    assert "cannot be used with" in refusal("--shards", "2", "--leaderless")
    with launched("--nodes", 3, "--shards", 3) as greeting:
        assert all(f"node {at}  shard {at}  " in greeting for at in range(3)), greeting
        with redis.RedisCluster("127.0.0.1", base, socket_timeout=REPLY_SECONDS) as client:
            assert len(client.get_primaries()) == 3
            until(lambda: client.mset_nonatomic(keys), "acknowledged writes")
        # The contacted node leaves with its shard.
        removal = run(base, "cluster", "remove-shard", 0)
        assert "Shard 0 was removed" in removal and f"127.0.0.1:{base}\n" in removal, removal
        until(lambda: "not a member" in cli_status(base), "an alert on the removed node")
        assert "was removed from the cluster" in run(base, "cluster", "rebalance", code=1)
    assert "add-shard" in refusal("--shards", "3")
    with launched() as greeting:
        assert "2 of 2 nodes" in greeting and "node 2  shard 2  " in greeting, greeting

        def has_keys():
            with (
                contextlib.suppress(redis.exceptions.RedisClusterException),
                redis.RedisCluster("127.0.0.1", base + 1, socket_timeout=REPLY_SECONDS) as client,
            ):
                return client.mget_nonatomic(list(keys)) == list(keys.values())

        until(has_keys, "all keys")


def test_a_cluster_grows_by_a_shard(sharded, tmp_path):
    cluster = sharded(1, 1, threads=1, acks="async")
    (first,) = cluster.nodes

    def alerts():
        return {alert["kind"]: alert for alert in json.loads(run(first.port, "status", "--json", code=1))["alerts"]}

    assert "not sharded" in run(first.port, "cluster", "rebalance", code=1)
    added = run(first.port, "cluster", "add-shard", "--nodes", 1)
    join = f"trefoil server --join 127.0.0.1:{first.peer_port} --shard 1"
    assert join in added and "shard-routing forward" in added, added
    assert join in alerts()["shard-nodes"]["advice"]
    assert "would wait because shard 1 has 0 of 1" in run(first.port, "cluster", "rebalance", "--dry-run")
    assert "the shards are 0, 1" in run(first.port, "cluster", "remove-shard", 7, code=1)
    assert "such as 500kb" in run(first.port, "cluster", "rebalance", "--throttle", "fast", code=2)

    output = tmp_path / "output"
    with background(output, "cluster", "rebalance", "--throttle", "10mb", "--port", first.port) as watcher:
        until(lambda: "waiting because shard 1" in output.read_text(), "a waiting rebalance")
        assert cluster.status()["throttle"] == 10 << 20 and "waiting" in alerts()["rebalance"]["text"]
        assert "was cancelled" in run(first.port, "cluster", "rebalance", "--cancel")
        assert watcher.wait(REPLY_SECONDS) == 1 and f"{SLOTS // 2} slots left" in output.read_text()

    cluster.join(shard=1)
    cluster.await_nodes()
    until(lambda: alerts().get("rebalance", {}).get("text") == "shard 1 has no slots", "an alert")
    assert "The slots are balanced" in run(first.port, "cluster", "rebalance")
    assert [it["slot-count"] for it in cluster.status(first)["shards"]] == [SLOTS // 2] * 2
    run(first.port, "cluster", "rebalance", "--auto", "yes")
    assert "automatically" in run(first.port, "cluster", "add-shard")
    assert "Shard 2 was removed" in run(first.port, "cluster", "remove-shard", 2)


def address(node):
    return f"127.0.0.1:{node.port}"


def assert_a_late_leader_is_discovered(asked, leader, follower):
    """The leader of shard 1 serves but sends no status report. Only a node that has stopped leaves the list."""

    def listed():
        return {it["address"]: it["error"] for it in api(asked, "nodes?shard=1")}

    healthy(asked, 5)
    with suspended(leader, "status"):
        # The error shows that the report is overdue in the very answer that lists both nodes.
        expected = {address(leader): "timed out", address(follower): None}
        until(lambda: listed() == expected, "a late leader and its follower in the list")
    healthy(asked, 5)
    with follower.frozen():
        until(lambda: list(listed()) == [address(leader)], "a list without the frozen follower")
    healthy(asked, 5)


def test_each_shard_is_a_group_with_its_own_leader(node):
    def start(**options):
        return node(threads=1, acks="async", http=f"127.0.0.1:{free_port()}", max_lag_records=100, **options)

    founder = start(shards=2, shard_size=1)
    seed = f"127.0.0.1:{founder.peer_port}"
    nodes = [founder, *(start(join=seed, shard=shard) for shard in (0, 0))]
    # The three nodes of shard 0 are the voters, so shard 1 can fail alone.
    until(lambda: founder.info("cluster")["cluster_voters"] == 3, "three voters")
    leader = start(join=seed, shard=1)
    eventually(founder, lambda status: [it["slot-count"] for it in status["sharding"]["shards"]] == [SLOTS // 2] * 2)
    follower = start(join=seed, shard=1)
    nodes += [leader, follower]
    # Shard 0's log gets far ahead of shard 1's, which is no lag.
    pipeline = founder.one().pipeline(transaction=False)
    for at in range(300):
        pipeline.set(f"{{b}}{at}", at)
    pipeline.execute()

    healthy(follower, 5)
    status = eventually(follower, lambda status: not status["alerts"] and row(status, founder)["keys"] == 300)
    assert_cli_agrees(follower, status)
    assert [row(status, one)["shard"] for one in nodes] == [0, 0, 0, 1, 1]
    leaders = [("shard-0", row(status, founder)["name"]), ("shard-1", row(status, leader)["name"])]
    assert [(group["name"], group["leader"]) for group in status["groups"]] == leaders
    assert (len(status["links"]), status["failovers"]) == (3, [])
    assert [it["address"] for it in api(follower, "nodes?role=leader&shard=1&healthy=any")] == [address(leader)]
    targets = api(follower, "targets?role=leader&healthy=any")
    assert [it["labels"]["__meta_trefoil_shard"] for it in targets] == ["0", "1"]
    assert_a_late_leader_is_discovered(founder, leader, follower)
    until(lambda: all(get(one, "/readyz")[0] == 200 for one in nodes), "ready nodes")
    names = ["shard_id", "shard_slots", "rebalance_running", "rebalance_slots_left"]
    assert [metric(follower, f"trefoil_{name}") for name in names] == [1, SLOTS // 2, 0, 0]
    assert run(founder.port, "cluster", "members").count(" leader ") == 2
    assert "leader of shard 1" in run(founder.port, "cluster", "remove", leader.port, code=1)

    assert "leads shard 1" in run(founder.port, "failover", "--to", follower.port)
    eventually(founder, lambda status: row(status, follower)["role"] == "leader")
    # The new leader takes a write that the old one never receives.
    leader.kill()
    until(lambda: follower.ask("SET", "{a}", "diverged"), "a write")
    follower.kill()

    def is_only_shard_1_down(status):
        is_down = status["health"] == "down" and "no-leader" in kinds(status)
        return is_down and all(alert["text"].startswith("shard 1: ") for alert in status["alerts"])

    eventually(founder, is_only_shard_1_down)
    until(lambda: get(founder, "/readyz")[0] == 200, "a ready node in shard 0")

    leader.start()

    def leads():
        # The node may be the leader after an earlier attempt.
        with contextlib.suppress(redis.ResponseError):
            leader.ask("FAILOVER", "NOW", "FORCE")
        return leader.ask("SET", "{a}other", "kept")

    until(leads, "a failover")
    follower.start()
    (archive,) = until(follower.diverged, "a diverged archive")
    # The archive must go to the leader of shard 1, whichever node is asked.
    run(founder.port, "diverged", "apply", archive["id"])
    assert leader.ask("GET", "{a}") == b"diverged"
