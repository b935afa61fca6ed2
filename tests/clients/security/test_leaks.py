"""Plants a marker wherever users name data, and looks for it wherever a limited user or a visitor can."""

import base64
import contextlib
import http.client
import json
import pathlib
import re
from urllib.parse import urlsplit

import psycopg
import pytest
import redis
from clusters import caught_up, until
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, fault, local_cluster
from harness.clusters.status_api import console_url, world  # noqa: F401
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil

# A setting that the status compares takes only numbers.
SETTING = "7654321"
REPORTS = [
    *(f"REPLICATION {it}" for it in ("STATUS", "RECEIPTS", "PROMISE", "LAG", "SCRUB STATUS")),
    *("CHANGES SLOT LIST", "KEYSPACE INFO", "CLUSTER INFO", "HINTS", "INSPECT SCAN 0 0 MARK"),
    *("INFO everything", "MEMORY STATS", "MEMORY DOCTOR", "LATENCY DOCTOR"),
]
REGION_REPORTS = ["CONFLICT LIST -1", "INSPECT CONFLICTS 0", "CONFLICT LOG -1", "MEMBER LIST", "CLUSTER VIEW"]
GRANTS = "+replication|status +replication|receipts +replication|promise +replication|lag +replication|scrub"
GRANTS += " +conflict +changes +keyspace|info +member|list +cluster|info +cluster|view +hints +inspect|scan +info"
GRANTS += " +inspect|conflicts +memory +latency|doctor +role"
TENANT = f"~app:* &* +@read +@connection +@pubsub -@dangerous {GRANTS}"
TENANT += " +hotkeys +inspect|memory +inspect|activity"
QUERIES = {"/api/key": "?name=MARK-string"}
VIEWS = ["pg_stat_replication", "pg_replication_slots", "pg_stat_wal_receiver", "pg_settings"]


def marks(text: object) -> set[str]:
    found = re.findall(r"MARK-([a-z]+)", str(text))
    return {*found, *(["setting"] if re.search(rf"(?<![\w.]){SETTING}\b", str(text)) else [])}


def fetch(address: str, path: str, headers: dict[str, str]) -> str:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().read().decode()


def every_route(address: str, headers: dict[str, str]) -> dict[str, str]:
    """The answers of the routes that the node lists, so that a new route is searched too."""
    routes = re.findall(r"^/\S*", fetch(address, "/", {}), re.MULTILINE)
    assert {"/metrics", "/api/status", "/api/key"} <= set(routes)
    return {route: fetch(address, route + QUERIES.get(route, ""), headers) for route in routes}


def plant(folder: pathlib.Path, us: redis.Redis, eu: redis.Redis) -> None:
    """Makes conflicts, duplicates, homes, waits, a feed slot and a differing setting."""
    until(lambda: us.execute_command("HOME", "DEFAULT", "us"), "the default home")
    for prefix in ("MARK-local", "app:"):
        us.execute_command("HOME", "SET", prefix, "LOCAL")
    until(lambda: eu.incr("MARK-wait:1"), "a forwarded command")
    us.execute_command("CHANGES", "SLOT", "CREATE", "slot", "MATCH", "MARK-pattern*", "INTO", "MARK-stream")
    us.config_set("once-ttl", SETTING)
    us.publish("__presence__:MARK-document", "MARK-editor")
    us.rpush("MARK-local:jobs", "MARK-job")
    until(lambda: eu.llen("MARK-local:jobs") == 1, "the job")
    fault(folder, "partition", "us")
    for at, region in enumerate((us, eu)):
        region.set("MARK-string", f"MARK-value-{at}")
        region.hset("MARK-hash", "MARK-field", at)
        region.zadd("MARK-zset", {"MARK-member": at})
        region.lpop("MARK-local:jobs")
        region.set("app:own", at)
    fault(folder, "heal")


def as_tenant(port: int) -> redis.Redis:
    return redis.Redis(port=port, username="tenant", password="pw", protocol=3, socket_timeout=60)


