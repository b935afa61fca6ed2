"""Conditional commands in leaderless mode have one winner, whichever nodes their clients use."""

import itertools
import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, node, until
from harness.clusters.home_rules import set_default
from harness.clusters.leaderless import linked_nodes, primary_of, replicas
from harness.workloads.concurrent_writes import race
from redis.backoff import NoBackoff
from redis.retry import Retry
from tools import ROOT

__all__ = ["node", "replicas"]

pytestmark = pytest.mark.trefoil

# `cargo xtask test --tier 2 --only server` makes the default.
CHECKER = os.environ.get("HISTORY_CHECKER", ROOT / "target/checked/debug/trefoil-sim")
CLAIM = "if redis.call('get', KEYS[1]) then return false end return redis.call('set', KEYS[1], 1)"


def increment_watched(pipe):
    value = int(pipe.get("watched") or 0)
    pipe.multi()
    pipe.set("watched", value + 1)


def increment_locked(client):
    with client.lock("lock", timeout=600, sleep=0.01, blocking_timeout=60):
        client.set("locked", int(client.get("locked") or 0) + 1)


@pytest.mark.parametrize("shape", [{"count": 3}, {"count": 4, "n": 3}], ids=["whole", "sharded"])
def test_races_have_one_winner(replicas, shape):
    clients = replicas(**shape).clients()
    contests = {
        "set": (["DEL", "k"], lambda it: it.set("k", 1, nx=True)),
        "hsetnx": (["DEL", "k"], lambda it: it.hsetnx("k", "f", 1)),
        "script": (["DEL", "k"], lambda it: it.eval(CLAIM, 1, "k")),
        "multi": (["DEL", "k"], lambda it: it.pipeline().setnx("k", 1).execute()[0]),
        "getdel": (["SET", "k", 1], lambda it: it.getdel("k")),
        "ifne": (["DEL", "k"], lambda it: it.execute_command("SET", "k", 1, "IFNE", 1)),
        "delex": (["SET", "k", 1], lambda it: it.execute_command("DELEX", "k", "IFEQ", 1)),
        "increx": (["DEL", "n"], lambda it: it.execute_command("INCREX", "n", "UBOUND", 1)[1]),
        "hsetex": (["DEL", "h"], lambda it: it.execute_command("HSETEX", "h", "NX", "FIELDS", 1, "f", 1)),
        "json nx": (["DEL", "j"], lambda it: it.execute_command("JSON.SET", "j", "$", 1, "NX")),
        "arrpop": (["JSON.SET", "j", "$", "[1]"], lambda it: it.execute_command("JSON.ARRPOP", "j", ".")),
        "lpop": (["RPUSH", "k", 1], lambda it: it.lpop("k")),
        "spop": (["SADD", "k", 1], lambda it: it.spop("k")),
        "group": (["XADD", "s", "*", "f", 1], lambda it: it.xreadgroup("g", "c", {"s": ">"})),
    }
    clients[0].xgroup_create("s", "g", mkstream=True)
    for writer in clients * 2:
        for name, (setup, command) in contests.items():
            writer.execute_command(*setup)
            assert sum(map(bool, race(clients, command))) == 1, name
        race(clients, increment_locked)
        race(clients, lambda it: it.transaction(increment_watched, "watched"))
    assert clients[0].mget("locked", "watched") == [str(2 * len(clients) ** 2)] * 2

    for client, other in itertools.pairwise(clients):
        with client.pipeline() as pipe:
            pipe.watch("watched")
            increment_watched(pipe)
            other.set("watched", 0)
            with pytest.raises(redis.WatchError):
                pipe.execute()


def test_the_last_of_several_racing_groups_deletes_an_entry(replicas):
    clients = replicas().clients()
    groups = {client: f"g{at}" for at, client in enumerate(clients)}
    for group in groups.values():
        clients[0].xgroup_create("s", group, mkstream=True)
    for _ in range(10):
        entry = clients[0].xadd("s", {"f": 1})
        race(clients, lambda it: it.xreadgroup(groups[it], "c", {"s": ">"}))
        replies = race(clients, lambda it, entry=entry: it.xackdel("s", groups[it], entry, ref_policy="ACKED"))
        assert sorted(replies) == [[1], [2], [2]]
    assert clients[0].xlen("s") == 0


def test_commands_may_span_shards_while_every_node_stores_everything(replicas):
    world = replicas(n=3)
    contests = {
        "brpop": lambda it: it.brpop(["urgent", "jobs"], 0.01),
        "lmove": lambda it: it.lmove("jobs", "started"),
        "undeclared": lambda it: it.eval("return redis.call('lpop', 'jobs')", 0),
    }

    def check(clients):
        for name, command in [*contests.items()] * 10:
            clients[0].rpush("jobs", 1)
            assert sum(map(bool, race(clients, command))) == 1, name
        clients[0].delete("watched")
        race(clients, lambda it: it.transaction(increment_watched, "watched", "other"))
        assert clients[0].get("watched") == str(len(clients))

    check(world.clients())
    old = primary_of(world.nodes)
    old.kill()
    others = [it for it in world.nodes if it is not old]
    until(lambda: all(it.ask("LPOP", "jobs") is None for it in others), "a new primary")
    check([it.one(decode_responses=True) for it in others])


