"""Streams compared with Valkey: replies, keyspace notifications, DUMP payloads and memory."""

import re

import pytest
import redis
from harness.reference.side_by_side import split_lines
from harness.reference.valkey import FIRST_SEED, SEEDS, valkey  # noqa: F401
from harness.workloads.random_streams import KEYS, LARGEST, sequence
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil


@pytest.fixture
def ports(server, valkey):  # noqa: F811
    for port in (server.port, valkey):
        redis.Redis(port=port).flushall()
    return server.port, valkey


def without_layout(reply):
    return re.sub(rb"(radix-tree-\w+\r\n):\d+", rb"\1", reply)


def without_times(command, reply):
    if command[0] == b"XPENDING":
        return re.sub(rb":\d+(\r\n:)", rb"idle\1", reply)
    if command[0] == b"XINFO":
        return without_layout(re.sub(rb"(idle\r\n|inactive\r\n):\d+|:\d{13}", rb"\1time", reply))
    return reply


def without_short_idle_time(command):
    """A removed word can make an id the minimum idle time, so that the reply depends on the server's speed."""
    is_claim = command[0] in (b"XCLAIM", b"XAUTOCLAIM") and len(command) > 4
    if is_claim and command[4].isdigit() and int(command[4]) < 100_000:
        return [*command[:4], b"0", *command[5:]]
    return command


def random_commands(seed, length):
    return [without_short_idle_time(command) for command in sequence(seed, length)]


def assert_same_replies(ports, commands, protocol=2):
    with RawConnection(ports[0], protocol) as ours, RawConnection(ports[1], protocol) as theirs:
        for at, (command, *replies) in enumerate(zip(commands, ours.ask(commands), theirs.ask(commands), strict=True)):
            mine, expected = (without_times(command, reply).split(b"\r\n") for reply in replies)
            assert mine == expected, f"command {at}: {[word[:30] for word in command]}"


@pytest.mark.parametrize("seed", SEEDS)
def test_random_commands_get_the_same_replies(ports, seed):
    assert_same_replies(ports, random_commands(FIRST_SEED + seed, 3000), protocol=2 + seed % 2)


def test_extreme_ids_and_timeouts_get_the_same_replies(ports):
    top = 2**64 - 1
    commands = split_lines(
        *(f"XADD s {new} f v" for new in ["0-0", "0-*", f"5-{top}", "5-*", f"{top - 1}-{top}", "*", LARGEST, "*", "1"]),
        f"XADD t {top + 1} f v",
        "XRANGE s - +",
        "XREAD STREAMS s missing + +",
        f"XREAD STREAMS s {LARGEST}",
        *(f"XREAD BLOCK {timeout} STREAMS s $" for timeout in [1, -1, 0.5, 2**63 - 1]),
        "COMMAND GETKEYS XREAD COUNT 1 STREAMS a b 0 0",
        "SCAN 0 TYPE stream COUNT 100000",
    )
    assert_same_replies(ports, commands)


def test_approximate_trimming_removes_the_same_entries(ports):
    commands = split_lines(
        *(f"XADD s MAXLEN ~ 1234 {ms} f v" for ms in range(1, 1600)),
        "XLEN s",
        *(f"XTRIM s {how}" for how in ["MINID ~ 555", "MAXLEN ~ 0 LIMIT 250", "MAXLEN ~ 0 LIMIT 5"]),
        "XTRIM s MAXLEN ~ 3 LIMIT 0",
        "XRANGE s - +",
    )
    assert_same_replies(ports, commands)


def test_keyspace_notifications_are_the_same(ports):
    def events(port):
        with RawConnection(port) as client, RawConnection(port) as listener:
            listener.ask(split_lines("PSUBSCRIBE *"))
            client.ask(split_lines("CONFIG SET notify-keyspace-events Et") + random_commands(FIRST_SEED, 2000))
            client.ask([[b"CONFIG", b"SET", b"notify-keyspace-events", b""], *split_lines("PUBLISH end end")])
            return list(iter(lambda: listener.reply().split(b"\r\n")[6::2], [b"end", b"end"]))

    ours, theirs = map(events, ports)
    assert ours == theirs
    assert len({event for event, _ in ours}) == 9


@pytest.mark.parametrize("direction", [1, -1], ids=["to-valkey", "from-valkey"])
def test_dump_payloads_carry_entries_and_groups(ports, direction):
    source_port, target_port = ports[::direction]
    sizes = [63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379]
    long = split_lines(*(f"XADD long {ms * 999}-{-ms % 7} f {ms}" for ms in range(1, 350)))
    long += split_lines("XGROUP CREATE empty g 5 MKSTREAM", *(f"XADD long * f {'v' * size}" for size in sizes))
    with RawConnection(source_port) as source, RawConnection(target_port) as target:
        for seed in SEEDS:
            source.ask(
                split_lines("FLUSHALL") + sequence(seed, 400) + long + split_lines("XADD s * f v", "XADD t * f v")
            )
            for key in [*KEYS, "long", "empty"]:
                payload = source.ask(split_lines(f"DUMP {key}"))[0].split(b"\r\n", 1)[1][:-2]
                assert target.ask([[b"RESTORE", key.encode(), b"0", payload, b"REPLACE"]]) == [b"+OK\r\n"]
                for question in split_lines(f"XINFO STREAM {key} FULL COUNT 0", f"XREVRANGE {key} + -"):
                    assert without_layout(target.ask([question])[0]) == without_layout(source.ask([question])[0])


def test_entries_take_no_more_memory_than_in_valkey(ports):
    def usage(port):
        with RawConnection(port) as client:
            client.ask(
                split_lines(*(f"XADD s * sensor {n % 5000} temperature 21.{n % 10}" for n in range(10_000))), 500
            )
        return redis.Redis(port=port).memory_usage("s", samples=0)

    ours, theirs = map(usage, ports)
    assert 100_000 < ours <= theirs
