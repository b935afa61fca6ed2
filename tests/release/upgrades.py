"""The steps of a rolling upgrade, as an operator runs them while clients write to every node."""

import contextlib
import json
import os
from unittest import mock

from clusters import caught_up, until
from harness.clusters.levels import OLD, level
from harness.clusters.peer_network import node_id
from harness.clusters.topologies import cli
from harness.workloads import level3_samples, level4_samples, level5_samples
from harness.workloads.loads import KeyLoad
from harness.workloads.release_samples import assert_samples, connect_to_replica, retry, write_sample

WRITES_PER_STEP = 5
WRITE_PAUSE_SECONDS = 0.04


def using(binary):
    """Makes the harness start its nodes with this binary."""
    return mock.patch.dict(os.environ, SERVER_UNDER_TEST=binary)


def binary_of(node):
    return node.process.args[0]


def status_of(node):
    """The output of `trefoil status --json`, from the binary that the node runs."""
    text = cli(node, "status", "--json")
    assert text, f"trefoil status printed nothing\n{node.log_tail()}"
    return json.loads(text)


def leads(node):
    return node.info()["role"] == "master"


class Upgrade:
    """Drives a cluster with automatic failover. `group` is the nodes that take turns as a leader."""

    # Whether the policy lets the cluster acknowledge writes while a node is down.
    tolerates_a_failure = True

    def __init__(self, nodes, group):
        self.nodes, self.group = list(nodes), group
        self.data_nodes = [node for node in nodes if "member_kind" not in node.options]
        self.loads = {}
        self.samples, self.level3_samples, self.sample_writers = {}, {}, {}
        self.writers = contextlib.ExitStack()

    def begin(self):
        self.await_health()
        until(lambda: all(level(node) == OLD for node in self.nodes), "the old level")
        for node in self.data_nodes:
            self.write_through(node)
        self.await_writes()

    def write_through(self, entry):
        """Starts a client that keeps writing through this node or proxy."""
        load = KeyLoad([entry], reads_back=False, prefix=entry.folder.name, pause=WRITE_PAUSE_SECONDS)
        self.loads[entry] = self.writers.enter_context(load)

    def add(self, node):
        """Includes a data node that has just been started in all further steps."""
        self.nodes.append(node)
        self.data_nodes.append(node)
        self.await_health()
        self.write_through(node)
        self.await_writes()

    def close(self):
        self.writers.close()

    def running(self):
        return [node for node in self.nodes if node.process.poll() is None]

    def await_health(self):
        def check():
            status = status_of(self.nodes[0])
            assert [node["healthy"] for node in status["nodes"]] == [True] * len(self.nodes), status["alerts"]
            assert all(link["up"] for link in status["links"]), status["links"]
            assert {alert["kind"] for alert in status["alerts"]} <= {"versions", "diverged"}, status["alerts"]

        retry(check)

    def await_writes(self):
        """Waits until every running data node and proxy has acknowledged further writes."""
        running = {node: load for node, load in self.loads.items() if node.process.poll() is None}
        goals = {node: len(load.acknowledged) + WRITES_PER_STEP for node, load in running.items()}

        def check():
            for node, load in running.items():
                assert len(load.acknowledged) >= goals[node], f"{load.errors[-1:]}\n{node.log_tail()}"

        retry(check)

    def start(self, node, binary):
        with using(binary):
            node.restart()
        self.await_health()
        self.await_writes()

    def restart(self, node, binary):
        """Stops the node cleanly and starts it with `binary`."""
        assert node.terminate() == 0, node.log_tail()
        self.start(node, binary)

    def stop_all(self):
        for node in self.nodes:
            node.process.terminate()
        assert [node.process.wait(timeout=60) for node in self.nodes] == [0] * len(self.nodes)

    def kill_as_leader(self, node):
        """Makes the node its group's leader, kills it, and waits until another has taken over."""
        self.make_leader(node)
        node.kill()
        self.await_successor([other for other in self.group if other is not node])
        if self.tolerates_a_failure:
            self.await_writes()

    def crash_raft_leader(self, leader_id):
        """Kills the node that `leader_id(node)` names, and restarts it once the others have elected another."""

        def running_leader():
            elected = leader_id(next(node for node in self.running() if node in self.group))
            return next((node for node in self.running() if node_id(node) == elected), None)

        victim = until(running_leader, "a Raft leader")
        victim.kill()
        until(running_leader, "a Raft election")
        self.start(victim, binary_of(victim))

    def newcomer_options(self):
        """The flags of a further node for the group."""
        member = self.group[0].options
        static = {name: member[name] for name in ("region", "regions")} if "regions" in member else {}
        return {"join": member["peer"], **static}

    def make_leader(self, node):
        """A planned failover, unless the node already leads."""

        def attempt():
            if not leads(node):
                node.ask("FAILOVER", "NOW", "NODE", f"127.0.0.1:{node.port}")
            assert leads(node)

        retry(attempt)
        self.await_health()
        self.await_writes()

    def await_successor(self, survivors):
        until(lambda: any(map(leads, survivors)), "a new leader")

    def write_sample(self, node):
        """Writes everything that the old release can store through the node."""
        part = f"step{len(self.samples)}"
        self.samples[part] = write_sample(node, part)
        level4_samples.write_sample(node, part)
        level5_samples.write_sample(node, part)
        self.level3_samples[part] = level3_samples.write_sample(node, part)
        self.sample_writers[part] = node

    def assert_nothing_lost(self, nodes):
        """Checks the copy that each of these nodes has of all samples and of all writes acknowledged so far."""
        keys = [key for load in self.loads.values() for key in load.acknowledged]

        def check(node):
            with connect_to_replica(node) as client:
                lost = [key for key, value in zip(keys, client.mget(keys), strict=True) if value != key]
            assert not lost, f"{node.folder.name} lacks {len(lost)} of {len(keys)} acknowledged writes: {lost[:10]}"

        for node in nodes:
            retry(lambda node=node: check(node))
        assert_samples(nodes, self.samples)
        level3_samples.assert_samples(nodes, self.level3_samples)
        level4_samples.assert_samples(nodes, list(self.samples))
        level5_samples.assert_samples(nodes, list(self.samples))
        # Another region or replica may have caught up by state transfer, and then has no log for the cursor.
        for part, issued in self.level3_samples.items():
            level3_samples.assert_feed(self.sample_writers[part], part, issued)


