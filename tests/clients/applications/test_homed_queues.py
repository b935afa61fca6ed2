"""Celery, Sidekiq and BullMQ with workers in two regions 150 ms apart. `matrix.distant` has the scenario.

The second tier has a sample, and the third tier has the other cases.
"""

import pytest
import redis
from clusters import until
from harness.clusters.live_members import trefoil
from harness.clusters.local import fault, local_cluster
from harness.matrix.cells import BULLMQ, CELERY, SIDEKIQ
from harness.matrix.distant import PROBE, check_cut, check_delay, run_baseline, run_faults
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = [pytest.mark.trefoil, pytest.mark.timing]

QUEUES = [CELERY, SIDEKIQ, BULLMQ]
# Where the applications connect in each region.
SAMPLE = "follower-proxy"
ENTRIES = [SAMPLE, "follower-follower", "proxy-proxy", "proxy-leader", "valkey"]


def failures(results):
    for name, result in sorted(results.items()):
        print(f"{name}: {result.summary}")
    return [f"{name}: {result.failure}" for name, result in results.items() if result.failure]


@pytest.mark.needs("node", "sidekiq")
@pytest.mark.parametrize("entries", ENTRIES)
def test_workers_in_two_regions_share_a_queue_through_faults(tmp_path, entries):
    is_baseline = entries == "valkey"
    results = run_baseline(QUEUES, tmp_path) if is_baseline else run_faults(entries.split("-"), QUEUES, tmp_path)
    if found := failures(results):
        pytest.fail("\n\n".join(found), pytrace=False)
    assert results.keys() == {queue.name for queue in QUEUES}


def test_a_local_cluster_delays_and_cuts_a_followers_link_to_the_home(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--regions", "eu,us", "--nodes", "4", "--round-trip", "150"):
        trefoil("status", "-p", port, "--wait")
        home, leader, follower = (redis.Redis(port=port + at) for at in (0, 1, 3))
        assert follower.info("replication")["role"] == "slave"
        check_delay(leader)
        check_delay(follower)
        fault(tmp_path, "partition", "us")
        check_cut(follower, home)
        fault(tmp_path, "heal")
        until(lambda: follower.getset(PROBE, "healed"), "a forwarded write")
        assert home.get(PROBE) == b"healed"
