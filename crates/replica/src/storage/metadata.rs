//! Restores a node's small files at start-up, and checks them and the control log while it runs.
//!
//! [`trefoil_log::mirror`] keeps the copies. This module decides which files have one.
//! See docs/formats/copies.md.

use std::io;
use std::sync::{Arc, OnceLock};

use trefoil_log::control::CONTROL_LOG;
use trefoil_log::mirror::{self, Scrubbed};
use trefoil_log::{Disk, scrub_used_epoch};

use crate::control::storage::FENCED_FILE;
use crate::control::witness_users;
use crate::repair::scrub::state::Check;
use crate::replica::Replica;
use crate::storage::data_dir::{self, BOOT, Boot, GENERATION, save_boot};
use crate::storage::wal::{OTHERS_FILES, check_directory};
use crate::storage::{identity, manifest};
use crate::sync::lock;

/// The files that are written with [`mirror::write`].
pub(super) const FILES: [&str; 11] = [
    GENERATION,
    identity::FILE,
    manifest::FILE,
    manifest::MEMBERS_FILE,
    data_dir::MEMBER_KIND,
    data_dir::ROLE,
    data_dir::MEMBERS,
    data_dir::FORMER,
    BOOT,
    FENCED_FILE,
    witness_users::FILE,
];

/// How long a pass waits for the check of the control log.
const CONTROL_LOG_TIMEOUT_MS: u64 = 30_000;

/// Restores the damaged, missing and outdated small files from their copies, which must be current.
pub(super) fn restore<D: Disk>(disk: &D, mut warn: impl FnMut(String)) -> io::Result<()> {
    for name in FILES {
        match mirror::restore(disk, name) {
            Ok(false) => {}
            Ok(true) => {
                warn(format!(
                    "`{name}` was damaged, missing or outdated; restored it from its copy"
                ));
            }
            Err(error) if name == BOOT && error.kind() == io::ErrorKind::InvalidData => {
                warn(format!("`{name}` and its copy are damaged; the log may lack records"));
                save_boot(disk, &Boot::Doubtful)?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn scrub_files<D: Disk>(disk: &D) -> Vec<(&'static str, Scrubbed)> {
    let files = FILES.into_iter().map(|name| (name, mirror::scrub(disk, name)));
    files.chain([("used-epoch", scrub_used_epoch(disk))]).collect()
}

/// Creates and repairs the copies, once a starting node has accepted its files.
pub fn protect<D: Disk>(disk: &D) {
    scrub_files(disk).iter().for_each(|(name, scrubbed)| log(name, scrubbed));
}

/// Checks and repairs the small files of a running node, and asks for a check of its control log.
pub fn check<D: Disk>(replica: &Replica, disk: &D, now_ms: u64) -> Pending {
    let mut result = Ok(());
    if !check_directory(&replica.log, disk) {
        let result = Err(OTHERS_FILES.into());
        return Pending {
            result,
            control_log: Arc::new(Scrubbed::default().into()),
            deadline_ms: now_ms,
        };
    }
    for (name, scrubbed) in scrub_files(disk) {
        result = result.and(report(replica, name, &scrubbed));
    }
    let control_log = match replica.manifest.get() {
        Some(_) => Arc::clone(lock(&replica.control_plane.log_check).get_or_insert_default()),
        // Only a node with a manifest has a control log.
        None => Arc::new(Scrubbed::default().into()),
    };
    Pending { result, control_log, deadline_ms: now_ms + CONTROL_LOG_TIMEOUT_MS }
}

/// Starts a [`check`] if a stopping node would otherwise lack its control log. The scrubber's last
/// check comes after the control log is closed.
pub fn check_before_stop<D: Disk>(replica: &Replica, disk: &D, now_ms: u64) -> Option<Pending> {
    let is_writable = check_directory(&replica.log, disk);
    (is_writable && disk.open(CONTROL_LOG).is_err()).then(|| check(replica, disk, now_ms))
}

/// A [`check`] that waits for the control log's writer.
#[must_use = "the control log's faults are reported by `poll`"]
pub struct Pending {
    result: Result<(), String>,
    control_log: Arc<OnceLock<Scrubbed>>,
    deadline_ms: u64,
}

impl Pending {
    /// Call it until it returns a result. An error is the reason why the pass is unverified.
    pub fn poll(&self, replica: &Replica, now_ms: u64) -> Option<Result<(), String>> {
        let control_log = match self.control_log.get() {
            Some(scrubbed) => report(replica, CONTROL_LOG, scrubbed),
            None if now_ms < self.deadline_ms => return None,
            None => Err(format!("{CONTROL_LOG} was not checked, because its writer is stalled")),
        };
        Some(self.result.clone().and(control_log))
    }
}

fn log(name: &str, scrubbed: &Scrubbed) {
    if let Some(error) = &scrubbed.error {
        tracing::error!("cannot check or rewrite `{name}` and its copy: {error}");
    } else if scrubbed.was_damaged {
        tracing::warn!("`{name}` or its copy was damaged, missing or outdated; rewrote both");
    }
}

fn report(replica: &Replica, name: &str, scrubbed: &Scrubbed) -> Result<(), String> {
    log(name, scrubbed);
    if scrubbed.was_damaged {
        let text = format!("{name} or its copy is damaged, missing or outdated");
        replica.scrub.on_fault(Check::Files, name, text);
    }
    if let Some(error) = &scrubbed.error {
        return Err(format!("cannot check or rewrite {name}: {error}"));
    }
    replica.scrub.on_repaired(Check::Files, name);
    Ok(())
}
