"""Slots with INTO: each change becomes one stream entry, through restarts, failovers and slot moves."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import node, pairs, until
from live_members import fleet, trefoil
from raw_client import Client
from redis.backoff import NoBackoff
from redis.retry import Retry
from server_threads import thread_names
from sharded import forwarding, sharded
from test_failover_clients import healing
from test_once_replicated import upgraded
from test_quorums import replicas

__all__ = ["fleet", "healing", "node", "replicas", "sharded"]
pytestmark = pytest.mark.trefoil

MARKERS = itertools.count()
NO_RETRY = {"retry": Retry(NoBackoff(), 0), "decode_responses": True}


def create(one, *words, name="s"):
    """Waits until the slot is created. A cluster that has just started can answer TRYAGAIN."""
    until(lambda: one.ask("CHANGES", "SLOT", "CREATE", name, *words), "a new slot")


def slot(one, name="s"):
    return next(row for row in map(pairs, one.ask("CHANGES", "SLOT", "LIST")) if row["name"] == name)


def entries(client, stream="out"):
    return [fields for _, fields in client.xrange(stream)]


def caught_up(client, stream="out"):
    """The entries before a marker that is written now."""
    marker = f"k:end{next(MARKERS)}"
    until(lambda: client.set(marker, 0), "a write")
    until(lambda: any(it.get("key") == marker for it in entries(client, stream)), "the marker's entry")
    return [it for it in entries(client, stream) if not it.get("key", "").startswith("k:end")]


class Load:
    """Writes increasing numbers to a few keys, and never repeats a write."""

    def __init__(self, client, prefix="k:"):
        self.client, self.prefix, self.acknowledged = client, prefix, []
        self.stop, self.thread = threading.Event(), threading.Thread(target=self.run)

    def __enter__(self):
        self.thread.start()
        self.advance()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()

    def run(self):
        for number in itertools.count():
            if self.stop.wait(0.002):
                return
            with contextlib.suppress(redis.RedisError):
                self.client.set(f"{self.prefix}{number % 7}", number)
                self.acknowledged.append(number)

    def advance(self):
        goal = len(self.acknowledged) + 100
        until(lambda: len(self.acknowledged) >= goal, "more writes")

    def numbers(self, found):
        """The numbers of its writes among the entries, which must be in order for each key."""
        own = [it for it in found if it["key"].startswith(self.prefix) and it["cause"] == "command"]
        for key in {it["key"] for it in own}:
            values = [int(it["value"]) for it in own if it["key"] == key]
            assert values == sorted(set(values)), key
        return {int(it["value"]) for it in own}

    def assert_once(self, client, stream="out"):
        def is_complete():
            return self.numbers(entries(client, stream)) >= set(self.acknowledged)

        until(is_complete, "an entry for each write")
        self.numbers(caught_up(client, stream))


def test_a_consumer_group_gets_each_change(node):
    (one,) = upgraded([node()])
    client = one.one(decode_responses=True)
    client.set("k:old", "before")
    create(one, "MATCH", "k:*", "SNAPSHOT", "INTO", "out")
    client.xgroup_create("out", "group", "0", mkstream=True)

    def consume():
        reply = one.client(decode_responses=True).xreadgroup("group", "me", {"out": ">"}, block=30_000)
        return [fields for _, fields in reply[0][1]]

    assert [(it["key"], it["value"], it["cause"]) for it in consume()] == [("k:old", "before", "snapshot")]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(consume)
        until(lambda: client.info("clients")["blocked_clients"], "a blocked consumer")
        client.pipeline().set("other", 1).hset("k:hash", "f", "v").delete("k:old").execute()
        added, deleted = waiting.result()
    assert added.pop("time").isdigit()
    assert added.pop("tx") == deleted["tx"]
    fields = {"elements": "2", "elements.0": "f", "elements.1": "v", "cause": "command", "origin": "shard-0"}
    assert added == {"op": "hset", "db": "0", "key": "k:hash", "type": "hash", **fields}
    assert (deleted["op"], deleted["key"]) == ("del", "k:old")

    first = slot(one)["cursor"]
    client.set("k:more", 1)
    until(lambda: slot(one)["cursor"] != first, "an acknowledgement")
    until(lambda: "changes-into" in thread_names(one), "the slot's thread")
    client.execute_command("CHANGES", "SLOT", "DROP", "s")
    until(lambda: not client.keys("trefoil:*") and "changes-into" not in thread_names(one), "a cleanup")
    assert client.xlen("out") == 4


def test_slots_do_not_feed_each_other(node):
    (one,) = upgraded([node()])
    client, other_db = one.one(decode_responses=True), one.one(decode_responses=True, db=1)
    start = client.execute_command("CHANGES", "READ", "$")[0]
    create(one, "INTO", "out")
    other_db.execute_command("CHANGES", "SLOT", "CREATE", "t", "INTO", "short", "MAXLEN", 3)
    other_db.set("out", "not the stream")
    client.mset({f"k:{at}": at for at in range(2_000)})
    for _ in range(2):
        assert [it["key"] for it in caught_up(client)] == ["out", *(f"k:{at}" for at in range(2_000))]
        caught_up(other_db, "short")
    assert (other_db.xlen("short"), slot(one, "t")["maxlen"]) == (3, 3)
    events = one.client().execute_command("CHANGES", "READ", start, "MATCH", "[os]*", "COUNT", 100_000)[1]
    assert {(it["db"], it["key"]) for it in map(pairs, events)} == {(1, "out"), (0, "out"), (1, "short")}


def test_the_slot_continues_after_a_flush_or_swap(node):
    (one,) = upgraded([node()])
    client = one.one(decode_responses=True)
    create(one, "INTO", "out")
    client.set("k:a", 1)
    caught_up(client)
    client.flushdb()
    client.set("k:b", 1)
    assert [it["op"] for it in caught_up(client)] == ["flushdb", "set"]
    client.swapdb(0, 1)
    assert [it["op"] for it in caught_up(client)] == ["swapdb"]
    client.swapdb(0, 1)
    assert [it["op"] for it in caught_up(client)] == ["flushdb", "set", "swapdb"]


def test_bad_requests_change_nothing(node):
    (one,) = upgraded([node()])
    ask = Client(one, "SET text 1")
    checkpoint = "CHANGES.APPEND out trefoil:changes:x '' version1 0"
    for line, error in {
        "CHANGES SLOT CREATE s INTO text": "-WRONGTYPE",
        "CHANGES SLOT CREATE s INTO": "-ERR syntax",
        "CHANGES SLOT CREATE s MAXLEN 5": "-ERR MAXLEN needs INTO",
        "CHANGES SLOT CREATE s INTO out MAXLEN 0": "-ERR MAXLEN must be",
        "CHANGES SLOT CREATE s INTO trefoil:changes:x": "-ERR the key after INTO",
        "CHANGES.APPEND out text '' version1 0": "-ERR the second key",
        f"{checkpoint} 0-0 1 f v 0-0": "-ERR syntax",
        f"{checkpoint} 0-0 2 f v": "-ERR syntax",
        f"{checkpoint} 0-0 0 0-0 1 f v": "-ERR syntax",
    }.items():
        assert ask(line).startswith(error), line
    assert ask("CHANGES SLOT LIST", "DBSIZE") == "*0|:1"
    cursor = ask("CHANGES SLOT CREATE s INTO out").split()[-1]
    assert "acknowledges itself" in ask(f"CHANGES SLOT ACK s {cursor}")


def test_a_stalled_slot_reports_why_and_skips_nothing(node):
    (one,) = upgraded([node()])
    client = one.one(decode_responses=True)
    rules = "on nopass %R~k:* %W~out +changes +xadd"
    ann = Client(one, f"ACL SETUSER ann {rules}", "AUTH ann x")
    assert ann("CHANGES SLOT CREATE s INTO k:stream").startswith("-NOPERM")
    assert ann("CHANGES SLOT CREATE s INTO out").startswith("$")
    assert ann("CHANGES.APPEND out trefoil:changes:x '' version1 0").startswith("-NOPERM")
    admin = Client(one, "SET secret 1")
    assert caught_up(client) == []

    stalls = [
        ("WRONGTYPE", ["RENAME out kept", "SET out text"], "RENAME kept out"),
        ("OOM", ["CONFIG SET maxmemory 1"], "CONFIG SET maxmemory 0"),
        ("NOPERM user ann needs", ["ACL SETUSER ann -xadd"], "ACL SETUSER ann +xadd"),
        ("NOPERM user ann has been deleted", ["ACL DELUSER ann"], f"ACL SETUSER ann {rules}"),
    ]
    for at, (error, faults, repair) in enumerate(stalls):
        assert not admin("MULTI", f"SET k:{at} 1", *faults, "EXEC").count("-ERR")
        until(lambda error=error: slot(one)["error"].startswith(error), error)
        if at == 0:
            until(lambda: one.says("changes slot s cannot append to its stream, retrying: WRONGTYPE"), "a warning")
        assert admin(repair) == "+OK"
        assert [it["key"] for it in caught_up(client)] == [f"k:{number}" for number in range(at + 1)]
        until(lambda: not slot(one)["error"], "no error")


def test_restarts_neither_repeat_nor_skip(node):
    (one,) = upgraded([node()])
    create(one, "INTO", "out")
    with Load(one.client(**NO_RETRY)) as load:
        for _ in range(3):
            one.kill()
            one.restart()
            load.advance()
        assert one.terminate() == 0
        one.restart()
        load.advance()
    load.assert_once(one.one(decode_responses=True))


def test_failovers_neither_repeat_nor_skip(healing):
    create(upgraded(healing.followers())[0], "INTO", "out")
    upgraded(healing.nodes)
    loads = [Load(one.client(**NO_RETRY), f"k:{at}:") for at, one in enumerate(healing.nodes)]
    with loads[0], loads[1], loads[2]:
        for _ in range(2):
            old, leader = healing.lose_leader()
            old.restart()
            for load in loads:
                load.advance()
            until(lambda leader=leader: leader.info()["members"] == 2, "two followers")
    for load in loads:
        load.assert_once(leader.one(decode_responses=True))


def test_the_stream_moves_with_its_hash_slot(sharded):
    world = sharded(2, 1)
    first = upgraded(world.nodes)[0]
    client = forwarding(first, decode_responses=True)
    streams = [f"out{at}" for at in range(8)]
    for stream in streams:
        create(first, "MATCH", "k:*", "INTO", stream, name=stream)
    remote = world.key_in(1 - first.info("cluster")["cluster_shard"], "text")
    client.set(remote, 1)
    assert Client(first)(f"CHANGES SLOT CREATE s INTO {remote}").startswith("-WRONGTYPE")
    with Load(forwarding(first, **NO_RETRY)) as load:
        shard = world.add_shard()
        world.rebalance()
        load.advance()
    assert any(world.shard_of(stream) == shard for stream in streams)
    for stream in streams:
        load.assert_once(client, stream)


def test_one_region_appends_until_it_is_removed(fleet):
    us, eu, ap = upgraded(fleet.bootstrap(["us", "eu", "ap"], mode="multi-leader"))
    create(ap, "INTO", "out")
    client = us.one(decode_responses=True)
    with Load(us.client(**NO_RETRY), "k:us:") as here, Load(eu.client(**NO_RETRY), "k:eu:") as there:
        ap.kill()
        ap.restart()
        here.advance()
    for load in (here, there):
        load.assert_once(client)
    assert {it["origin"] for it in caught_up(client)} == {"us", "eu"}

    trefoil("cluster", "remove", "ap", "-p", us.port)
    caught_up(client)
    with Load(eu.client(**NO_RETRY), "k:later:") as later:
        pass
    for load in (here, there, later):
        load.assert_once(client)


@pytest.mark.parametrize("shape", [{"count": 3}, {"count": 4, "n": 3}], ids=["all", "some"])
def test_another_replica_takes_over(replicas, shape):
    nodes = upgraded(replicas(**shape).nodes)
    # A restricted user, because the appends may be forwarded to the stream's primary.
    nodes[-1].ask("ACL", "SETUSER", "ann", "on", "nopass", "%R~k:*", "%W~out", "+changes", "+xadd")
    ann = Client(nodes[-1], "AUTH ann x")
    until(lambda: ann("CHANGES SLOT CREATE s INTO out").startswith("$"), "a new slot")

    def appender():
        found = [one for one in nodes if one.process.poll() is None and "changes-into" in thread_names(one)]
        return len(found) == 1 and found[0]

    for turn in range(2):
        victim = until(appender, "one appending node")
        survivor = next(one for one in nodes if one is not victim)
        client = survivor.one(decode_responses=True)
        caught_up(client)
        with Load(survivor.client(**NO_RETRY), f"k:calm{turn}:") as calm:
            pass
        calm.assert_once(client)
        with Load(survivor.client(**NO_RETRY), f"k:{turn}:") as load:
            victim.kill()
            caught_up(client)
            victim.restart()
            load.advance()
        # Writes around the takeover may arrive as whole values, but none arrives twice.
        keys = [f"k:{turn}:{at}" for at in range(7)]

        def has_final_values(client=client, keys=keys):
            values = {it["key"]: it["value"] for it in entries(client)}
            return [values.get(key) for key in keys] == client.mget(keys)

        until(has_final_values, "the final values")
        assert load.numbers(caught_up(victim.one(decode_responses=True)))
