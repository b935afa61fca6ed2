"""Zones that are 60 ms apart: GitHub's partition of 2018, and the traffic of remote read replicas."""

import contextlib
import itertools
import os
import pathlib
import sys
import threading
import time

import pytest
import redis
from clusters import fill, until
from harness.clusters.peer_network import members
from harness.clusters.wide_area import WideArea
from harness.processes.namespaces import run_isolated
from redis.backoff import NoBackoff
from redis.retry import Retry

pytestmark = pytest.mark.trefoil

ROUND_TRIP = 0.06
PARTITION_SECONDS = 43


@pytest.mark.needs("namespaces")
def test_a_43_second_partition_moves_no_leader_to_the_far_zone_and_loses_no_write(tmp_path):
    run_isolated(__file__, "partition", tmp_path)


@pytest.mark.needs("namespaces")
def test_three_remote_read_replicas_share_one_stream(tmp_path):
    run_isolated(__file__, "bandwidth", tmp_path)


class Writer(threading.Thread):
    def __init__(self, node):
        super().__init__(daemon=True)
        self.node, self.acknowledged, self.stop = node, [], threading.Event()
        self.start()

    def run(self):
        client = self.node.one(retry=Retry(NoBackoff(), 0), socket_timeout=3)
        for number in itertools.count():
            if self.stop.wait(0.05):
                return
            key = f"{self.node.port}:{number}"
            with contextlib.suppress(redis.RedisError):
                client.set(key, key)
                self.acknowledged.append(key)


def await_writes(writers):
    for writer in writers:
        goal = len(writer.acknowledged) + 5
        until(lambda writer=writer, goal=goal: len(writer.acknowledged) >= goal, "acknowledged writes")


def leader_zone(node):
    return next(row["zone"] for row in members(node) if row["leads"])


def await_electable(node, count):
    until(lambda: sum(row["electable"] for row in members(node)) == count, "electable nodes")


def partition(folder):
    network = WideArea(folder, ["east", "west", "central"], ROUND_TRIP)
    east, west = ([network.start(zone) for _ in range(2)] for zone in ("east", "west"))
    witness = network.start("central", member_kind="witness")
    await_electable(east[0], 4)
    east[0].alter(acks="cross-zone")
    east[0].alter(leader_zones="east")
    voters = lambda: sorted(row["zone"] for row in members(witness) if row["vote"] == "voter")  # noqa: E731
    until(lambda: voters() == ["central", "east", "west"], "a voter in each zone")
    writers = [Writer(node) for node in east + west]
    await_writes(writers)

    # The far zone and the witness are a majority, and could elect one of their own.
    network.isolated = "east"
    end = time.monotonic() + PARTITION_SECONDS
    while time.monotonic() < end:
        assert {leader_zone(node) for node in network.nodes} == {"east"}
        time.sleep(0.25)
    assert any(node.says("allow none of the reachable nodes to lead") for node in [*west, witness])
    network.isolated, healed = None, time.monotonic()
    await_writes(writers)
    print(f"all clients write again {time.monotonic() - healed:.1f} s after the partition")
    assert {leader_zone(node) for node in network.nodes} == {"east"}

    # With the far zone as a second choice it takes over, and gives the leadership back.
    await_electable(east[0], 4)
    east[0].alter(leader_zones="east,west")
    network.isolated = "east"
    until(lambda: leader_zone(witness) == "west", "a failover to the far zone")
    network.isolated = None
    until(lambda: {leader_zone(node) for node in network.nodes} == {"east"}, "a return to the preferred zone")
    await_writes(writers)

    for writer in writers:
        writer.stop.set()
        writer.join()
    keys = [key.encode() for writer in writers for key in writer.acknowledged]
    for node in east + west:
        assert until(lambda node=node: node.ask("MGET", *keys), "a read") == keys
    print(f"{len(keys)} acknowledged writes, none lost")


def bandwidth(folder):
    network = WideArea(folder, ["home", "remote"], ROUND_TRIP)
    leader = network.start("home")

    def cost_of_writes(replicas):
        until(lambda: all(node.info()["master_link_status"] == "up" for node in replicas), "streaming replicas")
        until(lambda: len(leader.lag()) == 1, "one stream from the leader")
        before = network.bytes_to["remote"]
        with contextlib.closing(leader.one()) as client:
            for at in range(200):
                client.set(f"key:{at}", os.urandom(20_000))
        end = leader.end()
        until(lambda: all(node.end() >= end for node in replicas), "replicas that have every write")
        return network.bytes_to["remote"] - before

    fill(leader, 10)
    replicas = [network.start("remote", member_kind="read-replica")]
    one = cost_of_writes(replicas)
    replicas += [network.start("remote", member_kind="read-replica") for _ in range(2)]
    three = cost_of_writes(replicas)
    print(f"bytes across the link: {one} for one replica, {three} for three")
    assert 4_000_000 < three < 1.3 * one


if __name__ == "__main__":
    {"partition": partition, "bandwidth": bandwidth}[sys.argv[1]](pathlib.Path(sys.argv[2]))
