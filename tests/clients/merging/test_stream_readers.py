"""Readers that follow a stream by id miss nothing on majority quorums. Elsewhere, a missed entry is reported."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import node, until
from deployments import deploy, http_get
from harness.clusters.leaderless import primary_of, replicas
from harness.clusters.proxies import proxy
from harness.clusters.regions import regions
from harness.clusters.status_api import cli_status

__all__ = ["node", "proxy", "regions", "replicas"]
pytestmark = pytest.mark.trefoil

FIELDS = {"f": "v"}
WRITES = [
    lambda client: client.xadd("s", FIELDS),
    lambda client: client.pipeline().xadd("s", FIELDS).incr("{s}:count").execute()[0],
    lambda client: client.eval("return redis.call('XADD', KEYS[1], '*', 'f', 'v')", 1, "s"),
]
READS = [
    lambda client, last: [it for _, batch in client.xread({"s": last}, block=100) for it in batch],
    lambda client, last: [it for _, batch in client.xread({"s": last}) for it in batch],
    lambda client, last: client.xrange("s", f"({last}"),
]


def follow(one, read, last):
    client, seen = one.one(decode_responses=True), [last]
    while True:
        for entry, fields in read(client, seen[-1]):
            if "end" in fields:
                return seen[1:]
            seen.append(entry)


def produce(one):
    client = one.one(decode_responses=True)
    return [write(client) for _ in range(15) for write in WRITES]


def assert_nothing_is_missed(entry_points):
    first = entry_points[0].one(decode_responses=True)
    start = first.xadd("s", FIELDS)
    with ThreadPoolExecutor(2 * len(entry_points)) as pool:
        readers = [pool.submit(follow, one, READS[at % 3], start) for at, one in enumerate(entry_points)]
        try:
            added = {entry for entries in pool.map(produce, entry_points) for entry in entries}
        finally:
            first.xadd("s", {"end": 1})
        assert [len(added - set(reader.result())) for reader in readers] == [0] * len(readers)


@pytest.mark.parametrize(("mode", "options"), [("leaderless", {}), ("sharded", {"n": 3})], ids=["whole", "partitioned"])
def test_majority_quorums_deliver_every_entry_on_every_entry_point(tmp_path, proxy, mode, options):
    (tmp_path / "world").mkdir()
    with deploy(mode, tmp_path / "world", threads=1, **options) as world:
        members = list(world.nodes)
        assert_nothing_is_missed([*members, proxy(members)])
        assert [one.info()["region_late_entries"] for one in members] == [0] * len(members)

        # The next primary continues after the last id, although its clock is far behind that id.
        members[0].ask("XADD", "s", f"{2**50}-*", "f", "v")
        primary = primary_of(members)
        primary.kill()
        members.remove(primary)
        client = members[0].one(decode_responses=True)
        assert until(lambda: client.xadd("s", FIELDS), "the next primary").startswith(f"{2**50}-")
        assert_nothing_is_missed(members)


def test_a_follower_of_a_region_sends_xadd_to_the_primary(tmp_path):
    with deploy("region-follower", tmp_path, threads=1, r=2, w=2) as world:
        # The other region becomes the primary.
        world.nodes[1].ask("SETNX", "first", 1)
        assert_nothing_is_missed(world.nodes)


def test_entries_that_arrive_behind_a_reader_raise_an_alert_that_suggests_a_home(regions):
    world = regions(local=True)
    us, eu = (one.one(decode_responses=True) for one in world.nodes[:2])
    old = ["chat:read", "chat:paged", "chat:slow", "chat:listed", "chat:unread"]
    for key in old:
        us.xadd(key, FIELDS, "1-0")
    world.agree()
    world.sever(0)
    for key in [*old, "chat:new"]:
        for client, entry in [(us, "2-0"), (us, "3-0"), (us, "9-0"), (eu, "5-0")]:
            client.xadd(key, FIELDS, entry)
    assert eu.xread({"chat:read": "$"}) == []
    assert eu.xread({"chat:new": 0}) and eu.xrange("chat:paged", "(1-0")
    assert eu.xread({"chat:slow": 0}, count=1) and eu.xrange("chat:listed")
    world.mend()
    world.agree()

    assert [one.info()["region_late_entries"] for one in world.nodes] == [0, 6, 0]
    seen = cli_status(world.nodes[0])
    late = {it["key"]: it["count"] for it in seen["conflicts"]["duplicates"] if it["kind"] == "late-entry"}
    assert late == {"chat:read": 2, "chat:paged": 2, "chat:new": 2}
    (alert,) = [it for it in seen["alerts"] if it["kind"] == "late-entry"]
    assert '"chat:read" (2)' in alert["text"] and alert["remedies"][0].startswith("trefoil home default us")
    eu.execute_command("CONFLICT", "RESET")
    assert "late-entry" not in [it["kind"] for it in cli_status(world.nodes[0])["alerts"]]


def test_smaller_quorums_accept_xadd_without_a_primary_and_count_late_entries(tmp_path):
    with deploy("leaderless", tmp_path, threads=1) as world:
        writer, reader, third = world.nodes
        clients = [one.one() for one in (writer, reader)]
        for client in clients:
            client.execute_command("CONSISTENCY", "R", 1, "W", 1)
        third.kill()
        reader.kill()
        clients[0].xadd("s", FIELDS, "1-0")
        with writer.frozen():
            reader.start()
            client = reader.one()
            client.execute_command("CONSISTENCY", "R", 1, "W", 1)
            client.xadd("s", FIELDS, "2-0")
            assert client.xread({"s": 0})
        until(lambda: "trefoil_region_late_entries_total 1\n" in http_get(reader, "/metrics")[1], "the count")
        assert (
            "majority quorums"
            in next(it for it in cli_status(reader)["alerts"] if it["kind"] == "late-entry")["advice"]
        )
