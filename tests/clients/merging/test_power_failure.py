"""A leaderless replica that has lost acknowledged writes takes no part in quorums until it has caught up."""

import pytest
import redis
from clusters import until
from harness.clusters.live_members import fleet  # noqa: F401
from harness.processes.faults import power_failure_after

pytestmark = pytest.mark.trefoil


def test_a_lock_keeps_its_owner_when_a_replica_loses_power(fleet):  # noqa: F811
    a, b, c = fleet.bootstrap(["a", "b", "c"], mode="leaderless", n="all")
    c.kill()
    with power_failure_after(b):
        assert a.one().set("lock", "first", nx=True)
    a.kill()
    b.start()
    c.start()

    until(lambda: all(node.info()["replicas_reachable"] == 2 for node in (b, c)), "the link between b and c")
    for node in (b, c):
        for command in (["GET", "lock"], ["SET", "lock", "second", "NX"]):
            with pytest.raises(redis.ResponseError, match=r"NOQUORUM .* 1 of them may have lost writes"):
                node.one().execute_command(*command)
    until(lambda: 'caught up with "a"\'' in str(b.ask("REPLICATION", "STATUS")), "a problem that names only a")

    a.start()
    until(lambda: "catching-up" not in str(b.ask("REPLICATION", "STATUS")), "the end of the problem")
    a.kill()
    assert until(lambda: c.one().get("lock"), "a quorum of b and c") == b"first"
    assert until(lambda: [b.one().set("lock", "second", nx=True)], "a primary") == [None]
