"""The DOC commands through redis-py, in every replication mode."""

import concurrent.futures
import random

import pytest
import redis
from clusters import (
    node,  # noqa: F401
    pairs,
    until,
)
from deployments import MODES, deploy
from harness.clusters import sharded as sharding
from harness.clusters.peer_network import formed
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401

pytestmark = pytest.mark.trefoil

# What Yjs encodes when client 1 inserts "hi" into the Y.Text `text`.
YJS_HI = b"\x01\x01\x01\x00\x04\x01\x04text\x02hi\x00"
MERGING = pytest.mark.parametrize("quorums", [{}, {"r": 1, "w": 1}], ids=["multi-leader", "leaderless"])


def doc(client, command, *words):
    return client.execute_command(f"DOC.{command}", *words)


def text(client, key="d", *words):
    found = doc(client, "GET", key, *words)
    return None if found is None else found.decode()


def agreed_text(world, key="d"):
    """Waits until all replicas store the same updates, and returns their common text."""
    until(lambda: len({one.local().dump(key) for one in world.nodes}) == 1, "equal replicas")
    (found,) = {text(one.local(), key) for one in world.nodes}
    return found


def barrier(world):
    """Waits until every replica has all earlier writes of the others."""
    token = random.getrandbits(32)
    for at, one in enumerate(world.nodes):
        one.ask("SADD", f"barrier:{token}", at)
    until(lambda: all(one.local().scard(f"barrier:{token}") == len(world.nodes) for one in world.nodes), "replication")


@pytest.fixture
def world(regions, quorums):
    return regions(**quorums)


def test_text_is_edited_by_code_points(client):
    assert (text(client), doc(client, "LEN", "d")) == (None, 0)
    assert doc(client, "APPEND", "d", "a😀c") == 3
    assert doc(client, "INSERT", "d", 2, "é") == 4
    assert doc(client, "DELETE", "d", 0, 1) == 1
    assert doc(client, "SET", "d", "A title", "TEXT", "title") == b"OK"
    assert (text(client), text(client, "d", "TEXT", "title")) == ("😀éc", "A title")
    assert (client.type("d"), client.object("encoding", "d")) == (b"document", b"yjs")
    assert list(client.scan_iter(_type="document")) == [b"d"]
    with pytest.raises(redis.ResponseError, match="out of range"):
        doc(client, "INSERT", "d", 4, "x")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.append("d", "x")


def test_random_edits_match_a_string(client):
    model = ""
    for _ in range(400):
        at, word = random.randint(0, len(model)), "".join(random.choices("ab é😀\n", k=random.randint(1, 5)))
        match random.randrange(8):
            case 0 | 1:
                doc(client, "DELETE", "d", at, len(word))
                model = model[:at] + model[at + len(word) :]
            case 2:
                model = model[:at] + word + model[at + 3 :]
                doc(client, "SET", "d", model)
            case 3:
                doc(client, "COMPACT", "d")
            case _:
                model = model[:at] + word + model[at:]
                assert doc(client, "INSERT", "d", at, word) == len(model)
        assert (text(client) or "") == model


def test_yjs_updates_are_applied_once_and_exchanged(client):
    assert [doc(client, "APPLY", "d", YJS_HI) for _ in range(2)] == [1, 0]
    assert (text(client), doc(client, "STATE", "d"), doc(client, "VECTOR", "d")) == ("hi", YJS_HI, b"\x01\x01\x02")
    doc(client, "APPLY", "copy", YJS_HI)
    doc(client, "APPEND", "d", " there")
    missing = doc(client, "STATE", "d", doc(client, "VECTOR", "copy"))
    with pytest.raises(redis.ResponseError, match="INCOMPLETE"):
        doc(client, "APPLY", "empty", missing)
    assert doc(client, "APPLY", "copy", missing) == 1
    for end in range(len(YJS_HI)):
        with pytest.raises(redis.ResponseError, match="Yjs encoding"):
            doc(client, "APPLY", "empty", YJS_HI[:end])
    assert (text(client, "copy"), client.exists("empty")) == ("hi there", 0)


def test_transactions_and_scripts(client):
    with client.pipeline() as pipe:
        for words in (("APPEND", "d", "one"), ("COMPACT", "d"), ("APPEND", "d", " two"), ("GET", "d")):
            doc(pipe, *words)
        assert pipe.execute() == [3, 1, 7, b"one two"]
    script = "redis.call('DEL', KEYS[1]) redis.call('DOC.APPEND', KEYS[1], 'new') return redis.call('DOC.GET', KEYS[1])"
    assert client.eval(script, 1, "d") == b"new"
    with client.pipeline() as pipe:
        pipe.watch("d")
        doc(client, "APPEND", "d", "!")
        pipe.multi()
        with pytest.raises(redis.WatchError):
            doc(pipe, "SET", "d", "stale").execute()


