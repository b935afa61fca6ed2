"""Login, protected mode, TLS clusters, console files and metric formats on the HTTP port."""

import pytest
from clusters import until
from conftest import free_port
from harness.clusters.peer_network import Authority
from harness.clusters.status_api import api, get, healthy, world  # noqa: F401

pytestmark = pytest.mark.trefoil


def test_browsers_get_the_console_and_scrapers_choose_a_format(world):  # noqa: F811
    node = world.add(persistence="no")
    assert get(node, "/")[2].startswith("Trefoil\n\n/metrics")
    _, headers, page = get(node, "/", Accept="text/html,*/*")
    assert page.lower().startswith("<!doctype html") and "default-src 'none'" in headers["Content-Security-Policy"]
    assert get(node, "/console/console.js")[1]["Content-Type"].startswith("text/javascript")
    assert get(node, "/console/../Cargo.toml")[0] == 404
    plain, open_metrics = (get(node, "/metrics", Accept=it)[2] for it in ("*/*", "application/openmetrics-text"))
    assert "# TYPE process_cpu_seconds_total counter" in plain and "# EOF" not in plain
    assert "# TYPE process_cpu_seconds counter" in open_metrics and open_metrics.endswith("# EOF\n")
    series = [[line.rpartition(" ")[0] for line in it.splitlines() if line[0] != "#"] for it in (plain, open_metrics)]
    assert series[0] == series[1]
    assert healthy(node, 1)["groups"][0]["guarantee"] is None
    for path in ("/api/nodes?role=boss", "/api/targets?x=1", "/api/nodes?max-lag-ms=-1", "/replica?max-lag-ms=x"):
        assert get(node, path)[0] == 400, path


def test_protected_mode_refuses_other_host_names(world):  # noqa: F811
    node = world.add()
    # Any password matches a user that has none, so credentials must not lift the restriction.
    for login in (None, "default:anything"):
        code, _, body = get(node, "/api/status", login, Host="db.example")
        assert code == 403 and "protected mode" in body
    assert get(node, "/api/status", Host="localhost:1")[0] == get(node, "/metrics", Host="db.example")[0] == 200
    node.ask("CONFIG", "SET", "protected-mode", "no")
    assert get(node, "/api/status", Host="db.example")[0] == 200


def test_logins_follow_acl_rules_and_failures_are_limited(world):  # noqa: F811
    node = world.add(requirepass="se:cret")
    node.ask("ACL", "SETUSER", "viewer", "on", ">pw", "+replication|status")
    node.ask("ACL", "SETUSER", "scraper", "on", ">pw", "+role")
    expected = {None: 401, ":se:cret": 200, "viewer:pw": 200, "scraper:pw": 403, "viewer:wrong": 401}
    assert {login: get(node, "/api/status", login)[0] for login in expected} == expected
    assert [get(node, "/api/targets", login)[0] for login in (None, "viewer:pw", "scraper:pw")] == [401, 403, 200]
    assert "viewer" in str(node.ask("ACL", "LOG"))
    node.ask("ACL", "SETUSER", "viewer", "off")
    assert get(node, "/api/status", "viewer:pw")[0] == 401
    assert [get(node, "/api/status", Authorization="Basic !")[0] for _ in range(9)] == [401] * 8 + [429]
    assert get(node, "/api/status", ":se:cret")[0] == 429
    assert {get(node, path)[0] for path in ("/", "/console/", "/metrics", "/readyz", "/primary")} == {200}


def test_a_renamed_command_closes_its_routes(world, tmp_path):  # noqa: F811
    (tmp_path / "rename.conf").write_text("rename-command ROLE hidden")
    node = world.add(include=tmp_path / "rename.conf")
    assert [get(node, f"/api/{path}")[0] for path in ("status", "nodes")] == [200, 401]


def test_the_status_crosses_peer_tls_without_a_default_user(world, tmp_path):  # noqa: F811
    tls = Authority(tmp_path / "ca").issue("localhost")
    world.options |= {name: path for name, path in tls.items() if name.startswith("peer")}
    first = world.add(peer=f"localhost:{free_port()}")
    second = world.add(join=first.options["peer"], peer=f"localhost:{free_port()}")
    world.add(join=first.options["peer"], peer=f"localhost:{free_port()}", member_kind="witness")
    healthy(first, 3)
    first.ask("ACL", "SETUSER", "viewer", "on", ">pw", "+replication|status", "+role")
    first.ask("ACL", "SETUSER", "default", "off", "-@all")
    until(lambda: get(second, "/api/status")[0] == 401, "the replicated rule")
    status = healthy(second, 3, "viewer:pw")
    assert all(node["version"] for node in status["nodes"])
    witnesses = until(lambda: api(first, "nodes?role=witness", "viewer:pw"), "a healthy witness")
    assert [node["role"] for node in witnesses] == ["witness"]
