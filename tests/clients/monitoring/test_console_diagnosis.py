"""Faults that an operator can diagnose from the web console and with `trefoil key`, in each mode."""

import functools
import json
import re
import shlex
import subprocess
import time

import pytest
import redis
import tools
from clusters import until
from harness.clients.browser import browser, page  # noqa: F401
from harness.clusters.live_members import trefoil
from harness.clusters.local import client, fault, local_cluster
from harness.clusters.status_api import console_url
from playwright.sync_api import expect
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil

MODES = {"single-leader": [], "multi-leader": ["--regions", "us,eu,ap"], "leaderless": ["--leaderless"]}
PHONE = {"width": 375, "height": 700}
# It needs quotes for the shell and escapes for redis-cli.
HOSTILE_VALUE = b'<img src=x> it\'s "$(x)"\\\n\xff'

LONG_NAME = b"n" * 70_000 + b"\xff:end"
PADDING = "x" * 100_000


class Operator:
    """Looks at a local cluster through the console of the node at `port`, which takes writes."""

    def __init__(self, page, folder, base_port):
        self.page, self.fault = page, functools.partial(fault, folder)
        self.ports = [base_port + at for at in range(3)]
        trefoil("status", "-p", base_port, "--wait")
        status = json.loads(trefoil("status", "-p", base_port, "--json", code=None))
        self.nodes = {int(it["address"].split(":")[1]): it for it in status["nodes"]}
        self.names = {port: it["display-name"] for port, it in self.nodes.items()}
        self.port = next(port for port in self.ports if self.nodes[port]["role"] != "follower")
        self.other = next(port for port in self.ports if port != self.port)

    def open(self, fragment, port=None):
        self.page.goto(console_url(port or self.port, fragment))

    def status_of(self, port):
        nodes = json.loads(trefoil("status", "-p", self.port, "--json", code=None))["nodes"]
        return next(it for it in nodes if it["display-name"] == self.names[port])

    def row(self, table, port):
        return self.page.locator(
            f"{table} tbody tr", has=self.page.get_by_role("link", name=self.names[port], exact=True)
        )

    def incident_about(self, port):
        names = "|".join(filter(None, (self.names[port], self.nodes[port]["region"])))
        return self.page.locator("#alerts .alert strong", has_text=re.compile(rf"\b({names})\b")).first

    def refresh_until(self, locator, text):
        """The page for a key is fetched once, so the operator asks again until replication has caught up."""

        def shows():
            self.page.get_by_role("button", name=re.compile("Refresh|Try again")).click()
            expect(self.page.locator("[aria-busy]")).to_have_count(0)
            return re.search(text, " ".join(locator.all_inner_texts()))

        until(shows, text)

    def heal(self):
        self.fault("heal")
        trefoil("status", "-p", self.port, "--wait")
        self.open("overview")
        expect(self.page.locator("#overview h1")).to_have_text("Healthy")

    def assert_fits_a_phone(self):
        before = self.page.viewport_size
        self.page.set_viewport_size(PHONE)
        wide = (
            "[...document.querySelectorAll('html, .scroll')].filter(it => it.scrollWidth > it.clientWidth + 1).length"
        )
        until(lambda: self.page.evaluate(wide) == 0, "a page without sideways scrolling")
        self.page.set_viewport_size(before)


def write_large_values(connection):
    """The string and the hash have no digest, and span two pages of the comparison."""
    connection.set("text", "x" * 1_200_000)
    connection.hset("hash", mapping={f"f{at}": at for at in range(5100)})
    connection.rpush("list", *range(100))


def diagnose_hidden_differences(operator):
    """A paused replica has missed changes that no preview shows, and that leave the lengths as they were."""
    page, writer, name = operator.page, client(operator.port), operator.names[operator.other]
    until(lambda: writer.set("text", "x" * 1_100_000 + "NEW" + "x" * 99_997), "a write")
    until(lambda: writer.hset("hash", "f4321", "NEW") == 0, "a write")
    until(lambda: writer.lset("list", 77, "NEW"), "a write")
    for key, cells in (
        ("text", r"1,100,000\s+…x+…\s+…x+NEWx+…"),
        ("list", r"77\s+77\s+NEW"),
        ("hash", r"f4321\s+4321\s+NEW"),
    ):
        operator.open(f"key?name={key}")
        operator.refresh_until(page.locator(".differences", has_text=f"Where {name} differs").locator("tbody"), cells)
        expect(page.locator(".differences mark").last).to_have_text("NEW")
        operator.assert_fits_a_phone()
    operator.refresh_until(page.locator("#key-data .health"), "1 of 3 replicas differs")
    row = r'"f4321" +"4321" +"NEW"'
    until(lambda: re.search(row, trefoil("key", "hash", "-p", operator.port, code=None)), "the same in a terminal")


