"""`trefoil migrate` moves a running cluster into another mode."""

import collections
import concurrent.futures
import json
import os
import signal
import socket
import subprocess
import sys
import threading

import pytest
import redis
import rq
from clusters import node, pairs, until  # noqa: F401
from deployments import http_get
from harness.clusters.proxies import Proxy
from harness.clusters.sharded import start_sharded
from harness.features.migrations import LASTING, PATIENT, Tool, cleanup, cluster, command, migrate  # noqa: F401
from harness.workloads.every_value import check_values_work, connect, read_everything, write_every_value

pytestmark = pytest.mark.trefoil

PHASES = ["comparing all keys", "pausing writes", "fencing the source", "verifying the last", "opening the target"]
VICTIMS = ["source", "target", "tool"]
LIBRARY = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)"


def state(one):
    return pairs(one.ask("MIGRATION", "STATUS"))


def refusal(one, *words):
    with pytest.raises(redis.ResponseError) as caught:
        one.ask(*words)
    return str(caught.value)


def restart_leader(nodes):
    leader = until(lambda: next((one for one in nodes if state(one)["role"] == "leader"), None), "a leader")
    leader.kill()
    leader.start()


class EveryTypeLoad:
    """Adds numbers to one key of each type, and enqueues jobs. It remembers what was acknowledged."""

    WRITES = (
        "RPUSH list #",
        "SADD set #",
        "HSET hash # 1",
        "ZADD zset # #",
        "XADD stream * n #",
        "APPEND string #,",
        "JSON.ARRAPPEND json $ #",
        "DOC.APPEND document #,",
    )

    def __init__(self, proxy):
        self.client, self.queue = connect(proxy, db=1), rq.Queue(connection=proxy.client(db=2))
        self.acknowledged, self.jobs, self.errors = collections.defaultdict(set), [], []
        self.client("JSON.SET", "json", "$", "[]")
        self.stop = threading.Event()
        self.future = concurrent.futures.ThreadPoolExecutor(1).submit(self.run)

    def run(self):
        number = 0
        while not self.stop.wait(0.05):
            number += 1
            writes = [line.replace("#", str(number)).split() for line in self.WRITES]
            try:
                for words, reply in zip(writes, self.client.attempt(writes), strict=True):
                    if isinstance(reply, Exception):
                        self.errors.append(reply)
                    else:
                        self.acknowledged[words[1]].add(number)
                if number % 5 == 0:
                    self.jobs.append(self.queue.enqueue("operator.neg", number, result_ttl=3_600))
            except redis.RedisError as error:
                self.errors.append(error)

    def await_progress(self):
        goal = len(self.jobs) + 2
        until(lambda: len(self.jobs) >= goal or self.future.done(), "further writes")

    def assert_kept(self, client):
        found = {
            "list": client("LRANGE", "list", 0, -1),
            "set": client("SMEMBERS", "set"),
            "hash": client("HKEYS", "hash"),
            "zset": client("ZRANGE", "zset", 0, -1),
            "stream": [fields[1] for _, fields in client("XRANGE", "stream", "-", "+")],
            "string": client("GET", "string").split(b",")[:-1],
            "json": json.loads(client("JSON.GET", "json")),
            "document": client("DOC.GET", "document").split(b",")[:-1],
        }
        for key, numbers in found.items():
            assert len(set(numbers)) == len(numbers), key
            assert self.acknowledged[key] and not self.acknowledged[key] - set(map(int, numbers)), key


def cut_over_through_faults(cleanup, old, new, first_victim):
    words = command(old, new, "--cutover", *PATIENT)
    tool = Tool(cleanup, words)
    for at, phase in enumerate(PHASES):
        tool.stop_in(phase)
        victim = VICTIMS[(first_victim + at) % len(VICTIMS)]
        if victim == "tool":
            tool.kill()
        else:
            restart_leader(old if victim == "source" else new)
        if any(state(one)["opened"] for one in new):
            assert all("fence-id" in state(one) for one in old)
        if victim == "tool":
            tool = Tool(cleanup, words)
    return tool.finish()


