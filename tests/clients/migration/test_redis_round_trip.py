"""The importer applies all that a Trefoil leader sends to a Redis replica, and a link that stops is not cut over."""

import itertools
import random

import pytest
import random_commands
import redis
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.reference.fake_redis import fake_replica, fake_source
from harness.workloads.every_value import connect, read_everything, write_every_value
from raw_resp import encode
from redis_servers import (
    deployed,
    start_redis,  # noqa: F401
)

pytestmark = pytest.mark.trefoil

SEED = 1
LAST = [b"SET", b"last", b"1"]
EDITS = {
    "edited-list": "RPUSH @ a x b x c x d e f; LINSERT @ AFTER b y; LREM @ 0 x; RPOP @ 2; LTRIM @ 1 -2",
    "emptied-array": "JSON.SET @ $ [1]; JSON.ARRPOP @; JSON.ARRAPPEND @ $ 2",
    "emptied-object": """JSON.SET @ $ '{"a":1}'; JSON.MERGE @ $ '{"a":null}'; JSON.SET @ $.b 2""",
}


def as_redis_holds_it(client):
    """All keys, without what a Redis replica does not get."""
    found = read_everything(client)
    for key, (kind, _, value) in found.items():
        if kind == b"string":
            value[:] = client.on_key(key, "PFCOUNT @" if key.endswith(b"-hll") else "GET @")
        elif kind == b"document":
            # The cursor names the generation.
            del value[2][0]
        elif kind == b"stream":
            for group in value["groups"]:
                group["consumers"] = [consumer[1] for consumer in group["consumers"]]
    return found


def test_the_importer_applies_what_a_redis_replica_gets(node):
    leader, rng = node(enable_debug_command="yes", stream_idmp_duration=3_600), random.Random(SEED)
    client = connect(leader)
    client("DOC.APPEND", "document:0", "from the RDB")
    with fake_replica(leader.port) as (rdb, commands):
        other = connect(leader, db=5)
        for family in sorted(random_commands.FAMILIES.keys() - {"generic"}):
            other.attempt(random_commands.sequence(rng, family, 150))
        write_every_value(client)
        for key, lines in EDITS.items():
            client.on_key(key, lines)
        for kind, at in itertools.product(["stream", "document", "ReJSON-RL"], range(3)):
            lines = client("DEBUG", "TYPE-SAMPLE", kind, f"{kind}:{at}", rng.getrandbits(63), 100)
            client.attempt(lines)
        client(*LAST)
        sent = [*itertools.takewhile(lambda words: words != LAST, commands), LAST]
    assert len({words[1] for words in sent if words[0] == b"EVAL"}) == 3
    with fake_source(rdb, b"".join(map(encode, sent))) as port:
        target = node()
        target.ask("REPLICAOF", "127.0.0.1", port)
        until(lambda: target.info().get("source_state") == "stopped" or target.ask("GET", "last"))
        assert not target.info().get("source_error")
        for db in (0, 5):
            assert as_redis_holds_it(connect(target, db)) == as_redis_holds_it(connect(leader, db))


def assert_refused(server):
    with pytest.raises(redis.ResponseError, match="the link has stopped.*cutover-allow-incomplete"):
        server.lead()


def stop_link(source, target):
    target.follow(source)
    until(lambda: target.info().get("source_state") == "streaming")
    source.ask("VADD", "vectors", "VALUES", 1, 1, "element")
    source.ask("SET", "later", 1)
    until(lambda: target.info()["source_state"] == "stopped")


def test_a_link_can_be_cut_over_once_it_is_past_the_cause(start_redis, node):
    source, target = start_redis("redis8"), node()
    stop_link(source, target)
    assert_refused(target)
    target.follow(source)
    assert_refused(target)
    target.ask("CONFIG", "SET", "import-skip-unsupported", "yes")
    until(lambda: target.ask("GET", "later"))
    target.lead()


def test_a_stopped_link_is_known_after_a_restart_and_on_other_nodes(start_redis, tmp_path):
    source = start_redis("redis8")
    with deployed(tmp_path, "regions") as (owner, other):
        stop_link(source, owner)
        source.kill()
        # A later write of the same region shows that the other one has the record.
        owner.ask("ACL", "SETUSER", "marker")
        until(lambda: b"marker" in connect(other)("ACL", "USERS"))
        owner.kill()
        owner.restart()
        until(lambda: owner.info().get("source_state") == "connecting")
        assert_refused(owner)
        assert_refused(other)
        other.ask("CONFIG", "SET", "cutover-allow-incomplete", "yes")
        other.lead()
        until(lambda: owner.ask("SET", "open", 1))