def diagnose_lasting_lag(operator):
    """The lag keeps rising after the link has timed out, and the lagging node's console finds a new key."""
    page, lagging = operator.page, operator.other
    until(lambda: client(operator.port).set("fresh", 1), "a write")
    before = until(lambda: (ms := operator.status_of(lagging)["lag-ms"] or 0) >= 2000 and ms, "lag")
    if operator.nodes[lagging]["role"] == "follower":
        until(lambda: operator.status_of(lagging)["state"] == "detached", "a link that has timed out")
        (row,) = (
            it for it in client(operator.port).execute_command("REPLICATION", "LAG") if it["state"] != "streaming"
        )
        assert row["lag-ms"] > before
        operator.open("overview")
        expect(operator.row("#nodes", lagging)).to_contain_text("detached")
        expect(operator.row("#nodes", lagging).locator("[data-label=Lag]")).to_have_text(re.compile(r"\d s$"))
    assert operator.status_of(lagging)["lag-ms"] >= before
    operator.open("keys?prefix=fresh", lagging)
    browse_until(page, "^fresh")
    operator.assert_fits_a_phone()


def browse_until(page, text):
    def shows():
        page.get_by_role("button", name="Browse").click()
        expect(page.locator("#keys-data[aria-busy]")).to_have_count(0)
        return re.search(text, page.locator("#keys-data").inner_text(), re.MULTILINE)

    until(shows, text)


def diagnose_lag(operator):
    page, port, lagging = operator.page, operator.port, operator.other
    write_large_values(client(port))
    client(port).set("stock", "old")
    operator.open("key?name=stock")
    operator.refresh_until(page.locator("#key-data .health"), "All 3 replicas agree")
    until(lambda: "All 3 replicas agree" in trefoil("key", "text", "-p", port, code=None), "a full comparison")
    operator.fault("pause-replication", lagging)
    until(lambda: client(port).set("stock", "new"), "a write")
    operator.refresh_until(operator.row(".replicas", lagging), r"(?s)differs.*other value.*old.*\d (ms|s)")
    operator.refresh_until(page.locator("#key-data .health"), "1 of 3 replicas differs")
    expect(page.locator(".preview .values")).to_have_text("new")
    operator.assert_fits_a_phone()
    assert re.search(
        rf"{operator.names[lagging]} .*DIFFERS: other value .*\"old\"", trefoil("key", "stock", "-p", port, code=1)
    )
    diagnose_hidden_differences(operator)
    diagnose_lasting_lag(operator)
    operator.open("overview")
    expect(operator.incident_about(lagging)).to_be_visible()
    expect(operator.row("#nodes", lagging).locator(".state:not(.good)")).to_be_visible()
    expect(page.locator("#topology .link:not(.good)")).not_to_have_count(0)
    operator.heal()


def diagnose_partition(operator):
    page, cut = operator.page, operator.other
    operator.fault("partition", cut)
    expect(operator.row("#nodes", cut).locator(".state.bad")).to_have_text("unreachable")
    expect(page.locator("#overview h1")).to_have_text("Degraded")
    expect(operator.incident_about(cut)).to_be_visible()
    operator.assert_fits_a_phone()
    operator.open("key?name=stock")
    expect(operator.row(".replicas", cut)).to_contain_text("unknown")
    expect(page.locator("#key-data .health")).to_contain_text("no answer from 1 node")
    operator.open("keys?prefix=absent", cut)
    browse_until(page, f"^Recent keys may be missing on {operator.names[cut]}: ")
    operator.assert_fits_a_phone()


def diagnose_conflict(operator):
    """Writes on both sides of the partition, and runs the command that the page offers."""
    page = operator.page
    for port, value in ((operator.other, HOSTILE_VALUE), (operator.port, b"later")):
        with redis.Redis(port=port, single_connection_client=True) as connection:
            connection.execute_command("CONSISTENCY", "R", 1, "W", 1)
            connection.hset("many", mapping={f"f{at}": port for at in range(120)})
            # The list is ordered by milliseconds, and the other keys must be on its first page.
            time.sleep(0.002)
            connection.set(LONG_NAME, f"{PADDING}<{port}>{PADDING}")
            connection.execute_command(
                *(["SET", "mixed", "text"] if port == operator.other else ["SADD", "mixed", "a", "b"])
            )
            connection.hset("cart", "item", value)
    operator.heal()
    page.locator("#overview .figure", has_text="Conflicts").get_by_role("link").click()
    operator.refresh_until(page.locator("#conflicts-data"), r"(?s)100 conflicts on this page, 100 open.*cart")
    operator.assert_fits_a_phone()
    page.locator("#conflicts-data").get_by_role("link", name="cart").click()
    operator.refresh_until(
        page.locator("#key-data .health"), "All 3 replicas agree. The key has an unresolved conflict"
    )
    expect(page.locator(".sibling .values")).to_have_text([r"""<img src=x> it's "$(x)"\\\x0a\xff""", "later"])
    assert len(set(page.locator(".sibling strong").all_inner_texts())) == 2
    expect(page.locator(".sibling").first).to_contain_text(re.compile(r"\d:\d\d:\d\d\.\d{3}"))
    expect(page.locator("main img")).to_have_count(0)
    operator.assert_fits_a_phone()
    assert page.locator(".sibling code").first.inner_text() in trefoil("key", "cart", "-p", operator.port, code=1)
    run_offered_command(page)
    assert redis.Redis(port=operator.port).hget("cart", "item") == HOSTILE_VALUE
    operator.refresh_until(page.locator("#key-data .health"), r"All 3 replicas agree\.\s+Refresh")
    operator.open("keys")
    expect(page.locator("#conflicts tr", has_text="cart").locator(".state")).to_have_text("resolved")
    operator.assert_fits_a_phone()


