//! Start-up steps: checking the configuration, logging what recovery found, and raising the open
//! file limit.

use std::path::Path;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Error, Result};
use tracing::{info, warn};
use trefoil_config::put;
use trefoil_config::settings::Settings;
use trefoil_log::EpochCause;
use trefoil_node::node::Node;
use trefoil_node::table::TABLE;
use trefoil_replica::storage::data_dir::stream;
use trefoil_replica::storage::recovery::Report;
use trefoil_store::record::codec::TABLES;
use trefoil_transport::descriptors;

/// Logs the directives that are ignored, and applies those that restrict access.
pub(crate) fn apply_directives(settings: &Settings) -> Result<()> {
    let notice = settings.process.notice.read().unwrap_or_else(PoisonError::into_inner);
    if !notice.is_empty() {
        info!("these directives have no effect: {notice}");
    }
    if let Some(report) = settings.process.environment.get() {
        report.warnings.iter().for_each(|warning| warn!("{warning}"));
        let names: Vec<&str> = report.applied.iter().map(|(variable, _)| &**variable).collect();
        if !names.is_empty() {
            info!("parameters from the environment: {}", names.join(", "));
        }
    }
    settings.network.secret_warnings.get().into_iter().flatten().for_each(|it| warn!("{it}"));
    restrict_peer_port(settings)?;
    TABLE
        .rename(&settings.process.renames.read().unwrap_or_else(PoisonError::into_inner))
        .map_err(Error::msg)?;
    TABLE.open_equivalents().iter().for_each(|warning| warn!("{warning}"));
    Ok(())
}

/// A node that clients reach only through a Unix socket opens no TCP port for peers by default.
fn restrict_peer_port(settings: &Settings) -> Result<()> {
    let has_credentials =
        !settings.peer_secrets().is_empty() || settings.is_given("peer-tls-cert-file");
    if settings.is_unix_only() && !has_credentials && !settings.is_given("peer") {
        put(settings, &[(b"peer", b"off")])?;
    }
    Ok(())
}

/// Logs what recovery found in the data directory.
pub(crate) fn report(node: &Node, report: &Report, dir: &Path, took: Duration) {
    let keys = (0..TABLES).map(|table| node.replica.keyspace.sum(|tally| tally.keys(table))).sum();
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
