//! Assigns the LSN and the HLC timestamp of a shard's records. Both are assigned in one step, under
//! the locks of the record's stripes.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::{Hlc, HlcClock, Lsn, paced_ms};

use crate::record::Stamp;
use crate::sync::{Mutex, lock};

/// The sequencer of one shard. Its LSNs have no gaps, and LSNs and timestamps increase together.
///
/// Every write of every worker passes through it, so all its fields share one cache line.
#[repr(align(128))]
pub struct Sequencer {
    state: Mutex<State>,
    /// The highest LSN assigned. It may lag behind `state`, but is never ahead of it.
    last: AtomicU64,
    /// See [`paced_ms`].
    paced_until_ms: AtomicU64,
}

struct State {
    lsn: Lsn,
    clock: HlcClock,
    /// The timestamp of record `lsn`. The clock can be ahead of it.
    record_hlc: Hlc,
    first_issued: Option<(Hlc, Stamp)>,
}

impl State {
    /// Timestamps that are ahead of the time only count up, so two copies of a data directory
    /// would issue the same ones for different records (ADR 75). Each therefore skips up to a
    /// millisecond, by a hash of the time of its first record.
    #[cold]
    fn mark_start(&mut self, wall_ms: u64, stamp_ms: u64) {
        let last = self.clock.last();
        if last.millis() > stamp_ms {
            let skipped = wall_ms.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
            self.clock.observe(Hlc(last.0 + skipped));
        }
    }
}

impl Sequencer {
    /// Creates a sequencer that continues after the last recovered record.
    #[must_use]
    pub fn starting_after(lsn: Lsn, hlc: Hlc) -> Sequencer {
        let state = State {
            lsn,
            clock: HlcClock::starting_after(hlc),
            record_hlc: hlc,
            first_issued: None,
        };
        Sequencer {
            state: Mutex::new(state),
            last: AtomicU64::new(lsn.0),
            paced_until_ms: AtomicU64::new(0),
        }
    }

    /// Keeps timestamps ahead of the wall clock until it reaches `unix_ms`; see [`paced_ms`].
    pub fn pace_until(&self, unix_ms: u64) {
        self.paced_until_ms.fetch_max(unix_ms, Ordering::Relaxed);
    }

    /// The physical part of a timestamp that is taken at `wall_ms`.
    #[inline]
    #[must_use]
    pub fn stamp_ms(&self, wall_ms: u64) -> u64 {
        paced_ms(wall_ms, self.paced_until_ms.load(Ordering::Relaxed))
    }

    /// Assigns the next LSN and timestamp.
    #[inline]
    pub fn next(&self, wall_ms: u64) -> Stamp {
        self.next_noting(wall_ms, |_| ()).0
    }

    /// Like [`Sequencer::next`]. `note` runs before any other thread can see or follow the stamp.
    #[inline]
    pub(crate) fn next_noting<T>(&self, wall_ms: u64, note: impl FnOnce(Stamp) -> T) -> (Stamp, T) {
        self.issue(&mut lock(&self.state), wall_ms, note)
    }

    /// Runs `read` with the last LSN, while no record gets one.
    pub(crate) fn at_last_lsn<T>(&self, read: impl FnOnce(Lsn) -> T) -> T {
        read(lock(&self.state).lsn)
    }

    /// Like [`Sequencer::next`], with a timestamp after `hlc`.
    #[inline]
    pub(crate) fn next_after(&self, hlc: Hlc, wall_ms: u64) -> Stamp {
        let mut state = lock(&self.state);
        state.clock.observe(hlc);
        self.issue(&mut state, wall_ms, |_| ()).0
    }

    #[inline(always)]
    fn issue<T>(
        &self,
        state: &mut State,
        wall_ms: u64,
        note: impl FnOnce(Stamp) -> T,
    ) -> (Stamp, T) {
        state.lsn = state.lsn.next();
        let stamp_ms = self.stamp_ms(wall_ms);
        if state.first_issued.is_none() {
            state.mark_start(wall_ms, stamp_ms);
        }
        let hlc = state.clock.tick(stamp_ms);
        let stamp = Stamp { lsn: state.lsn, hlc };
        let noted = note(stamp);
        self.last.store(state.lsn.0, Ordering::Release);
        let previous = std::mem::replace(&mut state.record_hlc, hlc);
        state.first_issued.get_or_insert((previous, stamp));
        (stamp, noted)
    }

    /// The first record that it has numbered since its last reset, after the timestamp of the one
    /// before that.
    #[must_use]
    pub fn first_issued(&self) -> Option<(Hlc, Stamp)> {
        lock(&self.state).first_issued
    }

    /// The last record. Unlike [`Sequencer::last`], it has that record's own timestamp.
    #[must_use]
    pub fn last_record(&self) -> Stamp {
        let state = lock(&self.state);
        Stamp { lsn: state.lsn, hlc: state.record_hlc }
    }

    /// Returns a timestamp that sorts after all earlier ones and before all later ones, without
    /// consuming an LSN.
    pub(crate) fn reserve(&self, wall_ms: u64) -> Hlc {
        lock(&self.state).clock.tick(self.stamp_ms(wall_ms))
    }

    /// Makes all later timestamps sort after `hlc`.
    pub(crate) fn observe(&self, hlc: Hlc) {
        lock(&self.state).clock.observe(hlc);
    }

    /// The last LSN and timestamp that were assigned or observed.
    #[must_use]
    pub fn last(&self) -> Stamp {
        let state = lock(&self.state);
        Stamp { lsn: state.lsn, hlc: state.clock.last() }
    }

    /// The last LSN that was assigned. This takes no lock.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.last.load(Ordering::Acquire))
    }

    /// Advances past a record that was numbered elsewhere. Recovery calls it before the node serves
    /// clients. A follower calls it before applying each record, under the locks of the record's
    /// stripes.
    #[inline]
    pub fn resume(&self, lsn: Lsn, hlc: Hlc) {
        let mut state = lock(&self.state);
        if lsn > state.lsn {
            (state.lsn, state.record_hlc) = (lsn, hlc);
        }
        state.clock.observe(hlc);
        self.last.store(state.lsn.0, Ordering::Release);
    }

    /// Restarts numbering after `lsn`, even if higher LSNs were assigned. Timestamps keep
    /// increasing. No other thread may access the data meanwhile.
    pub fn reset(&self, lsn: Lsn, hlc: Hlc) {
        let mut state = lock(&self.state);
        (state.lsn, state.record_hlc) = (lsn, hlc);
        state.first_issued = None;
        state.clock.observe(hlc);
        self.last.store(lsn.0, Ordering::Release);
    }
}
