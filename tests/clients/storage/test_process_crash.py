"""P2: an acknowledged write survives kill -9, under every fsync policy and in every mode.

Servers run with `faulty_disk.c`. Slow log writes make the window in which a reply could overtake its record wide enough
to hit every time.
"""

import contextlib
import pathlib
import threading

import pytest
from clusters import cluster, node, until  # noqa: F401
from deployments import Deployment, call, deploy, send, wait_ready
from harness.clients import memcached_client
from harness.processes.faults import disk_fault, library, preloaded  # noqa: F401
from raw_resp import Closed, RawConnection, encode

pytestmark = pytest.mark.trefoil

POLICIES = ["everysec", "no", "always"]
OK = b"+OK\r\n"
MEGABYTE = b"v" * (1 << 20)


def kill(*nodes):
    for one in nodes:
        one.process.kill()
    for one in nodes:
        one.process.wait()


class Incrementer(threading.Thread):
    """Sends pipelined INCRs until the connection ends, and keeps the highest number that was acknowledged."""

    def __init__(self, port, key):
        super().__init__(daemon=True)
        self.connection, self.key, self.acknowledged = RawConnection(port), key, 0
        self.start()

    def run(self):
        with self.connection, contextlib.suppress(OSError, Closed):
            while True:
                send(self.connection, *[f"INCR {self.key}"] * 16)
                for _ in range(16):
                    if (reply := self.connection.reply()).startswith(b":"):
                        self.acknowledged = int(reply[1:])


def kill_under_load(entry, victims, keys, slow=None):
    """Kills `victims` while clients of `entry` increment `keys`. Returns each key's acknowledged value."""
    with disk_fault("slow-writes", *(slow or victims)):
        clients = [Incrementer(entry.port, key) for key in keys]
        until(lambda: all(client.acknowledged >= 64 for client in clients), "acknowledged writes")
        kill(*victims)
        for client in clients:
            client.join()
    return {client.key: client.acknowledged for client in clients}


def assert_kept(acknowledged, *nodes):
    """One of the nodes has each acknowledged value, at the latest once replication has caught up."""

    def lost():
        found = {key: max(int(one.ask("GET", key) or 0) for one in nodes) for key in acknowledged}
        return {key: (found[key], value) for key, value in acknowledged.items() if found[key] < value}

    until(lambda: [lost()], "a node that serves reads")
    # After a timeout, the assertion below names the lost writes.
    with contextlib.suppress(AssertionError):
        until(lambda: not lost(), seconds=15)
    assert not lost()


def crash_under_each_policy(nodes, entry, key_of=str, policies=POLICIES):
    for policy in policies:
        for one in nodes:
            assert one.ask("CONFIG", "SET", "appendfsync", policy)
        keys = [key_of(f"{policy}:{client}") for client in range(3)]
        acknowledged = kill_under_load(entry, nodes, keys)
        for one in nodes:
            one.restart()
        assert_kept(acknowledged, entry)


@pytest.mark.parametrize("threads", [1, 4])
def test_a_lone_node(node, threads):
    alone = node(threads=threads)
    crash_under_each_policy([alone], alone)


def test_an_async_leader_and_the_follower_that_forwards_to_it(cluster):
    nodes = cluster(2, acks="async")
    crash_under_each_policy(nodes, nodes[1])


def test_all_members_of_a_cluster(tmp_path):
    with deploy("follower", tmp_path) as world:
        crash_under_each_policy(world.nodes, world.entry)
        world.entry.alter(acks="async")
        until(lambda: all(one.info()["acks"] == "async" for one in world.nodes), "the new policy")
        crash_under_each_policy(world.nodes, world.entry, lambda key: f"async:{key}", ["everysec"])


@pytest.mark.parametrize(("mode", "policies"), [("regions", POLICIES), ("leaderless", POLICIES), ("sharded", ["no"])])
def test_all_regions_or_replicas(mode, policies, tmp_path):
    with deploy(mode, tmp_path) as world:
        crash_under_each_policy(world.nodes, world.entry, world.remote, policies)


