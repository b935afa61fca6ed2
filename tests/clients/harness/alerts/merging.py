"""The alerts of regions and of leaderless clusters."""

import itertools
import shutil
import time

from clusters import fill, until

from harness.clusters.live_members import settle
from harness.processes.data_files import replace_directory
from harness.processes.faults import power_failure_after
from harness.processes.memory import MB

from .site import Json, Site, shifted_clock
from .table import Alert, Steps, Walk, advised


def apply_remedies(site: Site, alert: Json, confirmation: str = "") -> None:
    assert alert["remedies"], alert
    for line in alert["remedies"]:
        site.paste(f"{line} {confirmation}")


@Walk
def regions(site: Site) -> None:
    site.has_relays = True
    site.options |= {"mode": "multi-leader", "fsync": "always"}
    site.found({"region": "us"}, {"region": "eu"})
    # A partition freezes the member table only once both nodes vote.
    settle(site.nodes)
    site.trefoil("home set cart: eu", site.nodes[0])
    site.trefoil("home set visits --local", site.nodes[0])


@regions.state(Alert("link-down", "from eu to us", "eu\nstate\ndown"), Alert("membership", "frozen", "eu .* down"))
def partitioned_regions(site: Site) -> Steps:
    us, eu = site.nodes
    with site.isolated(eu):
        us.await_gossip(eu)
        yield us
        assert [node.ask("INCR", "visits") for node in (us, eu)] == [1, 1]
    until(lambda: us.ask("GET", "visits") == eu.ask("GET", "visits") == b"2", "merged writes")


@regions.state(
    Alert("home-unreachable", "the home eu is unreachable from us", "cart:"),
    Alert("membership", "eu .* is down", "down"),
    Alert("link-down", "from eu to us", "eu\nstate\ndown"),
)
def dead_home(site: Site) -> Steps:
    us, eu = site.nodes
    eu.kill()
    yield us
    us.refuses("MASTERDOWN", "SET cart:1 1")
    us.writes()
    eu.start()
    us.writes("cart:1")


@regions.state(Alert("homes-unconfirmed", '"us"', "us\nstate\ndown"))
def home_restarts_in_a_partition(site: Site) -> Steps:
    _, eu = site.nodes
    with site.isolated(eu):
        eu.kill()
        (alert,) = yield eu.start()
        eu.writes("cart:1")
        advised(alert, "restore the links")


@regions.state(
    Alert("duplicate-pop", "jobs:1", "jobs:1"),
    Alert("duplicate-lock", "lock:1", "lock:1"),
    Alert("late-entry", "chat:1", "late_entries:1|chat:1"),
    incidents=3,
)
def workers_in_both_regions(site: Site) -> Steps:
    us, eu = site.nodes
    for prefix in ("jobs:", "lock:", "chat:"):
        site.trefoil(f"home set {prefix} --local", us)
    us.ask("RPUSH", "jobs:1", "first", "second")
    until(lambda: eu.ask("EXISTS", "jobs:1"), "the jobs")
    with site.isolated(eu):
        for node, entry in ((us, "2-0"), (eu, "5-0")):
            assert node.ask("LPOP", "jobs:1") == b"first" and node.ask("SETNX", "lock:1", node.name)
            node.ask("XADD", "chat:1", entry, "text", "hello")
        eu.ask("XREAD", "STREAMS", "chat:1", 0)
    for alert in (yield us):
        apply_remedies(site, alert)
    assert [node.ask("LPOP", "jobs:1") for node in (eu, us)] == [b"second", None]
    assert "jobs:" not in str(us.ask("HOME", "LIST"))
    for node in site.nodes:
        node.ask("CONFLICT", "RESET")


@regions.state(Alert("evacuated", "region eu is evacuated", "cart:"))
def evacuated_region(site: Site) -> Steps:
    us, eu = site.nodes
    site.trefoil("region evacuate eu --grace 0", us)
    (alert,) = yield us
    assert not eu.is_ready()
    eu.writes("cart:1")
    apply_remedies(site, alert)