@pytest.mark.parametrize("faults", [None, 0, 1, 2])
def test_three_nodes_become_regions_then_leaderless_then_single_leader_under_load(cluster, cleanup, tmp_path, faults):
    old = cluster("follower")
    waits = {"leader_wait": 60_000, "forward_timeout": 120_000}
    proxy = Proxy(tmp_path, {"cluster": f"127.0.0.1:{old[0].port}", "peer_secret": "shared", **waits})
    cleanup.callback(proxy.kill)
    write_every_value(connect(old[0]))
    assert old[0].ask("FUNCTION", "LOAD", LIBRARY) and old[0].ask("ACL SETUSER shop on >pw +fcall")
    expected, load = read_everything(connect(old[0])), EveryTypeLoad(proxy)
    cleanup.callback(load.stop.set)
    work = [sys.executable, "-m", "rq.cli", "worker", "-q", "-w", "rq.SimpleWorker"]
    worker = cleanup.enter_context(subprocess.Popen([*work, "-u", f"redis://127.0.0.1:{proxy.port}/2"]))
    cleanup.callback(worker.kill)

    for hop, mode in enumerate(["regions", "leaderless", "follower"]):
        new = cluster(mode)
        follower = Tool(cleanup, command(old, new))
        follower.stop_in("following: ")
        load.await_progress()
        follower.process.send_signal(signal.SIGCONT)
        if faults is None:
            output = migrate(old, new, "--cutover", *PATIENT)
        else:
            output = cut_over_through_faults(cleanup, old, new, faults + hop)
        assert "The cutover is complete" in output and "has taken over" in follower.finish()
        load.await_progress()
        for one in old:
            assert f"127.0.0.1:{new[0].port}" in refusal(one, "SET", "k", "v") or faults is not None
            assert refusal(one, "GET", "k").startswith("MIGRATED ")
        for one in old:
            one.kill()
        assert until(lambda new=new: read_everything(connect(new[-1])), "reads") == expected
        old = new

    load.stop.set()
    load.future.result()
    load.assert_kept(connect(old[0], db=1))
    check_values_work(connect(old[0]))
    assert old[0].one(username="shop", password="pw").fcall("answer", 0) == 42
    if faults is None:
        assert load.errors == []
        until(lambda: all(job.return_value() == -job.args[0] for job in load.jobs), "all jobs")
    # RQ leaves a job unfinished if a killed node took the reply to its pop along.
    assert all(job.get_status() and len(job.results()) <= 1 for job in load.jobs)


def test_shards_become_partial_copies_and_shards_again(node, cluster, cleanup):  # noqa: F811
    old = start_sharded(node, 2, 1, **LASTING).running()
    write_every_value(connect(old[0]))
    for start in (lambda: cluster("sharded"), lambda: start_sharded(node, 2, 1, **LASTING).running()):
        new, client = start(), connect(old[-1])
        tool = Tool(cleanup, command(old, new, "--cutover", *PATIENT))
        tool.stop_in("compared all keys")
        client.run([["INCR", f"late:{at}"] for at in range(100)])
        expected = read_everything(client)
        tool.finish()
        assert read_everything(connect(new[-1])) == expected
        assert all(refusal(one, "GET", "late:1").startswith("MIGRATED ") for one in old)
        old = new


