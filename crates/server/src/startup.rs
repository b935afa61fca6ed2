//! Start-up steps: checking the configuration, logging what recovery found, and raising the open file limit.

use std::path::Path;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Error, Result};
use tracing::{info, warn};
use trefoil_config::settings::Settings;
use trefoil_config::{get, put};
use trefoil_log::EpochCause;
use trefoil_node::node::Node;
use trefoil_node::table::TABLE;
use trefoil_replica::data_dir::stream;
use trefoil_replica::recovery::Report;
use trefoil_store::record::codec::TABLES;

/// Logs the directives that are ignored, and applies those that restrict access.
pub(crate) fn apply_directives(settings: &Settings) -> Result<()> {
    let notice = settings.process.notice.read().unwrap_or_else(PoisonError::into_inner);
    if !notice.is_empty() {
        info!("these directives have no effect: {notice}");
    }
    restrict_peer_port(settings)?;
    TABLE
        .rename(&settings.process.renames.read().unwrap_or_else(PoisonError::into_inner))
        .map_err(Error::msg)
}

/// Without a secret or TLS, any local process can copy the data through the peer port. A node that
/// clients reach only through a Unix socket does not open it by default; one with passwords warns.
fn restrict_peer_port(settings: &Settings) -> Result<()> {
    let value = |name: &str| get(settings, name.as_bytes()).pop().unwrap_or_default().1;
    let is_set = |name: &str| !value(name).is_empty();
    let is_off = !is_set("peer") || value("peer").eq_ignore_ascii_case(b"off");
    if is_off || is_set("peer-secret") || is_set("peer-tls-cert-file") {
        return Ok(());
    }
    let has_tcp = settings.port.load(Relaxed) != 0 || settings.tls_port.load(Relaxed) != 0;
    if !has_tcp && is_set("unixsocket") && !settings.is_given("peer") {
        return Ok(put(settings, &[(b"peer", b"off")])?);
    }
    let users = settings.process.users.read().unwrap_or_else(PoisonError::into_inner);
    let has_logins = is_set("requirepass") || is_set("aclfile") || !users.is_empty();
    if has_logins && settings.memcache.persistence.load(Relaxed) {
        warn!(
            "client passwords do not protect the peer port, so any process on this host can \
             replicate the data; set peer-secret, or `peer off` on a single node"
        );
    }
    Ok(())
}

/// Logs what recovery found in the data directory.
pub(crate) fn report(node: &Node, report: &Report, dir: &Path, took: Duration) {
    let keys = (0..TABLES).map(|table| node.keyspace.sum(|tally| tally.keys(table))).sum();
    info!("trefoil {} is using data directory {}", env!("CARGO_PKG_VERSION"), dir.display());
    if report.cause == EpochCause::FirstStart {
        if keys == 0 {
            info!("first start: nothing to load");
        }
    } else {
        info!("{}", found(report, keys, took));
    }
    for rejected in &report.rejected {
        warn!("skipped snapshot {}: {}", rejected.name, rejected.reason);
    }
    if let Some(torn) = &report.log.torn {
        warn!(
            "truncated a torn write at the end of the log: {} unsynced bytes in {} at byte {} ({})",
            torn.bytes_cut, torn.file, torn.offset, torn.fault
        );
    }
    let (epoch, end) = (report.epoch, report.log.end.positions.get(stream()));
    let begins = report.epochs.last().is_some_and(|last| last.first_lsn > end);
    match report.cause {
        EpochCause::CleanRestart => info!("the last shutdown was clean: resuming epoch {epoch}"),
        EpochCause::FirstStart => {}
        _ if begins => warn!("the last shutdown was not clean: starting epoch {epoch}"),
        _ => warn!("the last shutdown was not clean: the log ends at record {end}, epoch {epoch}"),
    }
}

fn found(report: &Report, keys: i64, took: Duration) -> String {
    let mut text = format!("{keys} keys loaded in {:.2} s: ", took.as_secs_f64());
    if let Some(name) = &report.snapshot_name {
        text.push_str(&format!("{} from {name}, then ", report.snapshot_keys));
    }
    let log = &report.log;
    text.push_str(&format!("{} records ({} bytes) from the log", log.records, log.bytes));
    text
}

/// Raises the limit of open files so that `maxclients` fit; if it can't be, fewer clients may come.
pub(crate) fn make_room_for_clients(settings: &Settings, workers: usize) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let setting = &settings.maxclients;
    let own_files = OWN_FILES + FILES_PER_WORKER * workers as u64;
    let wanted = setting.load(Relaxed).saturating_add(own_files);
    let limit = getrlimit(Resource::Nofile);
    let Some(current) = limit.current else { return };
    // As far as we are allowed to, so that CONFIG SET maxclients finds room, too.
    let raised = limit.maximum.unwrap_or(wanted).max(current);
    let limits = Rlimit { current: Some(raised), maximum: limit.maximum };
    let now = if setrlimit(Resource::Nofile, limits).is_ok() { raised } else { current };
    if now < wanted {
        let fits = now.saturating_sub(own_files).max(1);
        setting.store(fits, Relaxed);
        tracing::warn!(
            "the open file limit is {now} (`ulimit -n`), so maxclients is {fits} instead of {}",
            wanted - own_files
        );
    }
}

/// Descriptors that are no clients'.
const OWN_FILES: u64 = 64;
/// A worker's poll, waker and timer, and its forwarding links.
const FILES_PER_WORKER: u64 = 8;
