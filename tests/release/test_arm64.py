"""ARM64 and x86-64 nodes share data directories, backups and clusters, and compute the same results.

SERVER_UNDER_TEST is the native executable. ARM64_BINARY runs the other one, usually under qemu, which is slow and
does not reproduce ARM's weaker memory ordering.
"""

import contextlib
import random
from pathlib import Path

import pytest
import redis
from clusters import node, until  # noqa: F401
from conftest import free_port
from harness.clients.memcached_client import ANY_PORT
from harness.clusters import topologies
from harness.clusters.live_members import fleet  # noqa: F401
from harness.clusters.regions import NAMES, Regions
from harness.clusters.topologies import unpack_release
from harness.features.backups import FIXTURE_KEY, backup
from harness.workloads import level3_samples
from harness.workloads.release_samples import assert_samples, retry, write_sample
from releases import binary_in
from upgrades import binary_of, leads, using

PINNED = Path(__file__).parents[2] / "crates/script/src/portable/pinned.txt"
SLOW_SECONDS = 180
FAILOVER_TIMEOUT_MS = 5_000


@pytest.fixture
def arm():
    return binary_in("ARM64_BINARY")


@pytest.fixture
def native():
    return binary_in("SERVER_UNDER_TEST")


def test_data_of_release_0_1_0_opens(fleet, arm):
    deployment = topologies.unpack(fleet.folder, "alone")
    with using(arm):
        deployment.nodes = [fleet.start(folder=deployment.folders[0])]
    deployment.assert_whole()


@pytest.mark.parametrize(("release", "kind"), [("0.2.0", "multi-leader"), ("0.3.0", "leaderless")])
def test_a_released_cluster_opens_with_one_node_on_arm64(fleet, arm, native, release, kind):
    expected = unpack_release(release, kind, fleet.folder)
    folders = sorted(fleet.folder.glob("node-*"))
    peers = [f"127.0.0.1:{free_port()}" for _ in folders]
    for folder, peer in zip(folders, peers, strict=True):
        with using(arm if folder == folders[0] else native):
            fleet.start(folder=folder, peer=peer, join=" ".join(peers), memcache=ANY_PORT)
    emulated = fleet.nodes[0]
    assert_samples([emulated], expected["samples"])
    level3_samples.assert_samples([emulated], expected.get("level3", {}))
    assert_samples(fleet.nodes, {"new": write_sample(emulated, "new")})


def test_data_directories_and_encrypted_backups_move_both_ways(fleet, arm, native):
    keys, samples = fleet.folder / "backup.keys", {}
    keys.write_text(FIXTURE_KEY)
    server = fleet.start(memcache=ANY_PORT)
    for turn, (writer, reader) in enumerate([(native, arm), (arm, native)]):
        location, copy = fleet.folder / f"backups-{turn}", fleet.folder / f"restored-{turn}"
        samples[f"snapshot{turn}"] = write_sample(server, f"snapshot{turn}")
        assert server.ask("SAVE")
        samples[f"log{turn}"] = write_sample(server, f"log{turn}")
        with using(writer):
            backup("create", "-p", server.port, "--to", location, "--backup-key-file", keys)
        server.kill()
        with using(reader):
            server.restart()
            backup("restore", "--from", location, "--backup-key-file", keys, "--data-dir", copy / "data")
            restored = fleet.start(folder=copy, memcache=ANY_PORT)
        assert_samples([server, restored], samples)
        restored.kill()


def test_lua_errors_unwind_through_rust(fleet, arm):
    with using(arm):
        client = fleet.start(lua_memory_limit="8mb").one(decode_responses=True)
    client.set("text", "a")
    for source, message in [
        ("error('raised')", "raised"),
        ("redis.call('INCR', KEYS[1])", "not an integer"),
        ("cjson.encode({{{type}}})", "Cannot serialise"),
        ("string.format('%d', {})", "bad argument #2 to 'format'"),
        ("coroutine.wrap(function() table.sort({1, 2}, function() struct.pack('?') end) end)()", "invalid format"),
        ("string.rep('x', 2^24)", "not enough memory"),
    ]:
        with pytest.raises(redis.ResponseError, match=message):
            client.eval(source, 1, "text")
        assert message in client.eval(f"return select(2, pcall(function() {source} end))", 1, "text")
    with pytest.raises(redis.ResponseError, match="stack overflow"):
        client.eval("local function f() string.gsub('a', 'a', f) end f()", 0)
    assert client.eval("return string.format('%d', 2^63)", 0) == str(-(2**63))


