"""The per-key commands of `trefoil migrate`: MIGRATION.DIGEST, .DUMP and .RESTORE, and CHANGES READ KEYS."""

import contextlib
import hashlib
import random
import struct

import clusters
import pytest
import random_commands
import redis
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.clusters.home_rules import set_home
from harness.clusters.sharded import start_sharded
from harness.clusters.topologies import PresetCluster
from harness.reference.fake_redis import dump_payload
from harness.workloads.every_value import (
    LATER_MS,
    all_keys,
    check_values_work,
    connect,
    read_everything,
    write_every_value,
)

pytestmark = pytest.mark.trefoil

TOKEN = "token"
OPTIONS = {"threads": 2, "enable_debug_command": "yes", "stream_idmp_duration": 3_600}
SEED = 1
RANDOM_WRITES = 100
UNREPORTED_BY_THE_ORDINARY_FEED = ["XACK @ g 1-1", "XGROUP CREATECONSUMER @ g d", "XSETID @ 9-9", "XGROUP SETID @ g 0"]


def digests(client, keys=None):
    keys = keys or all_keys(client)
    return dict(zip(keys, client.run([["MIGRATION.DIGEST", key] for key in keys]), strict=True))


def claim(nodes):
    nodes[0].ask("MIGRATION", "CLAIM", "id", TOKEN, "source:1", "")
    for client in map(connect, nodes):
        probes = [["MIGRATION.RESTORE", at, TOKEN, ""] for at in range(20)]
        until(lambda client=client, probes=probes: client.run(probes), "the claim on every node")


def open_to_writes(nodes):
    nodes[0].ask("MIGRATION", "OPEN", TOKEN)
    for client in map(connect, nodes):
        until(lambda client=client: client.run([["DEL", at] for at in range(20)]), "an open cluster")


def await_digests(nodes, expected):
    for client in map(connect, nodes):
        until(lambda client=client: digests(client) == expected, "equal digests")


def copy(source, nodes):
    """Each key first gets a neighbor's value, and then its own twice, through different nodes."""
    keys = all_keys(source)
    dumps = source.run([["MIGRATION.DUMP", key] for key in keys])
    assert [dump[1] for dump in dumps] == list(digests(source).values())
    for entry, rounds in ((nodes[0], [dumps[1:] + dumps[:1], dumps]), (nodes[-1], [dumps])):
        client = connect(entry)
        for values in rounds:
            client.run([["MIGRATION.RESTORE", key, TOKEN, dump[0]] for key, dump in zip(keys, values, strict=True)])
        await_digests(nodes, digests(source))


class ChangedKeys:
    def __init__(self, client):
        self.client, self.cursor = client, "$"
        self.drain()

    def read(self, *options):
        self.cursor, events, in_snapshot, caught_up = self.client("CHANGES", "READ", self.cursor, "KEYS", *options)
        assert in_snapshot == 0
        return [dict(zip(event[::2], event[1::2], strict=True)) for event in events], caught_up

    def drain(self):
        """The keys up to the first reply that claims to have caught up. `None` stands for all keys."""
        keys = set()

        def step():
            events, caught_up = self.read()
            keys.update(event.get(b"key") for event in events)
            return caught_up

        until(step, "the end of the logs")
        return keys


def random_write(client, rng):
    kind = rng.choice(["stream", "stream", "document", "ReJSON-RL", "item", *["core"] * 4])
    if kind == "core":
        return random_commands.sequence(rng, rng.choice(sorted(random_commands.FAMILIES)), 1)[0]
    if kind == "item":
        return rng.choice([["MC.SET", b"item", "same", f"F{rng.randrange(3)}"], ["MC.DEL", b"item", "I"]])
    return client("DEBUG", "TYPE-SAMPLE", kind, kind, rng.getrandbits(63), 1)[0]


@contextlib.contextmanager
def started(topology, node, folder):
    """Yields the nodes of an empty cluster. The first one is a leader."""
    if topology == "alone":
        yield [node(**OPTIONS)]
    elif topology == "shards":
        yield start_sharded(node, 2, 1, **OPTIONS).nodes
    else:
        deployment = PresetCluster(folder / topology, topology)
        try:
            nodes = deployment.start(**OPTIONS)
            for one in nodes:
                until(lambda one=one: one.ask("DEL", "ready") == 0)
            until(lambda: not any(one.info("keyspace") for one in nodes), "an empty cluster")
            yield nodes
        finally:
            deployment.kill()


