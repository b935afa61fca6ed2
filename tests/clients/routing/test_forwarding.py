"""Forwarding over peer links: connection counts, isolation, fan-out, credentials, pub/sub and slot maps."""

import contextlib
import os
import random
import resource
import select
import subprocess

import pytest
import redis
from clusters import until
from conftest import command_line, free_port
from deployments import call, deploy, send, wait_ready
from harness.clusters.status_api import placement, ports_of
from raw_resp import RawConnection

pytestmark = [pytest.mark.trefoil, pytest.mark.timing]

OK = b"+OK\r\n"


@pytest.fixture(scope="module")
def sharded(tmp_path_factory):
    with deploy("sharded", tmp_path_factory.mktemp("sharded"), forward_timeout=30_000, ack_timeout=30_000) as world:
        yield world


def descriptors(node):
    return len(os.listdir(f"/proc/{node.process.pid}/fd"))


def masters(node):
    """CLUSTER SHARDS as the slots of each master's port. Clients rely on each node being listed once."""
    with contextlib.closing(node.one(protocol=3)) as client:
        client.response_callbacks.clear()
        shards = client.execute_command("CLUSTER", "SHARDS")
    ports = [seat[b"port"] for shard in shards for seat in shard[b"nodes"]]
    assert len(ports) == len(set(ports))
    found = {}
    for shard in shards:
        (port,) = (seat[b"port"] for seat in shard[b"nodes"] if seat[b"role"] == b"master")
        ends = shard[b"slots"]
        found[port] = [
            slot for first, last in zip(ends[::2], ends[1::2], strict=True) for slot in range(first, last + 1)
        ]
    assert sorted(slot for slots in found.values() for slot in slots) == list(range(16384))
    return found


@pytest.mark.needs("open-files")
def test_5000_clients_share_a_few_links_and_do_not_delay_each_other(tmp_path):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 8192), hard))
    with deploy("alone", tmp_path, threads=2, forward_timeout=30_000) as world, contextlib.ExitStack() as stack:
        world.add_followers(world.origin, 1)
        leader, follower = world.nodes
        value = b"v" * (1 << 20)
        until(lambda: follower.ask("SET", "big", value))
        before = [descriptors(node) for node in world.nodes]
        slow, blocked, *clients = (stack.enter_context(RawConnection(follower.port)) for _ in range(5002))
        send(slow, *["GETEX big PERSIST"] * 64)
        send(blocked, "BLPOP queue 0")
        until(world.blocked, "a blocked client")
        for client in clients:
            send(client, "INCR counter")
        assert sorted(int(client.reply()[1:]) for client in clients) == list(range(1, 5001))
        assert descriptors(leader) - before[0] < 20
        assert descriptors(follower) - before[1] < 5002 + 20
        assert call(clients[0], "RPUSH queue job") == b":1\r\n" and b"job" in blocked.reply()
        assert all(value in slow.reply() for _ in range(64))
        stack.close()
        until(lambda: len(leader.one().client_list()) < 20, "the end of the forwarded sessions")


def test_clients_leave_descriptors_for_the_workers_and_the_log(tmp_path):
    port = free_port()
    words = ["sh", "-c", 'ulimit -n 400 && exec "$@"', "sh", *command_line(port, tmp_path, {"threads": 24})]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        assert process.stdout.readline().startswith(b"ready")
        admin = stack.enter_context(RawConnection(port))
        for _ in range(int(call(admin, "CONFIG GET maxclients").split()[-1]) - 1):
            assert call(stack.enter_context(RawConnection(port)), "PING") == b"+PONG\r\n"
        assert call(admin, "SAVE") == OK


