"""Slots with INTO: each change becomes one stream entry, through restarts, failovers and slot moves."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import node, pairs, until
from harness.clients.raw_client import Client
from harness.clusters.failover import healing
from harness.clusters.leaderless import replicas
from harness.clusters.live_members import fleet, trefoil
from harness.clusters.sharded import forwarding, sharded
from harness.features.change_feeds import Feed, create, entries, entries_so_far
from harness.workloads.loads import SequenceLoad
from harness.workloads.log_fillers import outgrow_the_log
from redis.backoff import NoBackoff
from redis.retry import Retry
from server_threads import thread_names

__all__ = ["fleet", "healing", "node", "replicas", "sharded"]
pytestmark = pytest.mark.trefoil

CHECKPOINT = "trefoil:changes:{1}:0123456789abcdef"
NO_RETRY = {"retry": Retry(NoBackoff(), 0), "decode_responses": True}


def slot(one, name="s"):
    return next(row for row in map(pairs, one.ask("CHANGES", "SLOT", "LIST")) if row["name"] == name)


def test_a_consumer_group_gets_each_change(node):
    one = node()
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
    one = node()
    client, other_db = one.one(decode_responses=True), one.one(decode_responses=True, db=1)
    feed = Feed(one)
    create(one, "INTO", "out")
    other_db.execute_command("CHANGES", "SLOT", "CREATE", "t", "INTO", "short", "MAXLEN", 3)
    other_db.set("out", "not the stream")
    client.mset({f"k:{at}": at for at in range(2_000)})
    for _ in range(2):
        assert [it["key"] for it in entries_so_far(client)] == ["out", *(f"k:{at}" for at in range(2_000))]
        entries_so_far(other_db, "short")
    assert (other_db.xlen("short"), slot(one, "t")["maxlen"]) == (3, 3)
    client.set("stop", 1)
    events = feed.through(b"stop", "MATCH", "[os]*")
    assert {(it["db"], it["key"]) for it in events} == {(1, b"out"), (0, b"out"), (1, b"short")}


def test_the_slot_continues_after_a_flush_or_swap(node):
    one = node()
    client = one.one(decode_responses=True)
    create(one, "INTO", "out")
    client.set("k:a", 1)
    entries_so_far(client)
    client.flushdb()
    client.set("k:b", 1)
    assert [it["op"] for it in entries_so_far(client)] == ["flushdb", "set"]
    client.swapdb(0, 1)
    assert [it["op"] for it in entries_so_far(client)] == ["swapdb"]
    client.swapdb(0, 1)
    assert [it["op"] for it in entries_so_far(client)] == ["flushdb", "set", "swapdb"]


def test_bad_requests_change_nothing(node):
    one = node()
    ask = Client(one, "SET text 1")
    checkpoint = f"CHANGES.APPEND out {CHECKPOINT} '' version1 0"
    for line, error in {
        "CHANGES SLOT CREATE s INTO text": "-WRONGTYPE",
        "CHANGES SLOT CREATE s INTO": "-ERR syntax",
        "CHANGES SLOT CREATE s MAXLEN 5": "-ERR MAXLEN needs INTO",
        "CHANGES SLOT CREATE s INTO out MAXLEN 0": "-ERR MAXLEN must be",
        f"CHANGES SLOT CREATE s INTO {CHECKPOINT}": "-ERR the key after INTO",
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
    one = node()
    client = one.one(decode_responses=True)
    rules = "on nopass %R~k:* %W~out +changes +xadd"
    ann = Client(one, f"ACL SETUSER ann {rules}", "AUTH ann x")
    assert ann("CHANGES SLOT CREATE s INTO k:stream").startswith("-NOPERM")
    assert ann("CHANGES SLOT CREATE s INTO out").startswith("$")
    assert ann(f"CHANGES.APPEND out {CHECKPOINT} '' version1 0").startswith("-NOPERM")
    admin = Client(one, "SET secret 1")
    assert entries_so_far(client) == []

    stalls = [
        ("WRONGTYPE", ["RENAME out kept", "SET out text"], "RENAME kept out"),
        ("OOM", ["CONFIG SET maxmemory 1"], "CONFIG SET maxmemory 0"),
        ("NOPERM user ann needs", ["ACL SETUSER ann -xadd"], "ACL SETUSER ann +xadd"),
        ("NOPERM user ann has been deleted", ["ACL DELUSER ann"], f"ACL SETUSER ann {rules}"),
    ]
    for at, (error, faults, repair) in enumerate(stalls):
        assert not admin("MULTI", f"SET k:{at} 1", *faults, "EXEC").count("-ERR")
        until(lambda error=error: slot(one)["error"].startswith(error), error)
        assert slot(one)["state"] == "stalled"
        if at == 0:
            until(lambda: one.says("changes slot s cannot append to its stream, retrying: WRONGTYPE"), "a warning")
        assert admin(repair) == "+OK"
        assert [it["key"] for it in entries_so_far(client)] == [f"k:{number}" for number in range(at + 1)]
        until(lambda: not slot(one)["error"], "no error")


def create_as_ann(one, *words, name="s"):
    """Creates a slot that `stall` can stop."""
    one.ask("ACL", "SETUSER", "ann", "on", "nopass", "~*", "+changes", "+xadd", "+select")
    assert Client(one, "AUTH ann x")(f"CHANGES SLOT CREATE {name} {' '.join(words)}").startswith("$")


def stall(one, name="s"):
    one.ask("ACL", "SETUSER", "ann", "-xadd")
    until(lambda: slot(one, name)["error"].startswith("NOPERM"), "a stalled slot")


def resume(one):
    one.ask("ACL", "SETUSER", "ann", "+xadd")


def test_only_the_exact_shape_of_a_checkpoint_key_is_internal(node):
    one = node()
    client = one.one(decode_responses=True)
    create(one, "INTO", "out")
    similar = ["trefoil:changes:x", CHECKPOINT[:-1], f"{CHECKPOINT}0", f"{CHECKPOINT[:-1]}g"]
    similar += [CHECKPOINT.replace("{1}", tag) for tag in ("{}", "{a}", "1")]
    for key in [CHECKPOINT, *similar]:
        client.set(key, 1)
    assert [it["key"] for it in entries_so_far(client)] == similar


def test_a_slot_hides_only_its_own_appends_from_a_lagging_one(node):
    one = node()
    client = one.one(decode_responses=True)
    create_as_ann(one, "INTO", "out")
    stall(one)
    client.xadd("orders", {"n": 1})
    for stream in ("orders", "dropped"):
        create(one, "MATCH", "k:*", "INTO", stream, name=stream)
    client.set("k:a", 1)
    for stream in ("orders", "dropped"):
        entries_so_far(client, stream)
    client.execute_command("CHANGES", "SLOT", "DROP", "dropped")
    client.xdel("orders", client.xadd("orders", {"n": 2}))
    client.xtrim("orders", 0, approximate=False)
    client.xdel("out", client.xadd("out", {"key": "own"}))
    resume(one)
    found = [(it["op"], it["key"]) for it in entries_so_far(client)]
    assert found == [("xadd", "orders"), ("set", "k:a"), ("xadd", "orders")]

    create(one, "SNAPSHOT", "INTO", "copy", name="copy")
    until(lambda: {"k:a", "dropped"} <= {it["key"] for it in entries(client, "copy")}, "a snapshot")
    assert not {"out", "orders", "copy"} & {it["key"] for it in entries_so_far(client, "copy")}


def test_slots_of_two_regions_do_not_feed_each_other(fleet):
    regions = fleet.bootstrap(["us", "eu"], mode="multi-leader")
    for at, one in enumerate(regions):
        create(one, "INTO", f"out{at}", "MAXLEN", 100, name=f"s{at}")
    client = regions[0].one(decode_responses=True)
    client.set("k:a", 1)
    for stream in ("out0", "out1") * 2:
        assert [it["key"] for it in entries_so_far(client, stream)] == ["k:a"]


def test_a_staged_batch_is_appended_once(replicas):
    client = replicas().nodes[0].one(decode_responses=True)
    stream = "{1}out"

    def append(ms):
        # The checkpoint stays as it is, as if the previous write of it had lost a conflict.
        client.set(CHECKPOINT, "version1")
        batch = [f"{ms}-0", 1, "n", f"{ms}a", f"{ms}-1000000", 1, "n", f"{ms}b"]
        client.execute_command("CHANGES.APPEND", stream, CHECKPOINT, "version1", "version2", 0, *batch)
        assert client.get(CHECKPOINT) == "version2"
        return [it["n"] for it in entries(client, stream)]

    assert append(5) == append(5) == ["5a", "5b"]
    client.xtrim(stream, 0, approximate=False)
    assert append(5) == []
    assert append(6) == ["6a", "6b"]
    client.xdel(stream, "6-0", "6-1000000")
    client.xadd(stream, {"n": "other"})
    assert append(6) == ["other"]
    assert append(7) == ["other", "7a", "7b"]


@pytest.mark.parametrize("limit", [[], ["MAXLEN", 50]], ids=["unbounded", "maxlen"])
def test_eviction_spares_the_stream_and_ends(node, limit):
    one = node(maxmemory_policy="allkeys-random")
    client = one.one(decode_responses=True)
    client.xadd("plain", {"n": 1})
    client.mset({f"old:{at}": at for at in range(20_000)})
    create(one, "INTO", "out", *limit)
    entries_so_far(client)
    client.config_set("maxmemory", client.info("memory")["used_memory_dataset"])
    client.set("k:large", "x" * 20_000)
    for at in range(100):
        client.set(f"k:{at}", at)
    if limit:
        # Appending the large value evicts many keys, whose events can push a marker out of the stream.
        until(lambda: client.set("k:last", 0) and "k:last" in (it["key"] for it in entries(client)), "the last entry")
        assert client.info("stats")["evicted_keys"] > 0
        assert client.dbsize() > 15_000

    client.config_set("maxmemory", 1)
    until(lambda: all(client.exists("out") for _ in range(100)) and client.dbsize() == 2, "no other keys")
    until(lambda: slot(one)["error"].startswith("OOM"), "a stalled slot")
    assert client.xlen("out") > 0


def test_a_slot_without_maxlen_evicts_nothing(node):
    one = node(maxmemory_policy="allkeys-lru")
    create(one, "INTO", "out")
    assert "-" not in Client(one)("MULTI", "MSET k:a 1 k:b 1", "CONFIG SET maxmemory 1", "EXEC")
    until(lambda: slot(one)["error"].startswith("OOM"), "a stalled slot")
    one.ask("CONFIG", "SET", "maxmemory", 0)
    assert [(it["op"], it["key"]) for it in entries_so_far(one.one(decode_responses=True))] == [
        ("set", "k:a"),
        ("set", "k:b"),
    ]


@pytest.mark.parametrize("parameter", ["client-query-buffer-limit", "proto-max-bulk-len"])
def test_a_batch_that_is_too_large_names_the_limit(node, parameter):
    one = node()
    client = one.one(decode_responses=True)
    client.set("k:large", "x" * (2 << 20))
    client.config_set(parameter, "1mb")
    create(one, "SNAPSHOT", "INTO", "out")
    until(lambda: slot(one)["error"].startswith("TOOBIG"), "a stalled slot")
    assert f"{parameter} is 1048576" in slot(one)["error"]
    client.config_set(parameter, "4mb")
    until(lambda: any(it["key"] == "k:large" for it in entries(client)), "the large entry")
    assert [len(it["value"]) for it in entries_so_far(client)] == [2 << 20]


@pytest.mark.parametrize("options", [{}, {"peer_secret": "0123456789abcdef" * 2}], ids=["open", "secret"])
def test_a_user_from_aclfile_needs_authenticated_links(sharded, tmp_path, options):
    users = tmp_path / "users.acl"
    users.write_text("user ann on >pw ~* +@all")
    world = sharded(2, 1, aclfile=users, **options)
    first = world.nodes[0]
    ann = Client(first, "AUTH ann pw")
    if options:
        until(lambda: ann("CHANGES SLOT CREATE s INTO out").startswith("$"), "a new slot")
        assert entries_so_far(forwarding(first, decode_responses=True)) == []
    else:
        until(lambda: "from aclfile; set peer-secret" in ann("CHANGES SLOT CREATE s INTO out"), "a refusal")
        assert ann("CHANGES SLOT LIST") == "*0"


def test_an_old_checkpoint_is_not_adopted_after_a_restart(node):
    one = node()
    client = one.one(decode_responses=True)
    create_as_ann(one, "INTO", "out")
    client.set("k:a", 1)
    entries_so_far(client)
    client.swapdb(0, 1)
    client.set("k:b", 1)
    entries_so_far(client)
    until(lambda: not one.ask("CHANGES", "READ", slot(one)["cursor"], "MATCH", "k:*")[1], "an acknowledgement")
    stall(one)
    client.swapdb(0, 1)
    assert one.terminate() == 0
    one.restart()
    resume(one)
    assert [it["op"] for it in entries_so_far(one.one(decode_responses=True))] == ["set", "swapdb"]


def test_a_slot_stops_at_a_gap(node):
    one = node(max_retained_log="1mb", changes_max_retained_log="1mb")
    client = one.one(decode_responses=True)
    create_as_ann(one, "MATCH", "k:*", "INTO", "out")
    stall(one)
    client.set("k:lost", 1)
    first_segment = one.files("wal-")[0]
    outgrow_the_log(one)
    until(lambda: one.ask("SAVE") and first_segment not in one.files("wal-"), "a trimmed log")
    client.set("k:later", 1)
    resume(one)
    until(lambda: slot(one)["error"].startswith("GAP"), "a gap")
    assert (slot(one)["state"], entries(client)) == ("lost", [])


def test_restarts_neither_repeat_nor_skip(node):
    one = node()
    create(one, "INTO", "out")
    with SequenceLoad(one.client(**NO_RETRY)) as load:
        for _ in range(3):
            one.kill()
            one.restart()
            load.advance()
        assert one.terminate() == 0
        one.restart()
        load.advance()
    load.assert_once(one.one(decode_responses=True))


def test_failovers_neither_repeat_nor_skip(healing):
    create(healing.followers()[0], "INTO", "out")
    loads = [SequenceLoad(one.client(**NO_RETRY), f"k:{at}:") for at, one in enumerate(healing.nodes)]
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
    first = world.nodes[0]
    client = forwarding(first, decode_responses=True)
    streams = [f"out{at}" for at in range(8)]
    for stream in streams:
        create(first, "MATCH", "k:*", "INTO", stream, name=stream)
    remote = world.key_in(1 - first.info("cluster")["cluster_shard"], "text")
    client.set(remote, 1)
    assert Client(first)(f"CHANGES SLOT CREATE s INTO {remote}").startswith("-WRONGTYPE")
    with SequenceLoad(forwarding(first, **NO_RETRY)) as load:
        shard = world.add_shard()
        world.rebalance()
        load.advance()
    assert any(world.shard_of(stream) == shard for stream in streams)
    for stream in streams:
        load.assert_once(client, stream)


def test_one_region_appends_until_it_is_removed(fleet):
    us, eu, ap = fleet.bootstrap(["us", "eu", "ap"], mode="multi-leader")
    create(ap, "INTO", "out")
    client = us.one(decode_responses=True)
    with SequenceLoad(us.client(**NO_RETRY), "k:us:") as here, SequenceLoad(eu.client(**NO_RETRY), "k:eu:") as there:
        ap.kill()
        ap.restart()
        here.advance()
    for load in (here, there):
        load.assert_once(client)
    assert {it["origin"] for it in entries_so_far(client)} == {"us", "eu"}

    trefoil("cluster", "remove", "ap", "-p", us.port)
    entries_so_far(client)
    with SequenceLoad(eu.client(**NO_RETRY), "k:later:") as later:
        pass
    for load in (here, there, later):
        load.assert_once(client)


@pytest.mark.parametrize("shape", [{"count": 3}, {"count": 4, "n": 3}], ids=["all", "some"])
def test_another_replica_takes_over(replicas, shape):
    nodes = replicas(**shape).nodes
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
        entries_so_far(client)
        with SequenceLoad(survivor.client(**NO_RETRY), f"k:calm{turn}:") as calm:
            pass
        calm.assert_once(client)
        with SequenceLoad(survivor.client(**NO_RETRY), f"k:{turn}:") as load:
            victim.kill()
            entries_so_far(client)
            victim.restart()
            load.advance()
        # Writes around the takeover may arrive as whole values, but none arrives twice.
        keys = [f"k:{turn}:{at}" for at in range(7)]

        def has_final_values(client=client, keys=keys):
            values = {it["key"]: it["value"] for it in entries(client)}
            return [values.get(key) for key in keys] == client.mget(keys)

        until(has_final_values, "the final values")
        assert load.numbers(entries_so_far(victim.one(decode_responses=True)))
