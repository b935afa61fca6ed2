"""The web console in Chromium, against real clusters of each mode."""

import os
import re
from urllib.parse import urlencode

import pytest
from clusters import caught_up, until
from deployments import Deployment, wait_ready
from harness.clients.browser import SECONDS, browser, page  # noqa: F401
from harness.clusters.home_rules import set_default
from harness.clusters.peer_network import formed
from harness.clusters.status_api import api, eventually, healthy, listed_keys, row, visit
from playwright.sync_api import expect
from raw_resp import RawConnection, encode

pytestmark = pytest.mark.trefoil

HOSTILE_KEY = "<img src=x onerror=alert(1)></bdi><script>alert('&amp;')</script>"


class NamedDeployment(Deployment):
    def launch(self, number, **options):
        return super().launch(number, node_name=f"db-{number}", **options)


@pytest.fixture
def world(tmp_path):
    deployment = NamedDeployment(tmp_path, {"threads": 1})
    yield deployment
    for node in deployment.nodes:
        node.kill()


def expect_health(page, health):
    expect(page.locator("#overview h1")).to_have_text(health)


def name_of(page, node):
    """The name under which the console lists a node."""
    cell = page.locator("#nodes tr", has_text=f"127.0.0.1:{node.port}").locator("td").first
    # A new cluster shows ids until it has stored the names.
    expect(cell).to_have_text(re.compile(r"^(db-|n)\d$"))
    return cell.inner_text()


def plotted_lag_ms(page, name):
    """The newest point of a node's series, as the plot's legend shows it."""
    entry = page.locator("#lag-time .u-series", has=page.get_by_text(name, exact=True))
    found = re.fullmatch(r"([\d.]+) (ms|s)", entry.locator(".u-value").inner_text())
    return float(found[1]) * {"ms": 1, "s": 1000}[found[2]] if found else 0


def plotted_series(page, name):
    """All times and values of a node in the plot of lag in time."""
    script = """name => {
        const plot = uPlot.sync("time").plots.find((one) => one.root.closest("#lag-time"));
        const values = plot?.data[plot.series.findIndex((series) => series.label === name)];
        return values ? values.map((value, at) => [plot.data[0][at], value]) : [];
    }"""
    return page.evaluate(script, name)


def pause_and_resume(page, writer, paused):
    """Checks that a paused node's lag rises and raises an alert with a command, and that both go away."""
    expect_health(page, "Healthy")
    name = name_of(page, paused)
    with paused.frozen():
        writer.ask("SET", "written", "during the pause")
        first = until(lambda: (lag := plotted_lag_ms(page, name)) >= 1000 and lag, "lag", SECONDS)
        until(lambda: plotted_lag_ms(page, name) > first, "rising lag", SECONDS)
        alert = page.locator("#alerts .alert", has_text=name).first
        expect(alert.locator("code")).to_have_text(re.compile(r"^(trefoil|redis-cli) "))
        expect(page.locator("#topology .node:not(.good) .name")).to_have_text([name])
        expect(page.locator("#topology .link:not(.good)")).not_to_have_count(0)
        expect_health(page, "Degraded")
    expect_health(page, "Healthy")
    until(lambda: plotted_lag_ms(page, name) < 1000, "lag that has gone", SECONDS)


def test_single_leader_shows_lag_and_failover(page, world, tmp_path):
    world.options |= {"max_lag_ms": 1000, "backup_to": tmp_path / "backups"}
    world.start("follower")
    leader = formed(world.nodes)
    paused, watched = (node for node in world.nodes if node is not leader)
    visit(page, watched)
    expect(page.locator("#topology .link.good")).to_have_count(2)
    expect(page.locator("#guarantee")).to_contain_text("acks semi-sync:1")
    expect(page.locator("#backups .state")).to_have_text("ok")
    pause_and_resume(page, leader, paused)
    assert name_of(page, paused) == paused.options["node_name"]

    leader = formed(world.nodes)
    watched = next(node for node in world.nodes if node is not leader)
    visit(page, watched)
    old = name_of(page, leader)
    leader.kill()
    expect(page.locator("#failovers li").first).to_contain_text(f"{old} → ")
    new = page.locator("#failovers li .literal").nth(1).inner_text()
    expect(page.locator("#events")).to_contain_text(f"Failover from {old} to {new}")
    expect(page.locator("#topology .node.leader.good .name")).to_have_text(new)
    expect(page.locator("#alerts strong", has_text=old).first).to_contain_text(
        f"it was the leader until {new} took over"
    )
    expect(page.locator("#nodes tr", has_text=old).locator("[data-label='Records behind']")).to_have_text("–")

    watched.kill()
    expect(page.locator("#notice")).to_contain_text("No status from")
    expect(page.locator("#notice a")).not_to_have_count(0)
    watched.restart()
    expect(page.locator("#connection")).to_have_text("Live")


