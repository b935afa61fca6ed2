"""JSON documents and the rest of the server: limits, keyspace events, ACLs and other clients."""

import json
import select

import pytest
import redis
from clusters import (
    caught_up,
    cluster,  # noqa: F401
    node,  # noqa: F401
    pairs,
    until,
)
from harness.clients.messages import events_until_marker, listening
from harness.clusters import sharded as sharding
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.workloads.type_samples import attempt
from raw_resp import RawConnection, encode
from server_threads import suspended

pytestmark = [pytest.mark.trefoil, pytest.mark.timing]


@pytest.fixture
def ask(server):
    with server.client(decode_responses=True) as client:
        client.flushall()
        yield client.execute_command


def nested(depth):
    return "[" * depth + "]" * depth


def test_the_module_is_listed(ask):
    assert [module["name"] for module in map(pairs, ask("MODULE", "LIST"))] == ["ReJSON"]


def test_deleting_the_last_child_deletes_the_key(ask):
    ask("JSON.MSET", "object", "$", '{"a":1}', "array", "$", "[1]")
    assert (ask("JSON.DEL", "object", "$.a"), ask("JSON.DEL", "array", "$[0]"), ask("DBSIZE")) == (1, 1, 0)


def test_mset_and_mget_span_shards(sharded):
    shards = sharded(2, 1)
    first, second = (shards.key_in(shard) for shard in range(2))
    ask = sharding.forwarding(shards.nodes[0]).execute_command
    assert ask("JSON.MSET", second, "$", '{"a":2}', first, "$", '{"a":1}') == b"OK"
    assert ask("JSON.MGET", second, "missing", first, "$.a") == [b"[2]", None, b"[1]"]
    for good, bad in [(first, second), (second, first)]:
        with pytest.raises(redis.ResponseError, match="has no parent object"):
            ask("JSON.MSET", good, "$.a", 3, bad, "$.wallet.coins", 5)


def test_the_limit_on_depth(ask):
    innermost = "$" + "[0]" * 127
    assert ask("JSON.SET", "j", "$", nested(128)) == "OK"
    for name, path, value in [
        ("JSON.SET", "$", nested(129)),
        ("JSON.SET", "$", "[" * 1_000_000),
        ("JSON.SET", innermost, nested(2)),
        ("JSON.ARRAPPEND", innermost, "{}"),
        ("JSON.MERGE", innermost, '{"a":{}}'),
    ]:
        with pytest.raises(redis.ResponseError, match="recursion limit exceeded"):
            ask(name, "j", path, value)
    assert ask("JSON.GET", "j") == nested(128)
    assert ask("JSON.ARRAPPEND", "j", innermost, 1) == [1]


def test_the_limit_on_size(ask):
    """One value for many matches reaches the limit with a small request."""
    megabyte, before = json.dumps("x" * (1 << 20)), json.dumps([""] * 64, separators=(",", ":"))
    assert ask("JSON.MSET", "j", "$", before, "other", "$", 0) == "OK"
    for words in (["JSON.SET", "j"], ["JSON.STRAPPEND", "j"], ["JSON.MSET", "other", "$", 1, "j"]):
        with pytest.raises(redis.ResponseError, match="64 MiB"):
            ask(*words, "$[*]", megabyte)
    assert ask("JSON.MGET", "j", "other", ".") == [before, "0"]
    assert ask("JSON.STRAPPEND", "j", "$[1:]", megabyte) == [1 << 20] * 63


@pytest.mark.parametrize(
    ("path", "error"),
    [
        ("$" + ".a" * 2_000, "too complex"),
        ("$." + "a" * 100_000, "too complex"),
        ("$[?" + "(" * 100 + "@" + ")" * 100 + "]", "too complex"),
        ('$[?(@ =~ "(a{999}){999}")]', "regular expression"),
        ("$" + "..*" * 10, "too many values"),
    ],
    ids=["selectors", "length", "nesting", "pattern", "matches"],
)
def test_the_limits_on_paths(ask, path, error):
    assert ask("JSON.SET", "j", "$", nested(100)) == "OK"
    with pytest.raises(redis.ResponseError, match=error):
        ask("JSON.DEL", "j", path)
    assert ask("JSON.GET", "j") == nested(100)


def test_repeating_a_key_does_not_raise_the_budget(ask):
    ask("JSON.SET", "j", "$", "[" + ",".join(['{"a":12345}'] * 40_000) + "]")
    with pytest.raises(redis.ResponseError, match="too many values"):
        ask("JSON.MGET", *["j"] * 2_000, "$[?@.a<0]")


