"""Forwarded commands run once and get their replies when the leader dies or their stream breaks (P19)."""

import contextlib
import threading

import pytest
from clusters import node, until
from deployments import call, deploy, send
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clusters.sharded import forwarding, start_sharded
from raw_resp import RawConnection, encode
from redis.backoff import NoBackoff
from redis.retry import Retry

pytestmark = pytest.mark.trefoil
__all__ = ["node"]

OK = b"+OK\r\n"
QUEUED = b"+QUEUED\r\n"


@pytest.fixture
def world(tmp_path):
    """Three nodes whose leader needs both followers, so that a frozen one holds back all replies."""
    with deploy("follower", tmp_path, memcache=ANY_PORT, leader_wait=30_000, forward_timeout=60_000) as started:
        started.origin.alter(failover_timeout=5_000)
        started.origin.alter(acks="semi-sync:2")
        yield started


@contextlib.contextmanager
def losing_replies(world, fault):
    """The commands that are sent in the block run on the leader, but their replies never leave it."""
    leader, other, entry = world.nodes
    leader.ask("CONFIG", "SET", "ack-timeout", 0)
    with other.frozen():
        yield
        until(lambda: entry.info()["master_repl_offset"] == leader.info()["master_repl_offset"], "replication")
        if fault == "crash":
            leader.kill()
        else:
            assert leader.ask("CLIENT", "KILL", "TYPE", "normal") > 0
    if fault == "crash":
        leader.restart()


def has_run(leader, command, calls=1):
    until(lambda: leader.info("commandstats").get(f"cmdstat_{command}", {}).get("calls") == calls, command)


