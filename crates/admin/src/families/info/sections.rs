//! The sections of INFO.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};

use trefoil_clock::FeatureLevel;
use trefoil_config::settings::Settings;
use trefoil_config::version;
use trefoil_node::certificates::Purpose;
use trefoil_node::clients::{ClientRecord, Mark};
use trefoil_node::node::Node;
use trefoil_node::session::ServerMode;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_replica::{Held, Replica};
use trefoil_telemetry::counters::Totals;

use super::cluster::cluster;
use super::commands::{commandstats, errorstats, latencystats};
use super::memory::memory;
use super::replication::replication;
use super::stats::stats;
use super::text::Lines;
use crate::families::module::{JSON_NAME, JSON_VERSION};
use crate::topology::own_zone;

/// The inputs from which the sections are written.
pub(super) struct InfoContext<'a> {
    pub(super) node: &'a Node,
    pub(super) mode: ServerMode,
    /// The node reports that it is a master without replicas.
    pub(super) hides_role: bool,
    pub(super) now_ms: u64,
    pub(super) counters: Totals,
    pub(super) tracks_latency: bool,
    /// The reader is a Redis Sentinel.
    pub(super) is_for_sentinel: bool,
    /// INFO itself reports the announced ports to every client.
    pub(super) ports: trefoil_replica::ClientPorts<'a>,
}

