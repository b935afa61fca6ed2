"""Operations on whole large values stream, stay within a known multiple of the value, or are refused beforehand.

Run with `-s` to see the measured memory.
"""

import functools
import json
import pathlib
import socket

import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from harness.clusters.topologies import YEAR_2100_MS, PresetCluster
from harness.features.change_feeds import Feed, await_feed, slots
from harness.processes.memory import (  # noqa: F401
    DEADLINE_SECONDS,
    MB,
    limited,
    metadata,
    peak_mb,
    replace_cgroup_file,
    send_batches,
    status_mb,
    wait_until_stable,
)
from harness.reference.fake_redis import crc64

pytestmark = pytest.mark.trefoil

ADD = {
    "list": "RPUSH list {0}PAD",
    "set": "SADD set {0}PAD",
    "hash": "HSET hash {0} PAD",
    "zset": "ZADD zset {0}.5 {0}PAD",
    "stream": "XADD stream * {0} PAD",
    "string": "APPEND string {0}PAD",
}


@pytest.fixture
def deploy(tmp_path):
    deployments = []

    def start(topology):
        deployments.append(PresetCluster(tmp_path, topology))
        return deployments[-1].start(threads=1, ack_timeout=60_000)

    yield start
    for deployment in deployments:
        deployment.kill()


def fill(server, kind, count, size=1_000):
    """Adds elements to the key that is named after its type."""
    assert send_batches(server, [ADD[kind].replace("PAD", "v" * size)], range(count)) is None


def watch_peak(server):
    """Returns a function that tells by how many megabytes the resident memory has risen at most from now on."""
    pathlib.Path(f"/proc/{server.process.pid}/clear_refs").write_text("5")
    before = status_mb(server, "RssAnon")
    return lambda: status_mb(server, "VmHWM") - status_mb(server, "RssFile") - before


def snapshot(server, pattern, **arguments):
    feed = Feed(server, "SNAPSHOT", "MATCH", pattern, socket_timeout=DEADLINE_SECONDS, **arguments)
    events = feed.read()
    while feed.in_snapshot:
        events += feed.read()
    return events


def contents(events):
    return [[it for it in event.items() if it[0] not in ("cause", "origin", "time", "tx")] for event in events]


@pytest.mark.parametrize("kind", ADD)
def test_a_feed_snapshot_does_not_copy_a_large_value(node, kind):  # noqa: F811
    server = node(threads=1)
    await_feed(server)
    fill(server, kind, 12_000, 4_000)
    rise_mb = watch_peak(server)
    events = snapshot(server, kind)
    print(f"{kind}: {rise_mb()} MB")
    assert sum(len(word) for it in events for word in it.get("elements", [it.get("value")])) > 48_000_000
    assert rise_mb() < 24


@pytest.mark.parametrize(("topology", "protocol"), [("alone", 2), ("regions", 3), ("partitioned", 3)])
def test_a_streamed_value_has_the_events_of_a_logged_one(deploy, topology, protocol):
    server = deploy(topology)[0]
    await_feed(server)
    for kind in ADD.keys() - {"string"}:
        fill(server, kind, 1_200, 2_000)
    server.ask("SET", "string", "v" * 3 * MB)
    server.ask("JSON.SET", "json", "$", json.dumps(["v" * 1_000] * 3_000))
    server.ask("JSON.SET", "json", "$[5]", 1)
    # Long and short runs of fields with the same expiry, among fields that have none.
    fields = list(server.one().hkeys("hash"))
    for at, run in enumerate([fields[5:400:2], *zip(fields[400:500]), fields[500:900], fields[-3:]]):
        server.ask("HPEXPIREAT", "hash", YEAR_2100_MS + at, "FIELDS", len(run), *run)
    for kind in [*ADD, "json"]:
        server.ask("PEXPIREAT", kind, YEAR_2100_MS)
        feed = Feed(server, "$", "MATCH", f"{{{kind}}}*", protocol=protocol)
        assert server.ask("COPY", kind, f"{{{kind}}}copy")
        server.ask("SET", f"{{{kind}}}end", 1)
        logged = feed.through(f"{{{kind}}}end".encode())
        streamed = snapshot(server, f"{{{kind}}}copy", protocol=protocol)
        if topology == "partitioned":
            # Another replica may have merged the copy, and logs that as edits.
            assert sum(len(str(event)) for event in streamed) > 2 * MB, kind
        else:
            is_equal = contents(streamed) == contents(logged)
            assert is_equal, kind