def test_a_pipeline_keeps_its_order_per_key_and_in_its_replies(sharded):
    rng, counts, lines, expected = random.Random(1), {}, [], []
    for _ in range(1500):
        key, other = (f"order{number}" for number in rng.sample(range(40), 2))
        line, reply = rng.choice(
            [
                (f"EXISTS {key} {other}", f":{(key in counts) + (other in counts)}\r"),
                (f"LPOP {key}", "$1" if key in counts else "$-1"),
                ("NONSENSE", "-ERR"),
                ("RENAME", "-ERR"),
                *[(f"LLEN {key}", f":{counts.get(key, 0)}\r")] * 10,
                *[(f"RPUSH {key} x", f":{counts.get(key, 0) + 1}\r")] * 20,
            ]
        )
        counts[key] = counts.get(key, 0) + line.startswith("RPUSH") - (reply == "$1")
        counts = {name: count for name, count in counts.items() if count}
        lines.append(line)
        expected.append(reply.encode())
    with RawConnection(sharded.entry.port) as client:
        send(client, *lines)
        assert [client.reply()[: len(reply)] for reply in expected] == expected


def test_a_pipeline_shares_its_read_barriers(sharded):
    def barriers():
        return sum(node.info()["read_barriers"] for node in sharded.nodes)

    before = barriers()
    with RawConnection(sharded.entry.port) as client:
        send(client, *[f"{verb} batch{at}" for at in range(1000) for verb in ("INCR", "GET")])
        assert [client.reply() for _ in range(2000)] == [b":1\r\n", b"$1\r\n1\r\n"] * 1000
    assert 0 < barriers() - before < 200


def test_all_writes_of_a_pipeline_run_before_the_first_is_acknowledged(tmp_path):
    with deploy("leaderless", tmp_path, ack_timeout=60_000) as world, RawConnection(world.entry.port) as client:
        assert call(client, "CONSISTENCY R 1 W 2") == OK
        for node in world.nodes[:-1]:
            node.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        end = world.entry.end()
        send(client, *[f"SET k{at} v" for at in range(500)])
        until(lambda: world.entry.end() >= end + 500, "500 unacknowledged writes")
        assert not select.select([client.socket], [], [], 0)[0], "a reply came without its quorum"
        world.origin.ask("CLIENT", "UNPAUSE")
        assert [client.reply() for _ in range(500)] == [OK] * 500


def test_a_forwarded_pop_keeps_its_place_between_local_commands(tmp_path):
    with deploy("leaderless", tmp_path) as world:
        for node in world.nodes:
            with RawConnection(node.port) as client:
                send(client, *["RPUSH q x", "LPOP q", "LLEN q"] * 100)
                assert [client.reply() for _ in range(300)] == [b":1\r\n", b"$1\r\nx\r\n", b":0\r\n"] * 100
                send(client, "LPOP q", *[f"SET n {at}" for at in range(100)], "GET n")
                assert [client.reply() for _ in range(102)][-1] == b"$2\r\n99\r\n"
        stats = [node.info("commandstats") for node in world.nodes]
        # Plain commands follow a pop to its primary, but only a few in a row.
        assert max(it.get("cmdstat_llen", {}).get("calls", 0) for it in stats) > 200
        assert min(it["cmdstat_set"]["calls"] for it in stats) >= 84


def test_a_pipeline_reaches_other_nodes_while_its_first_command_waits(sharded):
    shards, entry = placement(sharded.entry), sharded.entry
    first = sharded.remote("first")
    paused = [node for node in sharded.nodes if node.port in ports_of(shards, first)]
    keys = [f"later{at}" for at in range(100)]
    local = next(key for key in keys if entry.port in ports_of(shards, key))
    with RawConnection(entry.port) as client:
        for node in paused:
            node.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        try:
            send(client, "CONSISTENCY R 1 W 1", f"INCRBY {first} 1", f"INCRBY {local} 2")
            with RawConnection(entry.port) as observer:
                call(observer, "CONSISTENCY R 1 W 1")
                until(lambda: call(observer, f"EXISTS {local}") == b":1\r\n", "the second command")
        finally:
            for node in paused:
                node.ask("CLIENT", "UNPAUSE")
        assert [client.reply() for _ in range(3)] == [OK, b":1\r\n", b":2\r\n"]


