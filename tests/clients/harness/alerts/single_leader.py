"""The alerts of a leader and its followers."""

import shutil

from clusters import fill, pairs, until
from conftest import free_port

from harness.clusters.levels import OLD, reach_new_level, stop_at_old_level
from harness.processes.certificates import DAY, mount
from harness.processes.data_files import edit_snapshot, replace_directory
from harness.processes.faults import disk_fault
from harness.workloads.log_fillers import drop_early_log

from .site import MB, PASSWORD, Member, Site, shifted_clock, tls_files
from .table import Alert, Steps, Walk, advised, follow_advice

# Long enough that a busy machine causes no failover of its own.
FAILOVER_MS = 3_000
# The kind and the text depend on whether the node was the Raft leader.
CUT_OFF = "not connected|from the others|not from"


def add_unmanaged(site: Site) -> Member:
    """REPLICAOF needs a plaintext port on its leader. The operator still uses TLS."""
    node = site.add(port=free_port()) if site.is_secure else site.add()
    node.is_unmanaged = True
    return node


@Walk
def pair(site: Site) -> None:
    leader = add_unmanaged(site)
    add_unmanaged(site).follow(leader)


@pair.state(Alert("lag", "exceeds a lag limit", "lag|records"))
def lagging_follower(site: Site) -> Steps:
    leader, follower = site.by_role()
    leader.configure(max_lag_records=1)
    with disk_fault("stuck-writes", follower):
        fill(leader, 10)
        yield leader
        assert leader.lag()[0]["applied-lsn"] < leader.end()
    follower.catch_up(leader)
    leader.configure(max_lag_records=0)


@pair.state(Alert("no-leader", "unreachable|no leader", "master_link_status:down|db-"))
def dead_leader_of_a_pair(site: Site) -> Steps:
    leader, follower = site.by_role()
    leader.kill()
    (alert,) = yield follower
    follower.refuses("MASTERDOWN")
    follower.ask(advised(alert, "REPLICAOF NO ONE"))
    follower.writes()
    leader.start().listening().follow(follower)


@pair.state(Alert("diverged", "an archive of diverged writes", "truncated"))
def writes_on_two_leaders(site: Site) -> Steps:
    leader, follower = site.by_role()
    follower.stop()
    leader.writes("stray")
    leader.stop()
    follower.start().listening().lead()
    leader.start().listening().follow(follower)
    (alert,) = yield follower
    assert not follower.ask("EXISTS", "stray")
    (archive,) = leader.diverged()
    site.trefoil(f"diverged {advised(alert, 'drop')} {archive['id']}", leader)


@pair.state(Alert("deposed", "was deposed", "deposed", shown_as="no-leader"))
def leader_from_an_earlier_epoch(site: Site) -> Steps:
    leader, follower = site.by_role()
    leader.stop()
    copy = shutil.copytree(leader.data, leader.folder / "copy")
    leader.start().writes()
    leader.kill()
    leader.start().writes()
    follower.catch_up(leader)
    leader.kill()
    replace_directory(leader, copy)
    (alert,) = yield leader.start()
    leader.refuses("MASTERDOWN")
    advised(alert, "follow")
    follower.lead()
    leader.follow(follower)


@pair.state(Alert("too-few-followers", "writes are refused", "detached"))
def required_follower_is_dead(site: Site) -> Steps:
    leader, follower = site.by_role()
    leader.alter(acks="semi-sync:1")
    follower.kill()
    yield leader
    leader.refuses("NOREPLICAS")
    follower.start()
    leader.writes()


@pair.state(Alert("acks-overdue", "have not acknowledged", "streaming"))
def required_follower_hangs(site: Site) -> Steps:
    leader, follower = site.by_role()
    with disk_fault("stuck-writes", follower):
        leader.refuses("UNKNOWN")
        yield leader
    leader.writes()


@pair.state(Alert("recovering", "waiting for the followers", "recovering"))
def leader_restarts_alone(site: Site) -> Steps:
    leader, follower = site.by_role()
    follower.kill()
    leader.kill()
    (alert,) = yield leader.start()
    leader.refuses("LOADING|TRYAGAIN")
    advised(alert, "start its followers")
    follower.start()
    leader.writes()


@pair.state(Alert("degraded-acks", "too few copies", "degraded: by fewer followers"))
def writes_without_the_follower(site: Site) -> Steps:
    leader, follower = site.by_role()
    leader.alter(on_lost_acks="degrade")
    follower.kill()
    leader.writes()
    yield leader
    follower.start()


