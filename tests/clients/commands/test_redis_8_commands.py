"""The core commands of Redis 8: compared with a real server, in every mode, and in migrations."""

import random
import re
import shutil

import pytest
from clusters import (
    node,  # noqa: F401
    pairs,
    until,
)
from harness.clusters.sharded import sharded  # noqa: F401
from harness.reference.command_info import HOTKEYS, REDIS_8, described, differences
from harness.reference.redis_replication import is_up, reaches, syncs
from harness.reference.side_by_side import split_lines
from harness.reference.valkey import FIRST_SEED, SEEDS
from harness.workloads.random_redis_8 import sequence
from raw_resp import RawConnection
from redis_servers import (
    assert_same_data,
    deployed,
    start_redis,  # noqa: F401
    trefoil,
)

pytestmark = pytest.mark.trefoil

# Redis's trimming depends on how a stream is divided into nodes. With these, each stream has one.
ONE_NODE = {"stream_node_max_bytes": 0, "stream_node_max_entries": 4000}


@pytest.fixture
def oracle(start_redis):
    return start_redis("redis8", appendonly="yes", **ONE_NODE)


def ask(server, commands, protocol=2):
    with RawConnection(server.port, protocol) as connection:
        return connection.ask(commands)


def has_idle_times(command):
    return command[0] == b"XPENDING" or b"CLAIM" in command


def assert_same_replies(oracle, server, commands, protocol=2):
    replies = zip(commands, ask(server, commands, protocol), ask(oracle, commands, protocol), strict=True)
    for at, (command, ours, theirs) in enumerate(replies):
        if has_idle_times(command):
            ours, theirs = (re.sub(rb":-?\d+(\r\n:)", rb"idle\1", reply) for reply in (ours, theirs))
        if b"CLAIM" in command and b"COUNT" not in command:
            ours, theirs = (sorted(reply.split(b"*4\r\n$")) for reply in (ours, theirs))
        assert ours == theirs, f"command {at}: {[word[:30] for word in command]}"


@pytest.mark.parametrize("seed", SEEDS)
def test_random_commands_get_the_same_replies(oracle, node, seed):
    server = node()
    assert_same_replies(oracle, server, sequence(FIRST_SEED + seed, 3000), protocol=2 + seed % 2)
    assert_same_data(oracle, server)
    for field in ("max-deleted-entry-id", "entries-added"):
        assert len({str(pairs(it.ask("XINFO", "STREAM", "s"))[field]) for it in (oracle, server)}) == 1


def test_malformed_options_get_the_same_errors(oracle, node):
    options = [
        *("IDS 0 1", "IDS x 1", "IDS 2 1", f"IDS {2**31 - 1} 1", "IDS 1 x", "IDS 1 -", "IDS 1 1 2", "IDS 1 1 IDS"),
        *("IDS 1 x IDS 2 7 8", "ACKED ACKED IDS 1 1", "ACKED DELREF KEEPREF", "ACKED IDS 1", "FORCE RETRYCOUNT 1"),
        *("IDS 1 1 RETRYCOUNT", "IDS 1 1 RETRYCOUNT -1", "IDS 1 1 RETRYCOUNT x", "MAXLEN 1 LIMIT 1 ACKED"),
    ]
    starts = ["XDELEX {}", "XACKDEL {} g", "XACKDEL {} other", "XNACK {} g FAIL", "XNACK {} g SOFT", "XTRIM {}"]
    commands = split_lines(
        *("SET text v", "XADD s 1 f v", "XGROUP CREATE s g 0", "XADD s ACKED DELREF 2 f v"),
        *("XTRIM s ACKED LIMIT 0", "XTRIM s ACKED LIMIT 1", "XTRIM s ACKED MAXLEN", "MSETEX 1 a b IFNE c"),
        *(f"{start.format(key)} {rest}" for start in starts for key in ("s", "text", "none") for rest in options),
    )
    for idle in ("x", "-1", "", 2**63 - 1, "0 CLAIM 5"):
        commands += split_lines(f"XREAD CLAIM {idle} STREAMS s 0", f"XREADGROUP GROUP g c CLAIM {idle} STREAMS s 0")
    numbers = ["x", "", "7", "0.1", "-1000.3", "inf", "1e4932", "-1e4932"]
    options = [f"{name} {number}" for name in ("BYINT", "BYFLOAT", "LBOUND", "UBOUND") for number in numbers]
    options += ["SATURATE"] * 8 + ["ENX", "PERSIST", "EX 0", "EX x", "PX 900000", f"EX {2**62}", "EXAT", "NX"]
    rng = random.Random(FIRST_SEED)
    for _ in range(1500):
        chosen = " ".join(rng.sample(options, rng.randrange(4)))
        commands += split_lines(f"SET n {rng.choice(numbers)}", f"INCREX n {chosen}", "GET n")
    assert_same_replies(oracle, node(), commands)


