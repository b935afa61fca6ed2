"""Slots of the changes feed in status, INFO, metrics and SQL, and the bound on the log that they keep."""

import json
import os
import re

import psycopg
import pytest
import redis
from clusters import node, pairs, until  # noqa: F401
from deployments import http_get
from harness.clusters.sharded import start_sharded
from harness.clusters.status_api import api, eventually, kinds, metric, world  # noqa: F401
from harness.clusters.topologies import cli

pytestmark = pytest.mark.trefoil

MIB = 1 << 20
SEGMENT_MIB = 64
LIMIT_MIB = 16
VALUE = os.urandom(MIB)


def create(server, name, *options):
    until(lambda: server.ask("CHANGES", "SLOT", "CREATE", name, *options), "a slot")


def read_through(server, slot, last_key):
    """The cursor after the next write of `last_key`, and the keys of a slot's events up to there."""
    cursor, keys = None, []
    while last_key not in keys:
        start = [cursor] if cursor else ["SLOT", slot]
        cursor, events, _ = server.ask("CHANGES", "READ", *start, "BLOCK", 1000)
        fields = (it if isinstance(it, dict) else dict(zip(it[::2], it[1::2], strict=True)) for it in events)
        keys += [it[b"key"].decode() for it in fields]
    return cursor, keys


