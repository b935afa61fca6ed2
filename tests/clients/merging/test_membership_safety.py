"""A member with live membership never acknowledges writes that the cluster will not keep."""

import shutil
import subprocess

import pytest
import redis
from clusters import until
from conftest import command_line, free_port
from deployments import call, send
from harness.clusters.live_members import fleet, settle, table, trefoil  # noqa: F401
from raw_resp import Closed, RawConnection

pytestmark = pytest.mark.trefoil


def test_removal_ends_open_transactions_and_blocked_commands(fleet):
    us, eu = fleet.bootstrap(["us", "eu"], mode="multi-leader")
    with RawConnection(eu.port) as queued, RawConnection(eu.port) as blocked:
        assert [call(queued, line) for line in ("MULTI", "SET key lost")] == [b"+OK\r\n", b"+QUEUED\r\n"]
        send(blocked, "BLMOVE jobs taken LEFT LEFT 0")
        until(lambda: eu.info("clients")["blocked_clients"] == 1, "a blocked client")
        trefoil("cluster", "remove", "eu", "-p", eu.port)
        assert call(queued, "EXEC").startswith(b"-EXECABORT Transaction discarded because of: MISCONF")
        with pytest.raises(Closed):
            blocked.reply()
        assert eu.says("MISCONF this node")
    assert us.ask("GET", "key") is None


def test_a_member_cannot_follow_another_node(fleet):
    member, other = fleet.start(mode="leaderless"), fleet.start()
    member.ask("SET", "key", "kept")
    with pytest.raises(redis.ResponseError, match="cannot follow"):
        member.ask("REPLICAOF", "127.0.0.1", other.port)
    assert member.ask("GET", "key") == b"kept"


@pytest.mark.parametrize(("mode", "names"), [("leaderless", "bc"), ("multi-leader", "aab")])
def test_a_wiped_first_node_does_not_keep_a_second_cluster(fleet, mode, names):
    first = fleet.start(mode=mode, region="a", n="all")
    others = [fleet.start(via=first, region=name) for name in names]
    settle([first, *others])
    group = {row[b"node"] for row in others[0].one(protocol=3).execute_command("CLUSTER", "MEMBERS")}
    first.kill()
    shutil.rmtree(first.data)
    words = command_line(free_port(), first.data, first.options)
    for _ in range(2):
        ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
        assert ran.returncode == 1 and "an existing cluster has a member at its peer address" in ran.stderr
    assert {row[b"node"] for row in others[0].one(protocol=3).execute_command("CLUSTER", "MEMBERS")} == group
    assert len(table(others[0])["nodes"]) == len(names) + 1