def test_versions(client):
    doc(client, "SET", "d", "first draft")
    assert doc(client, "VERSION", "SAVE", "d", "v1") == b"OK"
    doc(client, "SET", "d", "second draft")
    doc(client, "VERSION", "SAVE", "d", "v2")
    doc(client, "COMPACT", "d")
    assert [row[0] for row in doc(client, "VERSION", "LIST", "d")] == [b"v1", b"v2"]
    doc(client, "APPLY", "branch", doc(client, "VERSION", "GET", "d", "v1", "STATE"))
    doc(client, "SET", "d", doc(client, "VERSION", "GET", "d", "v1"))
    assert text(client) == text(client, "branch") == "first draft"
    assert [doc(client, "VERSION", "DELETE", "d", "v1") for _ in range(2)] == [1, 0]
    client.delete("d")
    assert doc(client, "VERSION", "LIST", "d") == []


def test_edits_keep_the_ttl_and_an_expired_document_starts_empty(client):
    doc(client, "SET", "d", "old")
    client.expire("d", 1_000)
    cursor = doc(client, "READ", "d", 0)[0]
    for words in (("SET", "d", ""), ("COMPACT", "d"), ("APPLY", "d", YJS_HI)):
        doc(client, *words)
        assert client.ttl("d") > 0
    client.pexpire("d", 50)
    with pytest.raises(redis.ResponseError, match="DELETED"):
        while True:
            cursor = doc(client, "READ", "d", cursor, "BLOCK", 0)[0]
    doc(client, "APPEND", "d", "new")
    assert (text(client), client.ttl("d")) == ("new", -1)


@pytest.mark.parametrize("removal", ["DEL d", "FLUSHALL", "SET d string", "RENAME d e", "RENAME other d", "MOVE d 1"])
def test_a_blocked_reader_learns_that_its_document_is_gone(server, removal):
    client = server.client()
    client.flushall()
    for key in ("d", "other"):
        doc(client, "SET", key, "text")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        waiting = pool.submit(doc, server.client(), "READ", "d", "$", "BLOCK", 20_000)
        until(lambda: client.info("clients")["blocked_clients"] == 1, "a blocked reader")
        client.execute_command(*removal.split())
        with pytest.raises(redis.ResponseError, match="DELETED|WRONGTYPE"):
            waiting.result()


def test_acls_separate_reading_from_writing(start_server):
    server = start_server()
    admin = server.client()
    users = {"reader": "~doc:* +@read", "viewer": "%R~doc:* +@all", "author": "~doc:* +@all"}
    for name, rules in users.items():
        admin.execute_command("ACL", "SETUSER", name, "on", ">secret", *rules.split())
    reader, viewer, author = [server.client(username=name, password="secret") for name in users]
    doc(author, "SET", "doc:1", "text")
    doc(author, "VERSION", "SAVE", "doc:1", "v1")
    reads = ["GET K", "LEN K", "STATE K", "VECTOR K", "READ K 0", "VERSION LIST K", "VERSION GET K v1", "INFO K"]
    writes = ["APPEND K x", "INSERT K 0 x", "DELETE K 0 1", "SET K x", "APPLY K x", "COMPACT K"]
    writes += ["VERSION SAVE K v2", "VERSION DELETE K v1", "VERSION REVERT K v1", "REBUILD K"]
    for client in (reader, viewer):
        for line in reads:
            doc(client, *line.replace("K", "doc:1").split())
        for line in writes:
            with pytest.raises(redis.exceptions.NoPermissionError):
                doc(client, *line.replace("K", "doc:1").split())
    for line in reads + writes:
        with pytest.raises(redis.exceptions.NoPermissionError):
            doc(author, *line.replace("K", "private").split())
    assert text(admin, "doc:1") == "text"


def test_memory_stays_bounded_over_many_edits(start_server):
    client = start_server().client()
    doc(client, "SET", "d", "kept")
    for _ in range(20):
        with client.pipeline(transaction=False) as pipe:
            for _ in range(500):
                doc(pipe, "APPEND", "d", "x" * 100)
                doc(pipe, "DELETE", "d", 4, 100)
            pipe.execute()
        # The edits add up to 1 MB of text.
        assert client.memory_usage("d") < 64 << 10
        assert client.info("memory")["used_memory"] < 256 << 10
    assert text(client) == "kept"
    assert pairs(doc(client, "INFO", "d"))["bases"] == 1


@pytest.mark.parametrize("mode", MODES)
def test_any_node_edits_reads_and_waits(mode, tmp_path):
    with deploy(mode, tmp_path) as deployment, concurrent.futures.ThreadPoolExecutor() as pool:
        key, entry, origin = deployment.remote("d"), deployment.entry.one(), deployment.origin.one()
        assert doc(entry, "APPLY", key, YJS_HI) == 1
        assert doc(entry, "APPEND", key, " there") == 8
        doc(entry, "VERSION", "SAVE", key, "v1")
        assert doc(entry, "COMPACT", key) == 1
        assert doc(entry, "VERSION", "GET", key, "v1") == b"hi there"
        until(lambda: text(origin, key) == "hi there", "the text on another node")
        cursor, _, updates = doc(entry, "READ", key, 0)
        waiting = pool.submit(doc, entry, "READ", key, cursor, "BLOCK", 20_000)
        until(lambda: deployment.blocked() or deployment.entry.info("clients")["blocked_clients"], "a blocked reader")
        doc(origin, "APPEND", key, "!")
        cursor, _, more = waiting.result()
        for update in updates + more:
            doc(entry, "APPLY", "copy", update)
        assert text(entry, "copy") == text(entry, key) == "hi there!"
        waiting = pool.submit(doc, entry, "READ", key, cursor, "BLOCK", 20_000)
        origin.delete(key)
        with pytest.raises(redis.ResponseError, match="DELETED"):
            waiting.result()