def diagnose_other_conflicts(operator):
    """Finds the others that `diagnose_conflict` has made: many fields, long values of a long name, and two types."""
    page, rows = operator.page, operator.page.locator("#conflicts-data tbody tr")
    page.get_by_role("link", name="List all").click()
    operator.refresh_until(page.locator("#conflicts-data"), r"(?s)100 conflicts on this page, 99 open.*set over string")
    listed = rows.all_inner_texts()
    page.get_by_role("link", name="Older").click()
    expect(rows).to_have_count(23)
    assert len({*listed, *rows.all_inner_texts()}) == 123

    page.get_by_role("link", name="Newest").click()
    page.locator("#conflicts-data").get_by_role("link", name="nnnn").click()
    expect(page.locator("#key-data h1")).to_contain_text(r"nnn\xff:end")
    shown = [re.compile(rf"^…x+<{port}>x+…$") for port in (operator.other, operator.port)]
    expect(page.locator(".sibling > .values")).to_have_text(shown)
    operator.assert_fits_a_phone()

    operator.open("key?name=mixed")
    operator.refresh_until(page.locator("#key-data .health"), r"several types \(string, set\)\. The key has an unres")
    expect(page.locator(".sibling")).to_contain_text([re.compile("string.*text"), re.compile("set.*visible.*a, b")])
    operator.assert_fits_a_phone()
    assert 'string "text" from' in trefoil("key", "mixed", "-p", operator.port, code=1)
    run_offered_command(page)
    operator.refresh_until(page.locator("#key-data"), r"(?s)All 3 replicas agree\.\s+Refresh.*text")


def run_offered_command(page):
    command = page.locator(".sibling code").first.inner_text()
    subprocess.run([tools.program("redis-cli"), *shlex.split(command)[1:]], check=True, capture_output=True)


def diagnose_full_memory(operator):
    page, full = operator.page, client(operator.port)
    operator.open("overview")
    full.set("large", "x" * 2_000_000)
    full.config_set("maxmemory", "1mb")
    with pytest.raises(redis.exceptions.OutOfMemoryError):
        full.set("refused", 1)
    expect(operator.row("#nodes", operator.port).locator(".state.bad")).to_have_text("refuses writes")
    expect(page.locator("#topology .node.bad .name")).to_have_text(operator.names[operator.port])
    expect(page.locator("#overview .meter.bad[data-resource=memory]")).to_contain_text("of 1.0 MiB")
    expect(page.locator("#alerts")).not_to_contain_text(re.compile(r"\d [kMG]B"))
    expect(page.locator("#plot-memory .u-series", has_text="limit")).to_contain_text("1.0 MiB")
    expect(page.locator("#events")).to_contain_text(f"{operator.names[operator.port]} began to refuse writes")
    page.locator("#alerts .alert", has_text="maxmemory").get_by_role("link").first.press("Enter")
    expect(page.locator("#manual-data .target")).to_contain_text("out-of-memory")
    expect(page.locator("#manual-data .target")).to_be_focused()
    expect(page.locator("#manual-data .target")).to_be_in_viewport()
    assert not re.search(r"<a |\]\(|\*\*|`|\|-", page.locator("#manual-data").inner_text()), "unrendered Markdown"
    operator.open(f"node?name={operator.names[operator.other]}")
    expect(page.locator(".settings tr", has_text="differs")).to_contain_text(
        f"1048576 on {operator.names[operator.port]}"
    )
    operator.assert_fits_a_phone()


@pytest.mark.parametrize("mode", MODES)
def test_lag_a_partition_a_conflict_and_full_memory_can_be_diagnosed(page, tmp_path, mode):
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--faults", *MODES[mode], "--", "--max-lag-ms", "1000"):
        operator = Operator(page, tmp_path, port)
        diagnose_lag(operator)
        diagnose_partition(operator)
        # One leader has no siblings. `test_a_receipt_names_lost_keys_as_text` has the writes that it loses.
        if mode == "single-leader":
            operator.heal()
        else:
            diagnose_conflict(operator)
            diagnose_other_conflicts(operator)
        diagnose_full_memory(operator)