class WitnessUpgrade(Upgrade):
    """Two data nodes under `acks sync`, which need each other to acknowledge a write."""

    tolerates_a_failure = False


class ReplicaofUpgrade(Upgrade):
    """The operator promotes a follower and points the other nodes at it."""

    tolerates_a_failure = False

    def __init__(self, nodes, group):
        super().__init__(nodes, group)
        self.leader = group[0]

    def make_leader(self, node):
        self.promote(node)
        self.await_health()
        self.await_writes()

    def await_successor(self, survivors):
        self.promote(survivors[0])

    def promote(self, node):
        if node is not self.leader:
            node.lead()
            self.leader = node
            self.redirect_followers()

    def redirect_followers(self):
        for node in self.running():
            if node is not self.leader and node.info().get("master_port") != self.leader.port:
                node.follow(self.leader)

    def await_health(self):
        # A former leader restarts as a leader, which acknowledges nothing without followers.
        self.redirect_followers()
        caught_up(self.leader, *(node for node in self.nodes if node is not self.leader))

    def newcomer_options(self):
        return {"replicaof": f"127.0.0.1 {self.leader.port}"}


class LeaderlessUpgrade(Upgrade):
    """There is no leader to move. The other nodes take over as primaries of a dead node's shards."""

    def make_leader(self, node):
        pass

    def await_successor(self, survivors):
        pass
