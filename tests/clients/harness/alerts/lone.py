"""The alerts of a single node: memory, feed slots, disks, threads and limits."""

import itertools
import os
import shutil
import signal

import pytest
import redis
import tools
from clusters import fill, until

from harness.features.change_feeds import add_user
from harness.procedures.conditions import Volume
from harness.processes.faults import disk_fault
from harness.processes.memory import replace_cgroup_file
from harness.processes.namespaces import pretend_cgroup

from .site import MB, Site
from .table import Alert, Steps, Walk, advised


@Walk
def lone(site: Site) -> None:
    site.add(changes_max_retained_log=MB, dbfilename="dump.rdb")


@lone.state(Alert("out-of-memory", "above maxmemory", "LARGEST KEYS"), Alert("writes-refused", "memory", "LARGEST"))
def full_memory(site: Site) -> Steps:
    (node,) = site.nodes
    node.writes("large", "v" * 2 * MB)
    node.configure(maxmemory=MB)
    alert, _ = yield node
    node.refuses("OOM")
    assert node.ask("STRLEN", "large") == 2 * MB
    advised(alert, "delete keys")
    node.ask("DEL", "large")
    node.writes()
    node.configure(maxmemory=0)


@lone.state(Alert("memory-low", "maxmemory", "LARGEST KEYS"))
def nearly_full_memory(site: Site) -> Steps:
    (node,) = site.nodes
    fill(node, 80, 100_000)
    node.configure(maxmemory=int(node.info("memory")["used_memory"] / 0.97))
    (alert,) = yield node
    node.writes()
    advised(alert, "raise that limit")
    node.configure(maxmemory="100gb")


@lone.state(Alert("paused", "clients are paused", "pause"))
def paused_clients(site: Site) -> Steps:
    (node,) = site.nodes
    node.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    with node.waiting("SET", "probe", 1) as writer:
        (alert,) = yield node
        assert not writer.can_read()
        node.ask(advised(alert, "CLIENT UNPAUSE"))
        assert writer.read_response() == b"OK"