def test_a_slow_reader_gets_the_value_as_of_its_cursor(node):  # noqa: F811
    server = node(threads=1)
    await_feed(server)
    fill(server, "list", 30_000)
    with socket.create_connection(("127.0.0.1", server.port), DEADLINE_SECONDS) as connection:
        connection.sendall(b"CHANGES READ SNAPSHOT BLOCK 0\r\nQUIT\r\n")
        reply = connection.recv(1_000)
        server.ask("LSET", "list", -1, "changed")
        server.ask("DEL", "list")
        reply += connection.makefile("rb").read()
    assert (reply.count(b"v" * 1_000), reply.count(b"changed"), reply[-5:]) == (30_000, 0, b"+OK\r\n")


@pytest.mark.parametrize("topology", ["regions", "leaderless"])
def test_a_rename_needs_a_bounded_amount_for_each_element(deploy, topology):
    count, nodes = 100_000, deploy(topology)
    client = nodes[0].one(socket_timeout=DEADLINE_SECONDS)
    for start in range(0, count, 2_000):
        client.zadd("from", {f"member:{at:09}": at for at in range(start, start + 2_000)})
    wait_until_stable(*nodes)
    rises_mb = [watch_peak(server) for server in nodes]
    client.rename("from", "to")
    wait_until_stable(*nodes)
    per_element = [rise_mb() * MB // count for rise_mb in rises_mb]
    print(f"{topology}: {per_element} bytes for each element")
    # This is the estimate by which the command would be refused.
    assert max(per_element) < 350 + 9 * 25
    assert [server.local().zcard("to") for server in nodes] == [count] * len(nodes)

    nodes[-1].kill()
    client.rename("to", "from")
    assert 120 < metadata(nodes[0]) / count < 190


def test_a_leader_frees_the_buffers_of_a_large_record(node):  # noqa: F811
    leader = node(threads=1)
    follower = node(threads=1, replicaof=f"127.0.0.1 {leader.port}")
    fill(leader, "list", 12_000, 4_000)
    caught_up(leader, follower)
    before_mb = status_mb(leader, "RssAnon")
    leader.ask("RENAME", "list", "renamed")
    caught_up(leader, follower)
    until(lambda: status_mb(leader, "RssAnon") < before_mb + 24, "the release of the buffers")


def is_refused(client, *words):
    try:
        client.execute_command(*words)
    except redis.ResponseError as error:
        assert "below the memory limit" in str(error)
        return True
    return False


def squeeze(server):
    """Lowers the limit until the node has no room for a copy of its list."""
    client = server.one(socket_timeout=DEADLINE_SECONDS)

    def is_full():
        limit = (status_mb(server, "VmRSS") + 30) * MB
        replace_cgroup_file(server, "memory.max", limit)
        until(lambda: server.info("memory")["cgroup_memory_limit"] == limit, "the lower limit")
        return is_refused(client, "COPY", "list", "probe") or not client.delete("probe")

    until(is_full, "a refused copy", DEADLINE_SECONDS)
    return client


def test_a_write_that_would_not_fit_is_refused_before_any_change(limited):  # noqa: F811
    server = limited(1_024, maxmemory=0, threads=1)
    for kind, count in [("list", 15_000), ("set", 6_000), ("zset", 6_000)]:
        fill(server, kind, count, 4_000)
    server.ask("SET", "kept", "small")
    client = squeeze(server)
    for line in [
        "RENAME list kept",
        "RENAMENX list new",
        "COPY list kept DB 1",
        "MOVE list 1",
        "SORT list ALPHA STORE kept",
        "SUNIONSTORE kept set",
        "SINTERSTORE kept set set",
        "ZUNIONSTORE kept 1 zset",
        "ZDIFFSTORE kept 1 zset",
        "ZRANGESTORE kept zset 0 -1",
    ]:
        assert is_refused(client, *line.split()), line
        assert is_refused(client, "EVAL", "return redis.call(unpack(ARGV))", 0, *line.split()), line
        with pytest.raises(redis.exceptions.ExecAbortError, match="OOM"):
            client.pipeline().get("kept").execute_command(*line.split()).delete("list").execute()
    assert client.get("kept") == b"small" and is_refused(client, "ONCE", "id", "RENAME", "list", "kept")
    assert (client.dbsize(), client.llen("list")) == (4, 15_000)
    assert not client.renamenx("list", "kept")
    assert client.zrangestore("few", "zset", 0, 9) == client.zinterstore("few", ["zset", "few"]) == 10
    # After the first write of a transaction or script, the command fails, and no later write runs.
    transaction = client.pipeline().delete("kept").rename("list", "kept").delete("few")
    deleted, *refusals = transaction.execute(raise_on_error=False)
    assert (deleted, *map(type, refusals)) == (1, *[redis.exceptions.OutOfMemoryError] * 2)
    assert client.exists("few")
    # A message cannot be taken back either.
    receivers, refusal = client.pipeline().publish("news", 1).rename("list", "kept").execute(raise_on_error=False)
    assert (receivers, type(refusal)) == (0, redis.exceptions.OutOfMemoryError)
    with pytest.raises(redis.ResponseError, match="^UNKNOWN the script has written.*OOM"):
        client.eval("redis.call('SET', 'few', 1) return redis.call('RENAME', 'list', 'kept')", 0)
    replace_cgroup_file(server, "memory.max", 1_024 * MB)
    until(lambda: client.execute_command("ONCE", "id", "RENAME", "list", "kept"), "room for the rename")
    assert client.llen("kept") == 15_000


def test_a_slot_does_not_append_a_batch_that_would_not_fit(limited):  # noqa: F811
    server = limited(1_024, maxmemory=0, threads=1)
    await_feed(server)
    fill(server, "list", 15_000, 4_000)
    squeeze(server).execute_command("CHANGES", "SLOT", "CREATE", "all", "SNAPSHOT", "INTO", "events")
    until(lambda: b"memory limit" in (slots(server)["all"]["error"] or b""), "the slot's error")
    assert server.ask("XLEN", "events") == 0
    assert len(snapshot(server, "list")[0]["elements"]) == 15_000


@functools.cache
def compressed_zeros(megabytes):
    """The DUMP payload of a string of zeros, which LZF shrinks 88 times."""
    runs = megabytes * MB // 264
    packed = b"\x00\x00" + b"\xe0\xff\x00" * runs
    body = b"\x00\xc3\x80" + len(packed).to_bytes(4) + b"\x80" + (1 + 264 * runs).to_bytes(4) + packed + b"\x09\x00"
    return body + crc64(body)


EXPANDING_WRITES = [
    "SETBIT k 4294967295 1",
    "SETBIT short 4294967295 0",
    "SETRANGE k 500000000 x",
    "SETRANGE short 500000000 x",
    "BITFIELD k SET u8 0 1 INCRBY u8 4000000000 1",
    "SORT list BY nosort GET big* STORE k",
]
EXPANDING_READS = ["SRANDMEMBER set -400000", "HRANDFIELD hash -400000 WITHVALUES", "SORT list BY nosort GET big*"]
ENDLESS_SCRIPTS = [
    "for i = 1, 1e3 do redis.call('SETRANGE', 'grown' .. i, 9e5, 'x') end",
    "for i = 1, 1e3 do redis.call('SET', 'grown' .. i, '') redis.call('SETRANGE', 'grown' .. i, 3e5, 'x') end",
    "local v = ('v'):rep(1e5) for i = 1, 1e4 do redis.call('RPUSH', 'grown', v) end",
]


@pytest.mark.parametrize("mode", ["single-leader", "multi-leader"])
def test_no_command_takes_a_node_past_its_limit(limited, mode):  # noqa: F811
    merging = {"mode": mode, "region": "us"} if mode == "multi-leader" else {}
    server = limited(256, threads=1, **merging)
    client = server.one(socket_timeout=DEADLINE_SECONDS)
    until(lambda: client.mset({"short": "v", "big": "v" * MB}), "a write")
    client.pipeline().rpush("list", *[""] * 500).sadd("set", "v" * 1_000).hset("hash", "f", "v" * 1_000).execute()
    writes = [*map(str.split, EXPANDING_WRITES), ["RESTORE", "k", 0, compressed_zeros(260)]]

    def check(lines):
        for words in lines:
            for wrapped in (words, ["EVAL", "return redis.call(unpack(ARGV))", 0, *words]):
                with pytest.raises(redis.exceptions.OutOfMemoryError):
                    client.execute_command(*wrapped)
            replies = client.pipeline().set("first", 1).execute_command(*words).execute(raise_on_error=False)
            assert isinstance(replies[1], redis.exceptions.OutOfMemoryError), words[:2]
        assert (client.exists("k"), client.get("short")) == (0, b"v")

    check([*writes, *map(str.split, EXPANDING_READS)])
    for script in [*ENDLESS_SCRIPTS, "local t = {} for i = 1, 1e3 do t[i] = ('v'):rep(1e6 + i) end"]:
        with pytest.raises(redis.ResponseError, match="OOM|not enough memory"):
            client.eval(script, 0)
        client.delete("grown", *(f"grown{at}" for at in range(1, 1_001)))
        until(lambda: client.setbit("fits", 8 * 4 * MB, 1) == 0 and client.delete("fits"), "free memory")
    print(f"peak: {peak_mb(server)} MB")
    assert peak_mb(server) < 256

    # `maxmemory` alone refuses the writes too.
    client.config_set("maxmemory", "16mb")
    replace_cgroup_file(server, "memory.max", 1 << 60)
    until(lambda: server.info("memory")["cgroup_memory_limit"] == 0, "the end of the limit")
    check(writes)
    with pytest.raises(redis.ResponseError, match="OOM.*maxmemory"):
        client.eval(ENDLESS_SCRIPTS[2], 0)
    assert peak_mb(server) < 256


def test_popped_elements_are_delivered_at_the_limit(limited):  # noqa: F811
    # A scrub of the large record would take more than the 20 MB that are left below.
    server = limited(1_024, threads=1, maxmemory="500mb", maxmemory_clients="100mb", scrub_interval=0)
    client = server.one(socket_timeout=DEADLINE_SECONDS)
    large, small = b"l" * 20 * MB, b"s" * (MB // 4)
    client.rpush("large", large)
    client.rpush("small", *[small] * 100)
    transaction = client.pipeline()
    for _ in range(100):
        transaction.lpop("small")
    script = functools.partial(client.eval, "return redis.call('LPOP', KEYS[1])", 1, "large")
    for pop, popped in [(transaction.execute, [small] * 100), (script, large)]:
        client.execute_command("MEMORY", "PURGE")
        limit = int((status_mb(server, "RssAnon") + 20) / 0.95) * MB
        replace_cgroup_file(server, "memory.max", limit)
        until(lambda limit=limit: server.info("memory")["cgroup_memory_limit"] == limit, "the lower limit")
        until(lambda: client.set("room", 1), "a write")
        assert pop() == popped
