//! Lets the readers of the log and of snapshots start a check of the files that they fail on.

use trefoil_log::TailError;

use super::Replica;

impl Replica {
    /// Reports a failed read of the log. If the cause is damage, the log soon starts after it, and
    /// the same read then fails with [`TailError::Gone`].
    pub fn on_log_error(&self, error: &TailError) {
        match error {
            TailError::Damaged { file, .. } | TailError::Io { file, .. } => self.suspect_file(file),
            TailError::Gone { after } if *after >= self.log.state().floor => self.suspect_file("."),
            // A search by time does not know which record it needs.
            TailError::Gone { .. } => self.log.integrity.lock().may_lack_files = true,
            TailError::Ahead { .. } => {}
        }
    }

    /// Has the scrubber read a segment or snapshot now, and check that all others exist.
    pub(crate) fn suspect_file(&self, name: &str) {
        if self.log.integrity.lock().suspects.insert(name.to_owned()) {
            self.snapshots.wake();
        }
    }
}