def force_move(site: Site) -> None:
    unreachable = Alert("home-unreachable", "the home eu", "")
    status = site.await_status(site.nodes[0], lambda it: not unreachable.find(it))
    apply_remedies(site, unreachable.find(status), "--force")


@regions.state(Alert("home-overlap", "has not reached eu, so a lock can have two holders", "cart:"))
def forced_move(site: Site) -> Steps:
    us, eu = site.nodes
    with site.isolated(eu):
        force_move(site)
        yield us
        for node in (us, eu):
            assert node.ask("SET", "cart:owner", node.name, "GET") is None


@regions.state(Alert("home-overlap-ended", "eu may also have served", "cart:owner"), incidents=0, lasts=True)
def after_a_forced_move(site: Site) -> Steps:
    us, eu = site.nodes
    yield us
    assert us.ask("SETNX", "cart:next", "us") and not eu.ask("SETNX", "cart:next", "eu")


@regions.state(Alert("home-stuck", "for eu, so its keys fail", "mail:"), incidents=2)
def change_of_home_waits(site: Site) -> Steps:
    us, eu = site.nodes
    site.trefoil("home set shop: eu", us)
    eu.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    assert site.shell(site.line("home set mail: eu --timeout 1", us)).returncode == 1
    (alert,) = yield us
    us.refuses("MASTERDOWN", "SET mail:1 1")
    apply_remedies(site, alert, "--force")
    us.writes("mail:1")
    eu.ask("CLIENT", "UNPAUSE")
    eu.writes("mail:1")


@regions.state(Alert("home-removed", "the home eu was removed", "shop:"))
def removed_home(site: Site) -> Steps:
    us, eu = site.nodes
    site.discard(eu)
    site.await_status(us, lambda it: "cluster remove --recover" not in str(it["alerts"]))
    site.trefoil("cluster remove --recover eu", us)
    (alert,) = yield us
    us.refuses("MASTERDOWN", "SET shop:1 1")
    apply_remedies(site, alert)
    us.writes("shop:1")


@Walk
def leaderless(site: Site) -> None:
    site.options |= {"mode": "leaderless", "n": 3}
    site.found(*({"region": f"db-{number}"} for number in (1, 2, 3)))


@leaderless.state(Alert("clients-refused", "refuses new connections", "db-3"))
def full_replica(site: Site) -> Steps:
    first, _, last = site.nodes
    with last.full():
        (alert,) = yield first
        assert alert["incident"]["health"] == "degraded"
        advised(alert, "raise maxclients")


@leaderless.state(
    Alert("node-down", "db-3", "db-3"), Alert("membership", "is down", "down"), Alert("link-down", "from db-3", "db-3")
)
def dead_replica(site: Site) -> Steps:
    first, _, last = site.nodes
    last.kill()
    yield first
    first.writes("missed")
    last.start()
    until(lambda: last.ask("EXISTS", "missed"), "the missed write")


@leaderless.state(Alert("metadata-retained", "kept for unreachable replicas: db-3", "crdt_metadata"), incidents=2)
def long_outage(site: Site) -> Steps:
    first, _, last = site.nodes
    site.trefoil("config set maxmemory 4mb", first)
    last.kill()
    numbers = itertools.count()

    def is_nearly_full():
        first.ask("SET", f"outage:{next(numbers)}", "v" * 10_000)
        return first.info("memory")["used_memory"] > 3.8 * MB

    until(lambda: any(is_nearly_full() for _ in range(20)), "nearly full memory")
    (alert,) = yield first
    advised(alert, "bring that member")
    last.start()
    site.await_health()
    site.trefoil("config set maxmemory 0", first)


@leaderless.state(Alert("no-quorum", "writes are refused", "db-3"))
def two_dead_replicas(site: Site) -> Steps:
    first, second, third = site.nodes
    second.kill()
    third.kill()
    first.await_gossip(third)
    yield first
    first.refuses("NOQUORUM")
    second.start()
    first.writes()
    third.start()