def test_keyspace_notifications_are_the_same(oracle, node):
    def events(server):
        with RawConnection(server.port) as listener:
            listener.ask(split_lines("PSUBSCRIBE *"))
            commands = sequence(FIRST_SEED, 3000)
            ask(server, split_lines("CONFIG SET notify-keyspace-events EA") + commands + split_lines("PUBLISH end end"))
            return list(iter(lambda: listener.reply().split(b"\r\n")[6::2], [b"end", b"end"]))

    ours = events(node())
    assert ours == events(oracle)
    assert {b"set", b"del", b"xdel", b"xtrim", b"incrby", b"persist"} <= {channel.split(b":")[1] for channel, _ in ours}


def test_the_commands_are_described_and_permitted_as_in_redis(oracle, node):
    server = node()
    calls = ["DELEX k", "DELEX k IFEQ v", "DIGEST k", "XDELEX k IDS 1 1", "XACKDEL k g IDS 1 1", "SET k v IFDNE d"]
    calls += ["XNACK k g FAIL IDS 1 1", "BITOP ONE k a b", "INCREX k"]
    with server.one(protocol=2) as ours, oracle.one(protocol=2) as theirs:
        for name in REDIS_8 | HOTKEYS:
            assert list(differences(described(ours.connection, name), described(theirs.connection, name))) == []
    assert_same_replies(oracle, server, split_lines(*(f"COMMAND GETKEYS {call}" for call in calls)))
    for at, rules in enumerate(["%R~* +@all", "%W~* +@all", "~* +@string", "~* +@stream", "~* +@read", "~* +@fast"]):
        commands = split_lines(f"ACL SETUSER u{at} {rules}", *(f"ACL DRYRUN u{at} {call}" for call in calls))
        ours, theirs = ([reply == b"+OK\r\n" for reply in ask(it, commands)] for it in (server, oracle))
        assert ours == theirs, rules


def test_hotkeys_answers_as_in_redis(oracle, node):
    server = node(threads=2)
    starts = ["", "METRICS 0", "METRICS 3 CPU", "METRICS 2 CPU", "METRICS 2 NET NET", "METRICS 1 DISK"]
    starts += [f"METRICS 1 CPU {it}" for it in ("COUNT", "COUNT 65", "DURATION 0", "SAMPLE 0", "FAST 1")]
    lines = ["GET", "STOP", "RESET", *(f"START {it}" for it in starts), "START METRICS 1 NET", "START", "RESET"]
    lines += ["STOP", "STOP", "RESET", "GET", "START metrics 2 net cpu count 3"]
    assert_same_replies(oracle, server, split_lines(*(f"HOTKEYS {it}" for it in lines)))

    def result(one, protocol):
        with one.one(protocol=protocol, decode_responses=True) as client:
            return client.hotkeys_get()[0]

    # Consecutive connections are served by different workers.
    for line in ["SET large " + "x" * 500, "GET large", "MSET a 1 b " + "x" * 200, "GET a", "SET small 1"]:
        assert_same_replies(oracle, server, split_lines(line))
    for protocol in (2, 3):
        ours, theirs = result(server, protocol), result(oracle, protocol)
        assert [(name, type(it)) for name, it in ours.items()] == [(name, type(it)) for name, it in theirs.items()]
        for name in ("tracking-active", "selected-slots", "total-net-bytes", "by-net-bytes"):
            assert ours[name] == theirs[name], name
        assert len(ours["by-cpu-time-us"]) == 6 and ours["by-net-bytes"][::2] == ["large", "a", "b"]

    server.ask("ACL", "SETUSER", "limited", "on", ">pw", "~s*", "+hotkeys")
    with server.one(username="limited", password="pw", decode_responses=True) as limited:
        assert limited.hotkeys_get()[0]["by-net-bytes"][::2] == ["small"]
    # "a" is in the slot 15495. In one batch, the commands cannot come after the duration.
    lines = ["HOTKEYS STOP", "HOTKEYS START METRICS 1 NET DURATION 1 SLOTS 3 15495 1 2", "GET a", "GET b"]
    ask(server, split_lines("MULTI", *lines, "EXEC"))
    until(lambda: not result(server, 2)["tracking-active"], "the end of the duration")
    ours = result(server, 2)
    assert (ours["selected-slots"], ours["collection-duration-ms"]) == ([[1, 2], [15495]], 1000)
    assert ours["by-net-bytes"] == ["a", ours["net-bytes-all-commands-selected-slots"]]