def write(server, mib):
    """Writes to one key, while the slot `live` acknowledges after every 4 MiB."""
    for _ in range(mib // 4):
        for _ in range(4):
            server.ask("SET", "large", VALUE)
        server.ask("CHANGES", "SLOT", "ACK", "live", server.ask("CHANGES", "READ", "$")[0])


def states(status):
    return {slot["name"]: slot["state"] for slot in status["changes-slots"]}


def sql_slots(server):
    port = until(lambda: re.findall(r"postgresql://127.0.0.1:(\d+)", server.log.read_text()), "the SQL port")[-1]
    with psycopg.connect(host="127.0.0.1", port=port, user="default", autocommit=True) as connection:
        query = "SELECT slot_name, wal_status, restart_lsn = confirmed_flush_lsn, safe_wal_size"
        rows = connection.execute(f"{query} FROM pg_replication_slots WHERE slot_type = 'logical'")
        return {name: rest for name, *rest in rows}


def assert_shown(server, state, wal_status):
    """Checks that every surface shows `abandoned` in this state, and `live` as ok. Returns the status."""
    expected = {"abandoned": state, "live": "ok"}
    status = eventually(server, lambda it: states(it) == expected)
    assert kinds(status) == (set() if state == "ok" else {f"changes-slot-{state}"})
    assert status["health"] == ("healthy" if state == "ok" else "degraded")
    assert all("abandoned" in it["text"] and "CHANGES SLOT DROP abandoned" in it["advice"] for it in status["alerts"])
    assert http_get(server)[0] == 200
    assert states(json.loads(cli(server, "status", "--json"))) == expected
    page, info = cli(server, "status"), server.info()
    assert info["changes_slots"] == 2
    for at, (name, shown) in enumerate(expected.items()):
        assert re.search(rf"^{name} +{shown} ", page, re.MULTILINE), page
        assert (info[f"changes_slot{at}"]["name"], info[f"changes_slot{at}"]["state"]) == (name, shown)
        for other in ("ok", "at-risk", "lost"):
            assert metric(server, f'trefoil_changes_slot_state{{slot="{name}",state="{other}"}}') == (other == shown)
    assert {name: row[0] for name, row in sql_slots(server).items()} == {"abandoned": wal_status, "live": "reserved"}
    return status


def test_an_abandoned_slot_raises_an_alert_and_is_lost_before_it_fills_the_disk(world):
    server = world.add(changes_max_retained_log=LIMIT_MIB * MIB, sql="127.0.0.1:0", sql_timeout=30_000)
    assert "CHANGES" not in cli(server, "status")
    assert server.info()["changes_slots"] == 0
    create(server, "live")
    # The slot begins near the end of a segment, which alone is larger than the limit.
    write(server, SEGMENT_MIB - 8)
    create(server, "abandoned")
    assert_shown(server, "ok", "reserved")

    write(server, 12)
    server.ask("SET", "last", 1)
    until(lambda: server.ask("SAVE"), "a snapshot")
    slot = assert_shown(server, "at-risk", "extended")["changes-slots"][0]
    assert LIMIT_MIB * MIB / 2 < slot["lag-bytes"] < LIMIT_MIB * MIB
    assert metric(server, 'trefoil_changes_slot_lag_bytes{slot="abandoned"}') == slot["lag-bytes"]
    assert metric(server, 'trefoil_changes_slot_lag_seconds{slot="abandoned"}') == slot["lag-ms"] / 1000 > 0
    assert sql_slots(server)["abandoned"] == ["extended", True, LIMIT_MIB * MIB - slot["lag-bytes"]]
    assert read_through(server, "abandoned", "last")[1] == ["large"] * 12 + ["last"]

    for _ in range(5):
        write(server, SEGMENT_MIB)
        until(lambda: server.ask("SAVE"), "a snapshot")
    # Of the seven segments that were written, the current one and some spare files remain.
    until(lambda: sum(it.stat().st_size for it in server.data.iterdir()) < 4.5 * SEGMENT_MIB * MIB, "less log")
    assert_shown(server, "lost", "lost")
    assert sql_slots(server)["abandoned"] == ["lost", None, None]
    with pytest.raises(redis.ResponseError, match=r"^GAP"):
        server.ask("CHANGES", "READ", "SLOT", "abandoned")
    server.ask("SET", "last", 2)
    assert read_through(server, "live", "last")[1] == ["last"]

    server.ask("CHANGES", "SLOT", "DROP", "abandoned")
    assert eventually(server, lambda it: states(it) == {"live": "ok"})["alerts"] == []
    assert "abandoned" not in http_get(server, "/metrics")[1] + cli(server, "status")
    assert list(sql_slots(server)) == ["live"]


def test_any_node_shows_the_shard_in_which_a_slot_lags(node):
    cluster = start_sharded(node, 2, 1, changes_max_retained_log=MIB)
    quiet, busy = cluster.leader(0), cluster.leader(1)
    create(quiet, "search", "MATCH", "*" * 1000)
    until(lambda: busy.info()["changes_slots"] == 1, "the slot in the other shard")
    busy.ask("SET", cluster.key_in(1), VALUE * 2)

    def at_risk():
        status = json.loads(cli(quiet, "status", "--json"))
        return states(status) == {"search": "at-risk"} and status

    status = until(at_risk, "a slot at risk")
    (slot,) = status["changes-slots"]
    assert (slot["group"], slot["match"]) == ("shard-1", "*" * 200 + "...")
    (alert,) = [it for it in status["alerts"] if it["kind"] == "changes-slot-at-risk"]
    assert "in shard-1" in alert["text"] and f"-p {busy.port} " in alert["command"]
    assert re.search(r"^search +at-risk ", cli(quiet, "status"), re.MULTILINE)
    assert [pairs(it.ask("CHANGES", "SLOT", "LIST")[0])["state"] for it in (quiet, busy)] == ["ok", "at-risk"]


def test_only_leaders_report_metrics_and_another_region_sees_the_lag(world):
    world.options["changes_max_retained_log"] = MIB
    world.start("region-follower")
    leader, other, follower = world.nodes
    create(leader, "search")
    leader.ask("SET", "large", VALUE * 2)
    for asked in (other, follower):
        eventually(asked, lambda it: states(it) == {"search": "at-risk"} and "changes-slot-at-risk" in kinds(it))
    until(lambda: follower.info()["changes_slots"] == 1, "the slot on the follower")
    name = 'trefoil_changes_slot_state{slot="search",state="at-risk"}'
    assert (metric(leader, name), metric(follower, name)) == (1, None)

    def is_released():
        # The other region can only resume at a progress record, so empty replies must be acknowledged too.
        leader.ask("CHANGES", "SLOT", "ACK", "search", leader.ask("CHANGES", "READ", "SLOT", "search", "BLOCK", 100)[0])
        status = api(other)
        return states(status) == {"search": "ok"} and "changes-slot-at-risk" not in kinds(status)

    until(is_released, "a slot that is ok in both regions")