@pytest.mark.parametrize("fault", ["crash", "broken stream"])
def test_lost_replies_are_recovered_in_order(world, fault):
    steps = [
        ("INCR n", b":1\r\n"),
        ("GET n", b"$1\r\n1\r\n"),
        ("SETNX n 9", b":0\r\n"),
        ("LPUSH n x", b"-WRONGTYPE"),
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 n", b":2\r\n"),
        ("EVAL redis.call('INCR',KEYS[1])error('late') 1 n", b"-ERR"),
        ("EVAL return(redis.call('INCR','n')) 0", b":4\r\n"),
        ("ONCE id INCR n", b":5\r\n"),
        ("GETSET n 10", b"$1\r\n5\r\n"),
        ("GET n", b"$2\r\n10\r\n"),
    ]
    with contextlib.ExitStack() as stack:
        pipeline, transaction, popper = (stack.enter_context(RawConnection(world.entry.port)) for _ in range(3))
        pusher, resp3 = (stack.enter_context(RawConnection(world.entry.port, protocol=it)) for it in (2, 3))
        assert [call(transaction, line) for line in ("MULTI", "INCR t", "SELECT 1", "INCR t")] == [OK, *[QUEUED] * 3]
        send(popper, "BLPOP jobs 0")
        until(world.blocked)
        with losing_replies(world, fault):
            send(pipeline, *(line for line, _ in steps))
            send(transaction, "EXEC")
            send(pusher, "RPUSH jobs a b")
            send(resp3, "ZINCRBY z 1.5 m")
            for command in ("getset", "exec", "rpush", "zincrby"):
                has_run(world.origin, command)
        for line, expected in steps:
            assert pipeline.reply().startswith(expected), line
        assert transaction.reply() == b"*3\r\n:1\r\n+OK\r\n:1\r\n"
        assert (pusher.reply(), popper.reply()) == (b":2\r\n", b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n")
        assert resp3.reply() == b",1.5\r\n"
        assert [call(transaction, line) for line in ("INCR t", "EXISTS n")] == [b":2\r\n", b":0\r\n"]
        assert [call(pipeline, line) for line in ("INCR n", "LLEN jobs")] == [b":11\r\n", b":1\r\n"]
    info = world.entry.info("stats")
    assert (info["replies_recovered"], info["replies_unknown"]) == (13, 0)


def test_changes_of_users_and_functions_run_once_also_if_the_password_changes(world):
    library = b"#!lua name=lib\nredis.register_function('f', function() end)"
    with RawConnection(world.entry.port) as client:
        for line in ("ACL SETUSER old", "ACL SETUSER app on >pw ~* +@all", "AUTH app pw"):
            assert call(client, line) == OK
        assert call(client, "CHANGES SLOT CREATE feed").startswith(b"$")
        with losing_replies(world, "crash"):
            client.socket.sendall(encode([b"FUNCTION", b"LOAD", library]))
            send(client, "CHANGES SLOT DROP feed", "ACL SETUSER app resetpass >new", "ACL DELUSER old")
            # This one leaves no record, so it is sent again.
            send(client, "ACL DELUSER old")
            has_run(world.origin, "acl|deluser", calls=2)
        assert [client.reply() for _ in range(5)] == [b"$3\r\nlib\r\n", OK, OK, b":1\r\n", b":0\r\n"]


def test_a_resolved_conflict_and_a_new_user_are_recovered_in_a_region(tmp_path):
    with deploy("region-follower", tmp_path, ack_timeout=0) as regions:
        leader, remote, other = regions.nodes
        regions.add_followers(leader, 1)
        until(lambda: regions.entry.info("cluster")["cluster_voters"] == 3, "three voters")
        leader.alter(failover_timeout=5_000)
        leader.alter(acks="semi-sync:2")
        with RawConnection(regions.entry.port) as client:
            until(lambda: call(client, "SET k old") == OK, "a write")
            with other.frozen():
                send(client, "CONFLICT RESOLVE k new", "ACL SETUSER app")
                has_run(leader, "acl|setuser")
                leader.ask("CLIENT", "KILL", "TYPE", "normal")
            assert [client.reply(), client.reply()] == [OK, OK]
        assert regions.entry.info("stats")["replies_recovered"] == 2
        until(lambda: remote.ask("GET", "k") == b"new" and b"app" in remote.ask("ACL", "USERS"), "replication")


def test_a_memcached_increment_is_recovered(world):
    client, responses = Text(port_of(world.entry)), []
    assert client("set n 0 0 1|5") == "STORED"
    before = world.origin.info()["master_repl_offset"]
    asking = threading.Thread(target=lambda: responses.append(client("incr n 1")))
    with losing_replies(world, "broken stream"):
        asking.start()
        until(lambda: world.origin.info()["master_repl_offset"] > before)
    asking.join()
    assert (responses, client("incr n 1"), world.entry.info("stats")["replies_recovered"]) == (["6"], "7", 1)


@pytest.mark.parametrize("fault", ["crash", "broken stream"])
def test_a_script_that_only_publishes_does_so_once(world, fault):
    listening = world.entry if fault == "crash" else world.origin
    with RawConnection(world.entry.port) as client, RawConnection(listening.port) as subscriber:
        call(subscriber, "SUBSCRIBE news")
        with losing_replies(world, fault):
            send(client, "EVAL return(redis.call('PUBLISH','news','first')) 0")
            has_run(world.origin, "eval")
        assert client.reply() == b":%d\r\n" % (listening is world.origin)
        call(client, "EVAL return(redis.call('PUBLISH','news','second')) 0")
        assert [subscriber.reply().split()[-1] for _ in range(2)] == [b"first", b"second"]


def test_a_reply_that_is_too_long_to_log_is_unknown_and_its_command_is_not_repeated(world):
    with RawConnection(world.entry.port) as client:
        client.socket.sendall(encode([b"RPUSH", b"jobs", b"x" * 600_000, b"second", b"third"]))
        assert client.reply() == b":3\r\n"
        with losing_replies(world, "broken stream"):
            send(client, "LPOP jobs", "LPOP jobs")
            has_run(world.origin, "lpop", calls=2)
        error = client.reply()
        assert error.startswith(b"-UNKNOWN") and b"too long to log" in error
        assert (client.reply(), call(client, "LLEN jobs")) == (b"$6\r\nsecond\r\n", b":1\r\n")


def test_clients_cannot_ask_for_the_replies_of_others(node):
    alone = node()
    with RawConnection(alone.port) as client:
        assert call(client, f"SESSION LEADER {alone.info()['trefoil_node']}").startswith(b"-ERR")
        token = call(client, "SESSION TOKEN").split()[1].decode()
        assert call(client, f"SESSION OUTCOME 1 0 {token} 0").startswith(b"-ERR SESSION OUTCOME is only for")
        assert call(client, "SESSION OUTCOME 1 0 nonsense 0").startswith(b"-ERR syntax")


def test_a_recovered_reply_does_not_stay_in_a_client_side_cache(world):
    world.origin.ask("MSET", "k", "old", "taken", 1)
    with RawConnection(world.entry.port, protocol=3) as client, RawConnection(world.origin.port) as writer:
        assert [call(client, line) for line in ("CLIENT TRACKING ON", "SET warm 1")] == [OK, OK]
        with losing_replies(world, "crash"):
            send(client, "SETNX taken 2", "GET k", "INCR n")
            has_run(world.origin, "incr")
            send(writer, "SET k new")
            has_run(world.origin, "set", calls=2)
        while client.reply() != b"$3\r\nold\r\n":
            pass
        assert b"invalidate" in client.reply() + client.reply()


def test_the_part_of_a_split_write_for_the_followers_own_shard_is_recovered(node):
    cluster = start_sharded(node, shards=2, size=3, leader_wait=30_000, ack_timeout=0)
    leader, entry = cluster.leader(0), cluster.follower(0)
    other = next(one for one in cluster.members(0) if one not in (leader, entry))
    keys = f"{cluster.key_in(0)} {cluster.key_in(1)}"
    leader.alter(failover_timeout=5_000)
    leader.alter(acks="semi-sync:2")
    with RawConnection(entry.port) as client:
        assert call(client, "SESSION ROUTING FORWARD") == OK
        assert call(client, f"MSET {keys.replace(' ', ' 1 ')} 1") == OK
        with other.frozen():
            send(client, f"DEL {keys}")
            has_run(leader, "del")
            leader.ask("CLIENT", "KILL", "TYPE", "normal")
        assert (client.reply(), call(client, f"EXISTS {keys}")) == (b":2\r\n", b":0\r\n")
    assert entry.info("stats")["replies_recovered"] == 1

    # A flush is repeated only on the shard that has not run it.
    leader.alter(acks="semi-sync:1")
    with RawConnection(entry.port) as client:
        assert call(client, "SESSION ROUTING FORWARD") == OK
        assert call(client, f"MSET {keys.replace(' ', ' 1 ')} 1") == OK
        kept, failing = keys.split()[0], cluster.leader(1)
        failing.freeze()
        send(client, "FLUSHALL")
        until(lambda: leader.ask("SETNX", kept, 2), "the flush of the first shard")
        failing.kill()
        assert (client.reply(), call(client, f"MGET {keys}")) == (OK, b"*2\r\n$1\r\n2\r\n$-1\r\n")


class Counters(threading.Thread):
    """Pipelines increments and multi-shard writes, and checks every reply."""

    def __init__(self, entry, name):
        super().__init__(daemon=True)
        self.client = forwarding(entry, retry=Retry(NoBackoff(), 0), socket_timeout=60)
        self.keys, self.rounds, self.error = [f"{name}:{at}" for at in range(8)], 0, None
        self.stopping = threading.Event()

    def run(self):
        try:
            while not self.stopping.is_set():
                with self.client.pipeline(transaction=False) as pipe:
                    for key in self.keys:
                        pipe.incr(key)
                    pipe.mset({f"{key}:copy": 1 for key in self.keys})
                    pipe.delete(*[f"{key}:copy" for key in self.keys])
                    assert pipe.execute() == [*[self.rounds + 1] * 8, True, 8]
                self.rounds += 1
        except Exception as error:
            self.error = error


def advance(loads):
    for one, goal in [(one, one.rounds + 10) for one in loads]:
        until(lambda one=one, goal=goal: one.rounds >= goal or one.error, "progress")
    assert [one.error for one in loads if one.error] == []


def test_commands_across_shards_run_once_while_slots_move_and_leaders_die(node):
    cluster = start_sharded(node, shards=2, size=3, leader_wait=30_000)
    entries = [cluster.follower(0), cluster.follower(1)]
    loads = [Counters(entry, f"{entry.port}:{at}") for entry in entries for at in range(3)]
    for one in loads:
        one.start()
    advance(loads)
    for shard in (0, 1):
        leader = cluster.leader(shard)
        leader.kill()
        advance(loads)
        leader.restart()
        cluster.await_nodes()
    cluster.add_shard()
    cluster.rebalance()
    advance(loads)
    for one in loads:
        one.stopping.set()
        one.join()
        assert one.error is None
        assert one.client.mget(one.keys) == [str(one.rounds).encode()] * 8
