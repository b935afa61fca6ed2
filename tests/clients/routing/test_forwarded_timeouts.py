"""The timeouts of a forwarded client, which end nothing that would go on for a client of the leader."""

import contextlib
import select

import pytest
from clusters import caught_up, node  # noqa: F401
from deployments import call, send
from harness.clusters.proxies import proxy  # noqa: F401
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil

OK = b"+OK\r\n"


def test_a_watch_outlasts_the_idle_timeout_and_a_command_outlasts_a_pause(node, proxy):
    leader = node(timeout=1)
    follower = node(replicaof=f"127.0.0.1 {leader.port}", forward_timeout=1_500, leader_wait=1_500)
    caught_up(leader, follower)
    entries = [follower, proxy([leader], forward_timeout=1_500)]
    with contextlib.ExitStack() as stack:
        watching = [stack.enter_context(RawConnection(one.port)) for one in entries]
        assert [call(client, "WATCH lock") for client in watching] == [OK, OK]
        # Each idle connection to the leader is closed after `timeout`, while the clients stay active.
        for _ in range(2):
            with RawConnection(leader.port) as idle:
                while not select.select([idle.socket], [], [], 0.1)[0]:
                    assert [call(client, "PING") for client in watching] == [b"+PONG\r\n"] * 2
        for client in watching:
            assert client.ask([[b"MULTI"], [b"SET", b"k", b"v"], [b"EXEC"]])[-1] == b"*1\r\n" + OK
        for kind in ("WRITE", "ALL"):
            clients = [*watching, *(stack.enter_context(RawConnection(one.port)) for one in entries)]
            leader.ask("CLIENT", "PAUSE", 3_500, kind)
            for client in clients:
                send(client, f"INCR {kind}")
            assert sorted(client.reply() for client in clients) == [b":%d\r\n" % count for count in (1, 2, 3, 4)]
