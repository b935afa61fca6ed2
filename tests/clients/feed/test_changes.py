"""CHANGES READ and CHANGES SLOT in single-leader mode."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, cluster, fill, follows, node, until  # noqa: F401
from harness.clients.raw_client import Client
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.topologies import YEAR_2100_MS
from harness.features.change_feeds import Feed, await_feed, connect, lone, named, shared, slots, summary, trio  # noqa: F401
from harness.workloads.log_fillers import outgrow_the_log
from redis_servers import leader_first, trefoil, writing

pytestmark = pytest.mark.trefoil


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as running:
        yield running


def events_of(server, *lines, feed=None):
    """Runs these commands, and returns their events."""
    feed = feed or Feed(server)
    with Client(server) as client:
        replies = client(*lines, "SELECT 0", "SET end 1")
    assert "|-" not in f"|{replies}", replies
    return feed.through(b"end")


def await_blocked(server):
    until(lambda: server.info("clients")["blocked_clients"] == 1, "a blocked reader")


def test_an_event_has_all_its_fields(lone, protocol):
    feed, before = Feed(lone, protocol=protocol), time.time()
    with lone.one(db=3) as client:
        client.set(b"\xff\r\n", b"\x00\xfe", pxat=YEAR_2100_MS)
    [event] = feed.read("BLOCK", 0)
    assert abs(event.pop("time") / 1_000 - before) < 600
    assert event.pop("tx")
    assert event == {
        **{"op": b"set", "db": 3, "key": b"\xff\r\n", "type": b"string", "cause": b"command", "origin": b"shard-0"},
        **{"value": b"\x00\xfe", "expires": YEAR_2100_MS},
    }
    assert feed.cursor.isascii() and not feed.in_snapshot
    assert feed.read() == []


@pytest.mark.parametrize(
    ("setup", "command", "expected"),
    [
        ("SET k 1", "INCR k", {"op": b"set", "value": b"2"}),
        ("SET k 1", "DEL k", {"op": b"del"}),
        ("SET k 1", f"PEXPIREAT k {YEAR_2100_MS}", {"op": b"expire", "expires": YEAR_2100_MS}),
        ("SET k 1 EX 1000", "PERSIST k", {"op": b"persist"}),
        ("HSET k a 1", "HINCRBY k a 2", {"op": b"hset", "type": b"hash", "elements": [b"a", b"3"]}),
        ("HSET k a 1 b 2", "HDEL k a", {"op": b"hdel", "elements": [b"a"]}),
        ("SADD k a", "SADD k b", {"op": b"sadd", "type": b"set", "elements": [b"b"]}),
        ("SADD k a", "SPOP k", {"op": b"del"}),
        ("ZADD k 1 a", "ZINCRBY k 0.5 a", {"op": b"zadd", "type": b"zset", "elements": [b"1.5", b"a"]}),
        ("RPUSH k a", "LPUSH k b c", {"op": b"lpush", "type": b"list", "elements": [b"b", b"c"]}),
        ("RPUSH k a c", "LINSERT k AFTER a b", {"op": b"linsert", "index": 1, "value": b"b"}),
        ("RPUSH k a b c", "RPOP k 2", {"op": b"lremove", "index": 1, "count": 2}),
        ("XADD k 1-1 a 1", "XADD k 2-* b 2", {"op": b"xadd", "id": b"2-0", "elements": [b"b", b"2"]}),
        ("SET k 1", "FLUSHDB", {"op": b"flushdb", "db": 0, "key": None}),
        ("SET k 1", "SWAPDB 0 5", {"op": b"swapdb", "db": 0, "other": 5}),
    ],
)
def test_an_event_describes_the_result(lone, setup, command, expected):
    lone.ask(*setup.split())
    [event] = events_of(lone, command)
    assert {name: event.get(name) for name in expected} == expected


def test_reads_users_functions_and_slots_make_no_events(lone):
    library = "'#!lua name=quiet\nredis.register_function(\"quiet\", function() end)'"
    lines = ["GET k", "DEL k", "ACL SETUSER quiet", f"FUNCTION LOAD {library}", "CHANGES SLOT CREATE quiet"]
    assert events_of(lone, *lines) == []


def test_expiry_and_eviction_are_named_as_causes(node):
    server = node(maxmemory_policy="allkeys-random")
    await_feed(server)
    feed = Feed(server)
    server.ask("SET", "brief", 1, "PX", 1)
    until(lambda: server.info("stats")["expired_keys"] == 1, "an expiry")
    assert [(it["op"], it["cause"]) for it in events_of(server, feed=feed)] == [
        (b"set", b"command"),
        (b"del", b"expiry"),
    ]

    server.ask("CONFIG", "SET", "maxmemory", server.info("memory")["used_memory"] + (4 << 20))
    server.ask("DEL", "end")
    feed = Feed(server)
    fill(server, 200, size=50_000)
    server.ask("CONFIG", "SET", "maxmemory", 0)
    deleted = [event for event in events_of(server, feed=feed) if event["op"] == b"del"]
    assert {event["cause"] for event in deleted} == {b"eviction"}
    assert {event["key"] for event in deleted} == {b"k:%d" % at for at in range(200)} - set(server.ask("KEYS", "*"))


def test_a_reply_holds_whole_transactions(lone):
    feed = Feed(lone)
    script = "EVAL \"redis.call('SET', 'e', 1) redis.call('SET', 'f', 1)\" 2 e f"
    with Client(lone) as client:
        client("MULTI", "SET a 1", "SET b 1", "EXEC", "MSET c 1 d 1", script)
    batches = [feed.read("COUNT", 1, "BLOCK", 20_000) for _ in range(3)]
    assert [sorted(summary(it)) for it in batches] == [["set a", "set b"], ["set c", "set d"], ["set e", "set f"]]
    assert all(first["tx"] == second["tx"] for first, second in batches)
    assert len({first["tx"] for first, _ in batches}) == 3


def test_a_cursor_can_be_read_again(lone):
    feed = Feed(lone)
    start = feed.cursor
    events = events_of(lone, "SET a 1", "SET b 2", feed=feed)
    feed.cursor = start
    assert feed.through(b"end") == events == Feed(lone, start).through(b"end")


def test_match_filters_only_events_with_keys(lone):
    feed = Feed(lone, "$", "MATCH", "e*")
    assert summary(events_of(lone, "MSET a 1 early 1", "SET b 1", "FLUSHDB", feed=feed)) == ["set early", "flushdb"]


def test_a_reader_sees_only_the_keys_that_it_may_read(lone):
    lone.ask("ACL", "SETUSER", "ann", "reset", "on", ">secret", "+@all", "%R~open*", "%W~drop*", "~end")
    login = {"username": "ann", "password": "secret"}
    assert summary(events_of(lone, "MSET open 1 drop 1 closed 1", feed=Feed(lone, **login))) == ["set open"]
    snapshot = Feed(lone, "SNAPSHOT", **login)
    events = snapshot.read()
    while snapshot.in_snapshot:
        events += snapshot.read()
    assert sorted(summary(events)) == ["set end", "set open"]
    lone.ask("ACL", "SETUSER", "ann", "-changes")
    with pytest.raises(redis.exceptions.NoPermissionError):
        snapshot.read()


def test_a_key_that_is_revoked_during_a_blocked_read_is_not_delivered(lone, pool):
    lone.ask("ACL", "SETUSER", "bob", "reset", "on", ">secret", "+@all", "~*")
    blocked = pool.submit(Feed(lone, username="bob", password="secret").through, b"end")
    await_blocked(lone)
    lone.ask("ACL", "SETUSER", "bob", "resetkeys", "~open", "~end")
    lone.ask("MSET", "closed", 1, "open", 1, "end", 1)
    assert summary(blocked.result()) == ["set open"]


def test_block_ends_with_a_matching_event_or_a_timeout(lone, pool):
    feed = Feed(lone, "$", "MATCH", "wanted")
    assert feed.read("BLOCK", 20) == []
    blocked = pool.submit(feed.read, "BLOCK", 0)
    await_blocked(lone)
    lone.ask("SET", "other", 1)
    lone.ask("SET", "wanted", 1)
    assert summary(blocked.result()) == ["set wanted"]


def test_client_unblock_ends_a_read_and_loses_nothing(lone, pool):
    feed = Feed(lone)
    reader = feed.client.client_id()
    blocked = pool.submit(feed.read, "BLOCK", 0)
    await_blocked(lone)
    assert lone.ask("CLIENT", "UNBLOCK", reader) == 1
    assert blocked.result() == []
    blocked = pool.submit(feed.read, "BLOCK", 0)
    await_blocked(lone)
    assert lone.ask("CLIENT", "UNBLOCK", reader, "ERROR") == 1
    with pytest.raises(redis.ResponseError, match="UNBLOCKED"):
        blocked.result()
    assert summary(events_of(lone, "SET a 1", feed=feed)) == ["set a"]


def test_a_reader_that_disconnects_stops_blocking(lone):
    with Client(lone) as client:
        client.socket.sendall(b"CHANGES READ $ BLOCK 0\r\n")
        await_blocked(lone)
    until(lambda: lone.info("clients")["blocked_clients"] == 0, "no blocked reader")


def test_a_snapshot_and_concurrent_writes_add_up_to_the_data(lone):
    with lone.one() as client, client.pipeline(transaction=False) as pipe:
        for at in range(3_000):
            pipe.rpush(f"k{at}", "first")
        pipe.execute()

    def batch(seed):
        keys = [b"k%d" % key for key in random.Random(seed).sample(range(3_500), 42)]
        pushes = [[b"RPUSH", key, b"%d" % seed] for key in keys[3:]]
        return [*pushes, [b"DEL", keys[0]], [b"RENAME", keys[1], keys[2]]]

    feed, events = Feed(lone, "SNAPSHOT"), []
    with writing(lone, batch) as more_writes:
        events += feed.read("COUNT", 50)
        assert feed.in_snapshot
        more_writes()
        while feed.in_snapshot:
            events += feed.read("COUNT", 50)
    events += events_of(lone, feed=feed)
    assert {event["cause"] for event in events} == {b"snapshot", b"command"}

    copy = {}
    for event in events:
        assert event["op"] in (b"replace", b"rpush", b"del")
        before = copy.pop(event["key"], [])
        if event["op"] != b"del":
            copy[event["key"]] = (before if event["op"] == b"rpush" else []) + event["elements"]
    with lone.one() as client:
        assert copy == {key: client.lrange(key, 0, -1) for key in client.keys("k*")}


@pytest.mark.parametrize(
    "line",
    [
        *("READ", "READ nonsense", "READ ''", "READ 1", "READ SLOT", "READ $ MATCH", "READ $ X 1"),
        *("READ $ COUNT 0", "READ $ COUNT -1", "READ $ COUNT x", "READ $ BLOCK -1", "READ $ BLOCK x", "NONSENSE"),
        *("SLOT", "SLOT CREATE", "SLOT CREATE ''", "SLOT CREATE 'a b'", f"SLOT CREATE {'x' * 64}", "SLOT CREATE a X"),
        *("SLOT CREATE a MATCH", "SLOT ACK absent", "SLOT ACK absent nonsense", "SLOT DROP", "SLOT LIST x"),
    ],
)
def test_bad_arguments_are_refused(lone, line):
    with Client(lone) as client:
        assert client(f"CHANGES {line}").startswith("-ERR ")
    assert slots(lone) == {}


def test_the_feed_is_not_available_in_transactions_or_scripts(lone):
    with Client(lone) as client:
        assert "-ERR" in client("MULTI", "CHANGES READ $", "EXEC")
        assert client("EVAL \"return redis.call('CHANGES', 'READ', '$')\" 0").startswith("-ERR")


def test_a_truncated_cursor_is_refused(lone):
    cursor = Feed(lone).cursor
    for length in range(2, len(cursor)):
        with pytest.raises(redis.ResponseError, match="cursor"):
            Feed(lone, cursor[:length]).read()


def test_a_cursor_of_another_cluster_is_refused(lone, node):
    other = node()
    await_feed(other)
    foreign = Feed(other).cursor
    lone.ask("CHANGES", "SLOT", "CREATE", "mine")
    for words in (["READ", foreign], ["SLOT", "ACK", "mine", foreign]):
        with pytest.raises(redis.ResponseError, match="cluster"):
            lone.ask("CHANGES", *words)


def test_a_node_without_a_log_says_so(node):
    with pytest.raises(redis.ResponseError, match="persistence"):
        node(persistence="no").ask("CHANGES", "READ", "$")


def test_a_cursor_resumes_on_any_node_through_a_proxy_and_after_a_failover(trio, proxy):
    leader, one, two = nodes = trio
    entry, cursor = proxy(nodes), Feed(leader).cursor
    for at, reader in enumerate([one, two, entry, leader]):
        feed = Feed(reader, cursor)
        assert summary(events_of(leader, f"SET k{at} 1", feed=feed)) == [f"set k{at}"]
        cursor = feed.cursor

    leader.ask("CHANGES", "SLOT", "CREATE", "kept")
    entry.ask("CHANGES", "SLOT", "ACK", "kept", Feed(leader).cursor)
    leader.ask("SET", "before", 1)
    leader.kill()
    successor, _ = leader_first([one, two])
    successor.ask("MSET", "after", 1)
    successor.ask("SET", "end", 1)
    leader.restart()
    until(lambda: follows(leader, successor), "the old leader as a follower")
    for reader in (*nodes, entry):
        for start in (cursor, slots(reader)["kept"]["cursor"]):
            assert summary(Feed(reader, start).through(b"end")) == ["set before", "set after"]


def test_a_follower_serves_the_feed_from_its_own_log(cluster, pool):
    leader, follower = cluster(2)
    await_feed(leader, follower)
    blocked = pool.submit(Feed(follower).read, "BLOCK", 20_000)
    await_blocked(follower)
    leader.ask("SET", "a", 1)
    assert summary(blocked.result()) == ["set a"]
    leader.kill()
    feed = Feed(follower, "0")
    feed.client.execute_command("CONSISTENCY", "eventual")
    assert summary(feed.read()) == ["set a"]


def test_a_reader_that_is_blocked_on_a_follower_loses_nothing_in_a_failover(trio, pool):
    leader, *followers = trio
    feeds = [Feed(follower) for follower in followers]
    blocked = [pool.submit(feed.read, "BLOCK", 20_000) for feed in feeds]
    for follower in followers:
        await_blocked(follower)
    leader.kill()
    leader_first(followers)[0].ask("SET", "a", 1)
    for feed, read in zip(feeds, blocked, strict=True):
        if error := read.exception():
            assert str(error).startswith(("TRYAGAIN", "UNBLOCKED"))
        assert summary(feed.read("BLOCK", 20_000) if error else read.result()) == ["set a"]


def test_cursors_and_slots_survive_a_restart(node):
    server = node(fsync="always")
    await_feed(server)
    server.ask("SET", "a", 1)
    created = server.ask("CHANGES", "SLOT", "CREATE", "kept")
    server.ask("SET", "b", 1)
    server.kill()
    server.restart()
    await_feed(server)
    assert summary(events_of(server, "SET c 1", feed=Feed(server, created))) == ["set b", "set c"]
    assert summary(Feed(server, slots(server)["kept"]["cursor"]).through(b"end")) == ["set b", "set c"]
    assert summary(Feed(server, "0").through(b"end")) == ["set a", "set b", "set c"]


def test_a_cursor_on_a_discarded_branch_is_refused(cluster):
    leader, follower = cluster(2, acks="async")
    await_feed(leader, follower)
    feed = Feed(leader)
    common = feed.cursor
    caught_up(leader, follower)
    assert follower.terminate() == 0
    assert summary(events_of(leader, "SET lost 1", feed=feed)) == ["set lost"]
    leader.kill()
    follower.restart()
    follower.lead()
    until(lambda: follower.ask("SET", "kept", 1), "a new leader")
    assert summary(events_of(follower, feed=Feed(follower, common))) == ["set kept"]
    with pytest.raises(redis.ResponseError, match="^LOSTBRANCH"):
        Feed(follower, feed.cursor).read()
    ran = trefoil("changes", "--follow", "--from", feed.cursor.decode(), "-p", follower.port)
    assert ran.returncode == 1 and "LOSTBRANCH" in ran.stderr and "--snapshot" in ran.stderr


def test_a_slot_repeats_events_until_they_are_acknowledged(lone, protocol):
    client = connect(lone, protocol=protocol)

    def read():
        cursor, events, _ = client.execute_command("CHANGES", "READ", "SLOT", "search")
        return cursor, summary([named(event) for event in events])

    lone.ask("SET", "user:0", 1)
    created = client.execute_command("CHANGES", "SLOT", "CREATE", "search", "MATCH", "user:*")
    lone.ask("MSET", "user:1", 1, "other", 1)
    until(lambda: read()[1], "an event")
    cursor, events = read()
    assert events == ["set user:1"]
    [row] = map(named, client.execute_command("CHANGES", "SLOT", "LIST"))
    assert (row["name"], row["match"], row["cursor"], row["state"]) == (b"search", b"user:*", created, b"ok")

    client.execute_command("CHANGES", "SLOT", "ACK", "search", cursor)
    assert read()[1] == []
    assert slots(lone)["search"]["cursor"] == cursor
    with pytest.raises(redis.ResponseError, match="^BUSYSLOT"):
        client.execute_command("CHANGES", "SLOT", "CREATE", "search")
    client.execute_command("CHANGES", "SLOT", "DROP", "search")
    assert slots(lone) == {}
    for words in (["READ", "SLOT", "search"], ["SLOT", "ACK", "search", cursor], ["SLOT", "DROP", "search"]):
        with pytest.raises(redis.ResponseError, match="^NOSLOT"):
            client.execute_command("CHANGES", *words)


def test_a_slot_can_begin_with_a_snapshot(lone):
    fill(lone, 500)
    lone.ask("CHANGES", "SLOT", "CREATE", "copy", "SNAPSHOT")
    keys, in_snapshot = [], True
    while in_snapshot:
        cursor, events, in_snapshot = lone.ask("CHANGES", "READ", "SLOT", "copy", "COUNT", 100)
        keys += [named(event)["key"] for event in events]
        lone.ask("CHANGES", "SLOT", "ACK", "copy", cursor)
    assert sorted(keys) == sorted(lone.ask("KEYS", "*"))


def test_a_cluster_has_at_most_64_slots(lone):
    for at in range(64):
        lone.ask("CHANGES", "SLOT", "CREATE", f"{at}_-.".ljust(63, "x"))
    with pytest.raises(redis.ResponseError, match="64"):
        lone.ask("CHANGES", "SLOT", "CREATE", "more")
    assert len(slots(lone)) == 64


def test_a_node_serves_at_most_128_readers(node):
    server = node()
    await_feed(server)
    clients = [Client(server) for _ in range(129)]
    for client in clients:
        client.socket.sendall(b"CHANGES READ $ BLOCK 0\r\n")
    until(lambda: server.info("clients")["blocked_clients"] >= 128, "blocked readers")
    server.ask("SET", "k", 1)
    refusals = [reply for client in clients if (reply := client.reply()).startswith(b"-")]
    assert len(refusals) == 1 and b"128" in refusals[0]
    for client in clients:
        client.socket.close()
    await_feed(server)


def test_a_slot_keeps_the_log_up_to_a_limit_and_a_gap_is_an_error(node):
    server = node(max_retained_log="1mb")
    await_feed(server)
    first_segment = server.files("wal-")[0]
    created = server.ask("CHANGES", "SLOT", "CREATE", "slow")
    server.ask("SET", "early", 1)
    outgrow_the_log(server)
    assert summary(Feed(server, created).read("COUNT", 1)) == ["set early"]
    until(lambda: slots(server)["slow"]["lag-bytes"] > 64 << 20, "the slot's lag")
    assert slots(server)["slow"]["state"] == b"ok"

    server.ask("CONFIG", "SET", "changes-max-retained-log", "100mb")
    until(lambda: slots(server)["slow"]["state"] == b"at-risk", "a slot at risk")
    assert first_segment in server.files("wal-")
    server.ask("CONFIG", "SET", "changes-max-retained-log", "1mb")
    until(lambda: server.ask("SAVE"), "a snapshot")
    until(lambda: first_segment not in server.files("wal-"), "a trimmed log")
    until(lambda: slots(server)["slow"]["state"] == b"lost", "a lost slot")
    for start in ([created], ["0"], ["SLOT", "slow"]):
        with pytest.raises(redis.ResponseError, match="^GAP"):
            server.ask("CHANGES", "READ", *start)


def test_an_acknowledgement_releases_the_log_on_every_node(cluster):
    leader, follower = nodes = cluster(2, max_retained_log="1mb")
    await_feed(*nodes)
    created = leader.ask("CHANGES", "SLOT", "CREATE", "slow")
    leader.ask("SET", "early", 1)
    caught_up(leader, follower)
    outgrow_the_log(leader)
    caught_up(leader, follower)
    until(lambda: follower.ask("SAVE"), "a snapshot")
    for one in nodes:
        assert summary(Feed(one, created).read("COUNT", 1)) == ["set early"]
    segments = [one.files("wal-")[0] for one in nodes]
    follower.ask("CHANGES", "SLOT", "ACK", "slow", Feed(leader).cursor)
    for one, segment in zip(nodes, segments, strict=True):
        until(lambda one=one, segment=segment: one.ask("SAVE") and segment not in one.files("wal-"), "a trimmed log")
    assert slots(leader)["slow"]["state"] == b"ok"