def test_the_guarantee_needs_majorities(replicas):
    client = replicas().clients()[1]
    assert "have one winner" in str(client.execute_command("REPLICATION", "PROMISE"))
    client.config_set("r", 1)
    assert "can have several winners" in str(client.execute_command("REPLICATION", "PROMISE"))
    with pytest.raises(redis.ResponseError, match="needs majority"):
        client.execute_command("WATCH", "k")


def test_watch_sees_a_key_that_any_replica_creates_and_deletes(replicas):
    clients = replicas().clients()
    for watcher, writer, is_atomic in itertools.product(clients, clients, [False, True]):
        with watcher.pipeline() as pipe:
            pipe.watch("lock")
            writer.pipeline(transaction=is_atomic).set("lock", 1).delete("lock").execute()
            with pytest.raises(redis.WatchError):
                pipe.execute()


def test_blocked_and_watching_clients_follow_a_new_primary(replicas):
    world = replicas()
    assert world.clients()[0].set("lock", 1, nx=True)
    old = primary_of(world.nodes)
    other = next(it for it in world.nodes if it is not old)
    with ThreadPoolExecutor() as pool, old.one().pipeline() as pipe:
        pipe.watch("watched")
        increment_watched(pipe)
        popped = pool.submit(old.one(socket_timeout=60).blpop, "jobs", 50)
        until(lambda: old.one().info("clients")["blocked_clients"], "a blocked client")
        with old.frozen():
            until(lambda: other.one(socket_timeout=1).set("lock", 2, nx=True) is None, "a new primary")
            other.ask("RPUSH", "jobs", "job")
        assert list(popped.result()) == [b"jobs", b"job"]
        with pytest.raises(redis.WatchError):
            pipe.execute()


