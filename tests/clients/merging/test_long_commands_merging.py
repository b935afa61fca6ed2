"""Commands that run on detached keys in multi-leader and leaderless modes keep their guarantees."""

import contextlib
import json
import select

import pytest
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.clusters.regions import regions  # noqa: F401
from raw_resp import RawConnection, encode
from server_threads import suspended

pytestmark = pytest.mark.trefoil

LARGE = list(range(100_000))
MODES = {"multi-leader": {}, "leaderless": {"r": 2, "w": 2}}


def start(regions, **options):
    world = regions(threads=1, ack_timeout=60_000, local=True, **options)
    world.nodes[0].ask("JSON.SET", "j", "$", '{"n":0,"list":[]}')
    world.agree()
    return world


@pytest.fixture(params=MODES)
def world(request, regions):
    return start(regions, **MODES[request.param])


@contextlib.contextmanager
def detached(one, *words):
    """Keeps a command detached during the block. Afterwards, the yielded list has its reply."""
    replies = []
    with RawConnection(one.port) as busy, one.one() as other:
        busy.ask([[b"CLIENT", b"SETNAME", b"busy"]])
        with suspended(one, "long-calls"):
            busy.socket.sendall(encode([word.encode() for word in words]))
            running = ("busy", words[0].lower())
            until(lambda: running in [(row["name"], row["cmd"]) for row in other.client_list()], words[0])
            # A command can also wait for a read barrier. This one uses the same barrier or a later one.
            other.get("elsewhere")
            yield replies
            assert not select.select([busy.socket], [], [], 0)[0], f"{words[0]} ran on the worker"
        replies.append(busy.reply())


def documents(world):
    world.agree()
    return [json.loads(one.ask("JSON.GET", "j")) for one in world.nodes]


def test_a_write_merges_with_concurrent_edits_and_survives_a_crash(world):
    us, eu, _ = world.nodes
    with detached(us, "JSON.ARRAPPEND", "j", "$.list", json.dumps(LARGE)) as replies:
        # This edit arrives before the write is installed, so the write runs again.
        eu.ask("JSON.NUMINCRBY", "j", "$.n", 2)
        until(lambda: us.ask("JSON.GET", "j", ".n") == b"2", "the remote edit")
    assert replies == [b"*1\r\n:1\r\n"]
    world.agree()
    world.sever(1)
    with detached(us, "JSON.ARRAPPEND", "j", "$.list", json.dumps(LARGE[::-1])) as replies, eu.one() as client:
        # These edits arrive afterwards.
        if "r" in eu.options:
            client.execute_command("CONSISTENCY", "R", 1, "W", 1)
        client.execute_command("JSON.NUMINCRBY", "j", "$.n", 3)
        client.execute_command("JSON.ARRINSERT", "j", "$.list", 0, '"eu"')
    assert replies == [b"*1\r\n:2\r\n"]
    world.mend()
    expected = [{"n": 5, "list": ["eu", LARGE, LARGE[::-1]]}] * 3
    assert documents(world) == expected
    for one in world.nodes:
        one.kill()
    for one in world.nodes:
        one.start()
    assert documents(world) == expected


def test_a_read_of_another_type_returns_its_snapshot(world):
    us, eu, _ = world.nodes
    us.ask("RPUSH", "list", *["x"] * 30_000)
    world.agree()
    with detached(us, "LRANGE", "list", "0", "-1") as replies:
        eu.ask("DEL", "list")
        until(lambda: us.ask("EXISTS", "list") == 0, "the remote delete")
    assert replies == [b"*30000\r\n" + b"$1\r\nx\r\n" * 30_000]


@pytest.mark.parametrize("condition", [[], ["NX"]], ids=["plain", "conditional"])
def test_a_write_is_refused_if_its_quorum_is_lost_meanwhile(regions, condition):
    world = start(regions, **MODES["leaderless"])
    # A conditional command would otherwise wait for an election, or be forwarded.
    assert world.nodes[0].ask("SET", "elected", 1, "NX")
    (primary,) = [one for one in world.nodes if one.info()["primary_shards"]]
    with detached(primary, "JSON.SET", "j", "$.large", json.dumps(LARGE), *condition) as replies:
        world.sever(world.nodes.index(primary))

        def is_refused():
            with RawConnection(primary.port) as probe:
                return probe.ask([[b"DEL", b"missing"]])[0].startswith(b"-NOQUORUM")

        until(is_refused, "the loss of the quorum")
    assert replies[0].startswith(b"-NOQUORUM") and b"nothing was done" in replies[0]
    world.mend()
    until(lambda: all(one.ask("SET", "healed", 1) for one in world.nodes), "a quorum")
    assert documents(world) == [{"n": 0, "list": []}] * 3