def test_a_fatal_delivery_count_stays_the_highest(node):
    one = node()
    for line in ("XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >", "XNACK s g FATAL IDS 1 1"):
        one.ask(*line.split())
    for line in ("XCLAIM s g b 0 1", "XREADGROUP GROUP g b STREAMS s 0"):
        one.ask(*line.split())
        assert one.one().xpending_range("s", "g", "-", "+", 1)[0]["times_delivered"] == 2**63 - 1


def test_scripts_get_the_same_replies(oracle, node):
    script = b"local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err and 'error' or reply"
    commands = [
        [b"EVAL", script, b"0", *command] for command in sequence(FIRST_SEED, 1000) if not has_idle_times(command)
    ]
    assert_same_replies(oracle, node(), commands)


def test_long_calls_get_the_same_replies(oracle, node):
    ids = " ".join(map(str, range(1, 1400, 2)))
    commands = split_lines(
        *("SETRANGE a 3000000 abc", "SETRANGE b 2999999 defgh", "DIGEST a", "BITOP ONE c a b", "DIGEST c"),
        *(f"SET c v IFDNE {'0' * 16}", f"DELEX a IFDNE {'0' * 16}", "EXISTS a"),
        *(f"XADD s {ms} f v" for ms in range(1, 3900)),
        *("XGROUP CREATE s g 0", "XGROUP CREATE s h 0", "XREADGROUP GROUP g c STREAMS s >"),
        *(f"XCLAIM s g c 0 {ms} TIME {ms % 97}" for ms in range(50, 3900, 100)),
        *("XDEL s 1650", "XREADGROUP GROUP g d COUNT 20 CLAIM 9000000 STREAMS s >"),
        *("XREADGROUP GROUP g d COUNT 2000 CLAIM 9000000 STREAMS s >", "XREADGROUP GROUP g e CLAIM 0 STREAMS s >"),
        *("XREADGROUP GROUP h c NOACK STREAMS s >", f"XACK s g {ids}", "XADD s ACKED MAXLEN 3600 4000 f v"),
        *("XTRIM s MAXLEN 0 ACKED", f"XDELEX s ACKED IDS 700 {ids}", "XADD s DELREF MINID 2000 4001 f v"),
        *("XTRIM s MAXLEN 9 DELREF", "XRANGE s - +", "XPENDING s g"),
    )
    assert_same_replies(oracle, node(), commands)


def assert_blocked_claims_wake(entry, nodes):
    """A blocked CLAIM ends when an entry has been idle for long enough, or else at its timeout."""

    def claim(idle_ms, *meanwhile, timeout_ms=0):
        read = f"XREADGROUP GROUP g b BLOCK {timeout_ms} CLAIM {idle_ms} STREAMS {{w}}0 {{w}}1 > >"
        with RawConnection(entry.port) as reader:
            until(lambda: not any(it.info("clients")["total_blocking_keys"] for it in nodes))
            reader.socket.sendall(read.encode() + b"\r\n")
            for line in meanwhile:
                until(lambda: any(it.info("clients")["total_blocking_keys"] for it in nodes))
                entry.ask(*line.split())
            found = re.findall(rb":(\d+)\r\n:(\d+)", reply := reader.reply())
        assert all(int(idle) >= idle_ms for idle, _ in found)
        return [int(deliveries) for _, deliveries in found] or reply

    create = (f"XGROUP CREATE {{w}}{at} g 0 MKSTREAM" for at in range(2))
    ask(entry, split_lines(*create, "XADD {w}1 1 f v", "XREADGROUP GROUP g a STREAMS {w}1 >"))
    assert claim(150) == [1]
    assert claim(9_000_000, "XNACK {w}1 g FAIL IDS 1 1") == [2]
    assert claim(9_000_000, "XCLAIM {w}1 g a 0 1 IDLE 8999850") == [4]
    assert claim(9_000_000, timeout_ms=50) == b"*-1\r\n"