EVENTS = {
    'JSON.SET j $ {"n":1,"s":"","on":true,"list":[]}': "json.set",
    "JSON.SET j $.n 2": "json.set",
    "JSON.SET j $.n 3 NX": None,
    "JSON.MSET j $.a 1": "json.mset",
    'JSON.MERGE j $ {"a":null,"b":1,"c":2}': "json.merge",
    "JSON.NUMINCRBY j $.n 1": "json.numincrby",
    "JSON.NUMINCRBY j $.s 1": None,
    "JSON.NUMMULTBY j $.n 2": "json.nummultby",
    'JSON.STRAPPEND j $.s "a"': "json.strappend",
    "JSON.TOGGLE j $.on": "json.toggle",
    "JSON.ARRAPPEND j $.list 1 2 3": "json.arrappend",
    "JSON.ARRINSERT j $.list 0 0": "json.arrinsert",
    "JSON.ARRINSERT j $.list 9 0": None,
    "JSON.ARRPOP j $.list": "json.arrpop",
    "JSON.ARRTRIM j $.list 1 1": "json.arrtrim",
    "JSON.CLEAR j $.list": "json.clear",
    "JSON.FORGET j $['b','c']": "json.del",
    "JSON.DEL j $.missing": None,
    "JSON.GET j": None,
}


def test_each_write_raises_its_event_on_the_leader_and_a_follower(cluster):
    nodes = cluster(2)
    writer = nodes[0].one()
    for one in nodes:
        writer.delete("j")
        caught_up(*nodes)
        with listening(one, "d") as listener:
            for line, event in EVENTS.items():
                attempt(writer, *line.split())
                raised = [name for key, name in events_until_marker(listener, writer) if key == "j"]
                assert raised == ([event] if event else []), line


def test_acls(server, ask):
    ask("JSON.MSET", "open", "$", "[1]", "secret", "$", "[2]")
    editor = ["+@json", "~open", "%R~secret", "%W~inbox"]
    users = {"reader": ["+@read", "~*"], "editor": editor, "guest": ["+@all", "-@json", "~*"]}
    allowed = {
        "JSON.GET secret": {"reader", "editor"},
        "JSON.MGET open secret $": {"reader", "editor"},
        "JSON.MGET open other $": {"reader"},
        "JSON.DEBUG MEMORY other": {"reader"},
        "JSON.ARRAPPEND open $ 3": {"editor"},
        "JSON.ARRPOP secret": set(),
        "JSON.DEL inbox $[?(@>1)]": set(),
        "JSON.MSET open $ 0 secret $ 0": set(),
        "TYPE open": {"reader", "guest"},
    }
    for user, rules in users.items():
        ask("ACL", "SETUSER", user, "on", ">password", *rules)
        with server.client(username=user, password="password") as client:
            for line, names in allowed.items():
                if user in names:
                    client.execute_command(*line.split())
                    continue
                with pytest.raises(redis.exceptions.NoPermissionError):
                    client.execute_command(*line.split())
    assert ask("JSON.MGET", "open", "secret", ".") == ["[1,3]", "[2]"]


@pytest.fixture(params=["single-leader", "multi-leader", "leaderless"])
def one_worker(request, start_server, regions):
    if request.param == "single-leader":
        return start_server(threads=1)
    world = regions(threads=1, **({"r": 2, "w": 2, "ack_timeout": 60_000} if request.param == "leaderless" else {}))
    return world.nodes[0]


def test_other_clients_are_served_during_a_command_on_a_large_document(one_worker):
    server = one_worker
    other, text = server.client(), json.dumps([{"id": at, "name": "x" * 60} for at in range(60_000)])
    with RawConnection(server.port) as busy:
        busy.ask([[b"CLIENT", b"SETNAME", b"busy"]])
        for name, *words in [("json.set", "$", text), ("json.get", "$..id"), ("json.del", "$[?(@.id > 0)]")]:

            def is_running(name=name):
                return ("busy", name) in [(row["name"], row["cmd"]) for row in other.client_list()]

            # The command can't end while the background thread is suspended, unless it blocks the only worker.
            with suspended(server, "long-calls"):
                busy.socket.sendall(encode([word.encode() for word in (name, "large", *words)]))
                until(is_running, f"a running {name}")
                assert other.set("elsewhere", name)
                assert not select.select([busy.socket], [], [], 0)[0], f"{name} ran on the worker"
            assert not busy.reply().startswith(b"-")
    assert other.execute_command("JSON.GET", "large", "$..id") == b"[0]"
