"""The procedures that keep one cluster in service. Each names the page of the manual that it follows."""

import os

import pytest
import redis
from clusters import until
from conftest import binary
from deployments import wait_ready

from .application import CLOSED, LOCK
from .conditions import FREE_BYTES, IDLE, IDLE_SECONDS, LAG, MEGABYTE, PORTS, TLS, USER, USERS
from .deployment import HOMED_PREFIX, Member
from .scenario import Scenario


def failover(scenario: Scenario) -> None:
    """production.md: a planned failover, and then a crash of the new leader."""
    cluster = scenario.begin()
    successor = next(node for node in cluster.first_region() if node is not cluster.leader())
    cluster.run("failover", "--plan")
    cluster.run("failover", "--to", successor.name)
    assert successor.info()["role"] == "master"
    cluster.await_health()
    with scenario.application.allowing(CLOSED):
        successor.kill()
    successor.start()
    cluster.await_health()


def catch_up_when_named(scenario: Scenario) -> None:
    """A move of partitions waits for the lagging consumer and says so. The application must not wait with it."""
    until(lambda: "slot search" in scenario.cluster.run("cluster", "members"), "a change that names the feed slot")
    scenario.application.await_progress()
    scenario.consumers.release()


def resize(scenario: Scenario) -> None:
    """maintenance.md: adds a node, and removes the leader or the first leaderless node."""
    cluster, site = scenario.begin(), scenario.site
    leaving = cluster.leader()
    cluster.join()
    waits_for_feed = site.has(LAG) and cluster.topology == "leaderless"
    if waits_for_feed:
        catch_up_when_named(scenario)
    cluster.await_health()
    scenario.application.point_at(cluster.nodes, scenario.proxy)
    with scenario.application.allowing(CLOSED, "MISCONF"):
        grace = 2 * IDLE_SECONDS if site.has(IDLE) else 1
        removal = cluster.spawn("cluster", "drain", leaving.name, "--remove", "--grace", grace)
        if waits_for_feed:
            scenario.consumers.hold()
            catch_up_when_named(scenario)
        removal.finish()
        leaving.stop()
        cluster.nodes.remove(leaving)


def rebalance(scenario: Scenario) -> None:
    """sharding.md: adds a shard, and gives it half of the hash slots."""
    cluster = scenario.begin(shard_routing="forward")
    if cluster.has_regions:
        cluster.spawn("cluster", "add-shard").refuses("single-leader")
        cluster.spawn("cluster", "rebalance").refuses("single-leader")
        return
    size = len(cluster.nodes)
    cluster.run("cluster", "add-shard", "--dry-run")
    cluster.run("cluster", "add-shard", "--nodes", size)
    for _ in range(size):
        cluster.join()
    cluster.run("cluster", "rebalance")
    assert [shard["slot-count"] for shard in cluster.await_health()["sharding"]["shards"]] == [8192, 8192]
    cluster.spawn("home", "set", HOMED_PREFIX, "us").refuses("multi-leader")


def move_home(scenario: Scenario) -> None:
    """homes.md: moves the lock's home away and back."""
    cluster = scenario.begin()
    for region in ("eu", "us"):
        cluster.run("home", "set", HOMED_PREFIX, region)
        assert {node.ask("HOME", "OF", LOCK) for node in cluster.nodes} == {region}
        scenario.application.await_progress()


def upgrade(scenario: Scenario) -> None:
    """upgrades.md: a backup and a rolling restart, from PREVIOUS_RELEASE if that is set."""
    previous = os.environ.get("PREVIOUS_RELEASE")
    cluster = scenario.begin(program=previous and os.path.abspath(previous))
    cluster.run("backup", "create", "--to", "backups", user="backup")
    leader = cluster.leader()
    for node in sorted(cluster.nodes, key=lambda it: it is leader):
        if node in cluster.first_region():
            cluster.run("cluster", "drain", node.name)
        else:
            cluster.spawn("cluster", "drain", node.name).refuses("--force")
            cluster.run("cluster", "drain", node.name, "--force")
        with scenario.application.allowing(CLOSED):
            node.stop()
            node.program = binary()
            node.start()
            cluster.await_health()
    restart_proxy(scenario)
    until(lambda: cluster.await_health()["upgrade"]["finished"], "the new feature level")