def test_the_check_names_what_will_change_and_refuses_a_wrong_target(cluster):
    old, new, small = cluster("alone"), cluster("regions"), cluster("alone", databases=2)
    connect(old[0]).on_key("jobs", "RPUSH @ a b; LPOP @; SWAPDB 3 4")
    until(lambda: old[0].ask("CHANGES", "SLOT", "CREATE", "search"), "a slot")
    output = migrate(old, new, "--check")
    for text in ("multi-leader", "Session tokens", "feed slot search", "SWAPDB: refused", "LPOP: they run in"):
        assert text in output
    old[0].ask("ACL SETUSER limited on >pw ~jobs +@all")
    assert "NOPERM" in migrate(old, new, "--check", "--user", "limited", "--password", "pw", code=1)
    assert "RPUSH" not in output and new[0].ask("SET", "own", 1)
    assert "new, empty cluster" in migrate(old, new, "--cutover", code=1)
    assert "same cluster" in migrate(new[:1], new[1:], code=1)
    assert "--databases 16" in migrate(old, small, code=1)
    assert "is running" in migrate(old, new, "--cutover", "--force", code=1)
    assert new[0].ask("GET", "own") == b"1" and old[0].ask("LPOP", "jobs") == b"b"


def test_a_cache_with_an_idle_timeout_moves_into_regions_for_good(cluster, cleanup):
    settings = {"maxmemory": "50mb", "maxmemory-policy": "allkeys-lru", "notify-keyspace-events": "xE"}
    old, new = cluster("alone", timeout=1, **settings), cluster("regions", timeout=1, maxmemory="1mb")
    connect(old[0]).run([["SET", at, os.urandom(10_000)] for at in range(300)])
    output = migrate(old, new, "--check")
    assert output.count("too little memory") == len(new) and "to 'allkeys-lru'" in output and "to 'xE'" in output
    assert "raise its maxmemory" in migrate(old, new, "--cutover", code=1)
    for one in new:
        one.ask("CONFIG", "SET", *(word for pair in settings.items() for word in pair))
    assert "Fix these" not in migrate(old, new, "--check")

    # The tool is held up by its output, until the servers have closed younger connections than its own.
    tool = Tool(cleanup, command(old, new, "--cutover", *PATIENT))
    tool.stop_in("The source is")
    tool.process.send_signal(signal.SIGCONT)
    for idle in [cleanup.enter_context(socket.create_connection(("127.0.0.1", one.port), 60)) for one in old + new]:
        assert idle.recv(1) == b""
    assert "trying again" not in tool.finish()

    new[0].kill()
    assert f"running at 127.0.0.1:{new[1].port}" in migrate(old, new[:1], "--abort", "--force", code=1)
    assert refusal(old[0], "SET", "k", "v").startswith("MIGRATED ")
    new[1].kill()
    migrate(old, new[:1], "--abort", "--force")
    assert old[0].ask("SET", "k", "v")


