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
use trefoil_transport::descriptors;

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
        EpochCause::Grant if report.log.clean_stop => {
            info!("the last shutdown was clean: the log ends at record {end}, epoch {epoch}");
        }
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

/// Raises the open file limit, and lowers `maxclients` if it still does not fit.
pub(crate) fn make_room_for_clients(settings: &Settings, workers: usize) {
    let fits = descriptors::clients_max(workers);
    settings.maxclients_ceiling.store(fits, Relaxed);
    let wanted = settings.maxclients.fetch_min(fits, Relaxed);
    if fits < wanted {
        tracing::warn!(
            "the open file limit is {} (`ulimit -n`), so maxclients is {fits} instead of {wanted}",
            descriptors::limit()
        );
    }
}
