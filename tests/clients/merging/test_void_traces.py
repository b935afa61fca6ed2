"""A void command leaves no trace in messages, events, the changes feed, alerts or later writes."""

import pytest
import redis
from clusters import node, until
from harness.clients.raw_client import Client
from harness.clusters.leaderless import linked_nodes, primary_of
from harness.clusters.proxies import proxy
from harness.clusters.void import HOLD, run_void
from harness.features.change_feeds import Feed, await_feed, create

__all__ = ["node", "proxy"]

pytestmark = pytest.mark.trefoil

KEYS = [f"{{t}}{name}" for name in ("jobs", "owner", "text", "gone", "count", "stream")]
JOBS, OWNER, TEXT, GONE, COUNT, STREAM = KEYS
# A string of this length is logged as edits, which a consumer must not apply twice.
BASE = "." * 5_000
VOID = """
redis.call('LPOP', KEYS[1])
redis.call('SET', KEYS[2], 'void')
redis.call('APPEND', KEYS[3], 'void')
redis.call('DEL', KEYS[4], KEYS[5])
redis.call('XADD', KEYS[6], '9-0', 'by', 'void')
redis.call('PUBLISH', 'news', 'void')
redis.call('SPUBLISH', '{t}news', 'void')
"""
VALID = """
redis.call('APPEND', KEYS[3], 'valid')
redis.call('GETDEL', KEYS[4])
redis.call('XADD', KEYS[6], '2-0', 'by', 'valid')
redis.call('PUBLISH', 'news', 'valid')
return redis.call('SPUBLISH', '{t}news', 'valid') + 1
"""


def subscribe(server, *more):
    subscriber = server.one(decode_responses=True, protocol=2).connection
    for request in ["SUBSCRIBE news", "SUBSCRIBE __trefoil__:conflicts", "SSUBSCRIBE {t}news", *more]:
        subscriber.send_command(*request.split())
        subscriber.read_response()
    return subscriber


def received(subscriber, ends):
    """All messages until each of `ends` has arrived, sorted. A closed connection fails the test."""
    messages = []
    while not set(ends) <= set(messages):
        *_, channel, payload = subscriber.read_response()
        messages.append(f"{channel.removeprefix('__keyspace@0__:')} {payload}")
    return sorted(it for it in messages if it not in ends)


def replay(server, cursor):
    """Applies the feed to the initial data, one record at a time."""
    copy = {JOBS: {}, TEXT: BASE, GONE: "1", COUNT: "100"}
    for event in Feed(server, cursor).through(b"{t}end", "COUNT", 1):
        assert "void" not in str(event)
        key, op = event["key"].decode(), event["op"]
        elements = [it.decode() for it in event.get("elements", [])]
        if key == STREAM:
            continue
        if op == b"del":
            copy.pop(key, None)
        elif op == b"replace":
            copy[key] = dict(zip((it.decode() for it in event["positions"]), elements, strict=True))
        elif op == b"lput":
            copy[key].update(zip(elements[::2], elements[1::2], strict=True))
        else:
            copy[key] = {b"set": "", b"append": copy.get(key)}[op] + event["value"].decode()
    return {**copy, JOBS: sorted(copy[JOBS].values())}