def local_and_remote(world, name):
    """A key of the entry node, its other replica, and a key that neither of the two stores."""
    shards, keys = placement(world.entry), [f"{name}{at}" for at in range(1000)]
    for local in (key for key in keys if world.entry.port in ports_of(shards, key)):
        ports = set(ports_of(shards, local))
        for remote in (key for key in keys if ports.isdisjoint(ports_of(shards, key))):
            return local, next(node for node in world.nodes[:-1] if node.port in ports), remote
    raise AssertionError("all shards overlap")


@pytest.mark.parametrize("times_out", [False, True])
def test_a_local_write_behind_a_forwarded_command_waits_for_its_quorum(sharded, times_out):
    local, replica, remote = local_and_remote(sharded, f"behind{times_out}")
    timeout = sharded.entry.one().config_get("ack-timeout")["ack-timeout"]
    with RawConnection(sharded.entry.port) as client:
        assert call(client, "CONSISTENCY R 1 W 2") == OK
        assert call(client, f"CONFIG SET ack-timeout {200 if times_out else 60_000}") == OK
        replica.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        try:
            send(client, f"INCR {remote}", f"INCR {local}", f"PING {remote}")
            assert client.reply() == b":1\r\n"
            if times_out:
                assert client.reply().startswith(b"-UNKNOWN")
            else:
                assert not client.buffer and not select.select([client.socket], [], [], 0.2)[0]
        finally:
            replica.ask("CLIENT", "UNPAUSE")
            sharded.entry.ask("CONFIG", "SET", "ack-timeout", timeout)
        assert times_out or client.reply() == b":1\r\n"
        assert client.reply().startswith((b"$", b"-UNKNOWN") if times_out else b"$")
        assert call(client, f"INCR {remote}") == b":2\r\n"


def test_a_local_write_times_out_although_a_large_reply_follows_it(sharded):
    local, replica, remote = local_and_remote(sharded, "followed")
    sharded.entry.ask("SET", remote, b"v" * (8 << 20))
    timeout = sharded.entry.one().config_get("ack-timeout")["ack-timeout"]
    with RawConnection(sharded.entry.port) as client:
        assert call(client, "CONSISTENCY R 1 W 2") == call(client, "CONFIG SET ack-timeout 200") == OK
        replica.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        try:
            send(client, f"EXISTS {remote}", f"INCR {local}", f"GET {remote}")
            assert client.reply() == b":1\r\n"
            assert client.reply().startswith(b"-UNKNOWN")
            assert client.reply().startswith((b"$", b"-UNKNOWN"))
        finally:
            replica.ask("CLIENT", "UNPAUSE")
            sharded.entry.ask("CONFIG", "SET", "ack-timeout", timeout)
        assert call(client, f"DEL {remote}") == b":1\r\n"


def test_large_and_slow_local_replies_keep_their_places_in_a_pipeline(sharded):
    local, _, remote = local_and_remote(sharded, "large")
    items, value = [b"%d" % at for at in range(30_000)], b"v" * 300_000
    with sharded.entry.one() as client:
        client.rpush(f"list{{{local}}}", *items)
        client.set(local, value)
        pipe = client.pipeline(transaction=False)
        for _ in range(5):
            pipe.incr(remote).lrange(f"list{{{local}}}", 0, -1).incr(remote).get(local).get(local).llen(local)
        replies = pipe.execute(raise_on_error=False)
    for at in range(5):
        assert replies[6 * at : 6 * at + 5] == [2 * at + 1, items, 2 * at + 2, value, value]
        assert "WRONGTYPE" in str(replies[6 * at + 5])


def test_the_pipelines_of_all_clients_use_the_same_replica_of_a_shard(sharded):
    key = sharded.remote("same")
    sharded.entry.ask("SET", key, "v")
    before = [node.info("stats")["keyspace_hits"] for node in sharded.nodes]
    for _ in range(10):
        with RawConnection(sharded.entry.port) as client:
            send(client, *[f"GET {key}"] * 3)
            assert [client.reply() for _ in range(3)] == [b"$1\r\nv\r\n"] * 3
    hits = [node.info("stats")["keyspace_hits"] - old for node, old in zip(sharded.nodes, before, strict=True)]
    assert sorted(hits) == [0, 0, 0, 30]


