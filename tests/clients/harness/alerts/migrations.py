"""The alerts while data moves: from Redis, between shards, and to another cluster."""

import contextlib
import subprocess

from clusters import SlowLink, fill, pairs, until
from conftest import binary
from redis_servers import Redis, program

from .site import MB, Site
from .table import Alert, Steps, Walk, advised, follow_advice

KEYS = 2_000


@Walk
def from_redis(site: Site) -> None:
    folder = site.folder / "source"
    folder.mkdir()
    (folder / "redis-server").symlink_to(program("valkey"))
    site.source = Redis(folder, {"requirepass": "source"})
    site.cleanup.callback(site.source.kill)
    fill(site.source, KEYS, 1_000)
    site.link = site.cleanup.enter_context(contextlib.closing(SlowLink(0)))
    site.link.target = site.source.port
    site.add(source_auth="source")


@from_redis.state(Alert("source-syncing", "is not current", "master_link_status:down"))
def first_sync(site: Site) -> Steps:
    (node,) = site.nodes
    site.source.ask("CONFIG", "SET", "repl-diskless-sync-delay", 600)
    node.follow(site.link)
    (alert,) = yield node
    advised(alert, "do not cut over")
    assert not node.info("keyspace")
    site.source.ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    until(lambda: node.ask("DBSIZE") == KEYS, "the copy")


@from_redis.state(Alert("source-lagging", "lags by", "lag"))
def frozen_source(site: Site) -> Steps:
    (node,) = site.nodes
    node.configure(max_lag_ms=500)
    site.await_status(node, lambda it: it["groups"][0]["redis-source"]["lag-ms"] is None)
    with site.source.frozen():
        (alert,) = yield node
        advised(alert, "do not cut over")
    node.configure(max_lag_ms=0)


@from_redis.state(Alert("source-too-large", f"maxmemory is {MB}", "LARGEST KEYS"))
def large_source(site: Site) -> Steps:
    (node,) = site.nodes
    node.configure(maxmemory=MB)
    (alert,) = yield node
    assert node.ask("DBSIZE") == KEYS
    advised(alert, "raise maxmemory")
    node.configure(maxmemory="100gb")


@from_redis.state(Alert("source-down", "has failed", "master_link_status:down"))
def unreachable_source(site: Site) -> Steps:
    (node,) = site.nodes
    site.link.sever()
    site.source.ask("SET", "late", 1)
    yield node
    assert not node.ask("EXISTS", "late")
    site.link.mend()
    until(lambda: node.ask("EXISTS", "late"), "the missed write")


@from_redis.state(
    Alert("loading", "partly loaded", "loading:1|sync_in_progress:1"), Alert("disk-stalled", "not been written", "log_")
)
def partial_copy(site: Site) -> Steps:
    (node,) = site.nodes
    # More than the log buffers, so that the load waits for the disk.
    site.source.ask("DEBUG", "POPULATE", 1_000, "large", 100_000)
    site.source.ask("DEBUG", "CHANGE-REPL-ID")
    (node.folder / "stuck-file").symlink_to("wal-")
    site.link.cut()
    yield node
    node.refuses("LOADING", "GET late")
    site.source.ask("DEL", *(f"large:{number}" for number in range(1_000)))
    (node.folder / "stuck-file").unlink()


@from_redis.state(Alert("never-synced", "password|masterauth", "master_link_status:down"))
def missing_password(site: Site) -> Steps:
    site.discard(site.nodes[0])
    node = site.add()
    node.follow(site.source)
    (alert,) = yield node
    advised(alert, "do not cut over")
    assert not node.info("keyspace")
    node.configure(masterauth="source")
    until(lambda: node.ask("DBSIZE") >= KEYS, "the copy")


@Walk
def shards(site: Site) -> None:
    site.options |= {"shards": 2, "shard_size": 1, "shard_routing": "forward"}
    site.found({}, {})
    site.nodes[0].alter(failover_timeout=3_000)
    fill(site.nodes[0], KEYS, 1_000)


