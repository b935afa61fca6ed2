"""Who gets keys, values, clients and slow commands from the web console, and how much of them."""

import json
import re
from urllib.parse import urlencode

import pytest
import redis
from clusters import until
from conftest import free_port
from harness.clients.browser import browser, page  # noqa: F401
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, local_cluster
from harness.clusters.status_api import api, get, healthy, listed_keys, token, visit, world  # noqa: F401
from playwright.sync_api import expect
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil

PASSWORD = "node-password"
ADMIN = f":{PASSWORD}"
HOSTILE = b"<img src=x onerror=alert(1)>\x1b[2J\xff\xe2\x80\xae"
HOSTILE_TEXT = r"<img src=x onerror=alert(1)>\x1b[2J\xff\xe2\x80\xae"
ROUTES = ["/api/key?name=app:text", "/api/keys", "/api/node"]
READER = "+type +pttl +get"

# A user's rules besides +replication|status, a route, and the marked data that the answer contains.
PERMISSIONS = [
    ("~*", "key?name=app:text", set()),
    ("~*", "keys", set()),
    ("~*", "node", set()),
    (f"~app:* {READER}", "key?name=app:text", {"text"}),
    (f"~app:* {READER}", "key?name=app:hash", set()),
    (f"~app:* {READER} +hgetall", "key?name=app:hash", {"field"}),
    (f"~app:* {READER}", "key?name=MARK-name", set()),
    (f"%W~* {READER}", "key?name=app:text", set()),
    ("~* +type +pttl (~other +get)", "key?name=app:text", set()),
    (f"~* {READER}", "key?name=app:text&db=1", set()),
    (f"~* {READER} +select", "key?name=app:text&db=1", {"db"}),
    ("~* +@all", "key?name=app:set", set()),
    ("~* +@all", "key?name=app:list", set()),
    ("~app:* +scan", "keys", set()),
    ("%W~* +scan", "keys", set()),
    ("~* +scan", "keys", {"name"}),
    ("+slowlog|get", "node", {"slow"}),
    ("+client|list", "node", {"client"}),
    ("+config|get", "node", {"setting"}),
]


def marks(text):
    return set(re.findall(r"MARK-(\w+)", text))