@pytest.mark.parametrize("topology", ["cluster", "regions", "leaderless", "partitioned"])
def test_every_mode_gives_the_same_replies(topology, oracle, tmp_path):
    # With several writers, a generated sequence number names its writer.
    commands = [[word.replace(b"-*", b"-1") for word in command] for command in sequence(FIRST_SEED, 1500)]
    with deployed(tmp_path, topology) as nodes:
        assert_same_replies(oracle, nodes[-1], commands)
        assert_same_data(oracle, *nodes)
        assert_blocked_claims_wake(nodes[-1], nodes)


def test_shards_give_the_same_replies(oracle, sharded):
    cluster = sharded(3, 1, shard_routing="forward")
    assert_same_replies(oracle, cluster.nodes[-1], sequence(FIRST_SEED, 1500))
    assert_blocked_claims_wake(cluster.nodes[-1], cluster.nodes)


# Forms that Redis accepts and propagates as they are, and commands that it rewrites.
PROPAGATED = split_lines(
    *(
        "XADD n 1 f v",
        "XADD n 2 f v",
        "XADD n 3 f v",
        "XGROUP CREATE n g 0",
        "XREADGROUP GROUP g c COUNT 2 STREAMS n >",
    ),
    *("XNACK n g FATAL IDS 2 1 3 FORCE", "XDELEX n DELREF IDS 1 2", "XREADGROUP GROUP g d COUNT 1 CLAIM 0 STREAMS n >"),
    *("XADD n ACKED IDMP p i MAXLEN ~ 1 LIMIT 5000 * f v", "XTRIM n MAXLEN ~ 1 LIMIT 5", "XCFGSET n IDMP-DURATION 5"),
    *("SET once 1", "SET once 2 IFEQ 0 IFEQ 1", "INCREX count BYINT 5 EX 9999", "MSETEX 2 m 1 o 2 NX EX 9999"),
    *(
        "HSETEX h FIELDS 2 a 1 fields 2 EX 9999 FNX",
        "HEXPIRE h 99999 FIELDS 1 a GT",
        "HGETEX h FIELDS 1 fields PERSIST",
    ),
)


def write_everything(source):
    ask(source, sequence(FIRST_SEED, 3000, replicated=True))
    assert [reply for reply in ask(source, PROPAGATED) if reply.startswith(b"-")] == []


@pytest.mark.parametrize("topology", ["alone", "regions", "leaderless"])
def test_a_live_migration_applies_them(topology, oracle, tmp_path):
    with deployed(tmp_path, topology) as nodes:
        nodes[0].follow(oracle)
        reaches(nodes[0])
        write_everything(oracle)
        assert_same_data(oracle, *nodes)
        assert (nodes[0].info()["source_state"], syncs(oracle)) == ("streaming", [1, 0])


def test_an_aof_with_them_can_be_imported(oracle, node, tmp_path):
    write_everything(oracle)
    oracle.ask("CONFIG", "SET", "appendonly", "no")
    shutil.copytree(oracle.data / "appendonlydir", tmp_path / "aof")
    server = node()
    imported = trefoil("import", tmp_path / "aof", "-p", server.port)
    assert imported.returncode == 0, imported.stderr
    assert_same_data(oracle, server)


@pytest.mark.parametrize("kind", ["redis7", "redis8"])
def test_a_redis_replica_gets_their_effects(kind, start_redis, node):
    server, replica = node(), start_redis(kind, propagation_error_behavior="panic")
    replica.follow(server)
    until(lambda: is_up(replica))
    ask(server, sequence(FIRST_SEED, 3000, replicated=True) + PROPAGATED[:7])
    assert_same_data(server, replica)
    assert syncs(server) == [1, 0]