def test_the_plots_open_with_the_past_and_continue(page, world):
    world.start("follower")
    leader = formed(world.nodes)
    paused, watched = (node for node in world.nodes if node is not leader)
    name = paused.options["node_name"]
    with paused.frozen():
        eventually(watched, lambda it: (row(it, paused)["lag-ms"] or 0) > 4000)
    resumed = healthy(watched, 3)["at-ms"] / 1000
    opened = eventually(watched, lambda it: it["at-ms"] / 1000 > resumed + 6)["at-ms"] / 1000
    visit(page, watched)
    until(lambda: any(at < opened and (ms or 0) >= 2000 for at, ms in plotted_series(page, name)), "the earlier spike")
    until(lambda: sum(at > opened for at, _ in plotted_series(page, name)) >= 3, "live samples")
    page.get_by_label("Time span").select_option(label="Last 2 minutes")
    assert plotted_series(page, name)

    paused.kill()
    until(lambda: api(watched, "lag-history")["missing"], "a node without a history")
    page.reload()
    expect(page.locator("#history-note")).to_contain_text(f"lacks the measurements taken by {name}")


def test_an_hour_keeps_its_spikes_and_gaps(page, world):
    node = world.add(requirepass="only the files are needed")
    visit(page, node)
    script = """async () => {
        const samples = new (await import("/console/history.js")).Samples();
        const add = (second, ms) => samples.add({ "at-ms": second * 1000, nodes: [{ name: "a", "lag-ms": ms }] });
        for (let second = 0; second < 4000; second++) {
            if (second < 1000 || second >= 1100) add(second, second === 2002 ? 900 : 1);
        }
        const steps = [7, null, 7, 7];
        const nodes = [{ name: "a", "lag-ms": steps, "lag-records": steps }];
        samples.addHistory({ "from-ms": 1085_000, "step-ms": 5000, nodes });
        return samples.newest(3600).samples.map(({ seconds, nodes }) => [seconds, nodes.get("a")?.["lag-ms"] ?? null]);
    }"""
    points = page.evaluate(script)
    assert len(points) < 900 and 399 < points[0][0] < 410
    unusual = [(round(at), ms) for at, ms in points if ms != 1]
    assert unusual == [(1086, None), (1088, 7), (1096, None), (1098, 7), (2002, 900)]


def test_multi_leader_shows_lag_and_conflicting_keys_as_text(page, world):
    world.options["max_lag_ms"] = 1000
    world.start("region-follower")
    set_default(world.nodes, "LOCAL")
    first, second, follower = world.nodes
    visit(page, second)
    expect(page.locator("#topology .frame text")).to_have_text(["n0", "n1"])
    expect(page.locator("#topology .link.good")).to_have_count(2)
    pause_and_resume(page, first, follower)

    with RawConnection(first.port) as one, RawConnection(second.port) as other:

        def write_concurrently():
            for connection, value in ((one, b"a"), (other, b"b")):
                connection.socket.sendall(encode([b"SET", HOSTILE_KEY.encode(), value]) * 20)
            for connection in (one, other) * 20:
                connection.reply()
            return second.ask("CONFLICT", "LOG")

        until(write_concurrently, "a conflict", SECONDS)

        def lock_concurrently():
            for connection in (one, other):
                calls = encode([b"SETNX", b"lock" + HOSTILE_KEY.encode(), b"a"])
                connection.socket.sendall((calls + encode([b"DEL", b"lock" + HOSTILE_KEY.encode()])) * 4)
            for connection in (one, other) * 8:
                connection.reply()
            return second.info()["region_duplicate_locks"]

        expect(page.locator("#conflicts td .literal").first).to_have_text(HOSTILE_KEY)
        until(lock_concurrently, "a lock that is granted twice", SECONDS)
    expect(page.locator("[data-kind=duplicate-lock]")).to_contain_text(HOSTILE_KEY)
    expect(page.locator("#conflicts")).to_contain_text("granted twice")
    expect(page.locator("main img, main script")).to_have_count(0)


def test_homes_are_listed_as_text_and_a_lost_home_has_a_remedy(page, world):
    world.start("regions")
    here, home = world.nodes
    until(lambda: here.ask("HOME", "SET", HOSTILE_KEY, "n1"), "a home")
    until(lambda: here.ask("SET", HOSTILE_KEY, 1), "a forwarded write")
    until(lambda: home.ask("INCR", "<img>:1"), "a command in the default home")
    visit(page, here, "#details")
    cells = ["default", "n0", HOSTILE_KEY, "0", "n1", "active", "not met by n0, n1", "s from n0"]
    expect(page.locator("#homes td")).to_contain_text([*cells, "<img>:", "home set '<img>:' --local"])
    expect(page.locator("#homes")).to_contain_text("The default home is n0. If it is lost")
    visit(page, here, f"#key?{urlencode({'name': HOSTILE_KEY})}")
    expect(page.locator(".about dt:text('Home') + dd")).to_have_text("n1")
    home.kill()
    expect(page.locator("#homes .state.bad")).to_have_text("unreachable")
    expect(page.locator("[data-kind=home-unreachable] .remedies code")).to_contain_text("n0 --without n1")
    expect(page.locator("main img, main script")).to_have_count(0)