def test_a_leaderless_coordinator_alone_with_w_1(tmp_path):
    with contextlib.ExitStack() as stack:
        world = Deployment(tmp_path, {})
        stack.callback(lambda: kill(*world.nodes))
        world.add_peers(3, r=1, w=1)
        crash_under_each_policy([world.entry], world.entry)


@pytest.mark.parametrize(("acks", "level"), [("semi-sync:1", "received"), ("sync", "flushed"), ("sync", "applied")])
def test_a_follower_acknowledges_only_what_it_has_written(cluster, acks, level):
    leader, follower = cluster(2)
    leader.alter(acks=acks, ack_level=level)
    acknowledged = kill_under_load(leader, [follower, leader], ["a", "b"], slow=[follower])
    follower.restart()
    follower.lead()
    assert_kept(acknowledged, follower)


def test_wait_counts_only_followers_that_have_written(cluster):
    leader, follower = cluster(2, acks="async")
    with disk_fault("slow-writes", follower), RawConnection(leader.port) as client:
        send(client, "INCR counter", "WAIT 1 0")
        assert [client.reply(), client.reply()] == [b":1\r\n", b":1\r\n"]
        kill(follower, leader)
    follower.restart()
    follower.lead()
    assert_kept({"counter": 1}, follower)


def test_a_replica_counts_towards_w_only_once_it_has_written(tmp_path):
    with deploy("leaderless", tmp_path) as world:
        *replicas, coordinator = world.nodes
        acknowledged = kill_under_load(coordinator, [*replicas, coordinator], ["a", "b"], slow=replicas)
        for replica in replicas:
            replica.restart()
        wait_ready(*replicas)
        assert_kept(acknowledged, *replicas)


def by_script(server, client):
    client.socket.sendall(encode([b"EVAL", b"return redis.call('SET', KEYS[1], 'v')", b"1", b"key"]))
    assert client.reply() == OK


def by_script_without_declared_keys(server, client):
    client.socket.sendall(encode([b"EVAL", b"return redis.call('SET', 'key', 'v')", b"0"]))
    assert client.reply() == OK


def by_transaction(server, client):
    send(client, "MULTI", "SET key v", "EXEC")
    assert [client.reply() for _ in range(3)][-1] == b"*1\r\n" + OK


def by_memcached(server, client):
    assert memcached_client.Text(memcached_client.port_of(server))("set key 0 0 1|v") == "STORED"


def by_blocked_client(server, client):
    send(client, "BLMOVE jobs key LEFT LEFT 0")
    until(lambda: server.info("clients")["blocked_clients"] == 1, "a blocked client")
    with RawConnection(server.port) as producer:
        send(producer, "RPUSH jobs v")
        assert client.reply() == b"$1\r\nv\r\n"


def by_read(server, client):
    with RawConnection(server.port) as writer:
        send(writer, "SET key v")
        while call(client, "GET key") != b"$1\r\nv\r\n":
            pass


def by_keyspace_notification(server, client):
    assert call(client, "CONFIG SET notify-keyspace-events KA") == OK
    call(client, "SUBSCRIBE __keyspace@0__:key")
    with RawConnection(server.port) as writer:
        send(writer, "SET key v")
        assert client.reply().endswith(b"set\r\n")


WAYS = [
    by_script,
    by_script_without_declared_keys,
    by_transaction,
    by_memcached,
    by_blocked_client,
    by_read,
    by_keyspace_notification,
]


def test_every_way_in_which_a_write_is_shown(node):
    server, lost = node(threads=2, memcache=memcached_client.ANY_PORT), []
    for show in WAYS:
        server.ask("DEL", "key")
        assert server.ask("WAITAOF", 1, 0, 0) == [1, 0]
        with disk_fault("slow-writes", server), RawConnection(server.port) as client:
            show(server, client)
            server.kill()
        server.log.unlink()
        server.restart()
        lost += [] if server.ask("EXISTS", "key") else [show.__name__]
    assert not lost


