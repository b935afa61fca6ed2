//! Applies the leader's committed records on a follower, in order and concurrently with reads.
//!
//! One thread runs the [`Applier`]. It takes the exclusive gate in shared mode for each batch, and
//! exclusively for records that flush or swap tables. It does no I/O: the log thread receives the
//! same messages separately. While it is idle, the peer thread may [stand in](apply_inline).
//!
//! Invariants: only committed data is visible; the replicated clock is never older than an applied
//! record, unless that record's stamp is in the future.

mod defects;
#[cfg(all(test, shuttle))]
mod interleavings;

use std::sync::Arc;
use std::time::Instant;

use trefoil_clock::{Lsn, defect};
use trefoil_store::apply::{Record, Stop, apply_exclusive, apply_live, apply_quick};
use trefoil_store::txn::Writer;
use trefoil_telemetry::timing::Event;

use crate::exclusive::GateHandle;
use crate::replica::Replica;
use crate::single_leader::apply_queue::IdleWait;
use crate::single_leader::apply_queue::batch::ApplyBatch;
pub use crate::single_leader::apply_queue::batch::ApplyFailure;

/// While there is a backlog, waiters are notified at least once per this many slices.
const SLICES_PER_CALL: u32 = 8;

/// Applies committed records on the calling thread, as far as they need no waiting and the applier
/// is idle. The caller must then wake the applier for the rest, which also reports any damage.
pub(crate) fn apply_inline(replica: &Replica, gate: &mut GateHandle) {
    gate.begin(&replica.exclusive);
    let apply = |batch: &mut ApplyBatch| {
        let Ok((records, mut cursor)) = batch.gather(usize::MAX) else { return };
        let mut writer = Writer::new(replica.applier_seat(), 1);
        let done = apply_quick(&replica.keyspace, &mut writer, &records);
        let Some(last) = records[..done].last().map(|it| it.stamp) else { return };
        if done < records.len() {
            cursor = batch.gather(done).expect("it has been read before").1;
        }
        replica.replication.observe_stream_ms(last.hlc.millis());
        (batch.cursor, batch.applied) = (cursor, last.lsn);
    };
    let has_applied =
        gate.is_inside() && defect::planted().is_none() && replica.applier.stand_in(apply);
    replica.wake(gate.end(&replica.exclusive));
    if has_applied {
        replica.host.wake_waiting();
    }
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// All committed records are applied.
    Idle,
    /// Waiting for the exclusive gate, which will wake it.
    Blocked,
}

/// The result of applying one slice.
enum Slice {
    Done,
    Blocked,
}

/// The state of the thread that applies the leader's records.
pub struct Applier {
    replica: Arc<Replica>,
    writer: Writer,
    gate: GateHandle,
    /// The next record needs exclusive access.
    needs_exclusive: bool,
    /// Called when the applied position advances. Cheap if there are no waiters.
    on_applied: Box<dyn Fn() + Send>,
    slices_unreported: u32,
    idle_wait: IdleWait,
}

impl Applier {
    /// Creates the applier. Its gate slot and counters follow those of the workers.
    #[must_use]
    pub fn new(replica: Arc<Replica>, on_applied: Box<dyn Fn() + Send>) -> Applier {
        let slot = replica.applier_seat();
        Applier {
            writer: Writer::new(slot, 1),
            gate: GateHandle::new(slot),
            replica,
            needs_exclusive: false,
            on_applied,
            slices_unreported: 0,
            idle_wait: IdleWait::Ready,
        }
    }

    /// Applies records until the queue is stopped.
    ///
    /// # Errors
    ///
    /// A record can't be applied. No record is applied in part.
    pub fn run(&mut self) -> Result<(), ApplyFailure> {
        while self.replica.applier.wait(self.idle_wait) {
            self.step()?;
        }
        self.end();
        Ok(())
    }

    /// For a caller without a thread: whether [`Applier::run`] would wake up now. This consumes the
    /// wake-up.
    #[must_use]
    pub fn take_wakeup(&self) -> bool {
        self.replica.applier.try_wait(self.idle_wait)
    }

    /// Applies the committed records a slice at a time, leaving the gate between slices.
    ///
    /// # Errors
    ///
    /// A record can't be applied.
    pub fn step(&mut self) -> Result<Step, ApplyFailure> {
        self.idle_wait = IdleWait::Ready;
        while let Some(mut batch) = self.next_batch() {
            let slice = self.slice(&mut batch);
            let drained = self.replica.applier.advance(&batch);
            self.notify_waiters(drained);
            match slice {
                Ok(Slice::Done) => {}
                Ok(Slice::Blocked) => {
                    if !self.needs_exclusive {
                        self.disengage();
                    }
                    self.idle_wait = IdleWait::Blocked;
                    return Ok(Step::Blocked);
                }
                Err(failure) => {
                    self.end();
                    return Err(failure);
                }
            }
        }
        self.end();
        Ok(Step::Idle)
    }