def test_a_new_leader_continues_a_document(sharded):
    nodes = sharded(1, 3, acks="sync").nodes
    leader = formed(nodes)
    client = next(one for one in nodes if one is not leader).one()
    doc(client, "APPEND", "d", "before")
    cursor = doc(client, "READ", "d", 0)[0]
    leader.kill()
    until(lambda: client.set("ready", 1), "a new leader")
    doc(client, "APPEND", "d", " after")
    assert len(doc(client, "READ", "d", cursor)[2]) == 1
    leader.restart()
    until(lambda: text(leader.local()) == "before after", "the text on the former leader")


def test_edits_continue_while_their_slots_move(sharded):
    shards = sharded(2, 1)
    client, keys, rounds = sharding.forwarding(shards.nodes[0]), [f"d{at}" for at in range(12)], 0
    for key in keys:
        doc(client, "SET", key, "")
    cursors = {key: doc(client, "READ", key, 0)[0] for key in keys}
    shards.add_shard()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        moving = pool.submit(shards.rebalance)
        while not moving.done():
            for key in keys:
                doc(client, "APPEND", key, f"{rounds} ")
            rounds += 1
        moving.result()
    assert {shards.shard_of(key) for key in keys} == {0, 1, 2}
    for key in keys:
        assert text(shards.client(), key).split() == [str(at) for at in range(rounds)]
        assert doc(client, "READ", key, cursors[key])[1] == 0


@MERGING
def test_words_typed_concurrently_do_not_interleave(world):
    us, eu, _ = [one.one() for one in world.nodes]
    doc(us, "SET", "d", "[]")
    agreed_text(world)
    world.sever(0)
    for at, letters in enumerate(zip("hello", "WORLD", strict=True)):
        for client, letter in zip((us, eu), letters, strict=True):
            doc(client, "INSERT", "d", 1 + at, letter)
            doc(client, "APPEND", "created twice", letter)
    assert (text(us), text(eu)) == ("[hello]", "[WORLD]")
    for client in (us, eu):
        doc(client, "COMPACT", "d")
    world.mend()
    assert agreed_text(world) in ("[helloWORLD]", "[WORLDhello]")
    assert agreed_text(world, "created twice") in ("helloWORLD", "WORLDhello")
    assert pairs(doc(us, "INFO", "d"))["bases"] == 2
    doc(us, "COMPACT", "d")
    assert len(agreed_text(world)) == 12
    assert pairs(doc(eu, "INFO", "d"))["bases"] == 1
    assert us.execute_command("CONFLICT", "LIST") == []


@MERGING
def test_a_renewal_saves_a_document_from_a_concurrent_expiry(world):
    us = world.nodes[0].one()
    doc(us, "SET", "d", "text")
    barrier(world)
    world.sever(0)
    world.nodes[1].one().pexpire("d", 50)
    until(lambda: any(one.info("stats")["expired_keys"] for one in world.nodes[1:]), "the expiry")
    us.expire("d", 1_000)
    doc(us, "APPEND", "d", " more")
    world.mend()
    until(lambda: all(text(one.local()) == "text more" for one in world.nodes), "the restored document")


@MERGING
def test_a_delete_wins_over_concurrent_edits_and_compactions(world):
    us, eu, ap = [one.one() for one in world.nodes]
    keys = ["deleted", "recreated", "replaced", "expiring"]
    for key in keys:
        doc(us, "SET", key, "secret")
    barrier(world)
    world.sever(0)
    us.delete("deleted", "recreated", "expiring")
    doc(us, "SET", "recreated", "new")
    us.set("replaced", "string")
    for key in keys:
        doc(eu, "APPEND", key, " more")
        doc(eu, "COMPACT", key)
        doc(ap, "VERSION", "SAVE", key, "v1")
    eu.expire("expiring", 1_000)
    world.mend()
    barrier(world)
    conflicts = [pairs(row) for row in us.execute_command("CONFLICT", "LOG")]
    assert {(row["key"], row["kept-type"]) for row in conflicts} == {("replaced", "string")}
    for _ in range(2):
        for client in (one.local() for one in world.nodes):
            assert client.exists("deleted", "expiring") == 0
            assert (text(client, "recreated"), doc(client, "VERSION", "LIST", "recreated")) == ("new", [])
            assert client.get("replaced") == b"string"
        for one in world.nodes:
            one.kill()
            one.restart()
        until(lambda: all(one.ask("SET", "ready", 1) for one in world.nodes), "restarted nodes")
    doc(world.nodes[1].one(), "APPEND", "expiring", "again")
    assert agreed_text(world, "expiring") == "again"
    assert {one.ask("TTL", "expiring") for one in world.nodes} == {-1}