/// An INFO section and the function that writes it.
pub(super) struct Section {
    pub(super) title: &'static str,
    /// Included if INFO is called without arguments.
    pub(super) is_default: bool,
    pub(super) write: fn(&InfoContext<'_>, &mut Lines),
}

pub(super) const fn section(
    title: &'static str,
    write: fn(&InfoContext<'_>, &mut Lines),
) -> Section {
    Section { title, is_default: true, write }
}

/// All sections, in Redis's order.
pub(super) const ALL: &[Section] = &[
    section("Server", server),
    section("TLS", tls),
    section("Clients", clients),
    section("Memory", memory),
    section("Persistence", persistence),
    section("Stats", stats),
    section("Replication", replication),
    section("CPU", cpu),
    section("Modules", modules),
    Section { is_default: false, ..section("Commandstats", commandstats) },
    section("Errorstats", errorstats),
    Section { is_default: false, ..section("Latencystats", latencystats) },
    section("Cluster", cluster),
    section("Keyspace", keyspace),
];

fn modules(_: &InfoContext<'_>, lines: &mut Lines) {
    let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
    lines.field("module", format_args!("name={JSON_NAME},ver={JSON_VERSION},{rest}"));
}

fn server(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Node { counters, .. } = seen.node;
    let settings = &seen.node.replica.settings;
    let uptime_s = match counters.started_ms() {
        0 => 0,
        started_ms => seen.now_ms.saturating_sub(started_ms) / 1_000,
    };
    lines.field("redis_version", settings.presentation.redis_version());
    lines.field("server_name", "trefoil");
    lines.field("trefoil_version", version::TREFOIL_VERSION);
    lines.field("trefoil_build", if version::IS_OPTIMIZED { "optimized" } else { "unoptimized" });
    if !version::IS_OPTIMIZED {
        lines.field("trefoil_build_advice", version::UNOPTIMIZED_ADVICE);
    }
    lines.field("cluster_name", seen.node.replica.settings.network.cluster_name());
    lines.field("node_name", seen.node.replica.settings.network.node_name().unwrap_or_default());
    lines.field("feature_level", seen.node.replica.feature_level.agreed());
    lines.field("feature_level_required", seen.node.replica.feature_level.required());
    lines.field("feature_level_supported", FeatureLevel::CURRENT);
    let commit = version::GIT_COMMIT.trim_end_matches("-dirty");
    lines.field("redis_git_sha1", commit);
    lines.field("redis_git_dirty", u8::from(commit != version::GIT_COMMIT));
    lines.field("redis_build_id", format_args!("{}+{commit}", version::TREFOIL_VERSION));
    lines.field("redis_mode", seen.mode.name());
    lines.field("server_mode", seen.mode.name());
    lines.field("os", trefoil_platform::kernel());
    lines.field("arch_bits", usize::BITS);
    lines.field("multiplexing_api", trefoil_platform::MULTIPLEXING_API);
    lines.field("process_id", std::process::id());
    let is_supervised = settings.process.supervised.load(Relaxed) != 0
        && std::env::var_os("NOTIFY_SOCKET").is_some();
    lines.field("process_supervised", if is_supervised { "systemd" } else { "no" });
    lines.field("run_id", &seen.node.run_id);
    lines.field("tcp_port", settings.port.load(Relaxed));
    lines.field("server_time_usec", seen.now_ms * 1_000);
    let clock = seen.node.replica.clock_status();
    lines.field("clock_state", clock.state.name());
    lines.field("clock_system_ahead_ms", clock.system_ahead_ms);
    lines.field("clock_stamps_ahead_ms", clock.stamps_ahead_ms);
    lines.field("uptime_in_seconds", uptime_s);
    lines.field("uptime_in_days", uptime_s / 86_400);
    lines.field("hz", settings.hz.load(Relaxed));
    lines.field("configured_hz", settings.hz.load(Relaxed));
    lines.field("lru_clock", (seen.now_ms / 1_000) & 0x00ff_ffff);
    lines.field("io_threads_active", u8::from(seen.node.replica.workers > 1));
    lines.field("worker_threads", seen.node.replica.workers);
    let file = settings.config_file().map(|path| path.display().to_string());
    let executable = std::env::current_exe().map(|path| path.display().to_string());
    lines.field("executable", executable.unwrap_or_default());
    lines.field("config_file", file.unwrap_or_default());
    lines.field("availability_zone", own_zone(seen.node).replace(['\r', '\n'], " "));
    listeners(settings, lines);
}

/// The listeners for Redis clients, each under the number that Valkey gives to its kind.
fn listeners(settings: &Settings, lines: &mut Lines) {
    let text = |setting: &RwLock<Vec<u8>>| {
        let bytes = setting.read().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&bytes).replace(['\r', '\n'], " ")
    };
    let binds: Vec<String> =
        text(&settings.bind).split_whitespace().map(|it| format!("bind={it}")).collect();
    let tcp = |name: &str, port: u64| {
        (port != 0).then(|| format!("name={name},{},port={port}", binds.join(",")))
    };
    let path = text(&settings.process.unixsocket);
    let all = [
        tcp("tcp", settings.port.load(Relaxed)),
        (!path.is_empty()).then(|| format!("name=unix,bind={path}")),
        tcp("tls", settings.tls_port.load(Relaxed)),
    ];
    for (index, listener) in all.iter().enumerate() {
        listener.iter().for_each(|it| lines.field(&format!("listener{index}"), it));
    }
}

fn tls(seen: &InfoContext<'_>, lines: &mut Lines) {
    let all = [("server", Purpose::Server), ("client", Purpose::Peer), ("ca", Purpose::Authority)];
    for (name, purpose) in all {
        let loaded = purpose.loaded();
        let left_s =
            loaded.as_ref().map_or(0, |it| it.expires_s.saturating_sub(seen.now_ms / 1_000));
        lines.field(
            &format!("tls_{name}_cert_serial"),
            loaded.as_ref().map_or("none", |it| &it.serial),
        );
        lines.field(&format!("tls_{name}_cert_expires_in_seconds"), left_s);
    }
}

fn clients(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Node { clients, client_counts, counters, .. } = seen.node;
    let settings = &seen.node.replica.settings;
    let records = clients.all();
    let marked = |mark| records.iter().filter(|record| record.is_marked(mark)).count();
    let longest = records.iter().map(|record| record.output_bytes.load(Relaxed)).max();
    lines.field("connected_clients", client_counts.open());
    lines.field("maxclients", settings.maxclients.load(Relaxed));
    let largest = records.iter().map(|record| record.input_memory()).max();
    lines.field("client_recent_max_input_buffer", largest.unwrap_or(0));
    lines.field("client_recent_max_output_buffer", longest.unwrap_or(0));
    lines.field(
        "blocked_clients",
        counters.waiting.load(Relaxed) + seen.node.replica.held_clients() as u64,
    );
    lines.field("tracking_clients", seen.node.tracking.clients());
    lines.field("pubsub_clients", marked(Mark::PUBSUB));
    let watched = |record: &Arc<ClientRecord>| u64::from(record.watched.load(Relaxed));
    lines.field("watching_clients", records.iter().filter(|record| watched(record) > 0).count());
    lines.field("total_watched_keys", records.iter().map(watched).sum::<u64>());
    lines.field("monitor_clients", marked(Mark::MONITOR));
    lines.field("total_blocking_keys", seen.node.waiters.keys());
    lines.field("total_blocking_keys_on_nokey", seen.node.waiters.keys_that_must_exist());
    let editors = &seen.node.editors;
    lines.field("websocket_clients", editors.connections.load(Relaxed));
    lines.field("websocket_documents", editors.documents.load(Relaxed));
    lines.field("websocket_refusals", editors.refused.load(Relaxed));
    lines.field("websocket_slow_disconnections", editors.slow.load(Relaxed));
    let (reason, actions, left_ms) = match seen.node.replica.pause_left(seen.now_ms) {
        None => ("none", "none", 0),
        Some((Held::Writes, left_ms)) => ("client_pause", "write", left_ms),
        Some((Held::All, left_ms)) => ("client_pause", "all", left_ms),
    };
    lines.field("paused_reason", reason);
    lines.field("paused_actions", actions);
    lines.field("paused_timeout_milliseconds", left_ms);
}

fn persistence(seen: &InfoContext<'_>, lines: &mut Lines) {
    let (Replica { log, keyspace, .. }, snapshots) =
        (&*seen.node.replica, seen.node.replica.saves());
    let changes = keyspace.sequencer().last_lsn().0.saturating_sub(snapshots.covered().0);
    let status = |ok: bool| if ok { "ok" } else { "err" };
    let seconds = |millis: Option<u64>| {
        millis.map_or("-1".to_string(), |millis| (millis / 1_000).to_string())
    };
    let writing = log.health() == LogHealth::Writing;
    lines.field("loading", 0);
    lines.field("async_loading", 0);
    lines.field("rdb_changes_since_last_save", changes);
    lines.field("rdb_bgsave_in_progress", u8::from(snapshots.in_progress()));
    lines.field("rdb_last_save_time", snapshots.last_success_s());
    lines.field("rdb_last_bgsave_status", status(!snapshots.last_failed()));
    lines.field("rdb_last_bgsave_time_sec", seconds(snapshots.last_duration_ms()));
    let running =
        snapshots.in_progress().then(|| seen.now_ms.saturating_sub(snapshots.last_attempt_ms()));
    lines.field("rdb_current_bgsave_time_sec", seconds(running));
    lines.field("rdb_saves", snapshots.attempts());
    snapshot_keys(&seen.node.replica, lines);
    lines.field(
        "aof_enabled",
        u8::from(seen.node.replica.settings.memcache.persistence.load(Relaxed)),
    );
    lines.field("aof_rewrite_in_progress", 0);
    lines.field("aof_rewrite_scheduled", 0);
    // The log is never rewritten, which Redis reports as -1.
    lines.field("aof_last_rewrite_time_sec", -1);
    lines.field("aof_current_rewrite_time_sec", -1);
    lines.field("aof_last_bgrewrite_status", "ok");
    lines.field("aof_last_write_status", status(writing));
    let log_bytes = log.extent().map_or(0, |extent| extent.end_bytes - extent.floor_bytes);
    lines.field("aof_current_size", log_bytes);
    lines.field("aof_buffer_length", log.bytes());
    lines.field("aof_delayed_fsync", log.syncs.holds());
    lines.field("log_fsync", log.fsync().name());
    lines.field("log_epoch", seen.node.replica.replication.epoch().0);
    lines.field("log_last_lsn", keyspace.sequencer().last_lsn().0);
    lines.field("log_written_lsn", log.appended().0);
    lines.field("log_durable_lsn", log.durable().0);
    lines.field("log_unsynced_age_ms", log.syncs.unsynced_age().as_millis());
    lines.field("log_syncs", log.syncs.count());
    lines.field("log_last_sync_usec", log.syncs.last().as_micros());
    lines.field("log_bytes_written", log.bytes_logged());
    lines.field("log_bytes_queued", log.bytes());
    super::scrub::write(&seen.node.replica, seen.now_ms, lines);
    super::backup::write(&seen.node.replica, seen.now_ms, lines);
}

fn snapshot_keys(Replica { snapshots, keyspace, .. }: &Replica, lines: &mut Lines) {
    let written = snapshots.keys_written.load(Relaxed);
    let keys: u64 = (0..16).map(|db| keyspace.len(db)).sum();
    // A snapshot also contains keys that were deleted after it had passed them.
    let (written, keys) =
        if snapshots.in_progress() { (written, keys.max(written)) } else { (0, 0) };
    lines.field("current_save_keys_processed", written);
    lines.field("current_save_keys_total", keys);
    lines.field("rdb_last_load_keys_loaded", snapshots.keys_loaded.load(Relaxed));
}

fn cpu(_: &InfoContext<'_>, lines: &mut Lines) {
    let cpu = trefoil_platform::cpu_time();
    lines.field("used_cpu_sys", format_args!("{:.6}", cpu.system));
    lines.field("used_cpu_user", format_args!("{:.6}", cpu.user));
    lines.field("used_cpu_sys_children", format_args!("{:.6}", cpu.system_children));
    lines.field("used_cpu_user_children", format_args!("{:.6}", cpu.user_children));
}

fn keyspace(seen: &InfoContext<'_>, lines: &mut Lines) {
    let keyspace = &seen.node.replica.keyspace;
    for db in 0..16 {
        let (keys, expires) = (keyspace.len(db), keyspace.deadlines(db));
        if keys > 0 {
            let counts = format!("keys={keys},expires={expires},avg_ttl=0");
            lines.field(&format!("db{db}"), counts);
        }
    }
}