def test_each_node_shows_a_user_only_what_the_matching_command_would(world, tmp_path):
    (tmp_path / "disabled.conf").write_text('rename-command SMEMBERS ""\nrename-command LRANGE secret\n')
    world.options |= {"requirepass": PASSWORD, "masterauth": PASSWORD, "include": tmp_path / "disabled.conf"}
    leader = world.add()
    world.add_followers(leader, 1)
    follower = world.entry
    with leader.one() as connection, leader.one(db=1) as other:
        connection.mset({"app:text": "MARK-text", "MARK-name": "MARK-private"})
        connection.hset("app:hash", "a", "MARK-field")
        connection.sadd("app:set", "MARK-member")
        connection.rpush("app:list", "MARK-element")
        other.set("app:text", "MARK-db")
    with follower.one() as slow, follower.one(client_name="MARK-client") as named:
        named.config_set("dbfilename", "MARK-setting")
        slow.config_set("slowlog-log-slower-than", 0)
        slow.echo("MARK-slow")
        slow.config_set("slowlog-log-slower-than", -1)
        name = next(it["name"] for it in healthy(leader, 2, ADMIN)["nodes"] if it["role"] == "follower")
        for number, (rules, _, _) in enumerate(PERMISSIONS):
            leader.ask("ACL", "SETUSER", f"u{number}", "on", ">pw", "+replication|status", *rules.split())
        until(lambda: follower.ask("ACL", "GETUSER", f"u{len(PERMISSIONS) - 1}"), "the users")
        # The leader asks the follower over a peer link, and the follower asks itself.
        for entry in (leader, follower):
            for number, (rules, route, expected) in enumerate(PERMISSIONS):
                route += f"?name={name}" if route == "node" else ""
                code, _, body = get(entry, f"/api/{route}", f"u{number}:pw")
                assert marks(body) == expected and PASSWORD not in body, (rules, route, body)
                assert code == 200 or (code == 403 and "NOPERM" in body and not expected), (rules, route, body)
    assert [get(leader, route)[0] for route in ROUTES] == [401] * 3
    denials = str(leader.ask("ACL", "LOG", 100))
    assert "hgetall" in denials and "memory" not in denials
    # The follower is never asked for its secrets, so the answer lacks even their rows.
    settings = [api(it, f"node?name={name}", ADMIN)["settings"]["rows"] for it in (leader, follower)]
    assert [any(row["name"] == "requirepass" for row in rows) for rows in settings] == [False, True]

    login = ["-p", leader.port, "--user", "u3", "--password", "pw"]
    assert "inspect|key" in trefoil("key", "app:text", *login, code=3)
    leader.ask("ACL", "SETUSER", "u3", "+inspect")
    until(lambda: "All 2 replicas agree" in trefoil("key", "app:text", *login, code=None), "the permission")
    assert not marks(trefoil("key", "app:hash", *login, code=3))
    with leader.one(username="u3", password="pw") as reader:
        assert marks(str(reader.execute_command("INSPECT", "VALUE", 0, "app:text", 0))) == {"text"}
        for key in ("app:hash", "MARK-name"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                reader.execute_command("INSPECT", "VALUE", 0, key, 0)


def test_another_origin_and_an_open_listener_get_no_data(page, world, tmp_path):
    (tmp_path / "renamed.conf").write_text("rename-command SLOWLOG secret\n")
    node = world.add(protected_mode="no", persistence="no", include=tmp_path / "renamed.conf")
    node.ask("SET", "app:text", "MARK-text")
    assert "disabled" in api(node, "node")["slow"]["error"]
    port = node.options["http"].split(":")[1]
    read = "url => fetch(url).then(async it => `${it.status} ${await it.text()}`, () => 'blocked')"
    assert marks(get(node, ROUTES[0])[2]) == {"text"}
    for wrong in ("", token(node)[:-1], token(node) + "0"):
        assert [get(node, route, **{"Trefoil-Token": wrong})[0] for route in ROUTES] == [403] * 3
    page.goto(f"http://localhost:{port}/livez")
    for route in ROUTES:
        assert page.evaluate(read, f"http://127.0.0.1:{port}{route}") == "blocked"
        assert get(node, route, Origin=f"http://localhost:{port}")[0] == 403

    # Chromium resolves this name to the loopback address, as a domain does after DNS rebinding.
    page.goto(f"http://rebound.localhost:{port}/livez")
    for setting in ("loopback", "yes"):
        node.ask("CONFIG", "SET", "http-data", setting)
        for route in ROUTES:
            assert page.evaluate(read, route).startswith("403")
            assert get(node, route, "default:any", Host="rebound.localhost")[0] == 403
    node.ask("CONFIG", "SET", "http-data", "no")
    visit(page, node, "#keys")
    expect(page.locator("#keys-data")).to_contain_text("http-data is no")

    port = free_port()
    node = world.add(http=f"0.0.0.0:{port}", requirepass=PASSWORD)
    node.options["http"] = f"127.0.0.1:{port}"
    assert [get(node, route, ADMIN)[0] for route in ["/api/status", *ROUTES]] == [200, 403, 403, 403]
    node.ask("CONFIG", "SET", "http-data", "yes")
    assert [get(node, route, ADMIN, Host="db.example")[0] for route in ROUTES] == [200] * 3


def test_values_are_bounded_text_and_are_not_disturbed(page, world):
    node = world.add(slowlog_log_slower_than=0, slowlog_max_len=10_000)
    many = {f"f{at}": at for at in range(5000)}
    # A command that writes a key; then its type, length and first value, and whether it is compared in full.
    values = [
        (["SET", HOSTILE, HOSTILE, "EX", 1000], "string", len(HOSTILE), HOSTILE_TEXT, True),
        (["SET", "long", "x" * 3_000_000], "string", 3_000_000, "x" * 1024, False),
        (["RPUSH", "list", *many], "list", 5000, "f0", False),
        (["HSET", "hash", *(word for name in many for word in (name, "v"))], "hash", 5000, "v", False),
        (["SADD", "set", "a"], "set", 1, "a", True),
        (["ZADD", "zset", 1.5, "a"], "zset", 1, "1.5", True),
        (["XADD", "stream", "*", "a", 1, "b", "y" * 300_000], "stream", 1, "a=1, b=" + "y" * 1017, False),
        (["JSON.SET", "json", "$", '{"a":[1]}'], "ReJSON-RL", None, '{"a":[1]}', True),
    ]
    for words, kind, length, first, is_compared in values:
        node.ask(*words)
        name = HOSTILE_TEXT if words[1] == HOSTILE else words[1]
        view = api(node, f"key?{urlencode({'name': name})}")
        value = view["value"]
        assert (value["type"], value["length"], value["preview"][0]["value"]["text"]) == (kind, length, first)
        assert (view["verdict"] == "same") == is_compared and len(json.dumps(view)) < 10_000
        assert json.loads(trefoil("key", name, "-p", node.port, "--json"))["value"] == value
    assert node.info("stats")["keyspace_hits"] == 0 and api(node, "key?name=absent")["value"] is None
    assert trefoil("key", HOSTILE_TEXT, "-p", node.port).replace("\n", "").isprintable()
    for route, code in (
        ("key", 400),
        ("key?name=a&db=16", 400),
        ("keys?cursor=x", 400),
        ("keys?a=1", 400),
        ("key?ref=x", 400),
        ("key?ref=0-1", 404),
        ("conflicts?cursor=1-2", 400),
        ("node?name=x", 404),
    ):
        assert get(node, f"/api/{route}")[0] == code, route

    visit(page, node, "#keys")
    page.get_by_label("Prefix or key").fill("<img")
    page.keyboard.press("Enter")
    expect(page.locator("#keys-data tbody a")).to_have_text([HOSTILE_TEXT])
    page.locator("#keys-data tbody a").press("Enter")
    expect(page.locator("#key-data h1, .preview .values")).to_have_text([HOSTILE_TEXT] * 2)
    node.ask("MSET", "n" * 100_000 + ":1", "first", "n" * 100_000 + ":2", "second")
    visit(page, node, "#keys?prefix=nnn")
    page.locator("#keys-data").get_by_role("link", name=":2").click()
    expect(page.locator(".preview .values")).to_have_text("second")
    with node.one(client_name="<script>") as named:
        named.execute_command("SET", HOSTILE, 1)
        page.get_by_role("link", name="Nodes").click()
        expect(page.locator(".slow")).to_contain_text(f"SET {HOSTILE_TEXT} 1")
        expect(page.locator(".clients")).to_contain_text("<script>")
    expect(page.locator(".busiest")).to_contain_text("HSET")
    expect(page.locator(".settings")).to_contain_text("slowlog-max-len")
    expect(page.locator("main img, main script")).to_have_count(0)

    def recorded_load():
        node.ask("MGET", "long:absent", HOSTILE)
        (load,) = api(node, "lag-history")["load"]
        steps = zip(
            *(load[name] for name in ("commands-per-s", "hits-per-s", "misses-per-s", "p99-us", "disk")), strict=True
        )
        return any(all(step) for step in steps)

    until(recorded_load, "a step with hits and misses")


def test_the_pages_of_a_sharded_cluster_list_each_key_once(tmp_path):
    port, names = free_base_port(CLUSTER_PORT_OFFSETS), sorted(f"user:{at}" for at in range(300))
    with local_cluster(tmp_path, port, "--shards", "2", "--nodes", "2"):
        with client(port).pipeline(transaction=False) as pipeline:
            pipeline.execute_command("SESSION", "ROUTING", "FORWARD")
            for name in [*names, "other"]:
                pipeline.set(name, 1)
            pipeline.execute()
        assert listed_keys(port, "user:") == names
        memory = json.loads(trefoil("top", "user:", "-p", port, "--json"))["memory"]
        assert (memory["keys"], len(memory["sources"]), memory["warnings"]) == (300, 2, [])
        views = [json.loads(trefoil("key", name, "-p", port, "--json")) for name in names[:8]]
        assert all(view["value"] and len(view["replicas"]) == 1 for view in views)
        assert len({view["shard"] for view in views}) == 2