def test_a_node_that_dies_in_mid_pipeline_costs_only_the_writes_that_it_had(tmp_path):
    with deploy("sharded", tmp_path) as world, contextlib.ExitStack() as stack:
        keys = [f"k{at}" for at in range(100)]
        world.entry.one().mset({key: key for key in keys})
        reader, writer, fresh = (stack.enter_context(RawConnection(world.entry.port)) for _ in range(3))
        for client in (reader, writer, fresh):
            assert call(client, "CONSISTENCY R 1 W 1") == OK
        # Opens the writer's streams, so that its commands are sent to the victim.
        for _ in range(2):
            before = [node.info("stats")["keyspace_hits"] for node in world.nodes[:-1]]
            writer.ask([[b"GET", key.encode()] for key in keys], at_once=100)
        hits = [node.info("stats")["keyspace_hits"] - old for node, old in zip(world.nodes, before, strict=False)]
        victim = world.nodes[hits.index(max(hits))]
        victim.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        send(writer, *[f"INCR w{{{key}}}" for key in keys])
        until(lambda: any(it["cmd"] == "incr" for it in victim.one().client_list()), "a write at the victim")
        victim.freeze()
        send(reader, *[f"GET {key}" for key in keys])
        send(fresh, *[f"INCR f{{{key}}}" for key in keys * 2])
        until(
            lambda: (
                sum(
                    it["cmd"] == "incr" and it["laddr"].endswith(f":{world.entry.port}")
                    for it in world.entry.one().client_list()
                )
                == 2
            )
        )
        victim.kill()
        assert [reader.reply().split()[1].decode() for _ in keys] == keys
        assert {writer.reply().split()[0] for _ in keys} == {b"-UNKNOWN", b":1"}
        assert all(fresh.reply() == b":1\r\n" for _ in keys), "unsent writes run once, on another replica"
        assert all(fresh.reply() in (b":1\r\n", b":2\r\n") for _ in keys)
        world.entry.ask("CONFIG", "SET", "follower-writes", "moved")
        until(lambda: not masters(world.entry)[victim.port], "a new slot map")


def test_forwarding_needs_neither_the_client_port_nor_its_passwords(tmp_path):
    with deploy("alone", tmp_path, peer_secret="cluster", requirepass="first") as world:
        follower = world.add(join=f"127.0.0.1:{world.origin.peer_port}", requirepass="second")
        admin = world.origin.one()
        admin.config_set("maxclients", 1)
        wait_ready(follower)
        assert follower.ask("INCR", "k") == 1 and admin.get("k") == b"1"


@pytest.mark.parametrize(
    ("shared", "own", "error"),
    [({}, {}, "NOAUTH"), ({}, {"requirepass": "guess"}, "WRONGPASS"), ({"peer_secret": "cluster"}, {}, "NOAUTH")],
)
def test_joining_through_the_peer_port_does_not_bypass_requirepass(tmp_path, shared, own, error):
    with deploy("alone", tmp_path, **shared) as world:
        admin = world.origin.one()
        stranger = world.add(join=f"127.0.0.1:{world.origin.peer_port}", **own)
        until(lambda: stranger.info().get("master_link_status") == "up")
        admin.config_set("requirepass", "secret")
        # Streams that were opened before there was a password stay logged in.
        admin.client_kill_filter(_type="normal", skipme=True)
        messages = world.origin.client(password="secret").pubsub()
        messages.subscribe("c")
        assert messages.get_message(timeout=20)["type"] == "subscribe"
        with pytest.raises(redis.RedisError, match=error):
            stranger.ask("SET", "k", "v")
        stranger.ask("PUBLISH", "c", "forged")
        until(lambda: stranger.says("it refuses this node's login"))
        admin.publish("c", "real")
        assert messages.get_message(timeout=20)["data"] == b"real" and admin.dbsize() == 0