def test_every_value_moves_through_every_mode(node, tmp_path):
    source = connect(node(**OPTIONS))
    write_every_value(source, "0:")
    with contextlib.ExitStack() as stack:
        for step, topology in enumerate(["regions", "partitioned", "shards"]):
            nodes = stack.enter_context(started(topology, node, tmp_path))
            if topology == "regions":
                for prefix in ("0:once", "0:s", "1:once"):
                    set_home(nodes, prefix, "eu")
            claim(nodes)
            copy(source, nodes)
            expected = read_everything(source)
            for one in (nodes[0], nodes[-1]):
                assert read_everything(connect(one)) == expected, topology
            open_to_writes(nodes)
            source = connect(nodes[0])
            check_values_work(source, f"{step}:")
            write_every_value(source, f"{step + 1}:")
            until(lambda nodes=nodes: len({str(digests(connect(one))) for one in nodes}) == 1, "equal nodes")


@pytest.mark.parametrize("topology", ["shards", "regions", "partitioned"])
def test_every_write_that_changes_a_digest_is_named(topology, node, tmp_path):
    rng, changes = random.Random(SEED), 0
    with started(topology, node, tmp_path) as nodes:
        writer, reader = connect(nodes[0]), connect(nodes[-1])
        if topology == "partitioned":
            # The feed reads one replica of each key.
            writer("CONSISTENCY", "ALL")
        feed = ChangedKeys(reader)
        for _ in range(RANDOM_WRITES):
            words = random_write(writer, rng)
            # Any word may be a key.
            before = digests(writer, words)
            writer.attempt([words, ["SELECT", 0]])
            after = digests(writer, words)
            until(lambda after=after: topology != "regions" or digests(reader, after) == after, "the merge")
            changed = {key for key, _ in before.items() ^ after.items()}
            if changed:
                named = feed.drain()
                assert None in named or changed <= named, words
                changes += 1
        reader("ONCE", "id", "DEL", "missing")
        until(lambda: any(key and key.startswith(b"trefoil:once:") for key in feed.drain()), "the stored reply")
    assert changes > RANDOM_WRITES // 4


def test_a_read_of_keys_has_caught_up_only_at_the_end_of_the_log(node):
    server = node()
    client = connect(server, db=3)
    client.on_key("s", "XADD @ 1-1 a b; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >")
    feed = ChangedKeys(client)
    client.on_key("s", ";".join([*UNREPORTED_BY_THE_ORDINARY_FEED, "SWAPDB 3 4", "SET k v", "FLUSHDB"]))
    for op, key in [*[(b"change", b"s")] * 4, (b"swapdb", None), (b"change", b"k"), (b"flushdb", None)]:
        [event], caught_up = feed.read("COUNT", 1)
        assert (event[b"op"], event[b"db"], event.get(b"key"), event.get(b"value")) == (op, 3, key, None)
        assert not caught_up or op == b"flushdb"
    assert feed.drain() == set()

    # A record that is not committed is still to come.
    follower = node(replicaof=f"127.0.0.1 {server.port}")
    clusters.caught_up(server, follower)
    server.alter(acks="semi-sync:1")
    with follower.frozen():
        end, writer = server.end(), connect(server)
        writer.send_command("SET", "waiting", 1)
        until(lambda: server.end() > end)
        assert feed.read() == feed.read("BLOCK", 1) == ([], 0)
    assert feed.drain() == {b"waiting"}


def test_a_read_of_keys_catches_up_only_with_all_shards(node):
    cluster = start_sharded(node, 2, 1)
    client, keys = connect(cluster.leader(0)), {b"%d" % at for at in range(50)}
    feed = ChangedKeys(client)
    cluster.add_shard()
    cluster.ask("CLUSTER", "REBALANCE", "START")

    def write_while_slots_move():
        is_balanced = cluster.is_balanced(cluster.nodes[0])
        client.run([["INCR", key] for key in keys])
        assert feed.drain() == keys
        return is_balanced

    until(write_while_slots_move, "a finished rebalance", seconds=120)
    key = cluster.key_in(0)
    cluster.leader(2).kill()
    until(lambda: client("SET", key, 1))
    events, caught_up = until(feed.read)
    assert (events[0][b"key"], caught_up) == (key.encode(), 0)


