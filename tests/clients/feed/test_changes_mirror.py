"""The example in examples/changes keeps a real Valkey equal to Trefoil, in every mode and through failures."""

import contextlib
import sys

import pytest
from clusters import node, until  # noqa: F401
from harness.clusters.live_members import fleet, settle  # noqa: F401
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.features.change_feeds import addresses, await_feed, background, slots
from harness.workloads.log_fillers import outgrow_the_log
from harness.workloads.mirror_workload import Workload, differences
from redis_servers import start_redis  # noqa: F401
from tools import ROOT

pytestmark = pytest.mark.trefoil

MIRROR = ROOT / "examples/changes/mirror.py"


class Mirror:
    """The example's process and its Valkey."""

    def __init__(self, valkey, log, cleanup):
        self.valkey, self.log, self.cleanup = valkey, log, cleanup

    def start(self, *nodes):
        words = [sys.executable, MIRROR, "--trefoil", addresses(*nodes), "--valkey", addresses(self.valkey)]
        self.process = self.cleanup.enter_context(background(words, self.log, self.log))

    def kill(self):
        assert self.process.poll() is None, self.log.read_text()
        self.process.kill()
        self.process.wait()

    def await_event(self, source):
        """Waits until a new write to `source` has arrived."""
        value = until(lambda: source.ask("EVAL", "return redis.call('INCR', KEYS[1])", 1, "probe"), "a write")
        self.wait(lambda: int(self.valkey.ask("GET", "probe") or 0) >= value)

    def wait(self, condition):
        until(lambda: self.process.poll() is not None or condition(), f"the mirror's progress\n{self.log.read_text()}")
        assert self.process.poll() is None, self.log.read_text()

    def assert_equal(self, source, snapshots=1):
        try:
            self.wait(lambda: not differences(source, self.valkey))
        except AssertionError as error:
            raise AssertionError(f"{differences(source, self.valkey)}\n{self.log.read_text()}") from error
        assert self.log.read_text().count("starting from a snapshot") == snapshots, self.log.read_text()


@pytest.fixture
def mirror(start_redis, tmp_path):
    with contextlib.ExitStack() as cleanup:
        yield Mirror(start_redis(databases=33), tmp_path / "mirror.log", cleanup)


def test_a_lone_node_with_swaps_flushes_and_a_gap(node, mirror):
    source = node(max_retained_log="1mb", changes_max_retained_log="1mb")
    await_feed(source)
    with Workload([source]).running() as load:
        load.more()
        mirror.start(source)
        mirror.await_event(source)
        for words in (["SWAPDB", 0, 3], ["FLUSHDB"], ["SWAPDB", 3, 0]):
            source.ask(*words)
            load.more()
    mirror.assert_equal(source)

    mirror.kill()
    source.ask("FLUSHDB")
    outgrow_the_log(source)
    source.ask("DEL", "ballast")
    until(lambda: source.ask("SAVE") and slots(source)["mirror"]["state"] == b"lost", "a lost slot")
    mirror.start(source)
    mirror.assert_equal(source, snapshots=2)
    assert "GAP" in mirror.log.read_text()


def test_a_renewal_that_arrives_after_the_old_deadline_keeps_the_value(node, mirror):
    source = node()
    await_feed(source)
    mirror.start(source)
    mirror.await_event(source)
    mirror.kill()
    with source.one() as client:
        client.pipeline().rpush("list", "kept").pexpire("list", 1).set("clock", 1, px=2).persist("list").execute()
    until(lambda: not source.ask("EXISTS", "clock"), "a time after the old deadline")
    mirror.start(source)
    mirror.assert_equal(source)
    assert mirror.valkey.ask("LRANGE", "list", 0, -1) == [b"kept"]


def test_a_valkey_with_other_data_is_left_alone(node, mirror):
    mirror.valkey.ask("SET", "precious", 1)
    mirror.start(node())
    assert mirror.process.wait(60) == 1
    assert "not empty" in mirror.log.read_text()
    assert mirror.valkey.ask("GET", "precious") == b"1"


def test_shards_through_two_failovers_a_rebalance_and_a_restart(sharded, mirror):
    group = sharded(2, 3, acks="semi-sync:1", threads=1)
    await_feed(*group.nodes)
    with Workload(group.nodes).running() as load:
        load.more()
        mirror.start(group.leader(0), *group.nodes)
        mirror.wait(lambda: mirror.valkey.ask("DBSIZE"))
        # Outside forward mode, this removes only the keys of one shard.
        group.leader(1).ask("FLUSHDB")
        for shard in (0, 1):
            leader = group.leader(shard)
            leader.kill()
            group.leader(shard)
            load.more()
            leader.restart()
            group.await_nodes()
        mirror.kill()
        load.more()
        mirror.start(*reversed(group.nodes))
        added = group.add_shard()
        group.rebalance()
        mirror.kill()
        mirror.start(*group.members(added))
        load.more()
    assert group.leader(added).ask("DBSIZE") > 0
    mirror.assert_equal(group.leader(0))


def test_a_change_of_region_with_concurrent_writes_and_a_partition(regions, mirror):
    world = regions(2, local=True)
    us, eu = world.nodes
    await_feed(us, eu)
    with Workload([us, eu]).running() as load:
        load.more()
        mirror.start(us)
        mirror.await_event(eu)
        world.sever(1)
        load.more()
        mirror.await_event(us)
        # The cursor now covers writes that the other region lacks.
        mirror.kill()
        mirror.start(eu)
        mirror.wait(lambda: "TRYAGAIN" in mirror.log.read_text())
        load.more()
        world.mend()
        mirror.await_event(us)
        load.more()
        mirror.kill()
        mirror.start(us)
        load.more()
    mirror.assert_equal(us)
    mirror.assert_equal(eu)


def test_leaderless_with_a_node_killed_and_a_node_added(fleet, mirror):
    nodes = fleet.bootstrap("abcde", mode="leaderless", n=3)
    await_feed(*nodes)
    with Workload(nodes).running() as load:
        load.more()
        mirror.start(*nodes)
        mirror.await_event(nodes[1])
        nodes[0].kill()
        load.more()
        nodes[0].restart()
        settle(nodes)
        load.nodes = settle([*nodes, fleet.start(via=nodes[1])])
        load.more()
    mirror.assert_equal(nodes[2])
