//! The log thread's part in finding and repairing damage. See [`crate::storage::wal::integrity`].

use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_log::{Disk, FrameSeq, LOG_END, Note, WriteError, segment_name};

use super::{LogDriver, LogFailure};
use crate::storage::data_dir::{SHARD, stream};
use crate::storage::wal::check_directory;
use crate::storage::wal::integrity::Discard;

/// How often a busy log checks that its file still exists, and retries a failed step.
const CHECK_EVERY: Duration = Duration::from_secs(1);

impl<D: Disk> LogDriver<D> {
    /// Checks the open files, and starts a new segment if an earlier one is damaged.
    pub(super) fn check_files(&mut self) -> Result<(), LogFailure> {
        let state = self.queue.integrity.lock();
        let (is_wanted, has_failed) = (state.is_check_wanted, state.has_failed);
        let damaged = state.last_damaged_segment().filter(|_| state.discard.is_none());
        if state.is_replacing {
            return Ok(());
        }
        drop(state);
        if is_wanted || self.is_file_check_due() {
            self.check_current_segment();
        }
        let is_due = !has_failed || (self.clock)() >= self.repair_tried_at + CHECK_EVERY;
        let damaged = damaged.filter(|_| is_due);
        if !(is_wanted || damaged.is_some()) || !check_directory(&self.queue, self.writer.disk()) {
            return Ok(());
        }
        if is_wanted {
            self.check_minor_files();
        }
        let Some(damaged) = damaged else { return Ok(()) };
        self.repair_tried_at = (self.clock)();
        let discard = match self.leave_segment(damaged) {
            Ok(discard) => Some(discard),
            Err(WriteError::NoSpace { .. } | WriteError::Io { .. }) if has_failed => None,
            Err(error @ (WriteError::NoSpace { .. } | WriteError::Io { .. })) => {
                tracing::error!("cannot start a log segment after the damaged one: {error}");
                self.queue.integrity.lock().repair_error = Some(error.to_string());
                None
            }
            Err(error) => return Err(self.lost(error)),
        };
        let mut state = self.queue.integrity.lock();
        state.has_failed = discard.is_none();
        state.discard = discard.filter(|it| state.last_damaged_segment() <= Some(it.through));
        Ok(())
    }

    pub(super) fn is_file_check_due(&self) -> bool {
        (self.clock)() >= self.files_checked_at + CHECK_EVERY
    }

    pub(super) fn check_current_segment(&mut self) {
        self.files_checked_at = (self.clock)();
        if let Some(name) = self.writer.lost_segment().map(segment_name) {
            let text = format!("{name} was deleted, replaced or truncated while in use");
            self.queue.integrity.lock().on_damage(name, text);
        }
    }

    pub(super) fn check_minor_files(&mut self) {
        let mut names = self.writer.drop_lost_spares();
        match self.writer.set_strays_aside() {
            Ok(strays) => names.extend(strays),
            Err(error) => tracing::error!("cannot set aside the segments of another log: {error}"),
        }
        let names = names.into_iter().map(|name| (name, true));
        let mark = self.writer.repair_end_mark().map(|is_repaired| (LOG_END.into(), is_repaired));
        // Frames without records are not published otherwise.
        self.publish_extent();
        let mut state = self.queue.integrity.lock();
        state.minor_faults.get_or_insert_default().extend(names.chain(mark));
        state.is_check_wanted = false;
    }

    /// Durably starts a new segment, and decides how much of the log goes with the damaged one.
    fn leave_segment(&mut self, damaged: FrameSeq) -> Result<Discard, WriteError> {
        // The newest epoch may not be published yet, and the snapshot would then lack it.
        let note = match self.noted {
            Some((entry, cause)) => Note::EpochStart { shard: SHARD, entry, cause },
            None => Note::SnapshotMark { shard: SHARD, start_lsn: Lsn::ZERO, end_lsn: Lsn::ZERO },
        };
        let new_segment = self.writer.start_segment(&note)?;
        self.sync_here()?;
        self.publish_extent();
        self.publish_progress();
        let prefix = self.writer.segments().take_while(|it| it.first_seq <= damaged);
        let last = prefix.filter_map(|it| Some(it.range(stream())?.last)).max().unwrap_or_default();
        let end = self.writer.appended(stream());
        // Otherwise a truncation has voided records, and the remaining log must not start with any.
        let through = if last <= end { damaged } else { FrameSeq(new_segment.0 - 1) };
        Ok(Discard { through, lsn: last.min(end), new_segment, is_covered: false })
    }
}