@Walk
def full_sync(site: Site) -> None:
    leader = add_unmanaged(site)
    fill(leader, 40, 100_000)
    drop_early_log(leader)


@full_sync.state(Alert("node-state", "still syncing: snapshot", "snapshot|sync_in_progress:1"))
def slow_full_sync(site: Site) -> Steps:
    (leader,) = site.nodes
    leader.configure(sync_bandwidth="10kb")
    node = add_unmanaged(site)
    node.follow(leader)
    (alert,) = yield node
    assert not node.is_ready() and alert["incident"]["health"] == "degraded"
    advised(alert, "wait")
    leader.configure(sync_bandwidth=0)


@Walk
def three(site: Site) -> None:
    site.options["failover_per_minute_max"] = 0
    site.found({}, {}, {})
    site.nodes[0].alter(failover_timeout=FAILOVER_MS)


@three.state(Alert("clients-refused", "refuses new connections", "db-"))
def full_leader(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    with leader.full():
        (alert,) = yield follower
        assert alert["incident"]["health"] == "degraded"
        advised(alert, "raise maxclients")


@three.state(Alert("node-down", "unreachable", "down|suspect|unreachable"))
def dead_follower(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    follower.kill()
    leader.await_gossip(follower)
    yield leader
    leader.writes()
    follower.start()


@three.state(Alert("node-down", "unreachable", "down|suspect|unreachable"))
def replaced_leader(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.kill()
    follower.writes()
    follower.await_gossip(leader)
    yield follower
    leader.start()


@three.state(Alert("no-leader", "unreachable|no leader", "db-"))
def dead_leader_under_manual_failover(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.alter(failover="manual")
    leader.kill()
    (alert,) = yield follower
    follower.refuses("MASTERDOWN")
    assert "automatically" not in alert["advice"]
    site.trefoil("failover", follower)
    follower.writes()
    follower.alter(failover="automatic")
    leader.start()


@three.state(Alert("no-leader", "has no leader", "db-"))
def only_barred_nodes_are_left(site: Site) -> Steps:
    leader, *followers = site.by_role()
    for node in followers:
        node.configure(replica_priority=0)
    until(lambda: not pairs(leader.ask("FAILOVER", "PLAN"))["next"], "no successor")
    leader.kill()
    (alert,) = yield followers[0]
    followers[0].refuses("MASTERDOWN")
    follow_advice(site, alert, "failover --to", NODE=followers[0].name)
    followers[0].writes()
    for node in followers:
        node.configure(replica_priority=100)
    leader.start()


@three.state(Alert("no-majority", "lost contact", "voter"), Alert("control-plane", "1 of 3 voters", "voter"))
def two_dead_followers(site: Site) -> Steps:
    leader, *followers = site.by_role()
    for node in followers:
        node.kill()
    yield leader
    leader.refuses("MASTERDOWN")
    followers[0].start()
    leader.writes()
    followers[1].start()


@three.state(Alert("draining", "prepared for maintenance", "addr="))
def drained_follower(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    site.trefoil(f"cluster drain {follower.name}", leader)
    (alert,) = yield leader
    assert not follower.is_ready()
    follow_advice(site, alert, "cluster drain")


@three.state(Alert("script-busy", "script", "script|db-", shown_as="node-down"))
def endless_script(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    with leader.waiting("EVAL", "while true do end", 0):
        (alert,) = yield follower
        leader.refuses("BUSY")
        leader.ask(advised(alert, "SCRIPT KILL"))


@three.state(Alert("parameters", "maxmemory-policy differs", "allkeys-lru"), incidents=0)
def different_parameters(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    follower.configure(maxmemory_policy="allkeys-lru")
    (alert,) = yield leader
    assert f"allkeys-lru on {follower.name}" in alert["text"]
    follow_advice(site, alert, "config set", VALUE="noeviction")


@three.state(Alert("control-log-stalled", "control log has not been synced", "sync"))
def hanging_control_log(site: Site) -> Steps:
    leader, *followers = site.by_role()
    controller = pairs(leader.ask("CLUSTER", "VIEW"))["raft-leader"]
    follower = next(node for node in followers if controller not in (node.data / "node.id").read_text())
    with disk_fault("stuck-syncs", follower):
        leader.alter(failover_timeout=FAILOVER_MS + 1)
        yield leader
        leader.writes()


@three.state(Alert("versions", "the upgrade is unfinished", f"feature_level:{OLD}"))
def unfinished_upgrade(site: Site) -> Steps:
    first, second, absent = site.nodes
    stop_at_old_level(site.nodes)
    first.start()
    second.start().writes()
    yield first
    absent.start()
    reach_new_level(site.nodes)


@three.state(Alert("failover", "in progress", "db-"))
def slow_handover(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.alter(failover_timeout=60_000)
    with disk_fault("stuck-writes", follower):
        leader.writes()
        with leader.waiting("FAILOVER", "TO", "127.0.0.1", follower.port, "TIMEOUT", 600_000):
            yield leader
    until(lambda: site.by_role()[0] is follower, "the new leader")


@Walk
def partitions(site: Site) -> None:
    site.has_relays = True
    three.start(site)


@partitions.state(Alert("forwarding-failed", "can't be forwarded", "peers"))
def peer_port_refuses_new_connections(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.relay.is_severed = True
    leader.ask("CLIENT", "KILL", "TYPE", "normal")
    follower.refuses("MASTERDOWN")
    (alert,) = yield leader
    advised(alert, "peer port")
    leader.relay.mend()
    follower.writes()


@partitions.state(Alert("node-down|node-state", CUT_OFF, "down|suspect|detached"))
def isolated_follower(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    with site.isolated(follower):
        leader.await_gossip(follower)
        (alert,) = yield leader
        leader.writes()
        follower.refuses("MASTERDOWN")
        advised(alert, "network")


@partitions.state(Alert("syncing", CUT_OFF, "down|suspect|detached", shown_as="node-down|node-state"))
def follower_restarts_in_a_partition(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.writes()
    follower.catch_up(leader)
    with site.isolated(follower):
        follower.kill()
        follower.start().listening()
        leader.await_gossip(follower)
        (alert,) = yield leader
        assert not follower.is_ready()
        advised(alert, "network")


@partitions.state(Alert("node-state", "still syncing", "catching-up|master_link"))
def follower_catches_up(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    follower.kill()
    fill(leader, 40, 100_000)
    with leader.relay.stalling(MB):
        follower.start()
        (alert,) = yield leader
        advised(alert, "wait")
    follower.catch_up(leader)


@partitions.state(Alert("node-state", "majority", "down|suspect"))
def isolated_leader(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    with site.isolated(leader):
        follower.writes()
        follower.await_gossip(leader)
        yield leader
        leader.refuses("MASTERDOWN")


@partitions.state(
    Alert("interim-leader", "leads only until", "db-"), Alert("node-state", "syncing", "catching-up|link"), incidents=2
)
def barred_node_has_the_newest_writes(site: Site) -> Steps:
    """This takes two faults: a dead leader, and a stalled link to its successor."""
    leader, barred, lagging = site.by_role()
    barred.configure(replica_priority=0)
    lagging.kill()
    fill(leader, 40, 100_000)
    until(lambda: not pairs(leader.ask("FAILOVER", "PLAN"))["next"], "no successor")
    leader.kill()
    with barred.relay.stalling(MB):
        lagging.start()
        yield barred
        barred.refuses("MASTERDOWN")
    lagging.writes()
    leader.start()


@partitions.state(Alert("timers", "needs a failover-timeout of", "failover-timeout"), incidents=0)
def slow_syncs(site: Site) -> Steps:
    node = site.nodes[0]
    with disk_fault("slow-syncs", *site.nodes):
        for timeout in range(2_000, 2_005):
            node.alter(failover_timeout=timeout)
        (alert,) = yield node
    assert "=MS" not in alert["advice"], alert
    follow_advice(site, alert, "keyspace alter", MS="60000")


@Walk
def members(site: Site) -> None:
    # A node that requires client certificates is never open.
    site.options |= {"peer_secret": "the secret of this cluster", "tls_auth_clients": "no"}
    three.start(site)


@members.state(Alert("unformed", "not in a cluster yet", "join"))
def wrong_join_address(site: Site) -> Steps:
    nobody = f"127.0.0.1:{free_port()}"
    node = site.add(join=nobody)
    (alert,) = yield node
    assert nobody in alert["text"] and not node.is_ready()
    assert "0 voters" not in site.shell(site.line("status", node)).stdout
    site.discard(node)


@members.state(Alert("peer-refused", "secret", "peer"))
def wrong_peer_secret(site: Site) -> Steps:
    node = site.add(join=site.nodes[0].seed, peer_secret="the secret of another cluster")
    (alert,) = yield node
    advised(alert, "the same peer-secret")
    node.stop()
    node.options |= site.options
    node.start()


@members.state(Alert("removed", "was removed", "data-dir"))
def removed_node_returns(site: Site) -> Steps:
    node, leader = site.nodes[-1], site.by_role()[0]
    node.kill()
    until(lambda: leader.info()["connected_slaves"] == len(site.nodes) - 2, "a lost follower")
    site.trefoil(f"cluster remove {node.name}", site.nodes[0])
    (alert,) = yield node.start()
    assert not node.is_ready()
    advised(alert, "stop it")
    site.discard(node)


@members.state(Alert("rejected", "no shard 7", "join"))
def wrong_shard(site: Site) -> Steps:
    node = site.add(join=site.nodes[0].seed, shard=7)
    yield node
    assert not node.is_ready()
    site.discard(node)


@members.state(Alert("open-node", "without a password", "nopass"), incidents=0, is_secure_only=True)
def node_without_a_password(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    follower.configure(requirepass="")
    (alert,) = yield leader
    with follower.one(password=None) as stranger:
        stranger.config_set(advised(alert, "requirepass"), PASSWORD)


@Walk
def certificates(site: Site) -> None:
    """On a plain site, only the peers use TLS."""
    for _ in range(2):
        node = site.create(**({"join": site.nodes[0].seed} if site.nodes else {}))
        node.options |= tls_files(node.folder, "peer_tls")
        node.start().listening()


@certificates.state(Alert("certificate-expiring", "expires in 5 days", "expir"), incidents=0)
def expiring_certificate(site: Site) -> Steps:
    node = site.nodes[0]
    mount(node.folder, site.issue(starts=-85 * DAY, expires=5.5 * DAY))
    (alert,) = yield node
    advised(alert, "loads the new files by itself")
    mount(node.folder, site.certificate)


@certificates.state(Alert("credentials-not-reloaded", "not PEM", "cert"), incidents=0)
def truncated_certificate(site: Site) -> Steps:
    node = site.nodes[0]
    mount(node.folder, site.certificate | {"cert": site.certificate["cert"][:300]})
    (alert,) = yield node
    node.writes()
    advised(alert, "correct the file")
    mount(node.folder, site.certificate)


@certificates.state(Alert("credentials-refused", "not valid for 127.0.0.1", "cert"))
def peer_certificate_of_another_host(site: Site) -> Steps:
    node = site.nodes[1]
    node.kill()
    mount(site.folder, site.issue(names="URI:trefoil:node"))
    node.options |= tls_files(site.folder, "peer_tls")
    (alert,) = yield node.start()
    advised(alert, "correct the certificates")
    mount(site.folder, site.certificate)


@certificates.state(Alert("certificate-expired", "has expired", "expir"))
def expired_peer_certificate(site: Site) -> Steps:
    site.discard(site.nodes[0])
    site.discard(site.nodes[0])
    mount(site.folder, site.issue(starts=-2 * DAY, expires=-DAY))
    (alert,) = yield site.add(**tls_files(site.folder, "peer_tls"))
    advised(alert, "loads the new files by itself")
    mount(site.folder, site.certificate)


@certificates.state(Alert("no-valid-certificate", "clients need TLS", "expir"), is_secure_only=True)
def certificate_expired_by_the_nodes_clock(site: Site) -> Steps:
    """If it had expired by the operator's clock too, no tool could connect."""
    site.discard(site.nodes[0])
    node = site.create()
    mount(node.folder, site.issue(expires=DAY))
    (alert,) = yield node.start(*shifted_clock("+2d"))
    assert not node.is_ready()
    advised(alert, "renew the certificate")
    mount(node.folder, site.certificate)


@Walk
def mismatch(site: Site) -> None:
    three.start(site)


@mismatch.state(Alert("data-mismatch", "differ", "mismatch|differ"))
def corrupted_follower(site: Site) -> Steps:
    leader, follower, _ = site.by_role()
    leader.writes("kept", "original")
    follower.catch_up(leader)
    edit_snapshot(follower, {"original": "modified"})
    leader.configure(scrub_interval=1)
    (alert,) = yield leader
    assert follower.local().get("kept") == b"modified"
    follow_advice(site, alert, "repair")
    until(lambda: follower.local().get("kept") == b"original", "the repair")