def test_slots_of_the_changes_feed_are_listed_with_their_patterns_as_text(page, world):
    node = world.add(changes_max_retained_log="1mb")
    visit(page, node, "#details")
    expect_health(page, "Healthy")
    node.ask("REPLICATION", "SCRUB")
    expect(page.locator("#scrub .state.good")).to_have_text("verified")
    expect(page.locator("#changes-slots")).to_be_hidden()
    until(lambda: node.ask("CHANGES", "SLOT", "CREATE", "search", "MATCH", HOSTILE_KEY), "a slot")
    expect(page.locator("#changes-slots .literal")).to_have_text(["search", HOSTILE_KEY])
    expect(page.locator("#changes-slots .state.good")).to_have_text("ok")
    node.ask("SET", HOSTILE_KEY, os.urandom(2 << 20))
    expect(page.locator("#changes-slots .state.warn")).to_have_text("at-risk")
    expect(page.locator("#alerts [data-kind=changes-slot-at-risk]")).to_contain_text("CHANGES SLOT DROP search")
    expect(page.locator("main img, main script")).to_have_count(0)
    node.ask("CHANGES", "SLOT", "DROP", "search")
    expect(page.locator("#changes-slots")).to_be_hidden()
    expect_health(page, "Healthy")


def test_leaderless_shows_lag_hints_and_placement(page, world):
    world.add_peers(4, static=True, n=2, r=2, w=2, sloppy="yes")
    wait_ready(*world.nodes)
    visit(page, world.origin)
    expect(page.locator("#topology .link.good")).to_have_count(6)
    expect(page.locator("#placement .cells")).to_have_count(4)
    expect(page.locator("#placement .cells .serving")).to_have_count(2 * page.locator(".cells:nth-child(2) i").count())
    expect(page.locator("#topology .leader")).to_have_count(0)
    pause_and_resume(page, world.origin, world.entry)

    world.entry.kill()
    until(lambda: all(world.origin.ask("SET", f"key:{at}", at) for at in range(40)), "sloppy writes", SECONDS)
    until(lambda: listed_keys(world.origin.port, "key:") == sorted(f"key:{at}" for at in range(40)), "all keys")
    view = api(world.origin, "key?name=key:1")
    placed = next(it["serving"] for it in api(world.origin)["placement"]["shards"] if it["shard"] == view["partition"])
    assert sorted(replica["name"] for replica in view["replicas"]) == placed and len(placed) == 2
    expect(page.locator("#hints td:nth-child(2)").first).to_have_text("n3")
    expect(page.locator("#placement .cells.down")).to_have_count(1)


def test_a_receipt_names_lost_keys_as_text(page, world):
    old = world.add()
    new = world.add(replicaof=f"127.0.0.1 {old.port}")
    caught_up(old, new)
    new.lead()
    old.ask("MSET", HOSTILE_KEY, 1, "\u202eright-to-left", 2)
    old.follow(new)
    caught_up(new, old)
    visit(page, old)
    expect(page.locator("#events")).to_contain_text("1 record cut from db-0")
    page.get_by_role("link", name="Details").click()
    keys = page.locator("#failovers .receipt .keys .literal")
    expect(keys).to_have_count(2)
    expect(keys.filter(has_text=HOSTILE_KEY)).to_have_count(1)
    assert "\u202e" not in page.locator("body").inner_text()
    expect(page.locator("#failovers .receipt code")).to_contain_text("trefoil diverged show")
    expect(page.locator("main img, main script")).to_have_count(0)


def test_a_password_needs_a_login(page, world):
    node = world.add(requirepass="pä:ss")
    node.ask("ACL", "SETUSER", "app", "on", ">secret", "+get", "~*")
    responses = []
    page.on("response", lambda response: responses.append(response))
    visit(page, node)

    def log_in(user, password):
        page.get_by_label("User").fill(user)
        page.get_by_label("Password").fill(password)
        with page.expect_response("**/api/status") as answer:
            page.get_by_role("button", name="Log in").click()
        return answer.value.status

    for user, password, status in (("", "wrong", 401), ("app", "secret", 403)):
        assert log_in(user, password) == status
        expect(page.locator("#login-error")).to_be_visible()
        assert str(node.port) not in page.content()
    assert log_in("", "pä:ss") == 200
    expect_health(page, "Healthy")
    expect(page.locator("#nodes")).to_contain_text(str(node.port))
    page.get_by_role("button", name="Log out").click()
    expect(page.locator("#login")).to_be_visible()
    assert str(node.port) not in page.content()

    assert all(response.url.startswith(page.url) for response in responses)
    files = {response.url: response for response in responses if "/api/" not in response.url}
    assert all(response.ok for response in files.values())
    assert 50_000 < sum(int(response.headers["content-length"]) for response in files.values()) < 300_000


def test_cross_slot_calls_show_their_keys_as_text(page, world):
    world.start("single")
    visit(page, world.entry, "#details")
    expect(page.locator("#guarantee")).to_be_visible()
    expect(page.locator("#cross-slot")).to_be_hidden()
    world.entry.ask("SUNION", HOSTILE_KEY, "other")
    expect(page.locator("#cross-slot .literal")).to_have_text([HOSTILE_KEY, "other"])
    expect(page.locator("main img, main script")).to_have_count(0)
