"""Wrong system clocks, in every mode. libfaketime shifts each node's wall clock and leaves the monotonic one alone."""

import itertools
import json
import time

import pytest
import redis
from clusters import Node, caught_up, pairs, until
from conftest import free_port
from harness.clusters.live_members import settle, trefoil
from harness.clusters.peer_network import formed
from harness.clusters.status_api import metric
from harness.processes.faults import libfaketime

pytestmark = [pytest.mark.trefoil, pytest.mark.timing, pytest.mark.needs("faketime")]

HOUR = 3600
YEAR = 365 * 24 * HOUR
# Longer than a step must last to be adopted.
LASTING_SECONDS = 7
QUORUMS = {"r": "quorum", "w": "quorum"}
numbers = itertools.count()


class ShiftedNode(Node):
    """A node whose system clock is off by a number of seconds that the test can change."""

    def __init__(self, folder, options, error):
        self.shift = folder / "shift"
        self.set_clock(error)
        variables = [f"LD_PRELOAD={libfaketime()}", f"FAKETIME_TIMESTAMP_FILE={self.shift}", "FAKETIME_NO_CACHE=1"]
        super().__init__(folder, options, ["env", *variables, "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"])

    def set_clock(self, error):
        part = self.shift.with_suffix(".part")
        part.write_text(f"{error:+d}\n")
        part.replace(self.shift)

    def power_off(self):
        """After a reboot, the stored time no longer relates to the monotonic clock."""
        self.terminate()
        (self.data / "node.clock").unlink(missing_ok=True)

    def error(self):
        """How far the time in use is ahead, rounded to hours."""
        return round((self.ask("TIME")[0] - time.time()) / HOUR) * HOUR

    def clock(self):
        return pairs(self.ask("REPLICATION", "CLOCK"))

    def state(self):
        return self.info("server")["clock_state"]

    def alerts(self):
        status = json.loads(trefoil("status", "--json", "-p", self.port, code=None))
        return [(alert["health"], alert["text"]) for alert in status["alerts"] if alert["kind"] == "clock"]


@pytest.fixture
def start(tmp_path):
    nodes = []

    def start_node(error=0, **options):
        folder = tmp_path / f"node-{len(nodes)}"
        folder.mkdir()
        options = {"threads": 1, "peer": f"127.0.0.1:{free_port()}", "http": f"127.0.0.1:{free_port()}", **options}
        nodes.append(ShiftedNode(folder, options, error))
        return nodes[-1]

    yield start_node
    for node in nodes:
        node.kill()


