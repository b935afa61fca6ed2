"""The console counts a command once, and under the client that sent it."""

import pytest
from harness.clients.browser import browser, page  # noqa: F401
from harness.clients.raw_client import Client
from harness.clusters.status_api import healthy, visit, world  # noqa: F401
from playwright.sync_api import expect

pytestmark = pytest.mark.trefoil

WRITES, CALLS = 40, 10
# Nearly all of its work is between the calls.
SCRIPT = f"for _ = 1, {CALLS} do for _ = 1, 500000 do end redis.call('STRLEN', KEYS[1]) end redis.call('DEL', KEYS[1])"


def test_the_leader_shows_the_commands_of_a_followers_client(world, page):
    leader = world.add()
    world.add_followers(leader, 1)
    healthy(leader, 2)
    with leader.one() as admin, Client(world.entry, "CLIENT SETNAME shop") as shop:
        admin.config_set("slowlog-log-slower-than", 0)
        assert all(shop("SET k v") == "+OK" for _ in range(WRITES))
        assert shop(f'EVAL "{SCRIPT}" 1 k') == "$-1"
        admin.config_set("slowlog-log-slower-than", -1)
        # A slow script starts again with all keys locked.
        assert admin.info("commandstats")["cmdstat_strlen"]["calls"] == CALLS
        logged = [(it["command"].split()[0], it["duration"]) for it in admin.slowlog_get(-1)]
        # The fastest call is compared with its script, so neither the machine's speed nor its load matters.
        fastest = min(micros for name, micros in logged if name == b"STRLEN")
        assert 4 * CALLS * fastest < dict(logged)[b"EVAL"]

        visit(page, leader, "node")
        address = f"127.0.0.1:{shop.socket.getsockname()[1]}"
        busiest = page.locator(".busiest tbody tr")
        expect(busiest.filter(has=page.get_by_role("cell", name="SET", exact=True))).to_contain_text(str(WRITES))
        expect(busiest.filter(has_text="SESSION")).to_have_count(0)
        expect(page.locator(".slow tbody tr", has_text="SET k v").first).to_contain_text(f"{address} shop")
        expect(page.locator(".slow tbody tr", has_text="SESSION")).to_have_count(0)
        row = page.locator(".clients tbody tr", has_text=address)
        expect(row.get_by_role("cell").nth(1)).to_have_text("shop")
        expect(row.get_by_role("cell").nth(3)).to_have_text("eval")