@leaderless.state(Alert("catching-up", "db-1", "db-1"))
def power_failure(site: Site) -> Steps:
    first, second, third = site.nodes
    third.kill()
    with power_failure_after(second):
        first.writes("forgotten")
    first.kill()
    third.start()
    (alert,) = yield second.start()
    second.refuses("NOQUORUM", "GET forgotten")
    advised(alert, "start those members")
    first.start()
    until(lambda: second.ask("EXISTS", "forgotten"), "the acknowledged write")


@leaderless.state(Alert("joining", "is joining", "joining"))
def slow_join(site: Site) -> Steps:
    first, *_ = founders = list(site.nodes)
    fill(first, 2_000, 1_000)
    for node in founders:
        node.configure(move_bandwidth=1_000)
    node = site.add(join=first.seed, region="db-4", move_bandwidth=1_000)
    (alert,) = yield first
    assert not node.is_ready()
    advised(alert, "wait")
    site.trefoil("config set move-bandwidth 0", first)


@leaderless.state(Alert("hints", "hinted records .* for db-4", "db-4"))
def hinted_writes(site: Site) -> Steps:
    first, *_, last = site.nodes
    site.trefoil("keyspace alter default sloppy=yes", first)
    last.kill()
    until(lambda: fill(first, 40) or first.ask("HINTS"), "hints")
    (alert,) = yield first
    advised(alert, "handed off")
    last.start()


@leaderless.state(Alert("lost-data", "has lost data", "db-"))
def restored_replica(site: Site) -> Steps:
    first, *_, node = site.nodes
    node.stop()
    copy = shutil.copytree(node.data, node.folder / "copy")
    node.start()
    site.await_health()
    fill(node, 40)
    node.stop()
    replace_directory(node, copy)
    (alert,) = yield node.start()
    assert not node.is_ready()
    site.discard(node)
    site.trefoil(f"{advised(alert, 'cluster replace')} {node.name}", first)
    site.add(join=first.seed, region=node.name)


@Walk
def founder(site: Site) -> None:
    site.options["mode"] = "multi-leader"
    site.add(region="us")


@founder.state(Alert("old-copy", "is an old copy", "us .* active"))
def copy_from_before_a_join(site: Site) -> Steps:
    (us,) = site.nodes
    us.stop()
    copy = shutil.copytree(us.data, us.folder / "copy")
    us.start().listening()
    eu = site.add(region="eu", join=us.seed)
    site.await_health()
    us.kill()
    replace_directory(us, copy)
    (alert,) = yield us.start()
    advised(alert, "stop the restored node")
    site.discard(us)
    site.await_status(eu, lambda it: "cluster remove --recover" not in str(it["alerts"]))
    site.trefoil("cluster remove --recover us", eu)


@Walk
def clocks(site: Site) -> None:
    """Two regions whose clocks are ten days ahead, within the validity of their certificates."""
    nodes = [site.create(region=name) for name in ("us", "eu")]
    for node in nodes:
        node.options["regions"] = ",".join(f"{it.options['region']}={it.seed}" for it in nodes)
        node.start(*shifted_clock("+10d"))


@clocks.state(Alert("stamps-ahead", "future", "stamps-ahead", shown_as="clock"), Alert("clock", "refused", "ahead"))
def corrected_clocks(site: Site) -> Steps:
    us, eu = site.nodes
    us.writes("early")
    until(lambda: eu.ask("EXISTS", "early"), "replication")
    for node in site.nodes:
        node.stop()
        (node.data / "node.clock").unlink()
    for node in site.nodes:
        node.start()
    alert, _ = yield us
    us.refuses("TRYAGAIN|MISCONF|ERR")
    us.ask(advised(alert, "REPLICATION ACCEPT-CLOCK"), int(time.time()))
    us.writes()
