"""What clients live through while the leader of a cluster changes: nothing but a wait, if it can be helped.

Load runs on all nodes; the leader hands over, stops, or is killed. What was acknowledged is there, what is said
to be unknown was in flight, and everything else was done once.
"""

import contextlib
import threading

import pytest
import redis
from clusters import node, until
from raw_resp import RawConnection
from harness.clusters.failover import client_of, leader_of, nodes

pytestmark = pytest.mark.trefoil
__all__ = ["node"]


class Load(threading.Thread):
    """Counts on one node until it is told to stop, or its connection ends."""

    def __init__(self, node, kind):
        super().__init__(daemon=True)
        self.node, self.kind, self.key = node, kind, f"{kind}:{node.port}"
        self.done = self.unknown = 0
        self.errors, self.stopping = [], threading.Event()

    def run(self):
        client = client_of(self.node)
        while not self.stopping.is_set():
            try:
                getattr(self, self.kind)(client)
                self.done += 1
            except redis.WatchError:
                pass
            except (redis.ConnectionError, OSError):
                self.unknown += 1
                return
            except redis.RedisError as error:
                self.errors.append(str(error))
                self.unknown += "UNKNOWN" in str(error)

    def incr(self, client):
        client.incr(self.key)

    def multi(self, client):
        with client.pipeline() as pipe:
            pipe.incr(self.key).get(self.key)
            count, value = pipe.execute()
        assert int(value) == count

    def watch(self, client):
        with client.pipeline() as pipe:
            pipe.watch(self.key)
            value = int(pipe.get(self.key) or 0)
            pipe.multi()
            pipe.set(self.key, value + 1)
            pipe.execute()


def await_progress(loads):
    """Waits until each load has done 20 more operations, or has lost its connection."""
    for one, goal in [(one, one.done + 20) for one in loads]:
        until(lambda: one.done >= goal or not one.is_alive(), f"progress of {one.key}")


@contextlib.contextmanager
def load(nodes):
    loads = [Load(node, kind) for node in nodes for kind in ("incr", "multi", "watch")]
    for one in loads:
        one.start()
    await_progress(loads)
    yield loads
    await_progress(loads)
    for one in loads:
        one.stopping.set()
    for one in loads:
        one.join()
    with contextlib.closing(leader_of(nodes).one()) as client:
        for one in loads:
            assert one.done <= int(client.get(one.key)) <= one.done + one.unknown, one.key


def errors(loads):
    return [error for one in loads for error in one.errors]


def test_nobody_sees_more_of_a_failover_than_a_wait(nodes):
    with load(nodes) as loads:
        for _ in range(3):
            former = leader_of(nodes)
            assert former.ask("FAILOVER") == b"OK"
            until(lambda: leader_of(nodes) is not former)
            await_progress(loads)
    assert errors(loads) == []
    assert sum(one.unknown for one in loads) == 0


def test_clients_of_other_nodes_do_not_notice_that_the_leader_stops(nodes):
    with load(nodes) as loads:
        former = leader_of(nodes)
        assert former.terminate() == 0
        until(lambda: leader_of(nodes) is not former)
    assert errors(loads) == []
    assert all(one.unknown == 0 for one in loads if one.node is not former)


def test_clients_of_other_nodes_do_not_notice_that_the_leader_is_killed(nodes):
    with load(nodes) as loads:
        former = leader_of(nodes)
        former.kill()
        until(lambda: leader_of(nodes) is not former)
    assert errors(loads) == []
    assert all(one.unknown == 0 for one in loads if one.node is not former)


def test_a_transaction_outlives_the_leader_and_what_it_watches_does_not(nodes):
    for number, at in enumerate(nodes):
        value = str(number).encode()
        with RawConnection(at.port) as queueing, contextlib.closing(client_of(at)) as client, client.pipeline() as pipe:
            pipe.watch("k")
            assert queueing.ask([[b"MULTI"], [b"SET", b"k", value]]) == [b"+OK\r\n", b"+QUEUED\r\n"]
            former = leader_of(nodes)
            assert former.ask("FAILOVER") == b"OK"
            until(lambda: leader_of(nodes) is not former)
            pipe.multi()
            pipe.set("k", "watched")
            with pytest.raises(redis.WatchError):
                pipe.execute()
            assert queueing.ask([[b"EXEC"]]) == [b"*1\r\n+OK\r\n"]
            assert client.get("k") == value


def test_a_session_goes_on_in_the_next_epoch(nodes):
    former = leader_of(nodes)
    with contextlib.closing(former.one()) as client:
        client.set("k", "seen")
        token = client.execute_command("SESSION", "TOKEN")
    assert former.ask("FAILOVER") == b"OK"
    until(lambda: leader_of(nodes) is not former)
    for at in nodes:
        with contextlib.closing(at.one()) as client:
            assert client.execute_command("SESSION", "RESUME", token) == b"OK"
            assert client.get("k") == b"seen"


def test_subscribers_stay_subscribed(nodes):
    listeners = [at.one().pubsub(ignore_subscribe_messages=True) for at in nodes]
    for listener in listeners:
        listener.subscribe("c")
        assert listener.get_message(timeout=5) is None
    former = leader_of(nodes)
    assert former.ask("FAILOVER") == b"OK"
    leader = until(lambda: leader_of(nodes) if leader_of(nodes) is not former else None)
    until(lambda: leader.info()["connected_slaves"] == 2)

    def heard(listener):
        leader.one().publish("c", "hello")
        message = listener.get_message(timeout=0.1)
        return message and message["data"] == b"hello"

    for listener in listeners:
        until(lambda listener=listener: heard(listener), "a message")
        listener.close()


def test_who_waits_for_a_value_gets_it_from_the_next_leader(nodes):
    connections = [redis.Connection(port=at.port, socket_timeout=20) for at in nodes]
    for connection in connections:
        connection.send_command("BLPOP", "jobs", 0)

    def all_wait_at(leader):
        until(lambda: leader.info("clients")["blocked_clients"] == len(nodes), "clients that wait")

    former = leader_of(nodes)
    all_wait_at(former)
    assert former.ask("RPUSH", "other", "x") == 1
    assert former.ask("FAILOVER") == b"OK"
    until(lambda: leader_of(nodes) is not former)
    leader = leader_of(nodes)
    all_wait_at(leader)
    assert leader.ask("RPUSH", "jobs", *range(len(nodes))) == len(nodes)
    answers = [connection.read_response() for connection in connections]
    assert sorted(value for _, value in answers) == [b"0", b"1", b"2"]
    assert leader.ask("EXISTS", "jobs") == 0
    for connection in connections:
        connection.disconnect()
