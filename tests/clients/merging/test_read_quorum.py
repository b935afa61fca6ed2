"""No command acts on a lagging replica's data without its read quorum (P14)."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import BRIEF, SlowLink, hang_up, node, until
from harness.clusters.leaderless import Replicas
from harness.clusters.regions import regions
from harness.clusters.sharded import error_of

__all__ = ["node", "regions"]
pytestmark = pytest.mark.trefoil


class Valve(SlowLink):
    """A link that can hold back its data without closing its connections."""

    def __init__(self, rate):
        self.is_flowing = threading.Event()
        self.is_flowing.set()
        super().__init__(rate)

    def pump(self, source, sink, slow):
        with contextlib.suppress(OSError):
            while data := source.recv(64 << 10):
                self.is_flowing.wait()
                sink.sendall(data)
        hang_up(source, sink)


@pytest.fixture
def majorities(regions, monkeypatch):
    monkeypatch.setattr("harness.clusters.regions.SlowLink", Valve)
    return regions(r=2, w=2, ack_timeout=30_000)


@contextlib.contextmanager
def lagging(world, at):
    """The node receives nothing from its peers, although its links stay up."""
    valves = [valve for (receiver, _), valve in world.cables.items() if receiver == at]
    for valve in valves:
        valve.is_flowing.clear()
    try:
        yield
    finally:
        for valve in valves:
            valve.is_flowing.set()


def run_while_lagging(world, acknowledged, command):
    """Sends `command` to a node that has not received the write `acknowledged`, and returns the reply."""
    connection = world.nodes[2].one(decode_responses=True).connection
    with lagging(world, 2):
        world.nodes[0].ask(*acknowledged)
        connection.send_command(*command)
        # Gives a command that skips the read quorum the time to run.
        connection.can_read(timeout=0.3)
    return connection.read_response()


def test_sadd_on_a_lagging_replica(majorities):
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        run_while_lagging(majorities, ["SET", "k", "v"], ["SADD", "k", "m"])
    assert run_while_lagging(majorities, ["SADD", "s", "m"], ["SADD", "s", "m", "n"]) == 1
    assert run_while_lagging(majorities, ["SREM", "s", "m"], ["SADD", "s", "m"]) == 1
    assert majorities.agree() == {b"k": (b"v", -1), b"s": ({b"m", b"n"}, -1)}


def test_conflict_resolve_on_a_lagging_replica(majorities):
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        run_while_lagging(majorities, ["SET", "k", "v"], ["CONFLICT", "RESOLVE", "k", "field", "w"])
    assert run_while_lagging(majorities, ["SET", "k", "w"], ["CONFLICT", "RESOLVE", "k", "x"]) == "OK"
    assert majorities.agree() == {b"k": (b"x", -1)}
    assert [one.ask("CONFLICT", "LIST") for one in majorities.nodes] == [[]] * 3


def data_commands(client):
    """A call of the right length for each command that reads or writes keys."""
    client.connection.send_command("COMMAND")
    rows = client.connection.read_response()
    for name, arity, flags, *_ in rows + [sub for row in rows for sub in row[9]]:
        words = name.split("|")
        if name == "once":
            yield [name, "id", "incr", "k"]
        elif {"write", "readonly"} & set(flags):
            yield words + ["1"] * (abs(arity) - len(words))


def test_every_data_command_waits_for_the_read_quorum(node):
    world = Replicas(node, 2, {"r": 2, "w": 1, "ack_timeout": 1, "outage_errors": "yes"})
    client = world.clients()[0]
    calls = [*data_commands(client), ["CONFLICT", "SIBLINGS", "k"], ["EVAL", "return 1", 0], ["FCALL", "f", 0]]
    assert len(calls) > 200

    def error(call):
        with contextlib.closing(world.nodes[0].one(**BRIEF)) as own:
            return " ".join(map(str, call)), error_of(own, *call) or "it ran"

    with world.nodes[1].frozen(), ThreadPoolExecutor(16) as pool:
        errors = dict(pool.map(error, calls))
    skipped = {call: error for call, error in errors.items() if not error.startswith("NOQUORUM ")}
    assert skipped == {
        # It has Redis's flag `readonly`, but reads no key.
        "lolwut": "it ran",
        "swapdb 1 1": "databases cannot be swapped in multi-leader or leaderless mode",
        "migration.restore 1 1 1": "this cluster is not importing with that token",
    }


def test_sort_and_conflict_resolve_on_nodes_that_lack_shards(node):
    world = Replicas(node, 3, {"n": 2, "r": 2, "w": 2})
    clients = world.clients()
    until(lambda: all(client.dbsize() == 0 for client in clients), "quorums for all shards")
    clients[0].rpush("{l}", "a", "b")
    clients[0].mset({"{l}a": 2, "{l}b": 1, "weight-a": 2, "weight-b": 1})
    script = "return redis.call('SORT', KEYS[1], 'BY', ARGV[1])"
    for at, client in enumerate(clients):
        assert client.sort("{l}", by="{l}*") == client.eval(script, 1, "{l}", "{l}*") == ["b", "a"]
        # No node stores all the keys that these patterns can name.
        assert error_of(client, "SORT", "{l}", "BY", "weight-*") == "CROSSSLOT"
        assert error_of(client, "SORT_RO", "{l}", "ALPHA", "GET", "weight-*") == "CROSSSLOT"
        assert "non local key" in error_of(client, "EVAL", script, 1, "{l}", "weight-*")
        assert client.execute_command("CONFLICT", "RESOLVE", "k", at) == "OK"
        assert [other.get("k") for other in clients] == [str(at)] * 3


def test_sort_patterns_may_name_any_key_if_every_node_stores_everything(node):
    one, two, _ = Replicas(node, 3, {"n": 3, "r": 2, "w": 2}).clients()
    until(lambda: one.dbsize() == two.dbsize() == 0, "quorums for all shards")
    one.rpush("list", "a")
    script = "return redis.call('SORT', KEYS[1], 'BY', 'nosort', 'GET', 'value-*')"
    for at in range(10):
        assert two.set("value-a", at)
        assert one.sort("list", by="nosort", get="value-*") == one.eval(script, 1, "list") == [str(at)]