def test_vector_kernels_and_checksums_agree(fleet, arm):
    commands = []
    # The lengths lie around the sizes of vectors and of blocks.
    for size in (1, 31, 33, 255, 257, 4_099):
        commands += [("MSET", "a", random.randbytes(size), "b", bytes(size + 5) + b"\x10")]
        commands += [("BITCOUNT", "a"), ("BITCOUNT", "a", 1, -2), ("BITPOS", "b", 1), ("DUMP", "a")]
        for operation in ("AND", "OR", "XOR"):
            commands += [("BITOP", operation, "c", "a", "b", "a"), ("GET", "c")]
    commands += [("PFADD", "x", *range(3_000)), ("PFADD", "y", *range(2_000, 5_000)), ("PFADD", "sparse", "a")]
    commands += [("PFCOUNT", "x"), ("PFCOUNT", "x", "y"), ("PFMERGE", "z", "x", "y", "sparse"), ("GET", "z")]
    here = fleet.start().one()
    with using(arm):
        there = fleet.start().one()
    for words in commands:
        assert there.execute_command(*words) == here.execute_command(*words), words[:2]


def test_a_mixed_cluster_fails_over_in_both_directions(fleet, arm):
    first = fleet.start()
    with using(arm):
        nodes = [first, fleet.start(via=first)]
    # With a witness as the third voter, only the other processor can take over.
    fleet.start(via=first, member_kind="witness")

    def is_healthy():
        status = topologies.status(first)
        return status.startswith("HEALTHY") and "3 voters" in status

    def find_leader():
        return next(filter(leads, nodes), None)

    def write_to_both(key):
        with until(find_leader, "a leader", SLOW_SECONDS).one() as client:
            client.set(key, key)
            assert client.wait(1, 10_000) == 1

    retry(lambda: first.alter(failover_timeout=FAILOVER_TIMEOUT_MS), SLOW_SECONDS)
    killed, keys = set(), []
    while len(killed) < len(nodes):
        keys.append(b"key:%d" % len(keys))
        until(is_healthy, "a healthy cluster", SLOW_SECONDS)
        retry(lambda: write_to_both(keys[-1]), SLOW_SECONDS)
        leader = until(find_leader, "a leader", SLOW_SECONDS)
        (heir,) = set(nodes) - {leader}
        leader.kill()
        killed.add(leader)
        until(lambda heir=heir: leads(heir), "a failover", SLOW_SECONDS)
        with using(binary_of(leader)):
            leader.restart()
        until(lambda: all(one.ask("MGET", *keys) == keys for one in nodes), "every write", SLOW_SECONDS)


def test_conflict_handlers_give_the_pinned_results_in_mixed_regions(node, arm, native):
    def start_member(**options):
        with using(arm if options["region"] == NAMES[0] else native):
            return node(threads=1, **options)

    cases = [line.split(" --> ") for line in PINNED.read_text().splitlines() if not line.startswith("#")]
    with contextlib.closing(Regions(start_member, {}, count=2, static=True)) as world:
        world.sever(0)
        for at, one in enumerate(world.nodes):
            one.ask("SET", "k", f"sibling {at}")
        world.mend()
        latest, _ = world.agree()[b"k"]
        for at, (source, result) in enumerate(cases):
            name = f"case-{at}"
            assert world.nodes[1].ask("CONFLICT", "HANDLER", "SET", "default", name, source) == b"OK"
            for one in world.nodes:
                until(lambda one=one, name=name: name in str(one.ask("CONFLICT", "HANDLER", "GET", "default")), name)
                assert one.ask("GET", "k") == (latest if result == "error" else result.encode()), source