def search(port: int, log: pathlib.Path, planted: str, reports: list[str]) -> dict[str, object]:
    """Checks that the owner sees the planted markers, and nobody else any. Returns what the others have seen."""
    url = urlsplit(console_url(port))
    secret = url.fragment.removeprefix("token=")
    owner = {"Trefoil-Token": secret}
    limited = {"Authorization": "Basic " + base64.b64encode(b"tenant:pw").decode()}
    until(lambda: marks(fetch(url.netloc, "/api/status", owner)) == set(planted.split()), "all markers in the status")
    until(lambda: marks(trefoil("status", "-p", port, "--json", code=None)) == set(planted.split()), "the same there")

    with client(port) as admin, admin.pubsub() as channel, as_tenant(port) as tenant:
        channel.subscribe("MARK-channel", "__presence__:MARK-document")
        # As in Redis, this command shows the channels that clients have named.
        until(lambda: admin.pubsub_numsub("__presence__:MARK-document")[0][1], "the subscriptions")
        assert marks(tenant.pubsub_channels()) == {"channel"}
        admin.set("MARK-hot", "MARK-value")
        admin.execute_command("HOTKEYS", "START", "METRICS", 2, "CPU", "NET")
        admin.get("MARK-hot")
        assert "hot" in marks(admin.execute_command("HOTKEYS", "GET"))
        until(lambda: "hot" in marks(fetch(url.netloc, "/api/top", owner)), "the key among the largest")
        lines = [*reports, "HOTKEYS GET"]
        seen: dict[str, object] = {line: tenant.execute_command(*line.split()) for line in lines}
        login = ["-p", port, "--user", "tenant", "--password", "pw"]
        seen |= {it: trefoil("status", it, *login, code=None) for it in ("--json", "--verbose", "--brief")}
        seen["top"] = trefoil("top", "--json", *login)
        seen |= {f"tenant {route}": it for route, it in every_route(url.netloc, limited).items()}
        seen |= {f"visitor {route}": it for route, it in every_route(url.netloc, {}).items()}
        admin.config_set("http-data", "no")
        seen |= {f"no data {route}": it for route, it in every_route(url.netloc, owner).items()}
    sql_port = until(lambda: re.findall(r"postgresql://127.0.0.1:(\d+)", log.read_text()), "the SQL port")[-1]
    with psycopg.connect(host="127.0.0.1", port=sql_port, user="tenant", password="pw") as sql:
        seen |= {view: sql.execute(f"SELECT * FROM {view}").fetchall() for view in VIEWS}
    assert {place: found for place, it in seen.items() if (found := marks(it))} == {}
    assert secret not in str(seen) + log.read_text()
    assert all("app:own" in str(seen[it]) for it in ("REPLICATION STATUS", "--json", "tenant /api/status"))
    assert "app:" not in str(seen["visitor /api/status"])
    return seen


def conflicts_until_own(listener: redis.client.PubSub) -> list[str]:
    """The messages up to the last conflict, which is the tenant's own."""
    found: list[str] = []
    until(lambda: found.append(str(listener.get_message())) or "key=app:own" in found[-1], "a conflict")
    return found


def test_regions_show_no_marker_to_a_limited_user_or_a_visitor(tmp_path):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    options = ["--regions", "us,eu", "--nodes", "3", "--faults", "--", "--threads", "1", "--sql", "127.0.0.1:0"]
    with local_cluster(tmp_path, port, *options), client(port) as us, client(port + 1) as eu:
        us.execute_command("ACL", "SETUSER", "tenant", "on", ">pw", *TENANT.split())
        # The third node is a follower, which gets the messages from its leader.
        until(as_tenant(port + 2).ping, "the user")
        listeners = [us.pubsub(), as_tenant(port).pubsub(), as_tenant(port + 2).pubsub()]
        for listener in listeners:
            listener.psubscribe("*")
            until(listener.get_message, "the subscription")
        plant(tmp_path, us, eu)
        found = [marks(conflicts_until_own(listener)) for listener in listeners]
        assert found == [{"string", "hash", "field", "zset", "member", "local", "document", "editor"}, set(), set()]

        planted = "string hash field zset member local wait pattern stream setting"
        seen = search(port, tmp_path / "data/node-0/output.log", planted, REPORTS + REGION_REPORTS)
        assert all("app:own" in str(seen[it]) for it in ("CONFLICT LOG -1", "tenant /api/conflicts"))
        # Everybody learns what is wrong.
        for place in ("--json", "tenant /api/status", "visitor /api/status"):
            status = json.loads(seen[place])
            assert status["health"] != "healthy" and len(status["homes"]) == 2, place
            assert "duplicate-pop" in {alert["kind"] for alert in status["alerts"]}, place
        assert "once-ttl differs" in seen["visitor /api/status"]


def test_receipts_and_cross_slot_calls_show_no_marker(world):
    old = world.add(sql="127.0.0.1:0")
    new = world.add(replicaof=f"127.0.0.1 {old.port}")
    old.ask("ACL", "SETUSER", "tenant", "on", ">pw", *TENANT.split())
    caught_up(old, new)
    new.lead()
    old.ask("MSET", "MARK-lost", "MARK-value", "app:own", 1)
    old.ask("SUNION", "MARK-cross", "app:cross")
    old.follow(new)
    caught_up(new, old)
    seen = search(old.port, old.log, "lost cross", REPORTS)
    assert "app:own" in str(seen["REPLICATION RECEIPTS"]) and "app:cross" in seen["--verbose"]
