"""Restore points across failovers, compared with a model."""

import contextlib
import json
import random
import threading
import time

import clusters
import pytest
import redis
from clusters import (
    cluster,  # noqa: F401
    node,  # noqa: F401
    until,
)
from harness.clusters.topologies import PresetCluster, cli
from harness.features.backups import archived, archiving, backup, listing, refusal, restored, search
from redis.backoff import NoBackoff
from redis.retry import Retry

pytestmark = pytest.mark.trefoil

# The script numbers its own steps, so the state is known even if a failover loses a reply.
STEP = """
local step = redis.call('INCR', 'step')
redis.call('APPEND', 'text:' .. step * 7 % 23, step .. ',')
redis.call('RPUSH', 'list:' .. step % 5, step)
redis.call('HINCRBY', 'hash', step % 11, step)
if step % 3 == 0 then redis.call('DEL', 'text:' .. step % 23) end
return step
"""


def model(steps):
    state = {"step": str(steps), "hash": {}}
    for step in range(1, steps + 1):
        text, field = f"text:{step * 7 % 23}", str(step % 11)
        state[text] = state.get(text, "") + f"{step},"
        state.setdefault(f"list:{step % 5}", []).append(str(step))
        state["hash"][field] = str(int(state["hash"].get(field, 0)) + step)
        if step % 3 == 0:
            state.pop(f"text:{step % 23}", None)
    return state


def state_of(server):
    client = server.one(decode_responses=True)
    read = {"string": client.get, "list": lambda key: client.lrange(key, 0, -1), "hash": client.hgetall}
    return {key: read[client.type(key)](key) for key in client.keys("*")}


class ScriptLoad(threading.Thread):
    def __init__(self, nodes):
        super().__init__(daemon=True)
        self.nodes, self.acknowledged, self.stopping = nodes, 0, threading.Event()

    def run(self):
        while not self.stopping.wait(0.01):
            with contextlib.suppress(redis.RedisError):
                client = random.choice(self.nodes).one(socket_timeout=10, retry=Retry(NoBackoff(), 0))
                while not self.stopping.is_set():
                    self.acknowledged = client.eval(STEP, 0)
                    time.sleep(0.003)

    def advance(self):
        goal = self.acknowledged + 100
        until(lambda: self.acknowledged >= goal, "more writes", seconds=60)


def test_random_points_under_load_and_two_failovers_equal_the_model(tmp_path):
    store, deployment = tmp_path / "backups", PresetCluster(tmp_path, "cluster")
    with contextlib.ExitStack() as stack:
        stack.callback(deployment.kill)
        nodes = deployment.start(**archiving(store), acks="semi-sync:1", failover_per_minute_max=0)
        until(lambda: nodes[0].ask("DEL", "ready") == 0, "an empty cluster")
        archived(*nodes)
        load = ScriptLoad(nodes)
        stack.callback(load.stopping.set)
        load.start()
        for _ in range(2):
            load.advance()
            leader = until(lambda: [member for member in nodes if member.info()["role"] == "master"])[0]
            until(
                lambda leader=leader: len(json.loads(cli(leader, "status", "--json"))["keyspaces"][0]["electable"]) == 3
            )
            backup("create", "-p", leader.port, "--to", store)
            load.advance()
            leader.kill()
            load.advance()
            leader.restart()
        load.stopping.set()
        load.join()
        archived(*until(lambda: [member for member in nodes if member.info()["role"] == "master"], "a leader"))

    backup("verify", "--from", store)
    assert len(listing(store)["ranges"]) == 1, "the archive has no gap"
    rows = search(store, "--key", "step", "--limit", 1_000_000)
    assert [row["command"] for row in rows] == [f'[0] SET "step" "{at + 1}"' for at in range(len(rows))]
    assert len(rows) >= load.acknowledged
    epochs = [row["position"].split(":")[0] for row in rows]
    boundaries = [at for at in range(1, len(rows)) if epochs[at] != epochs[at - 1]]
    assert len(boundaries) >= 2
    for turn, at in enumerate(random.Random(1).sample(range(1, len(rows)), 20) + boundaries):
        option, value, steps = [
            ("--position", rows[at]["position"], at + 1),
            ("--before", rows[at]["position"], at),
            ("--time", rows[at]["time"], sum(row["time"] <= rows[at]["time"] for row in rows)),
        ][turn % 3]
        with restored(tmp_path, store, option, value) as copy:
            assert state_of(copy) == model(steps), f"{option} {value}"


@pytest.mark.parametrize("topology", ["cluster", "leaderless"])
def test_a_backup_that_may_lack_acknowledged_writes_needs_a_flag(tmp_path, topology):
    store, deployment = tmp_path / "backups", PresetCluster(tmp_path, topology, static=True)
    with contextlib.ExitStack() as stack:
        stack.callback(deployment.kill)
        *others, survivor = deployment.start()
        assert survivor.ask("SET", "key", "value")
        assert survivor.ask("GET", "key") == b"value"
        for other in others:
            other.kill()
        create = ["create", "-p", survivor.port, "--to", store]
        assert "--allow-stale" in refusal(*create)
        assert not store.exists()
        assert "may lack acknowledged writes" in backup(*create, "--allow-stale")
    with restored(tmp_path, store) as copy:
        assert copy.ask("GET", "key") == b"value"


def test_writes_lost_in_an_asynchronous_failover_stay_on_their_own_branch(tmp_path, cluster):
    store = tmp_path / "backups"
    leader, follower = cluster(2, acks="async", **archiving(store))
    archived(leader)
    leader.ask("APPEND", "key", "shared")
    clusters.caught_up(leader, follower)
    follower.terminate()
    for _ in range(5):
        leader.ask("APPEND", "key", "-lost")
    backup("create", "-p", leader.port, "--to", store)
    archived(leader)
    lost = search(store, "--key", "key")[-1]["position"]
    leader.kill()
    follower.restart()
    follower.lead()
    until(lambda: follower.ask("APPEND", "key", "-new"))
    assert until(lambda: follower.info("persistence")["backup_state"] == "ok")
    archived(follower)
    backup("verify", "--from", store)
    for point, value in [([], b"shared-new"), (["--position", lost], b"shared" + b"-lost" * 5)]:
        with restored(tmp_path, store, *point) as copy:
            assert copy.ask("GET", "key") == value