def test_payloads_and_digests(node):
    source, target_node = connect(node(**OPTIONS)), node()
    claim([target_node])
    target = connect(target_node)

    source.on_key("k", f"MC.SET @ v F7; MC.DEL @ I; PEXPIREAT @ {LATER_MS}")
    header = struct.pack("<BBIq", 1, 1, 7, LATER_MS)
    payload = header + dump_payload(b"\x00\x01v")
    digest = hashlib.sha256(b"".join(struct.pack("<Q", len(it)) + it for it in (header, b"string", b"v")))
    assert source("MIGRATION.DUMP", "k") == [payload, digest.hexdigest()[:32].encode(), LATER_MS]

    expired = struct.pack("<BBIq", 1, 0, 0, 5) + payload[len(header) :]
    for deleting in (b"", expired):
        target("MIGRATION.RESTORE", "k", TOKEN, payload)
        for malformed in (payload[:-1], payload[:5], b"\x02" + payload[1:], b"\x01\x80" + payload[2:]):
            with pytest.raises(redis.ResponseError, match="not from MIGRATION"):
                target("MIGRATION.RESTORE", "k", TOKEN, malformed)
        assert target.run([["GET", "k"], ["MIGRATION.RESTORE", "k", TOKEN, deleting], ["DBSIZE"]]) == [b"v", b"OK", 0]
    with pytest.raises(redis.ResponseError, match="ONCE cannot run"):
        source("ONCE", 1, "MIGRATION.RESTORE", "k", TOKEN, "")

    # Every observable difference shows.
    histories = [
        "SET @ 1; MC.SET @ 1 F1; MC.DEL @ I; EXPIRE @ 1000; EXPIRE @ 2000",
        "HSET @ a 1; HEXPIRE @ 1000 FIELDS 1 a; HEXPIRE @ 2000 FIELDS 1 a",
        "XADD @ 1-1 a b; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >; XCLAIM @ g c 0 1-1 RETRYCOUNT 9;"
        + ";".join(UNREPORTED_BY_THE_ORDINARY_FEED),
        "DOC.APPEND @ a; DOC.VERSION SAVE @ v; DOC.REBUILD @",
    ]
    steps = [(key, line) for key, lines in enumerate(histories) for line in lines.split(";")]
    assert len({source.on_key(key, line + "; MIGRATION.DIGEST @")[1] for key, line in steps}) == len(steps)

    # An expired field does not count, even before it is deleted.
    source("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    before = source.on_key("h", "HSET @ a 1; MIGRATION.DUMP @")[1]
    lines = f"HSET @ b 2; HPEXPIREAT @ {LATER_MS} FIELDS 1 b; MIGRATION.DUMP @; HPEXPIRE @ 1 FIELDS 1 b"
    assert (before[2], source.on_key("h", lines)[2][2]) == (-1, LATER_MS)
    until(lambda: source("MIGRATION.DUMP", "h") == before)

    # A hash stays one, even if it looks like a document in an RDB file.
    source("HSET", "marked", b"\xfftrefoil:type", "document", bytes(9), "")
    payload, digest, _ = source("MIGRATION.DUMP", "marked")
    target("MIGRATION.RESTORE", "marked", TOKEN, payload)
    assert target.on_key("marked", "TYPE @; MIGRATION.DIGEST @") == [b"hash", digest]

    source("RESTORE", "idle", 0, source("DUMP", "h"), "IDLETIME", 5_000)
    assert source.on_key("idle", "MIGRATION.DIGEST @; MIGRATION.DUMP @; OBJECT IDLETIME @")[2] > 4_000
    for key in ("trefoil:once:{1}:" + "0" * 32 + ":reserved", "trefoil:changes:{1}:" + "0" * 16):
        assert source.on_key(key, "SET @ 1; MIGRATION.DIGEST @; MIGRATION.DUMP @")[1:] == [None, None]
