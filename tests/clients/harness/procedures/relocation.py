"""The procedures that move the data into another cluster: restores (backup.md) and migrations (modes.md)."""

import pytest
import redis
from deployments import wait_ready

from harness.features.backups import archived, archiving

from .application import CLOSED, Checkpoint
from .conditions import CACHE, CACHE_BYTES, IDLE_SECONDS, LAG, MEGABYTE, USER
from .deployment import Cluster, Tool
from .maintenance import restart_proxy
from .scenario import Scenario

# The default limit on the pause is too short for a loaded machine.
CUTOVER = ["--cutover", "--move-slots", "--max-pause", 20_000]


def create_backup(scenario: Scenario, location: str) -> Checkpoint:
    checkpoint = scenario.application.checkpoint()
    scenario.application.await_replication(scenario.cluster)
    scenario.cluster.run("backup", "create", "--to", location, user="backup")
    return checkpoint


def restore_cluster(scenario: Scenario, location: str, original: Cluster, checkpoint: Checkpoint) -> None:
    """Destroys the cluster in service, and replaces it with one like `original` from a backup."""
    site = scenario.site
    scenario.destroy()
    site.spawn("backup", "verify", "--from", location).finish()
    options = {name: value for name, value in original.options.items() if name != "backup_to"}
    cluster = Cluster(site, f"from-{location}", original.topology, restore_from=site.folder / location, **options)
    cluster.has_users = site.has(USER)
    wait_ready(*cluster.nodes)
    for slot in cluster.ask("CHANGES", "SLOT", "LIST"):
        # A consumer may have seen writes that the restore has undone, so none may simply continue.
        with pytest.raises(redis.ResponseError, match="another cluster"):
            cluster.ask("CHANGES", "READ", slot["cursor"])
        cluster.ask("CHANGES", "SLOT", "DROP", slot["name"])
    cluster.await_health()
    scenario.application.products, scenario.application.ledger = checkpoint
    scenario.verify_data(cluster)
    scenario.serve_from(cluster)


def restore(scenario: Scenario) -> None:
    """Undoes a delete from a manual backup, and then restores the whole cluster from its archive."""
    cluster = scenario.begin(**archiving(scenario.site.folder / "archive"))
    products, _ = create_backup(scenario, "manual")
    key = min(products)
    assert cluster.ask("DEL", key) == 1
    cluster.run("backup", "undo", "--from", "manual", "--match", "product:*", user="admin")
    checkpoint = scenario.application.checkpoint()
    scenario.application.await_replication(cluster)
    archived(*(node for node in cluster.nodes if node.info()["role"] == "master"))
    restore_cluster(scenario, "archive", cluster, checkpoint)


def migration(source: Cluster, target: Cluster, *words: object) -> Tool:
    site = source.site
    ends = ["--from", source.nodes[0].address, "--to", target.nodes[0].address]
    login = source.login("admin")
    if site.has(USER):
        login += ["--to-user", "default", "--to-password-file", site.credentials.folder / "password"]
    return site.spawn("migrate", *words, *ends, *login)


def assert_closed(cluster: Cluster, phrase: str) -> None:
    for node in cluster.nodes:
        with pytest.raises(redis.ResponseError, match=phrase):
            node.ask("SET", "stray", 1)


def start_target(scenario: Scenario, name: str = "new") -> Cluster:
    """Steps 1 and 2: starts the target with the source's settings, and takes the advice of the check."""
    source, target = scenario.cluster, Cluster(scenario.site, name, scenario.target_topology)
    target.prepare()
    report = migration(source, target, "--check").finish()
    if scenario.site.has(CACHE):
        assert "Raise its maxmemory" in report
        target.options["maxmemory"] = 3 * CACHE_BYTES // 2 + MEGABYTE // 4
        target.run("config", "set", "maxmemory", target.options["maxmemory"])
    return target


def follow(scenario: Scenario, target: Cluster) -> None:
    """Step 3: copies the data, and follows the source for longer than any idle timeout."""
    source = scenario.cluster
    following = migration(source, target)
    following.await_output("--cutover")
    target.has_users = source.has_users
    source.nodes[0].outlast_idle_timeout()
    scenario.application.await_replication(target)
    assert_closed(target, "migrat")
    assert following.process.poll() is None and "again" not in following.output(), following.output()
    following.kill()


def cut_over(scenario: Scenario, target: Cluster) -> None:
    """Steps 4 and 5, except that the source keeps running."""
    source, application = scenario.cluster, scenario.application
    if scenario.site.has(LAG):
        refused = migration(source, target, "--cutover", "--move-slots", "--timeout", 2 * IDLE_SECONDS)
        refused.refuses("given up", "feed slot", "let its consumer")
        application.await_progress()
        scenario.consumers.release()
    with application.allowing("MIGRATED", CLOSED):
        migration(source, target, *CUTOVER).finish()
        target.has_users = source.has_users
        application.point_at(target.nodes, scenario.proxy)
    assert_closed(source, "MIGRATED")
    scenario.adopt(target)


def migrate(scenario: Scenario) -> None:
    source = scenario.begin()
    target = start_target(scenario)
    follow(scenario, target)
    cut_over(scenario, target)
    source.kill()
    scenario.application.await_progress()
    restart_proxy(scenario)


def abort(scenario: Scenario) -> None:
    """Aborts one migration in time, and a second one after its cutover, which needs the end of the whole target."""
    source, application = scenario.begin(), scenario.application
    target = start_target(scenario, "abandoned")
    follow(scenario, target)
    migration(source, target, "--abort").finish()
    application.await_progress()
    assert_closed(target, "migrat")
    target.kill()

    target = start_target(scenario)
    # A forced abort gives up the target's writes, so the application must not follow the proxy there.
    application.point_at(source.nodes, None)
    application.await_progress()
    with application.allowing("MIGRATED", CLOSED):
        migration(source, target, *CUTOVER, "--skip-slot", "search").finish()
        migration(source, target, "--abort").refuses("the target is open")
        for node in target.nodes:
            migration(source, target, "--abort", "--force").refuses("the target is running")
            assert_closed(source, "MIGRATED")
            node.kill()
        migration(source, target, "--abort", "--force").finish()
    scenario.consumers.move_to(source)
    restart_proxy(scenario)
    application.point_at(source.nodes, scenario.proxy)


def restore_migrated(scenario: Scenario) -> None:
    """Goes back in three steps: to the target after the cutover, the fenced source, and the source before it."""
    source = scenario.begin(**archiving(scenario.site.folder / "fenced"))
    before = create_backup(scenario, "before")
    target = start_target(scenario)
    fenced = scenario.application.checkpoint()
    cut_over(scenario, target)
    archived(*source.nodes)
    source.kill()
    after = create_backup(scenario, "after")
    restore_cluster(scenario, "after", target, after)
    restore_cluster(scenario, "fenced", source, fenced)
    assert scenario.cluster.nodes[0].says("migrat")
    restore_cluster(scenario, "before", source, before)
