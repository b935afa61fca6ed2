"""`trefoil top` and the console's page for it: what uses the memory and the time."""

import concurrent.futures
import contextlib
import json
import threading
from collections.abc import Iterator

import pytest
import redis
from clusters import Node, until
from harness.clients.browser import browser, page  # noqa: F401
from harness.clusters.live_members import trefoil
from harness.clusters.proxies import start_proxy
from harness.clusters.status_api import api, get, visit, world  # noqa: F401
from playwright.sync_api import expect

pytestmark = pytest.mark.trefoil

LISTS = ["jobs:mail", "jobs:video", "<b>backlog"]
HOT = "tenant:a:hot"


def fill(node: Node, keys: int) -> None:
    """Writes three large lists, and small keys of which three quarters belong to one tenant."""
    with node.one() as client, client.pipeline(transaction=False) as pipeline:
        for at in range(keys):
            pipeline.set(f"tenant:{'aaab'[at % 4]}:{at}", "x" * 60)
        for at, name in enumerate(LISTS):
            pipeline.rpush(name, *["x" * 1000] * (900 - 200 * at))
        pipeline.execute()


@contextlib.contextmanager
def busy(node: Node) -> Iterator[None]:
    """A client named `worker` keeps using one key, without changing the data."""
    stop = threading.Event()

    def work() -> None:
        with node.one(client_name="worker") as client:
            while not stop.wait(0.005):
                with contextlib.suppress(redis.exceptions.OutOfMemoryError):
                    client.delete(HOT)

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            stop.set()
        working.result()


def top(node: Node, *words: str) -> dict:
    return json.loads(trefoil("top", "--json", "-p", node.port, *words))


def names(rows: list[dict]) -> list[str]:
    return [row["name"]["text"] for row in rows]


def test_full_memory_leads_to_the_keys_the_prefix_and_the_client(page, world):
    node = world.add(threads=2)
    fill(node, 20_000)
    node.ask("CONFIG", "SET", "maxmemory", "1mb")
    visit(page, node)
    with busy(node):
        incident = page.locator("#alerts .alert", has_text="maxmemory")
        expect(incident.locator("code").first).to_contain_text("trefoil top")
        incident.get_by_role("link", name="See what uses the memory").click()
        expect(page.locator("#top-data h1")).to_contain_text("in 20,003 keys")
        expect(page.locator(".largest tbody tr:nth-child(-n+3) a")).to_have_text(LISTS)
        expect(page.locator(".prefixes a")).to_have_count(4)
        expect(page.locator(".prefixes .depth-1")).to_have_text(["tenant:a:", "tenant:b:"])

        def shows_the_worker() -> bool:
            page.get_by_role("button", name="Refresh").click()
            expect(page.locator("#top-data[aria-busy]")).to_have_count(0)
            return all(text in page.inner_text("#top-data") for text in (HOT, "worker"))

        until(shows_the_worker, "a second with commands")
    page.set_viewport_size({"width": 360, "height": 740})
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.get_by_role("link", name="tenant:b:", exact=True).click()
    expect(page.locator("#top-data h1")).to_contain_text("in 5,000 keys")
    page.locator(".largest a").first.click()
    expect(page.locator("#key-data h1")).to_contain_text("tenant:b:")

    memory = top(node)["memory"]
    (row,) = [it for it in memory["prefixes"] if it["prefix"] == "tenant:a:"]
    # The error is two standard deviations, and four errors are never exceeded.
    assert abs(row["keys"]["value"] - 15_000) <= 4 * row["keys"]["error"] < 3_000
    assert memory["largest"][0]["bytes"] == node.ask("MEMORY", "USAGE", LISTS[0])
    text = trefoil("top", "jobs:", "-p", node.port)
    assert text.count("in 2 keys under jobs:") == 1 and LISTS[1] in text and "tenant" not in text
    assert "at most 1024" in trefoil("top", "x" * 1025, "-p", node.port, code=2)
    assert [get(node, f"/api/top?{query}")[0] for query in ("db=1", "prefix=" + "x" * 1025)] == [400, 400]


def test_a_limited_user_sees_only_its_own_keys(world):
    node = world.add()
    fill(node, 8)
    with node.one(db=1) as other:
        other.set("tenant:b:elsewhere", "x" * 1000)
    # A user's rules, the number of keys that it sees, and whether it sees the busy key and its client.
    users = [
        ("~* +@all", 12, True, True),
        ("~tenant:b:* +scan +memory|usage", 2, False, False),
        ("~tenant:a:* +scan +client|list", 0, True, True),
        ("%W~* +scan +memory|usage (~jobs:* +get)", 0, False, False),
        ("~* +client|list", 0, False, True),
    ]
    for at, (rules, *_) in enumerate(users):
        words = rules.replace(" (", "\n(").split("\n")
        node.ask("ACL", "SETUSER", f"u{at}", "on", ">pw", "+replication|status", *words[0].split(), *words[1:])

    def sees_what_it_may(at: int) -> bool:
        _, keys, sees_key, sees_client = users[at]
        text = json.dumps(report := api(node, "top", f"u{at}:pw"))
        assert report["memory"]["keys"] == keys and ("jobs:" in text) == ("elsewhere" in text) == (at == 0), text
        assert (sees_key or HOT not in text) and (sees_client or "worker" not in text), text
        return (HOT in text, "worker" in text) == (sees_key, sees_client)

    # Several operators ask at once.
    with busy(node), concurrent.futures.ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda at: until(lambda: sees_what_it_may(at), "a second with commands"), range(len(users))))
    node.ask("ACL", "SETUSER", "u4", "-client|list", "+inspect")
    assert get(node, "/api/top", "u4:pw")[0] == 403
    assert "'+scan'" in trefoil("top", "-p", node.port, "--user", "u4", "--password", "pw", code=1)


@pytest.mark.parametrize("mode", ["follower", "regions", "sharded"])
def test_each_key_counts_once_from_any_node_and_a_lost_node_is_named(world, mode):
    world.start(mode)
    fill(world.origin, 200)
    nodes, proxy = list(world.nodes), start_proxy(world, world.origin, "leader")

    def is_complete(report: dict) -> bool:
        memory, activity = report["memory"], report["activity"]
        tenants = {it["prefix"]: it["keys"]["value"] for it in memory["prefixes"] if it["depth"] == 1}
        assert memory["keys"] <= 203
        return (
            (memory["keys"], tenants, names(memory["largest"])[:3]) == (203, {"tenant:a:": 150, "tenant:b:": 50}, LISTS)
            and not memory["warnings"] + activity["warnings"]
            and names(activity["keys"]) == [HOT]
            and [it["commands-per-s"] for it in activity["clients"] if it["name"] == "worker"]
            == [activity["keys"][0]["commands-per-s"]]
        )

    with busy(nodes[-1]):
        until(lambda: is_complete(api(nodes[-1], "top")), "the console's report")
        until(lambda: proxy.info("proxy")["proxy_leader"], "the proxy's leader")
        until(lambda: is_complete(top(proxy)), "the report through a proxy")

    lost = next(it["display-name"] for it in api(nodes[-1])["nodes"] if it["address"].endswith(f":{nodes[0].port}"))
    nodes[0].kill()

    def names_the_lost_node() -> bool:
        report = top(nodes[-1])
        return report["memory"]["keys"] == 203 and any(lost in it for it in report["activity"]["warnings"])

    until(names_the_lost_node, "a report without the node")
