"""Whatever holds the log of a full disk is named, and can be released."""

import subprocess
from pathlib import Path

import pytest
import redis
from clusters import Node, caught_up, follows, node, until  # noqa: F401
from conftest import binary
from harness.clusters.founding import live_flags, start_together, wait_linked
from harness.clusters.peer_network import free_addresses
from harness.features.change_feeds import Feed, await_feed, connect

pytestmark = [pytest.mark.trefoil, pytest.mark.needs("namespaces")]

MEGABYTE = b"v" * (1 << 20)
# A file system of its own, with room for two segments.
SMALL_DISK = ["unshare", "-rm", "sh", "-c", 'mount -t tmpfs -o size=150m tmpfs data && exec "$@"', "sh"]


def fill_disk(server: Node) -> None:
    with connect(server) as client, pytest.raises(redis.ResponseError, match="MISCONF|UNKNOWN"):
        for _ in range(200):
            client.set("large", MEGABYTE)


def await_alert(server: Node, text: str) -> None:
    command = [binary(), "status", "-p", str(server.port)]

    def alerts() -> str:
        return " ".join(subprocess.run(command, capture_output=True, text=True, timeout=60).stdout.split())

    until(lambda: text in alerts(), f"an alert with {text}")


def test_a_disk_is_reported_before_it_is_full(node):
    server = node(prefix=SMALL_DISK)
    filler = Path(f"/proc/{server.info('server')['process_id']}/cwd/data/filler")
    filler.write_bytes(MEGABYTE * 125)
    await_alert(server, "% of the disk is used")
    assert server.ask("SET", "key", 1)
    filler.unlink()
    await_alert(server, "HEALTHY")


def test_a_feed_slot_that_has_filled_the_disk_can_be_acknowledged_or_dropped(node):
    server = node(prefix=SMALL_DISK)
    await_feed(server)
    server.ask("CHANGES", "SLOT", "CREATE", "slow")
    for action in ("ACK", "DROP"):
        fill_disk(server)
        await_alert(server, 'B of log for feed slot "slow"')
        with pytest.raises(redis.ResponseError, match="MISCONF"):
            server.ask("CHANGES", "SLOT", "CREATE", "other")
        cursor = [Feed(server).cursor] if action == "ACK" else []
        assert server.ask("CHANGES", "SLOT", action, "slow", *cursor) == b"OK"
        until(lambda: server.ask("SET", "key", 1), "a disk with room")


def test_a_full_follower_releases_log_although_it_cannot_store_the_acknowledgement(node):
    leader = node()
    follower = node(prefix=SMALL_DISK, join=f"127.0.0.1:{leader.peer_port}")
    caught_up(leader, follower)
    await_feed(leader)
    leader.ask("CHANGES", "SLOT", "CREATE", "slow")
    # The follower then cannot apply the acknowledgement before it has stored it.
    leader.alter(acks="semi-sync:1")
    for _ in range(70):
        until(lambda: leader.ask("SET", "large", MEGABYTE), "a write")
    cursor = Feed(leader).cursor
    until(lambda: follower.ask("SAVE"), "a snapshot that covers the first segment")
    fill_disk(leader)
    await_alert(leader, 'B of log for feed slot "slow"')
    leader.ask("CONFIG", "SET", "ack-timeout", 0)
    assert leader.ask("CHANGES", "READ", "SLOT", "slow", "COUNT", 1)[1]
    assert leader.ask("CHANGES", "SLOT", "ACK", "slow", cursor) == b"OK"
    until(lambda: follows(follower, leader), "a follower with room")


def test_a_region_names_a_lagging_member_and_has_room_once_that_returns(node):
    peers = free_addresses(2)
    each = zip(peers, live_flags("ab", peers, {}), [SMALL_DISK, ()], strict=True)
    full, other = start_together(node, [{"peer": peer, "prefix": prefix, **flags} for peer, flags, prefix in each])
    wait_linked([full, other])
    with other.frozen():
        fill_disk(full)
        until(lambda: 'log for lagging member "b"' in full.promise()["writes"], "the holder's name")
    until(lambda: full.ask("SET", "key", 1), "a disk with room")