    /// The next committed records, after taking any sample that is due before them.
    fn next_batch(&self) -> Option<ApplyBatch> {
        while self.replica.applier.sample_at_stop(&self.replica.keyspace) {
            self.replica.host.wake_peers();
        }
        self.replica.applier.next_batch()
    }

    /// Releases any claim on the gate, and notifies waiters.
    fn end(&mut self) {
        if std::mem::take(&mut self.needs_exclusive) {
            self.gate.begin(&self.replica.exclusive);
            self.replica.wake(self.gate.end(&self.replica.exclusive));
        }
        self.disengage();
        self.notify_waiters(true);
    }

    /// Lets a pause take effect.
    fn disengage(&self) {
        assert!(
            !self.gate.is_inside() && !self.gate.is_claiming(),
            "a paused applier neither holds nor claims the gate"
        );
        self.replica.applier.disengage();
    }

    /// Enters the gate, applies one slice and leaves.
    fn slice(&mut self, batch: &mut ApplyBatch) -> Result<Slice, ApplyFailure> {
        let replica = Arc::clone(&self.replica);
        self.gate.begin(&replica.exclusive);
        let before = batch.applied;
        let slice = match self.needs_exclusive {
            true => self.apply_exclusive(batch),
            false if self.gate.is_inside() => self.apply(batch),
            false => Ok(Slice::Blocked),
        };
        replica.wake(self.gate.end(&replica.exclusive));
        self.slices_unreported += u32::from(batch.applied > before);
        slice
    }

    fn apply(&mut self, batch: &mut ApplyBatch) -> Result<Slice, ApplyFailure> {
        let (mut records, mut cursor) = batch.gather(usize::MAX)?;
        let spoiled = defect::planted().map(|defect| defects::spoil(defect, &records));
        for (record, effects) in records.iter_mut().zip(spoiled.iter().flatten()) {
            record.effects = effects;
        }
        let progress = apply_live(&self.replica.keyspace, &mut self.writer, &records);
        let Some(stop) = progress.stop else {
            self.note_time(records.last());
            let applied = records.last().map_or(batch.applied, |last| last.stamp.lsn);
            (batch.cursor, batch.applied) = (cursor, applied);
            return Ok(Slice::Done);
        };
        let stopped_at = records[progress.done].stamp.lsn;
        assert_eq!(
            stopped_at.0,
            batch.applied.0 + progress.done as u64 + 1,
            "the records of a slice continue the applied ones without a gap"
        );
        if progress.done > 0 {
            self.note_time(records.get(progress.done - 1));
            cursor = batch.gather(progress.done)?.1;
            let applied = Lsn(stopped_at.0 - 1);
            (batch.cursor, batch.applied) = (cursor, applied);
        }
        match stop {
            Stop::NeedsExclusive => {
                self.needs_exclusive = true;
                self.apply_exclusive(batch)
            }
            Stop::Malformed(error) => Err(ApplyFailure::Malformed { lsn: stopped_at, error }),
        }
    }

    /// Applies the next record with exclusive access, if that is available now.
    fn apply_exclusive(&mut self, batch: &mut ApplyBatch) -> Result<Slice, ApplyFailure> {
        let replica = Arc::clone(&self.replica);
        if !self.gate.try_exclusive(&replica.exclusive) {
            return Ok(Slice::Blocked);
        }
        self.needs_exclusive = false;
        let begun = Instant::now();
        let done = batch.gather(1).and_then(|(records, cursor)| {
            let Some(record) = records.first() else { return Ok((cursor, batch.applied)) };
            let lsn = record.stamp.lsn;
            apply_exclusive(&replica.keyspace, &mut self.writer, *record)
                .map_err(|error| ApplyFailure::Malformed { lsn, error })?;
            self.note_time(Some(record));
            Ok((cursor, lsn))
        });
        self.gate.leave_exclusive(&replica.exclusive);
        replica.timing.on_event(Event::Exclusive, begun.elapsed());
        (batch.cursor, batch.applied) = done?;
        Ok(Slice::Done)
    }

    /// Advances the expiry clock, which follows the newest applied record until a leader sends its
    /// time.
    fn note_time(&self, last: Option<&Record<'_>>) {
        if let Some(last) = last {
            self.replica.replication.observe_stream_ms(last.stamp.hlc.millis());
        }
    }

    /// Notifies waiters of progress once the queue is drained or enough slices have accumulated.
    fn notify_waiters(&mut self, drained: bool) {
        if self.slices_unreported >= SLICES_PER_CALL || (drained && self.slices_unreported > 0) {
            self.slices_unreported = 0;
            (self.on_applied)();
        }
    }
}