@shards.state(Alert("shard-nodes", "shard 2 has 0 of 1", "(?i)shard"))
def shard_without_nodes(site: Site) -> Steps:
    first = site.nodes[0]
    first.ask("CLUSTER", "ADD-SHARD")
    (alert,) = yield first
    seed = next(node.seed for node in site.nodes if f"--join {node.seed} --shard 2" in alert["advice"])
    until(site.add(join=seed, shard=2).is_ready, "the new node")
    site.trefoil("cluster rebalance", first)


@shards.state(Alert("node-down", "shard 2: .*db-3", "db-3"), Alert("control-plane", "all electable nodes", "db-3"))
def dead_shard(site: Site) -> Steps:
    first, _, last = site.nodes
    last.kill()
    yield first
    first.refuses("CLUSTERDOWN|MASTERDOWN", "DBSIZE")
    last.start()
    until(lambda: first.ask("DBSIZE") == KEYS, "all keys")


@shards.state(Alert("node-down", "shard 2: ", "down|suspect"))
def restart_beside_a_dead_shard(site: Site) -> Steps:
    """The restarted node does not know the dead one's HTTP address, so Prometheus loses that target."""
    first, _, last = site.nodes
    last.kill()
    first.kill()
    until(first.start().is_ready, "the restarted node")
    first.await_gossip(last)
    yield first
    last.start()
    until(lambda: first.ask("DBSIZE") == KEYS, "all keys")


@shards.state(Alert("rebalance", "shard 3 has no slots", "4096"))
def shard_without_slots(site: Site) -> Steps:
    first = site.nodes[0]
    first.ask("CLUSTER", "ADD-SHARD")
    node = site.add(join=first.seed, shard=3)
    (alert,) = yield first
    follow_advice(site, alert, "cluster remove-shard")
    site.discard(node)


@shards.state(Alert("migration", "paused", "slots"), incidents=2)
def failing_slot_move(site: Site) -> Steps:
    first, _, last = site.nodes
    last.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    first.ask("CLUSTER", "REMOVE-SHARD", 2)
    (alert,) = yield first
    follow_advice(site, alert, "cluster rebalance --cancel")
    last.ask("CLIENT", "UNPAUSE")
    assert first.ask("DBSIZE") == KEYS


@shards.state(Alert("slots-frozen", "waiting for a slot migration", "slots"))
def hanging_slot_move(site: Site) -> Steps:
    first, _, last = site.nodes
    first.ask("CLUSTER", "REBALANCE", "THROTTLE", 50_000)
    first.ask("CLUSTER", "REMOVE-SHARD", 2)
    until(lambda: pairs(last.ask("CLUSTER", "REBALANCE", "STATUS"))["migration"], "a slot move")
    for node in site.nodes:
        (node.folder / "stuck-file").symlink_to("control")
    yield first
    for node in site.nodes:
        (node.folder / "stuck-file").unlink()
    until(lambda: first.ask("CLUSTER", "REBALANCE", "CANCEL"), "the control plane")
    until(lambda: first.ask("DBSIZE") == KEYS, "all keys")


@Walk
def cutover(site: Site) -> None:
    site.add().writes("moved")


@cutover.state(Alert("importing", "read-only", "import"), incidents=0)
def target_of_a_migration(site: Site) -> Steps:
    source, target = site.nodes[0], site.add()
    ends = f"--from {source.address} --to {target.address}"
    with subprocess.Popen([binary(), "migrate", *ends.split(), *site.login], env=site.environment) as copier:
        try:
            (alert,) = yield target
        finally:
            copier.kill()
    target.refuses("READONLY")
    site.trefoil(f"migrate {advised(alert, '--cutover')} {ends}")
    target.writes()
    site.discard(source)


@cutover.state(Alert("migrated", "the data has moved to", "fence-clients\n127"))
def source_of_a_migration(site: Site) -> Steps:
    source, target = site.nodes[0], site.add()
    site.trefoil(f"migrate --cutover --from {source.address} --to {target.address}")
    (alert,) = yield source
    source.refuses("MIGRATED")
    assert target.address in alert["text"] and target.ask("EXISTS", "moved")
    site.discard(source)
