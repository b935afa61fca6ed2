"""Freed memory is reused, defragmented or returned. `-s` shows the measured memory.

MAXMEMORY_MB scales the workloads.
"""

import os

import pytest
from clusters import caught_up, cluster, node, until  # noqa: F401
from harness.processes.memory import fill, limited, notice, peak_mb, replace_cgroup_file, send_batches, status_mb  # noqa: F401
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil

MB = 1 << 20
LIMIT_MB = int(os.environ.get("MAXMEMORY_MB", "32"))
# Threads, buffers and the fragmentation that is tolerated.
BASE_MB = 24


def resident(server):
    return status_mb(server, "RssAnon")


def settles(server, megabytes):
    try:
        until(lambda: resident(server) <= megabytes, f"at most {megabytes} MB")
    finally:
        print(f"resident {resident(server)} MB, data {server.info('memory')['used_memory'] // MB} MB")


def thin_out(server, prefix, count):
    assert send_batches(server, [f"DEL {prefix}:{{}}"], (number for number in range(count) if number % 10)) is None


def test_workers_and_followers_reuse_what_other_threads_free(cluster):  # noqa: F811
    leader, follower = cluster(2, threads=4, maxmemory=LIMIT_MB * MB, maxmemory_policy="allkeys-lru")
    # All stay open, so that each has a worker of its own.
    connections = [RawConnection(leader.port) for _ in range(4)]
    for turn, connection in enumerate(connections):
        commands = [[b"SET", b"%d:%d" % (turn, number), b"v" * 900] for number in range(LIMIT_MB * 1_300)]
        assert set(connection.ask(commands, 500)) == {b"+OK\r\n"}
        print(f"load {turn}: {resident(leader)} MB")
    caught_up(leader, follower)
    assert max(peak_mb(leader), peak_mb(follower)) < 1.25 * LIMIT_MB + 30
    for connection in connections:
        connection.socket.close()


def test_changing_sizes_are_defragmented_and_a_flush_returns_everything(cluster):  # noqa: F811
    nodes = leader, follower = cluster(2, threads=2)
    for size in (400, 850, 1_700):
        count = LIMIT_MB * MB // size
        assert send_batches(leader, [f"SET {size}:{{}} {'v' * size} EX 1000"], range(count)) is None
        thin_out(leader, size, count)
    caught_up(leader, follower)
    for server in nodes:
        settles(server, 1.25 * server.info("memory")["used_memory"] / MB + BASE_MB)
        assert server.local().get("850:10") == b"v" * 850
    keys = leader.ask("DBSIZE")
    assert leader.ask("FLUSHALL", "ASYNC") and leader.info("memory")["used_memory"] == 0
    for server in nodes:
        until(lambda server=server: server.info("memory")["lazyfreed_objects"] == keys, "the lazy free")
        settles(server, BASE_MB)


@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("RPUSH KEY VALUE", "LRANGE KEY 0 -1"),
        ("HSET KEY N VALUE", "HGETALL KEY"),
        # Shorter members would fill rows of exactly one page, which leave no fragmentation.
        ("ZADD KEY N VALUEVALUEVALUEN", "ZRANGE KEY 0 -1"),
        ("XADD KEY * f VALUEVALUEVALUE", "XRANGE KEY - +"),
        ("JSON.SET KEY $.mN '\"VALUE\"'", "JSON.GET KEY"),
    ],
    ids=lambda command: command.split()[0],
)
def test_large_values_are_defragmented_once_it_is_turned_on(node, write, read):  # noqa: F811
    server = node(activedefrag="no")
    keys, value = [f"key:{number}" for number in range(4)], "v" * 700
    if write.startswith("JSON"):
        assert all(server.ask("JSON.SET", key, "$", "{}") for key in keys)
    name, arguments = write.split(" ", 1)
    template = f"{name} {arguments.replace('N', '{0}').replace('VALUE', value)}"
    assert send_batches(server, [template.replace("KEY", key) for key in keys], range(10 * MB // len(template))) is None
    server.ask("DEL", *keys[1:])
    read = read.replace("KEY", keys[0]).split()
    before = server.ask(*read)
    until(lambda: "CONFIG SET activedefrag yes" in str(server.ask("MEMORY", "DOCTOR")), "the diagnosis")
    assert server.info("stats")["active_defrag_hits"] == 0
    server.ask("CONFIG", "SET", "activedefrag", "yes")
    until(lambda: server.info("memory")["allocator_frag_bytes"] < 7 * MB, "defragmentation")
    assert server.ask(*read) == before


def test_the_allocator_reports_and_purges(client):
    assert client.memory_purge() is True
    assert "opt.narenas: 1" in str(client.memory_malloc_stats())
    info = client.info("memory")
    assert info["mem_allocator"] == "jemalloc"
    assert info["used_memory"] < info["allocator_allocated"] < info["allocator_resident"]


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_node_near_its_limit_evicts_or_refuses_and_alerts(limited, policy):  # noqa: F811
    server = limited(128, maxmemory="1gb", maxmemory_policy=policy)
    errors = {fill(server, range(start, start + 100)) for start in range(0, 20_000, 100)} - {None}
    assert all(error.endswith("The process has reached its memory limit.") for error in errors)
    assert (server.info("stats")["evicted_keys"] > 0) == (policy != "noeviction")
    assert errors or policy != "noeviction"
    assert resident(server) < 128 and server.ask("DBSIZE") > 5_000
    replace_cgroup_file(server, "memory.max", 110 * MB)
    assert "MEMORY DOCTOR" in until(lambda: notice(server, "memory-pressure"), "the alert")
    server.ask("FLUSHALL")
    until(lambda: fill(server, range(100)) is None and not notice(server, "memory-pressure"), "the recovery")


def test_a_large_connection_is_closed_before_keys_are_evicted_for_it(limited):  # noqa: F811
    server = limited(1024, maxmemory="50mb", maxmemory_policy="allkeys-lru")
    assert fill(server, range(4_000)) is None
    with RawConnection(server.port) as large:
        assert large.ask([[b"MULTI"], *[[b"ECHO", b"v" * MB]] * 60])[-1] == b"+QUEUED\r\n"
        until(lambda: server.info("memory")["mem_clients_normal"] > 60 * MB, "a measured connection")
        replace_cgroup_file(server, "memory.max", 100 * MB)
        until(lambda: server.info("stats")["evicted_clients"] == 1, "a closed connection")
    assert server.ask("DBSIZE") == 4_000