def static_members(count, **options):
    """The options of each member of a static list."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    regions = ",".join(f"n{at}={peer}" for at, peer in enumerate(peers))
    return [{"region": f"n{at}", "regions": regions, "peer": peer, **options} for at, peer in enumerate(peers)]


def set_clocks(nodes, error):
    for node in nodes:
        node.set_clock(error)


def assert_serves(nodes):
    """Every node takes a write with a deadline, and every other node gets it."""
    for writer in nodes:
        key = f"probe:{next(numbers)}"
        until(lambda writer=writer, key=key: writer.ask("SET", key, key, "EX", 600), "an accepted write")
        assert_holds(nodes, key)


def assert_holds(nodes, key):
    for node in nodes:
        until(lambda node=node: node.ask("GET", key) == key.encode(), f"{key} on every node", 30)


def set_live_key(nodes):
    """Sets a key that a clock two hours ahead considers expired."""
    until(lambda: nodes[0].ask("SET", "live", "live", "EX", HOUR), "an accepted write")
    assert_holds(nodes, "live")


def await_states(nodes, state):
    until(lambda: [node.state() for node in nodes] == [state] * len(nodes), f"the clock state {state}")


def static_replicas(start):
    return [start(**options) for options in static_members(3, **QUORUMS)]


def live_regions(start):
    first = start(mode="multi-leader", region="n0")
    return settle([first, *(start(join=first.options["peer"], region=name) for name in ("n1", "n2"))])


@pytest.mark.parametrize("topology", [static_replicas, live_regions])
def test_one_wrong_clock_disturbs_nothing(start, topology):
    nodes = first, fast, _ = topology(start)
    set_live_key(nodes)

    fast.set_clock(2 * HOUR)
    assert_serves(nodes)
    assert_holds(nodes, "live")
    ((health, text),) = until(first.alerts, "an alert")
    assert health == "degraded" and "system clock is 7200.0 s ahead" in text
    assert metric(fast, "trefoil_clock_ok") == 0
    assert round(metric(fast, "trefoil_clock_system_ahead_seconds")) == 2 * HOUR
    until(lambda: fast.says("system clock is 7200.0 s ahead"), "a log line")

    for stop, error in [(fast.kill, 2 * HOUR), (fast.power_off, 2 * HOUR), (fast.power_off, -2 * HOUR)]:
        stop()
        fast.set_clock(error)
        fast.restart()
        assert_serves(nodes)
        assert_holds(nodes, "live")

    fast.set_clock(0)
    await_states(nodes, "ok")
    assert_serves(nodes)
    assert first.alerts() == []
    assert [node.clock()["stamps-ahead-ms"] for node in nodes] == [0, 0, 0]


def test_a_region_that_starts_alone_with_a_fast_clock_deletes_nothing_and_rejoins(start):
    nodes = fast, other = [start(**options) for options in static_members(2)]
    set_live_key(nodes)
    fast.power_off()
    with other.frozen():
        fast.set_clock(2 * HOUR)
        fast.restart()
        assert fast.ask("SET", "alone", "alone")
        # A read would delete the key if the node trusted its clock.
        fast.ask("GET", "live")
        assert fast.ask("DBSIZE") == 2
        assert (fast.state(), fast.clock()["expiry-held"]) == ("unchecked", 1)
    assert_holds(nodes, "alone")
    assert_holds(nodes, "live")
    assert_serves(nodes)
    assert [node.error() for node in nodes] == [0, 0]


def test_a_step_of_all_clocks_is_followed_there_and_back(start):
    nodes = static_replicas(start)
    assert_serves(nodes)
    set_clocks(nodes, 2 * HOUR)
    until(lambda: all(node.error() == 2 * HOUR for node in nodes), "the new time")
    assert_serves(nodes)
    set_clocks(nodes, 0)
    until(lambda: all(node.error() == 0 for node in nodes), "the right time")
    assert_serves(nodes)
    until(lambda: nodes[0].info("server")["uptime_in_seconds"] > 0, "an uptime", 30)
    nodes[0].kill()
    nodes[0].restart()
    assert_serves(nodes)
    assert until(lambda: nodes[0].ask("SET", "lock", "a", "NX", "PX", 300), "a lock")
    assert until(lambda: nodes[1].ask("SET", "lock", "b", "NX"), "the expired lock")
    await_states(nodes, "ok")
    assert {health for health, _ in nodes[0].alerts()} == {"healthy"}


def test_an_operator_repairs_a_cluster_whose_clocks_were_all_a_year_ahead(start):
    members = static_members(2)
    us, eu = [start(YEAR, **options) for options in members]
    follower = start(YEAR, region="n0", regions=members[0]["regions"], replicaof=f"127.0.0.1 {us.port}")
    nodes = [us, eu, follower]
    assert us.ask("SET", "old", "old")
    assert_holds(nodes, "old")
    assert_serves([us, eu])
    for node in nodes:
        node.power_off()
    set_clocks(nodes, 0)
    for node in nodes:
        node.restart()

    def is_refused():
        try:
            eu.ask("SET", "refused", 1)
        except redis.ResponseError as error:
            return "timestamps in the future" in str(error)

    until(is_refused, "a refusal of writes that would not replicate", 30)
    until(lambda: "down" in [health for health, _ in eu.alerts()], "an alert")
    for arguments, error in [
        ([], "wrong number of arguments"),
        (["now"], "Unix time in seconds"),
        ([-1], "Unix time in seconds"),
        ([int(time.time()) + HOUR], "system clock shows"),
    ]:
        with pytest.raises(redis.ResponseError, match=error):
            eu.ask("REPLICATION", "ACCEPT-CLOCK", *arguments)
    assert is_refused()

    assert eu.ask("REPLICATION", "ACCEPT-CLOCK", int(time.time())) == b"OK"
    assert_serves(nodes)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.restart()
    assert_serves(nodes)
    assert_holds(nodes, "old")

    # Concurrent writes are still ordered by time, not by how many each region has made.
    eu.kill()
    for _ in range(100):
        us.ask("SET", "contested", "earlier")
    with us.frozen():
        eu.restart()
        time.sleep(1)
        until(lambda: eu.ask("SET", "contested", "contested"), "an accepted write")
    assert_holds(nodes, "contested")


def test_fast_clocks_on_leaders_and_their_successors_delete_no_keys(start):
    first = start()
    cluster = [first, *(start(join=first.options["peer"]) for _ in range(2))]
    leader = formed(cluster)
    successor, right = [node for node in cluster if node is not leader]
    manual = start()
    right_follower = start(replicaof=f"127.0.0.1 {manual.port}")
    fast_follower = start(2 * HOUR, replicaof=f"127.0.0.1 {manual.port}")
    caught_up(manual, right_follower, fast_follower)
    set_live_key(cluster)
    set_live_key([manual, right_follower])

    set_clocks([leader, successor, manual], 2 * HOUR)
    assert_holds([*cluster, manual, right_follower], "live")
    await_states([leader, successor, manual, fast_follower], "system-clock-off")
    caught_up(manual, fast_follower)
    fast_follower.lead()
    time.sleep(LASTING_SECONDS)
    trefoil("failover", "--to", f"127.0.0.1:{successor.port}", "-p", right.port)
    assert_serves(cluster)
    assert_holds([*cluster, manual, right_follower, fast_follower], "live")


def test_a_lone_node_follows_a_lasting_step(start):
    nodes = [start(), start(persistence="no")]
    for node in nodes:
        set_live_key([node])
    set_clocks(nodes, 2 * HOUR)
    for node in nodes:
        until(lambda node=node: node.ask("DBSIZE") == 0, "expiry by the new time")
        assert node.error() == 2 * HOUR
    assert nodes[0].files("node.clock") == []
