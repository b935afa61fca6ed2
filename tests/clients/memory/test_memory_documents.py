"""The memory of Yjs and JSON documents is counted and bounded. Run with `-s` to see the measurements."""

import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from harness.clients.raw_websocket import STEP1, Socket, sized
from harness.processes.memory import limited, peak_mb, replace_cgroup_file, status_mb  # noqa: F401
from harness.workloads import document_shapes as shapes

pytestmark = pytest.mark.trefoil

MB = 1 << 20


def json_array(megabytes):
    return b"[" + b",".join([b'{"id":12345,"name":"%s"}' % (b"x" * 105)] * (megabytes * MB // 128)) + b"]"


def memory_mb(server, field):
    return server.info("memory")[field] / MB


def growth_mb(server):
    """Returns a function that measures the peak of the resident memory above its present value."""
    before = status_mb(server, "RssAnon")

    def measure():
        grown = peak_mb(server) - before
        print(f"peak growth {grown} MB, used_memory {memory_mb(server, 'used_memory'):.0f} MB")
        return grown

    return measure


def test_overwritten_maps_stay_near_maxmemory(node):  # noqa: F811
    leader = node(maxmemory="64mb", threads=1)
    follower = node(maxmemory="64mb", threads=1, join=f"127.0.0.1:{leader.peer_port}")
    growths = [growth_mb(leader), growth_mb(follower)]
    for start in range(0, 100_000, 10_000):
        assert until(lambda at=start: leader.ask("DOC.APPLY", 0, shapes.overwrites(10_000, at)), "documents")
    # COPY would share the decoded form.
    dump = leader.ask("DUMP", 0)
    assert all(leader.ask("RESTORE", key, 0, dump) for key in range(1, 20))
    caught_up(leader, follower)
    # No eviction runs between the commands of a transaction. Decoding all documents in one stalls the leader.
    leader.alter(failover_timeout=60_000)
    for server, is_transaction in [(leader, True), (follower, False)]:
        reads = server.local().pipeline(transaction=is_transaction)
        for key in range(20):
            reads.execute_command("DOC.VECTOR", key)
        assert set(reads.execute()) == {b"\1\1\xa0\x8d\6"}
        assert memory_mb(server, "used_memory") <= 64
    assert max(growth() for growth in growths) < 1.25 * 64 + 30


@pytest.mark.parametrize("shape", shapes.SHAPES)
def test_the_estimate_matches_resident_memory(node, shape):  # noqa: F811
    server = node(threads=1)
    client, update = server.one(), shape(1_000)
    client.execute_command("DOC.APPLY", "applied", update)
    applied = memory_mb(server, "used_memory")
    growth, count = growth_mb(server), int(40 / applied)
    # One transaction, so that no cache is dropped for being idle.
    reads, dump = client.pipeline(), client.dump("applied")
    for key in range(count):
        reads.restore(key, 0, dump).execute_command("DOC.VECTOR", key)
    loaded = reads.info("memory").execute()[-1]["used_memory"] / MB
    assert 0.7 < growth() / loaded < 1.4
    assert 0.8 < loaded / count / applied < 1.25


@pytest.mark.parametrize(("shape", "count"), [(shapes.keystrokes, 25_000), (shapes.pushes, 5_000)])
def test_adjacent_items_merge_in_linear_memory(node, shape, count):  # noqa: F811
    server = node(threads=1)
    growth = growth_mb(server)
    assert server.ask("DOC.APPLY", "d", shape(count)) == 1
    assert growth() < 60
    assert server.ask("DOC.STATE", "d").endswith(
        (b"x" if shape is shapes.keystrokes else shapes.ONE_VALUE[1:]) * count + b"\0"
    )


def test_the_unread_output_of_editors_counts_as_client_memory(node):  # noqa: F811
    server = node(threads=1, websocket="127.0.0.1:0")
    server.ask("DOC.SET", "notes", "x" * 12 * MB)
    editors = [Socket(server, "notes", receive_buffer=4096) for _ in range(3)]
    for editor in editors:
        editor.send(STEP1 + sized(b"\0"))

    def idle_bytes():
        """An idle connection has freed its own reply buffer."""
        return sum(int(client["tot-mem"]) for client in server.one().client_list() if int(client["idle"]) >= 3)

    until(lambda: idle_bytes() >= 36 * MB, "the editors' memory", 30)
    server.ask("CONFIG", "SET", "maxmemory-clients", "1mb")
    until(lambda: server.info("clients")["websocket_clients"] == 0, "their eviction", 30)


@pytest.mark.parametrize("command", ["SET", "MSET", "MERGE", "ARRAPPEND"])
def test_a_large_json_write_takes_few_copies(node, command):  # noqa: F811
    server, value = node(threads=1), json_array(32)
    server.ask("JSON.SET", "j", "$", "[]")
    growth = growth_mb(server)
    server.ask(f"JSON.{command}", "j", "$", value)
    assert growth() < 6 * 32
    assert server.ask("JSON.GET", "j", "[0]" if command == "ARRAPPEND" else ".") == value


def test_commands_that_would_pass_the_limit_are_refused(limited):  # noqa: F811
    server, value = limited(128, threads=1), json_array(32)
    growth = growth_mb(server)
    server.ask("JSON.SET", "j", "$", "[]")
    commands = [("JSON.SET", "j", "$", value), ("DOC.APPLY", "d", shapes.roots(200_000))]
    for command in commands:
        with pytest.raises(redis.OutOfMemoryError, match="memory limit"):
            server.ask(*command)
    assert (server.ask("JSON.GET", "j"), server.ask("EXISTS", "d")) == (b"[]", 0)
    assert growth() < 120
    replace_cgroup_file(server, "memory.max", 1024 * MB)
    until(lambda: server.ask(*commands[0]), "room for the value")