def restart_proxy(scenario: Scenario) -> None:
    if proxy := scenario.proxy:
        with scenario.application.allowing(CLOSED, through_proxy=True):
            proxy.stop()
            proxy.program = binary()
            wait_ready(proxy.start())


def rotate(scenario: Scenario) -> None:
    """networking.md: replaces the passwords, the peer secret, the certificates and their CA."""
    cluster, site = scenario.begin(), scenario.site
    credentials = site.credentials
    endpoints = [*cluster.nodes, *filter(None, [scenario.proxy])]
    old = {name: (credentials.folder / name).read_text() for name in ("password", "secret", "ca")}
    new = {"password": "second-password", "secret": "second-peer-secret", **credentials.issue("second")}

    def install(**files: str | None) -> None:
        def reloads() -> list[int]:
            return [it.log.read_text().count("reloaded the ") for it in endpoints]

        groups = 2 + site.has(TLS | PORTS) + site.has(TLS)
        goals = [count + groups for count in reloads()]
        credentials.write(**files)
        until(lambda: all(count >= goal for count, goal in zip(reloads(), goals, strict=True)), "reloaded files")
        scenario.application.await_progress()

    def change_users(rule: str, passwords: int) -> None:
        if site.has(USER):
            for user in USERS:
                cluster.ask("ACL", "SETUSER", user, rule)
            until(lambda: all(len(it.ask("ACL", "GETUSER", user)["passwords"]) == passwords for it in endpoints))

    change_users(f">{new['password']}", 2)
    install(other_password=new["password"], other_secret=new["secret"], ca=old["ca"] + new["ca"])
    until(lambda: all(it.one(password=new["password"]).ping() for it in endpoints), "the new password")
    credentials.password = new["password"]
    swapped = {"other_password": old["password"], "other_secret": old["secret"]}
    install(password=new["password"], secret=new["secret"], pair=new["pair"], **swapped)
    scenario.consumers.move_to(cluster)
    change_users(f"<{old['password']}", 1)
    install(other_password=None, other_secret=None, ca=new["ca"])

    # Open links outlast a rotation, so only a restart shows that the new credentials work between processes.
    with scenario.application.allowing(CLOSED):
        cluster.nodes[-1].stop()
        cluster.nodes[-1].start()
        cluster.await_health()
    restart_proxy(scenario)
    for endpoint in endpoints:
        with pytest.raises(redis.AuthenticationError):
            endpoint.one(password=old["password"])


def damage(node: Member, pattern: str) -> None:
    """Flips a bit of the first product in the newest file of a kind."""
    with max(node.data.glob(pattern)).open("r+b") as file:
        file.seek(file.read().index(b"product:"))
        file.write(b"q")


def repair(scenario: Scenario) -> None:
    """self-repair.md: a running leader rewrites a damaged log, and a crashed one with a damaged snapshot rejoins."""
    cluster = scenario.begin(scrub_interval=0)
    leader = cluster.leader()
    leader.ask("SAVE")
    damage(leader, "wal-*.log")
    if leader.volume:
        # This holds a new log segment, but no snapshot beside it.
        leader.volume.leave(5 * MEGABYTE)
        cluster.spawn("scrub").refuses("is damaged", "No space left", "free space")
        leader.volume.leave(2 * FREE_BYTES)
    cluster.run("scrub")
    assert leader.files("damaged.")
    cluster.run("repair")
    with scenario.application.allowing(CLOSED):
        leader.kill()
    damage(leader, "snap-*.trefoil")
    leader.start()
    # A rejoining node has no stored users at first, so the tools ask another.
    cluster.nodes.sort(key=lambda it: it is leader)
    cluster.await_health()
    assert leader.files("damaged-")