def fill_megabytes(client, count):
    """Overwrites one large key up to `count` times. Returns how often that succeeded, and the last reply."""
    for done in range(count):
        if (reply := client.ask([[b"SET", b"large", b"%d" % done + MEGABYTE]])[0]) != OK:
            return done, reply
    return count, OK


def test_a_stuck_fsync_does_not_stall_writes_that_were_promised_no_sync(node):
    server = node(fsync="no")
    with RawConnection(server.port) as client:
        assert fill_megabytes(client, 34) == (34, OK)
    until(lambda: server.files("spare-"), "a spare segment")
    with disk_fault("stuck-syncs", server), RawConnection(server.port) as client:
        # More than one segment, so that the log moves to the spare and starts to prepare another.
        assert fill_megabytes(client, 80) == (80, OK)
        assert call(client, "INCR counter") == b":1\r\n"
        server.kill()
    server.restart()
    assert_kept({"counter": 1}, server)


@pytest.mark.parametrize(("free_mb", "written_mb"), [(100, 50), (20, 7), (6, 1)])
@pytest.mark.needs("namespaces")
def test_a_full_disk_refuses_writes_before_any_is_left_unwritten(node, free_mb, written_mb):
    # A file system of its own, with room for a second segment or a larger first one only once the filler is gone.
    mount = f'mount -t tmpfs -o size=140m tmpfs data && fallocate -l {140 - free_mb}m data/filler && exec "$@"'
    server = node(prefix=["unshare", "-rm", "sh", "-c", mount, "sh"], ack_timeout=0)
    with RawConnection(server.port) as client:
        # The spare is allocated in the background, and a fast client could fill the segment first.
        before = 34 if free_mb > 64 else 0
        if before:
            assert fill_megabytes(client, before) == (before, OK)
            until(lambda: server.says("cannot allocate the next segment"), "a full disk")
        done, reply = fill_megabytes(client, 100)
        assert reply.startswith(b"-MISCONF") and before + done > written_mb
        read, write = ([b"EVAL", b"return redis.call('%s', 'absent')" % name, b"0"] for name in (b"exists", b"incr"))
        assert client.ask([[b"MULTI"], read, write, [b"EXEC"]])[-1].startswith(b"*2\r\n:0\r\n-MISCONF")
        assert client.ask([[b"ONCE", b"id", *read[:2], b"1", b"absent"]])[0].startswith(b"-MISCONF")
        info = server.info("everything")
        assert info["log_written_lsn"] == info["master_repl_offset"]
        assert call(client, "GETRANGE large 0 1") == b"$2\r\n%s\r\n" % (b"%dv" % (done - 1))[:2]
        assert call(client, "DBSIZE") == b":1\r\n"
        pathlib.Path(f"/proc/{server.process.pid}/cwd/data/filler").unlink()
        until(lambda: call(client, "SET key v") == OK, "a disk with room")
        assert fill_megabytes(client, 20) == (20, OK)


def test_a_failing_log_write_gives_errors_even_without_a_timeout(node):
    server = node(ack_timeout=0)
    with RawConnection(server.port) as client:
        assert call(client, "SET old v") == OK
        with disk_fault("failing-writes", server):
            assert call(client, "SET new v").startswith(b"-UNKNOWN")
            assert call(client, "GET new").startswith(b"-UNKNOWN")
            assert call(client, "SET other v").startswith(b"-MISCONF")
            assert call(client, "GET old") == b"$1\r\nv\r\n"
        until(lambda: call(client, "SET other v") == OK, "a disk that works again")
        assert call(client, "GET new") == b"$1\r\nv\r\n"


def test_a_region_with_a_failing_log_still_shows_remote_writes(tmp_path):
    with deploy("regions", tmp_path) as world, disk_fault("failing-writes", world.entry):
        assert world.origin.ask("SET", "key", "v")
        until(lambda: world.entry.ask("GET", "key") == b"v", "a remote write")
        assert world.entry.ask("DBSIZE") == 1