@pytest.mark.parametrize("n", ["all", 3])
def test_a_void_script_leaves_no_trace(node, proxy, request, n):
    nodes, links = linked_nodes(node, request, quorum=2, n=n, notify_keyspace_events="KA")
    await_feed(*nodes)
    fill = "redis.call('MSET', KEYS[3], ARGV[1], KEYS[4], 1, KEYS[5], 100) return redis.call('RPUSH', KEYS[1], 'a')"
    until(lambda: nodes[0].ask("EVAL", "return 1", len(KEYS), *KEYS), "a primary")
    nodes[0].ask("EVAL", fill, len(KEYS), *KEYS, BASE)
    old = primary_of(nodes)
    new = next(it for it in nodes if it is not old)
    severed = [link for pair, link in links.items() if nodes.index(old) in pair]
    for it in nodes:
        until(lambda it=it: it.one().llen(JOBS), "the job on every node")
    # The slot keeps the log beyond a snapshot.
    create(old)
    cursor = Feed(old).cursor
    subscribers = [subscribe(it, "PSUBSCRIBE __keyspace*") for it in nodes]
    # The proxy uses the severed links too, which would close a subscriber of events.
    behind_proxy = subscribe(proxy([old]))

    client = old.one()
    client.connection.send_command("EVAL", HOLD + VOID, len(KEYS), *KEYS, "the script")
    until(lambda: "holding the script" in old.log_tail(), "the script")
    for link in severed:
        link.sever()
    # This write reaches the old primary before the lineage does.
    until(lambda: new.ask("SET", OWNER, "plain"), "a write")
    until(lambda: new.ask("EVAL", "return 1", len(KEYS), *KEYS), "a new primary")
    assert new.ask("EVAL", VALID, len(KEYS), *KEYS)
    with pytest.raises(redis.ResponseError, match="UNKNOWN"):
        client.connection.read_response()
    alone = old.one()
    for command in ["CONSISTENCY R 1 W 1", f"RPUSH {JOBS} b", f"INCR {COUNT}", "PUBLISH news plain"]:
        alone.execute_command(*command.split())
    assert "void" in str(alone.xread({STREAM: 0}))
    for link in severed:
        link.mend()

    until(lambda: old.one().get(OWNER) == b"plain" and old.one().get(COUNT), "the correction")
    new.ask("XADD", STREAM, "3-0", "by", "valid")
    for suffix in "12":
        old.ask("APPEND", TEXT, suffix)
    old.ask("SET", "{t}end", 1)
    ends = ["news end 0", "news end 1", "{t}end set"]
    for at, it in enumerate([old, new]):
        it.ask("PUBLISH", "news", f"end {at}")
    messages = ["news plain", "news valid", "{t}news valid"]
    events = [f"{JOBS} rpush", f"{COUNT} incrby", f"{OWNER} set", f"{GONE} del"]
    events += [f"{TEXT} append"] * 3 + [f"{STREAM} xadd"] * 2
    assert [received(it, ends) for it in subscribers] == [sorted(messages + events)] * len(subscribers)
    assert received(behind_proxy, ends[:2]) == sorted(messages)

    expected = {JOBS: ["a", "b"], OWNER: "plain", TEXT: BASE + "valid12", COUNT: "101"}
    for it in nodes:
        reader = it.one(decode_responses=True)
        found = {key: reader.get(key) for key in (OWNER, TEXT, COUNT)}
        assert {JOBS: sorted(reader.lrange(JOBS, 0, -1)), **found} == expected
        assert it.info()["region_conflicts"] == it.info()["region_late_entries"] == 0
    assert replay(old, cursor) == expected
    # The first restart replays the correction, and the second finds it only in the snapshot.
    for request_before in ["PING", "SAVE"]:
        old.ask(request_before)
        old.kill()
        old.start()
        await_feed(old)
        assert replay(old, cursor) == expected


def test_an_edit_without_a_majority_does_not_build_on_a_void_document(node, request):
    nodes, links = linked_nodes(node, request, quorum=2, n="all", ack_timeout=2_000)
    script = "redis.call('DOC.APPEND', KEYS[1], 'void') redis.call('JSON.SET', KEYS[1] .. 'json', '$', '{}')"
    with run_void(nodes, links, "{t}", script) as old, Client(old, "CONSISTENCY R 1 W 1") as alone:
        assert alone("JSON.SET {t}json $.field 1").startswith("-NOQUORUM a majority has yet to confirm")
        assert "yet to confirm" in alone("EVAL \"redis.call('DOC.APPEND', KEYS[1], 'lost')\" 1 {t}")
        assert alone("MULTI", "SET {t}first 1", "DOC.APPEND {t} lost", "EXEC", "EXISTS {t}first").endswith("|:0")
        assert not alone("DOC.APPEND {t}other kept").startswith("-")
    with Client(old, "CONSISTENCY R 1 W 1") as alone:
        until(lambda: not alone("DOC.APPEND {t} kept").startswith("-"), "the correction")
    until(lambda: all(it.ask("DOC.GET", "{t}") == b"kept" for it in nodes), "the edit on every node")
