//! Retires old segments and prepares new ones. Both wait for the disk, so they run on the sync
//! thread if there is one.

use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_log::{Disk, FrameSeq, Positions, SegmentInfo, Upkeep, UpkeepDone, WriteError};

use super::{LogDriver, LogFailure, RETRY_AFTER};
use crate::storage::data_dir::stream;
use crate::storage::wal::reply_hold::RecordAges;

/// How long a repair keeps damaged log for the changes feed. A consumer that keeps up has moved its
/// slot by then, and one that needs the damaged records never will. It is less than the time for
/// which a scrub waits for the repair, and the scrubber wakes the log thread meanwhile.
const FEED_GRACE: Duration = Duration::from_secs(3);

/// The state of segment maintenance.
#[derive(Default)]
pub(super) struct Segments {
    /// The position up to which a valid snapshot covers the log.
    covered: Lsn,
    pub(super) ages: RecordAges,
    /// Some records are kept only because they are recent.
    holds_replies: bool,
    /// The position up to which the log was released, and when that was last checked.
    retained_after: Lsn,
    checked_at: Duration,
    /// The log up to the first position is released once the second is durable.
    pub(super) releasing: Option<(Lsn, Lsn)>,
    /// Since when a repair has waited for the changes feed.
    awaits_feed_since: Option<Duration>,
    /// Whether the latest step retires a segment.
    is_retiring: bool,
    /// After a failure, the earliest time to retry each kind of step.
    retire_after: Option<Duration>,
    prepare_after: Option<Duration>,
    /// See [`LogDriver::defer_allocation_if`].
    is_allocation_deferred: bool,
}

impl Segments {
    /// When to check the age of held records again, so that an idle node frees them too.
    pub(super) fn time_to_release(&self) -> Option<Duration> {
        self.holds_replies.then_some(Duration::from_secs(1))
    }

    /// Whether the last attempt to extend the current segment or to allocate the next one failed.
    pub(super) fn lacks_spare(&self) -> bool {
        self.prepare_after.is_some()
    }
}

impl<D: Disk> LogDriver<D> {
    /// Whether to allocate or check again for disk space, or whether followers and backups have
    /// released the log that a snapshot covers. Neither event wakes the log thread.
    pub(super) fn is_upkeep_due(&self) -> bool {
        let Segments { covered, retained_after, checked_at, .. } = self.segments;
        let lacks_spare = self.segments.lacks_spare();
        (!lacks_spare && self.writer.wants_room() && self.may_start(None))
            || ((retained_after < covered || lacks_spare)
                && (self.clock)() >= checked_at + RETRY_AFTER)
    }

    /// Drops segments whose records are all in a valid snapshot, and that no follower needs.
    pub(super) fn retain(&mut self) -> Result<(), LogFailure> {
        self.discard_damaged()?;
        let covered = self.queue.take_retain().unwrap_or(self.segments.covered);
        (self.segments.covered, self.segments.checked_at) = (covered, (self.clock)());
        let needed_after = self.queue.needed_after().unwrap_or(covered).min(covered);
        let for_backups = self.queue.backup_hold.apply(needed_after, || self.writer.segments());
        let (hold, now) = (&self.queue.reply_hold, self.segments.checked_at);
        let expired = self.segments.ages.advance(hold, now, self.writer.appended(stream()));
        let held = hold.apply(expired, needed_after, || self.writer.segments()).min(for_backups);
        self.segments.holds_replies = held < for_backups;
        let needed_after = match self.segments.retained_after < held {
            true => self.queue.changes_hold.apply(needed_after, || self.writer.segments()),
            false => held,
        }
        .min(held);
        let needed_after = self.await_slot_moves(needed_after);
        assert!(needed_after <= covered, "only log that a snapshot covers is released");
        while needed_after > self.segments.retained_after
            && self.may_start(self.segments.retire_after)
        {
            let mut positions = Positions::new();
            positions.set(stream(), needed_after);
            let upkeep = match self.writer.retirable(&positions).map(|it| it.first_seq) {
                // A damaged file is never recycled. Waiting for its repair could keep a disk full.
                Some(oldest) if self.is_oldest_damaged() => self.writer.start_discard(oldest, true),
                _ => self.writer.start_retire(&positions).map_err(|error| self.lost(error))?,
            };
            match upkeep {
                Some(upkeep) => self.start(upkeep, true)?,
                None => {
                    (self.segments.retained_after, self.segments.retire_after) =
                        (needed_after, None);
                    self.publish_extent();
                }
            }
        }
        Ok(())
    }

    /// Lowers `needed_after` while the move of a slot that has released a segment is not durable.
    fn await_slot_moves(&mut self, needed_after: Lsn) -> Lsn {
        let is_releasing = needed_after > self.segments.retained_after
            && self.writer.retirable(&Positions::from_iter([(stream(), needed_after)])).is_some();
        let earlier = self.segments.releasing.take();
        // A log that cannot be written may need that space first.
        if !is_releasing || self.failing {
            return needed_after;
        }
        let (released, moved_at) =
            earlier.unwrap_or((needed_after, self.queue.changes_hold.moved_at()));
        if moved_at > self.writer.durable(stream()) {
            self.segments.releasing = Some((released, moved_at));
            self.sync_owed = self.sync_owed.max(moved_at);
            return self.segments.retained_after.min(needed_after);
        }
        if released < needed_after {
            self.queue.ring();
        }
        released.min(needed_after)
    }