class Racer:
    """A client of one node that takes a lock, releases it and pops jobs, and records all that."""

    def __init__(self, number, server):
        self.number, self.history, self.wins, self.rounds = number, [], 0, 0
        self.client = server.client(decode_responses=True, socket_timeout=2, retry=Retry(NoBackoff(), 0))

    def call(self, action, name, key, *arguments):
        invoked, reply, end = time.monotonic_ns() // 1000, None, "Unknown"
        try:
            reply = self.client.execute_command(name, key, *arguments)
            value = {"Value": reply} if action == "Pop" else {"Number": int(reply)}
            end = {"Returned": {"at_us": time.monotonic_ns() // 1000, "reply": value}}
        except redis.RedisError as error:
            if "nothing was done" in str(error):
                end = "Refused"
            raise
        finally:
            ids = {"client": self.number, "node": self.number}
            self.history.append({**ids, "key": key, "action": action, "invoked_us": invoked, "end": end})
        return reply

    def run(self, stop):
        while not stop.wait(0.02):
            token = f"{self.number}-{len(self.history)}"
            try:
                # Also frees a lock whose owner never got its reply.
                if owner := self.client.get("lock"):
                    self.call({"DeleteIfEqual": owner}, "DELIFEQ", "lock", owner)
                self.wins += self.call({"SetIfAbsent": token}, "SETNX", "lock", token)
                self.call("Pop", "LPOP", "jobs")
                self.rounds += 1
            except redis.RedisError:
                stop.wait(0.2)


def test_a_node_that_has_lost_only_the_primary_relays_conditional_commands(node, request):
    (first, second, third), links = linked_nodes(node, request, quorum=2)
    follower = node(join=second.options["peer"], region="n1", regions=second.options["regions"])
    caught_up(second, follower)
    assert first.ask("SETNX", "warm", 1) and primary_of([first, second, third]) is first
    links[0, 2].sever()
    links[2, 0].sever()
    until(lambda: third.info("replication")["replicas_reachable"] == 2, "the partition")
    third.ask("CONFIG", "SET", "leader-wait", 30_000)
    # The third node now takes the second for the primary, but the first still grants locks.
    assert third.ask("SETNX", "lock", 1)
    clients = [it.one() for it in (first, third, follower)]
    for at in range(20):
        assert sum(race(clients, lambda client, at=at: client.setnx(f"lock:{at}", 1))) == 1
    with third.one().pipeline() as pipe:
        pipe.watch("lock")
        pipe.multi()
        assert pipe.incr("lock").execute() == [2]
    assert primary_of([first, second, third]) is first


# It logs only after it has been found slow and started again, so it needs no further admission.
SLOW = """
local function spin(seconds) local at = os.clock() while os.clock() < at + seconds do end end
spin(0.3) redis.log(redis.LOG_WARNING, 'slow script') spin(3)
"""


def cut_off_during_script(node, request, n, *command):
    """Isolates the primary while it runs a slow script. Returns all nodes, and a function that heals the cluster."""
    nodes, links = linked_nodes(node, request, quorum=2, n=n)
    assert nodes[0].ask("SETNX", "warm", 1) and primary_of(nodes) is nodes[0]
    client = nodes[0].one()
    client.connection.send_command(*command)
    until(lambda: "slow script" in nodes[0].log_tail(), "the script")
    severed = [link for pair, link in links.items() if 0 in pair]
    for link in severed:
        link.sever()
    until(lambda: nodes[1].ask("SETNX", "warm", 1) is False, "a new primary")

    def heal():
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            client.connection.read_response()
        for link in severed:
            link.mend()
        for it in nodes:
            it.ask("CONFIG", "SET", "r", "all")
            until(lambda it=it: it.ask("GET", "warm"), "all replicas")

    return nodes, heal


def test_a_deposed_primary_does_not_overwrite_a_granted_lock(node, request):
    acquire = SLOW + "return redis.call('SET', KEYS[1], 'a', 'NX', 'EX', 600)"
    nodes, heal = cut_off_during_script(node, request, 3, "EVAL", acquire, 1, "lock")
    assert nodes[1].ask("SET", "lock", "b", "NX")
    heal()
    assert [(it.ask("GET", "lock"), it.ask("TTL", "lock")) for it in nodes] == [(b"b", -1)] * 3


@pytest.mark.parametrize("n", ["all", 3])
def test_once_does_not_run_on_both_a_deposed_primary_and_its_successor(node, request, n):
    once = ["ONCE", "id", "EVAL", SLOW + "return redis.call('INCRBY', KEYS[1], 10)", 1, "balance"]
    nodes, heal = cut_off_during_script(node, request, n, *once)
    # A slow script runs exclusively, so the primary has reserved its id.
    with pytest.raises(redis.ResponseError, match="a former primary may have run"):
        nodes[1].ask(*once)
    heal()
    # The first run is void, so the repeat runs once the revocation of its reservation is causally stable.
    assert until(lambda: nodes[1].ask(*once), "the end of the doubt") == 10
    assert [(it.ask(*once), it.ask("GET", "balance")) for it in nodes] == [(10, b"10")] * 3


def check(history, folder):
    (folder / "history.json").write_text(json.dumps(history))
    return subprocess.run([CHECKER, "--history", folder / "history.json"], capture_output=True, text=True)


def test_the_checker_rejects_two_winners_under_weakened_quorums(node, tmp_path, request):
    nodes, links = linked_nodes(node, request, quorum=1)
    set_default(nodes, "LOCAL")
    for link in links.values():
        link.sever()
    racers = [Racer(at, it) for at, it in enumerate(nodes[:2])]
    for racer in racers:
        assert racer.call({"SetIfAbsent": str(racer.number)}, "SETNX", "lock", racer.number)
    assert check(racers[0].history, tmp_path).returncode == 0
    checked = check(racers[0].history + racers[1].history, tmp_path)
    assert checked.returncode == 1 and "lock" in checked.stdout, checked.stdout + checked.stderr


def test_histories_are_linearizable_under_kills_and_partitions(node, tmp_path, request):
    nodes, links = linked_nodes(node, request, quorum=2)
    jobs = [str(job) for job in range(1_000)]
    nodes[0].ask("RPUSH", "jobs", *jobs)
    racers, stop = [Racer(at, it) for at, it in enumerate(nodes)], threading.Event()

    def await_progress(absent=None):
        goals = {racer: racer.rounds + 10 for racer in racers if racer.number != absent}
        until(lambda: all(racer.rounds >= goal for racer, goal in goals.items()), "progress", 60)

    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(racer.run, stop) for racer in racers]
        try:
            await_progress()
            for fault in ["partition", "kill", "freeze", "partition"]:
                at = nodes.index(primary_of(nodes))
                cut = [link for pair, link in links.items() if at in pair]
                begin, end = {
                    "partition": ([link.sever for link in cut], [link.mend for link in cut]),
                    "kill": ([nodes[at].kill], [nodes[at].start]),
                    "freeze": ([nodes[at].freeze], [nodes[at].thaw]),
                }[fault]
                for steps, absent in [(begin, at), (end, None)]:
                    for step in steps:
                        step()
                    await_progress(absent)
        finally:
            stop.set()
    for run in runs:
        run.result()

    filled = {"client": 0, "node": 0, "key": "jobs", "action": {"Set": " ".join(jobs)}, "invoked_us": 0}
    history = [{**filled, "end": {"Returned": {"at_us": 1, "reply": "Done"}}}]
    history += [operation for racer in racers for operation in racer.history]
    checked = check(history, tmp_path)
    assert checked.stdout == "linearizable\n", checked.stdout + checked.stderr
    assert sum(racer.wins for racer in racers) > 20