@contextlib.contextmanager
def subscribers(nodes):
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(RawConnection(node.port)) for node in nodes]
        for connection in connections:
            call(connection, "PSUBSCRIBE news*")
            call(connection, "SSUBSCRIBE news")
        yield connections


def assert_received(connections, *payloads):
    for connection in connections:
        assert tuple(connection.reply().split()[-1].decode() for _ in payloads) == payloads


@pytest.mark.parametrize("mode", ["follower", "leaderless", "sharded", "region-follower"])
def test_a_message_from_any_node_reaches_every_node_once_and_in_order(mode, tmp_path):
    with deploy(mode, tmp_path) as world, subscribers(world.nodes) as listening:
        for node in world.nodes:
            client, payloads = node.one(), [f"{node.port}-{at}" for at in range(20)]
            assert [client.publish("news", payload) for payload in payloads] == [1] * 20
            assert client.spublish("news", "shard") == 1
            assert_received(listening, *payloads, "shard")
            client.pipeline().set("k", 1).publish("news", "multi").execute()
            assert_received(listening, "multi")
            client.eval("redis.call('PUBLISH', 'news', 'script')", 1, "k")
            assert_received(listening, "script")


def test_messages_can_stay_in_their_region_unless_their_client_is_in_another(tmp_path):
    with deploy("regions", tmp_path, publish_across_regions="no") as world, subscribers(world.nodes) as (here, there):
        world.origin.ask("PUBLISH", "news", "local")
        world.origin.ask("HOME", "SET", "k", "n0")
        until(lambda: all("active" in repr(one.ask("HOME", "LIST")) for one in world.nodes), "the home")
        world.entry.ask("EVAL", "redis.call('PUBLISH', 'news', 'script')", 1, "k")
        world.origin.ask("CONFIG", "SET", "publish-across-regions", "yes")
        world.origin.ask("PUBLISH", "news", "global")
        assert_received([here], "local", "script", "global")
        assert_received([there], "script", "global")


def assert_each_key_once(world, keys, count):
    """Cluster clients send these commands to every master by default. With several masters, any one answers."""
    listed = masters(world.entry)
    assert len(listed) == count and all(masters(node) == listed for node in world.nodes)
    with redis.RedisCluster("127.0.0.1", world.entry.port) as client:
        assert {node.port for node in client.get_primaries()} == listed.keys()
        rows = client.cluster_nodes()
        assert len(rows) == len(world.nodes) and sum("master" in row["flags"] for row in rows.values()) == count
        asked = client.PRIMARIES if count == 1 else client.RANDOM
        assert client.dbsize(target_nodes=asked) == len(keys)
        assert sorted(client.keys(target_nodes=asked)) == keys
        assert sorted(client.scan_iter(count=3, target_nodes=asked)) == keys


def test_a_cluster_client_sees_each_key_once_and_is_sent_to_a_replica(sharded):
    shards, keys = placement(sharded.entry), sorted(b"direct%d" % at for at in range(100))
    sharded.entry.ask("FLUSHALL")
    sharded.entry.one().mset(dict.fromkeys(keys, 1))
    assert_each_key_once(sharded, keys, 1)
    try:
        for node in sharded.nodes:
            node.ask("CONFIG", "SET", "follower-writes", "moved")
        assert_each_key_once(sharded, keys, len(sharded.nodes))
        with redis.RedisCluster("127.0.0.1", sharded.entry.port) as client:
            for key in map(bytes.decode, keys[:40]):
                assert client.get_node_from_key(key).port in ports_of(shards, key) and client.set(key, 1)
                for node in sharded.nodes:
                    with RawConnection(node.port) as raw:
                        assert call(raw, f"GET {key}").startswith(b"-MOVED") != (node.port in ports_of(shards, key))
        with sharded.entry.one() as tool:
            tool.execute_command("SESSION", "ROUTING", "FORWARD")
            assert sorted(tool.scan_iter()) == keys and tool.dbsize() == len(keys)
            assert all(tool.debug_object(key)["encoding"] == "int" for key in keys)
    finally:
        for node in sharded.nodes:
            node.ask("CONFIG", "SET", "follower-writes", "forward")