    /// Removes the log up to the last damaged segment once a snapshot replaces it, despite all
    /// holds but a short one for the changes feed. Segments go oldest first, so that a crash leaves
    /// no hole.
    fn discard_damaged(&mut self) -> Result<(), LogFailure> {
        let discard = self.queue.integrity.lock().discard;
        let Some(discard) = discard.filter(|it| it.is_covered) else {
            self.segments.awaits_feed_since = None;
            return Ok(());
        };
        if self.awaits_feed(discard.lsn) {
            return Ok(());
        }
        while self.may_start(self.segments.retire_after) {
            let is_damaged = self.is_oldest_damaged();
            let Some(upkeep) = self.writer.start_discard(discard.through, is_damaged) else {
                let mut state = self.queue.integrity.lock();
                state.discard = None;
                state.on_retired(self.first_frame());
                break;
            };
            self.start(upkeep, true)?;
        }
        Ok(())
    }

    /// Whether a slot or reader has yet to pass record `last`, and may still have time for that.
    fn awaits_feed(&mut self, last: Lsn) -> bool {
        let needed_after = self.queue.changes_hold.apply(last, || self.writer.segments());
        // A log that cannot be written may need the space, and cannot record a slot's move.
        if needed_after >= last || self.failing {
            return false;
        }
        let now = (self.clock)();
        now < *self.segments.awaits_feed_since.get_or_insert(now) + FEED_GRACE
    }

    fn is_oldest_damaged(&self) -> bool {
        let oldest = self.writer.segments().next().map(SegmentInfo::name);
        oldest.is_some_and(|name| self.queue.integrity.lock().damaged.contains_key(&name))
    }

    /// The first frame that is still in the log.
    fn first_frame(&self) -> FrameSeq {
        self.writer.segments().next().map_or(self.writer.appended_seq().next(), |it| it.first_seq)
    }

    /// While the next segment cannot be allocated, further attempts wait as long as `must_wait`
    /// returns true. Call it before each turn.
    pub(crate) fn defer_allocation_if(&mut self, must_wait: impl FnOnce() -> bool) {
        self.segments.is_allocation_deferred =
            self.segments.lacks_spare() && self.writer.wants_room() && must_wait();
    }

    /// Does a step of the work that the next rotation would otherwise wait for.
    pub(super) fn prepare(&mut self) -> Result<(), LogFailure> {
        self.grow_ahead()?;
        if self.syncer.is_some()
            && self.may_start(None)
            && let Some(upkeep) = self.writer.start_sync_names()
        {
            return self.start(upkeep, false);
        }
        if self.segments.is_allocation_deferred || !self.may_start(self.segments.prepare_after) {
            return Ok(());
        }
        match self.writer.start_prepare().map_err(|error| self.lost(error))? {
            Some(upkeep) => self.start(upkeep, false)?,
            None if self.writer.wants_room() => {}
            None => self.segments.prepare_after = None,
        }
        Ok(())
    }

    /// Extends a small segment. That needs no sync, so it does not wait for the sync thread.
    fn grow_ahead(&mut self) -> Result<(), LogFailure> {
        if self.segments.prepare_after.is_some_and(|at| (self.clock)() < at) {
            return Ok(());
        }
        match self.writer.grow_ahead() {
            Ok(()) => {}
            Err(error @ (WriteError::NoSpace { .. } | WriteError::Io { .. })) => {
                if self.segments.prepare_after.replace((self.clock)() + RETRY_AFTER).is_none() {
                    tracing::warn!("cannot extend the write-ahead log: {error}");
                }
            }
            Err(error) => return Err(self.lost(error)),
        }
        Ok(())
    }

    fn may_start(&self, not_before: Option<Duration>) -> bool {
        !self.syncer.as_ref().is_some_and(|syncer| syncer.upkeep.is_running())
            && not_before.is_none_or(|at| (self.clock)() >= at)
    }

    fn start(&mut self, upkeep: Upkeep<D>, is_retiring: bool) -> Result<(), LogFailure> {
        self.segments.is_retiring = is_retiring;
        if is_retiring {
            self.queue.integrity.lock().retired = self.first_frame();
        }
        match &mut self.syncer {
            Some(syncer) => syncer.begin_upkeep(upkeep),
            None => self.finish_upkeep(upkeep.run())?,
        }
        Ok(())
    }

    /// Applies the result of a step. A failure is retried later, unless it was a failed directory
    /// sync.
    pub(super) fn finish_upkeep(&mut self, done: UpkeepDone<D>) -> Result<(), LogFailure> {
        let before = self.writer.log_bytes();
        let finished = self.writer.finish_upkeep(done);
        self.retired_bytes += before - self.writer.log_bytes();
        let Segments { is_retiring, retire_after, prepare_after, .. } = &mut self.segments;
        let retry_at = if *is_retiring { retire_after } else { prepare_after };
        match finished {
            Ok(_) => {}
            Err(error @ (WriteError::NoSpace { .. } | WriteError::Io { .. })) => {
                if retry_at.replace((self.clock)() + RETRY_AFTER).is_none() {
                    let verb = if *is_retiring { "remove an old" } else { "allocate the next" };
                    tracing::warn!("cannot {verb} segment of the write-ahead log: {error}");
                }
            }
            Err(error) => return Err(self.lost(error)),
        }
        if self.segments.is_retiring {
            self.publish_extent();
            self.queue.integrity.lock().on_retired(self.first_frame());
        }
        Ok(())
    }
}