def test_an_interrupted_cutover_can_be_given_up_or_finished(cluster, cleanup):
    old, new, other = (cluster("alone") for _ in range(3))
    source, target = old[0], new[0]
    connect(source).run([["SET", "flushed", 1], "ACL SETUSER gone on nopass".split()])
    subscriber, blocked, consumer = (connect(source) for _ in range(3))
    consumer.send_command("CHANGES", "READ", "$", "BLOCK", 0)
    blocked.send_command("BLPOP", "jobs", 0)
    subscriber("SUBSCRIBE", "news")

    tool = Tool(cleanup, command(old, new, "--cutover", *PATIENT))
    tool.stop_in("verifying the last")
    tool.kill()
    stale = state(target)["import-token"]
    source.ask("MIGRATION", "HOLD", 0)
    moved = f"MIGRATED 127.0.0.1:{target.port} "
    assert str(blocked.reply()).startswith(moved) and moved in str(consumer.reply())
    cursor, events, _ = consumer("CHANGES", "READ", 0)
    assert len(events) == 1 and moved in refusal(source, "CHANGES", "READ", cursor, "BLOCK", 0)
    with pytest.raises(redis.ConnectionError):
        subscriber.reply()
    writes = ["SET k v", "EVAL return 0", "ONCE id INCR n", "FLUSHALL", "FUNCTION FLUSH", "BLPOP jobs 0"]
    assert all("migration is filling" in refusal(target, *line.split()) for line in writes)
    assert all(moved in refusal(source, *line.split()) for line in [*writes, "PUBLISH a b", "ACL SETUSER x", "GET k"])
    assert moved in str(connect(source).attempt([["MULTI"], ["SET", "k", 1], ["EXEC"]])[2])
    assert http_get(source)[0] == 503
    assert "has not finished" in migrate(old, new, code=1)
    assert "fenced for a migration" in migrate(old, other, "--abort", code=1)
    assert "copy of another cluster" in migrate(other, new, code=1)

    migrate(old, new, "--abort")
    assert "not importing with that token" in refusal(target, "MIGRATION", "OPEN", stale)
    assert source.ask("CHANGES", "SLOT", "LIST") == [] and "filling" in refusal(target, "SET", "k", "v")
    tool = Tool(cleanup, command(old, new, "--cutover", *PATIENT))
    tool.stop_in("compared all keys")
    connect(source).on_key("kept", "FLUSHALL; SET @ 1; SWAPDB 0 5; ACL DELUSER gone")
    tool.finish()
    assert [target.one(db=db).keys() for db in (0, 5)] == [[], [b"kept"]]
    assert target.one().acl_users() == ["default"]

    assert target.ask("SET", "newer", 1)
    assert "token" in refusal(target, "MIGRATION.RESTORE", "newer", state(target)["import-token"], "")
    assert moved in refusal(source, "MIGRATION", "FENCE", state(target)["import-id"], stale, "late:1", "late:2")
    assert "is complete" in migrate(old, new, "--cutover")
    # A backup from before the cutover restores a closed target of the same migration.
    other[0].ask("MIGRATION", "CLAIM", state(target)["import-id"], stale, state(target)["import-sources"], "")
    assert f"cut over to the cluster at 127.0.0.1:{target.port}" in migrate(old, other, "--abort", code=1)
    assert "target is open" in migrate(old, new, "--abort", code=1)
    restart_leader(old)
    assert target.ask("GET", "newer") == b"1" and moved in refusal(source, "GET", "k")
    target.kill()
    migrate(old, new, "--abort", "--force")
    assert source.ask("SET", "k", "v")


def test_a_key_that_cannot_be_copied_or_a_missing_node_stops_the_cutover(cluster, cleanup):
    old, new = cluster("regions"), cluster("alone", proto_max_bulk_len="1mb")
    old[0].ask("MSET", "large", "not yet", "trefoil:changes:own", 1)
    tool = Tool(cleanup, command(old, new))
    tool.stop_in("following: ")
    tool.kill()
    old[0].ask("SET", "large", os.urandom(2 << 20))
    output = migrate(old, new, "--cutover", *PATIENT, code=1)
    assert "large" in output and "proto-max-bulk-len" in output
    assert "given up" in migrate(old, new, "--cutover", "--skip-key", "large", "--max-pause", "1", code=1)
    old[1].kill()
    assert "all nodes are needed" in migrate(old, new, "--cutover", "--skip-key", "large", "--timeout", "0", code=1)
    assert old[0].ask("SET", "unfenced", 1) and "filling" in refusal(new[0], "SET", "k", "v")
    assert f"127.0.0.1:{old[1].port}" in state(new[0])["import-sources"]
    assert "is running" in migrate(old[1:], new, "--cutover", "--force", code=1)
    old[0].kill()
    assert "may lack data" in migrate(old, new, "--cutover", "--force")
    assert new[0].ask("INCR", "trefoil:changes:own") == 2 and not new[0].ask("EXISTS", "large")


def test_the_tool_changes_its_login_when_the_users_arrive(cluster, tmp_path):
    old, new = cluster("alone"), cluster("alone", requirepass="temporary")
    connect(old[0]).on_key("k", "SET @ v; ACL SETUSER root on >pw ~* &* +@all; ACL SETUSER default off -@all")
    (tmp_path / "password").write_text("temporary\n")
    words = ["--cutover", "--user", "root", "--password", "pw", *PATIENT]
    assert "WRONGPASS" in migrate(old, new, *words, code=1)
    migrate(old, new, *words, "--to-password-file", tmp_path / "password")
    assert new[0].one(username="root", password="pw").get("k") == b"v"