@lone.state(Alert("changes-slot-at-risk", "slot search lags", "at-risk"))
def lagging_slot(site: Site) -> Steps:
    (node,) = site.nodes
    node.ask("CHANGES SLOT CREATE search")
    node.writes("large", "v" * (MB * 3 // 4))
    (alert,) = yield node
    advised(alert, "read and acknowledge")
    cursor, events, *_ = node.ask("CHANGES READ SLOT search")
    assert events
    node.ask("CHANGES SLOT ACK search", cursor)


@lone.state(Alert("changes-slot-lost", "slot narrow is lost", "lost"))
def lost_slot(site: Site) -> Steps:
    """A swap with a database that its user cannot read loses a slot without megabytes of log."""
    (node,) = site.nodes
    with node.one(**add_user([node], "narrow", "+xadd (+select|1)")) as client:
        client.execute_command("CHANGES SLOT CREATE narrow MATCH order INTO orders")
    node.ask("SWAPDB", 1, 2)
    (alert,) = yield node
    node.ask(advised(alert, "CHANGES SLOT DROP narrow"))


@lone.state(Alert("changes-slot-stalled", "slot copy cannot deliver.*WRONGTYPE", "WRONGTYPE"))
def stalled_slot(site: Site) -> Steps:
    (node,) = site.nodes
    node.ask("CHANGES SLOT CREATE copy MATCH order INTO events")
    node.writes("events")
    node.writes("order")
    yield node
    node.ask("DEL", "events")
    until(lambda: node.ask("XLEN", "events") == 1, "the delayed event")


@lone.state(Alert("rdb-failed", "RDB file is outdated", "status:err"))
def failed_rdb_save(site: Site) -> Steps:
    (node,) = site.nodes
    file = node.data / "dump.rdb"
    file.unlink(missing_ok=True)
    file.mkdir()
    node.refuses("ERR", "SAVE")
    (alert,) = yield node
    file.rmdir()
    node.ask(advised(alert, "BGSAVE"))
    until(file.is_file, "the RDB file")


@Walk
def disk(site: Site) -> None:
    site.add(ack_timeout=500)


@disk.state(Alert("log-failed", "log can't be written", "status:err"))
def failing_disk(site: Site) -> Steps:
    (node,) = site.nodes
    with disk_fault("failing-writes", node):
        node.refuses("UNKNOWN|MISCONF")
        (alert,) = yield node
        node.refuses("MISCONF")
        advised(alert, "resume by themselves")
    node.writes()


@disk.state(Alert("disk-stalled", "has not been synced", r"log_unsynced_age_ms:[1-9]"))
def hanging_disk(site: Site) -> Steps:
    (node,) = site.nodes
    with disk_fault("stuck-syncs", node), node.waiting("SET", "probe", 2):
        (alert,) = yield node
        assert not node.is_ready()
        advised(alert, "recovers by itself")
    node.writes()


@disk.state(Alert("snapshot-failed", "snapshot is due and fails", "status:err"))
def failed_snapshot(site: Site) -> Steps:
    (node,) = site.nodes
    node.writes()
    with disk_fault("failing-writes", node):
        node.configure(save="1 1")
        (alert,) = yield node
        node.refuses("ERR|MISCONF", "SAVE")
        advised(alert, "it is retried")
    until(lambda: node.info("persistence")["rdb_changes_since_last_save"] == 0, "a snapshot")
    node.configure(save="")


@disk.state(Alert("damaged-file", "snap-", "snap-"), Alert("scrub", "snap-", "snap-"))
def damaged_snapshot(site: Site) -> Steps:
    (node,) = site.nodes
    node.writes("kept", "original")
    until(lambda: node.ask("SAVE"), "a snapshot")
    file = max(node.data.glob("snap-*.trefoil"))
    # The alert lasts only until the node has written another snapshot.
    with disk_fault("failing-writes", node):
        file.write_bytes(file.read_bytes().replace(b"original", b"modified"))
        node.configure(scrub_interval=1)
        alert, _ = yield node
        advised(alert, "keep it running")
    site.await_health()
    node.kill()
    assert node.start().listening().ask("GET", "kept") == b"original"


@disk.state(Alert("directory-replaced", "data directory", "data-dir"))
def replaced_directory(site: Site) -> Steps:
    (node,) = site.nodes
    with node.frozen():
        shutil.copytree(node.data.rename(node.folder / "own"), node.data)
    (alert,) = yield node
    node.refuses("MISCONF")
    advised(alert, "restart it")
    node.kill()
    node.start().writes()


@disk.state(Alert("backup", "backups are failing", "backup_last_error:.*cannot access"))
def failing_backups(site: Site) -> Steps:
    (node,) = site.nodes
    store, link = site.folder / "store", site.folder / "backups"
    store.mkdir()
    link.symlink_to(store)
    node.stop()
    node.options["backup_to"] = link
    node.start().writes()
    site.await_health()
    with node.frozen():
        link.unlink()
        link.touch()
    node.writes()
    yield node
    with node.frozen():
        link.unlink()
        link.symlink_to(store)


@Walk
def load(site: Site) -> None:
    site.add(threads=2, logfile="file.log")


@load.state(Alert("log-blocked", "server log has been blocked", "server_log_dropped_lines"))
def logfile_that_nobody_reads(site: Site) -> Steps:
    (node,) = site.nodes
    pipe = node.folder / "file.log"
    pipe.unlink()
    os.mkfifo(pipe)
    node.process.send_signal(signal.SIGHUP)
    (alert,) = yield node
    assert node.is_ready()
    advised(alert, "logfile")
    site.cleanup.callback(os.close, os.open(pipe, os.O_RDONLY | os.O_NONBLOCK))
    pipe.unlink()


@load.state(Alert("clients-refused", "connections are refused", "maxclients|rejected_connections:[1-9]"))
def too_many_clients(site: Site) -> Steps:
    (node,) = site.nodes
    with node.one() as client:
        client.config_set("maxclients", 1)
        with pytest.raises(redis.ConnectionError):
            node.ask("PING")
        client.config_set("maxclients", 100)
    (alert,) = yield node
    advised(alert, "raise maxclients")


@load.state(Alert("thread-stalled", "a worker thread has been stalled", "idle=[1-9]"))
def stalled_worker(site: Site) -> Steps:
    (node,) = site.nodes
    with node.waiting("DEBUG", "SLEEP", 600) as sleeper:
        until(lambda: not node.is_ready(), "a stall")
        (alert,) = yield node
        assert not sleeper.can_read()
    advised(alert, "restart it")
    node.kill()
    node.start()


@Walk
def container(site: Site) -> None:
    tools.require("namespaces")
    node = site.create(maxmemory="100mb")
    node.volume, node.cgroup = Volume(node.data), node.folder / "cgroup"
    site.cleanup.callback(node.volume.close)
    node.options["data_dir"] = node.data / "trefoil"
    node.start(*node.volume.prefix, *pretend_cgroup(node.cgroup, {"memory.max": 1024 * MB}))


@container.state(Alert("disk-low", "disk", "data-dir"))
def nearly_full_disk(site: Site) -> Steps:
    (node,) = site.nodes
    node.volume.leave(2 * MB)
    (alert,) = yield node
    node.writes()
    advised(alert, "free")
    (node.volume.path / "ballast").unlink()


@container.state(Alert("memory-limit", "maxmemory", f"cgroup_memory_limit:{1024 * MB}"), incidents=0)
def maxmemory_above_the_limit(site: Site) -> Steps:
    (node,) = site.nodes
    node.configure(maxmemory="2gb")
    (alert,) = yield node
    advised(alert, "change maxmemory")
    node.configure(maxmemory="500mb")


@container.state(Alert("memory-pressure", "refuses writes early", "limit"))
def process_at_its_limit(site: Site) -> Steps:
    (node,) = site.nodes
    fill(node, 120, 100_000)
    replace_cgroup_file(node, "memory.max", 10 * MB)
    (alert,) = yield node
    node.refuses("OOM")
    advised(alert, "raise the memory limit")
    replace_cgroup_file(node, "memory.max", 1024 * MB)
    node.writes()


@container.state(Alert("cpu-throttled", "the CPU limit pauses", "(?i)cpu"), incidents=0)
def throttled_member(site: Site) -> Steps:
    (node,) = site.nodes
    site.add(join=node.seed)
    site.await_health()
    periods = itertools.count(step=1_000)

    def is_reported() -> bool:
        count = next(periods)
        replace_cgroup_file(
            node, "cpu.stat", f"nr_periods {count}\nnr_throttled {count}\nthrottled_usec {count * 80_000}"
        )
        return node.has_problem("cpu-throttled")

    until(is_reported, "throttling")
    (alert,) = yield node
    advised(alert, "remove the CPU limit")
    node.kill()
    node.start(*node.volume.prefix)
