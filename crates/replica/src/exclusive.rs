//! The exclusive gate: a non-blocking big-reader lock over the whole keyspace.
//!
//! A worker takes shared access once per batch, on its own cache line. For exclusive access it
//! claims the gate, which keeps others from entering, and retries until they have left. Meanwhile
//! the connection is parked and the thread keeps running.
//!
//! Invariants: there is at most one claim; no thread is inside during another's exclusive access; a
//! thread that may have delayed the claimant wakes it; releasing a claim wakes all threads; a claim
//! is released at the end of a turn in which no connection needed it.

use crossbeam_utils::CachePadded;

use crate::sync::Ordering::SeqCst;
use crate::sync::{AtomicBool, AtomicUsize};

const FREE: usize = usize::MAX;

/// The shared lock state. Each thread uses it through a [`GateHandle`].
pub struct ExclusiveGate {
    claimed_by: CachePadded<AtomicUsize>,
    inside: Box<[CachePadded<AtomicBool>]>,
}

/// A user of the gate that is no worker. Its slot follows those of the workers.
#[derive(Clone, Copy, Debug)]
pub enum Seat {
    /// The applier of a follower.
    Applier,
    /// The peer thread.
    Peers,
    /// The merger of other members' records.
    Merger,
    /// The links to Redis servers.
    RedisLinks,
    /// The threads that move hash slots between shards.
    SlotMigration,
    /// The readers of the changes feed, which take turns.
    ChangesFeed,
    /// The defragmentation thread.
    Defrag,
    /// A receiver's merge lane, counted from 0.
    Lane(usize),
}

impl Seat {
    /// Its slot in the gate of a node with this many workers.
    #[inline]
    pub(crate) fn slot(self, workers: usize) -> usize {
        let offset = match self {
            Seat::Applier => 0,
            Seat::Peers => 1,
            Seat::Merger => 2,
            Seat::RedisLinks => 3,
            Seat::SlotMigration => 4,
            Seat::ChangesFeed => 5,
            Seat::Defrag => 6,
            Seat::Lane(lane) => 7 + lane,
        };
        workers + offset
    }
}

/// The other workers that the caller must wake.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Wake {
    /// No worker is waiting.
    #[default]
    None,
    /// The thread that is waiting for exclusive access.
    One(usize),
    /// All workers, because the gate has reopened.
    All,
}

impl Wake {
    fn and(&mut self, claimant: usize) {
        *self = match *self {
            Wake::None => Wake::One(claimant),
            Wake::One(other) if other == claimant => Wake::One(claimant),
            Wake::One(_) | Wake::All => Wake::All,
        };
    }
}

/// The result of claiming the gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClaimOutcome {
    /// Access is exclusive.
    Exclusive,
    /// The gate is claimed, but other threads are still inside.
    Pending,
    /// Another worker has claimed the gate.
    Refused,
}

impl ExclusiveGate {
    /// Creates an open gate with a slot for each worker, and optionally one for a thread that calls
    /// `visit`.
    #[must_use]
    pub fn new(workers: usize) -> ExclusiveGate {
        ExclusiveGate {
            claimed_by: CachePadded::new(AtomicUsize::new(FREE)),
            inside: (0..workers).map(|_| CachePadded::new(AtomicBool::new(false))).collect(),
        }
    }

    /// Takes shared access. If the gate is claimed, backs out and returns the claimant, which must
    /// be woken because it may have seen this worker inside.
    #[inline]
    fn enter(&self, worker: usize) -> Option<usize> {
        self.inside[worker].store(true, SeqCst);
        let claimant = self.claimed_by.load(SeqCst);
        if claimant == FREE {
            return None;
        }
        self.inside[worker].store(false, SeqCst);
        Some(claimant)
    }

    /// Releases shared access. Returns the claimant to wake, if there is one.
    #[inline]
    fn leave(&self, worker: usize) -> Option<usize> {
        self.inside[worker].store(false, SeqCst);
        Some(self.claimed_by.load(SeqCst)).filter(|&claimant| claimant != FREE)
    }

    /// Runs `work` with shared access in the last slot, which belongs to the snapshot thread.
    /// Returns `None` if the gate is claimed, and the workers to wake.
    pub fn visit<T>(&self, work: impl FnOnce() -> T) -> (Option<T>, Wake) {
        let slot = self.inside.len() - 1;
        if let Some(claimant) = self.enter(slot) {
            return (None, Wake::One(claimant));
        }
        let done = work();
        (Some(done), self.leave(slot).map_or(Wake::None, Wake::One))
    }

    fn claim(&self, worker: usize) -> ClaimOutcome {
        match self.claimed_by.compare_exchange(FREE, worker, SeqCst, SeqCst) {
            Err(claimant) if claimant != worker => ClaimOutcome::Refused,
            Ok(_) | Err(_) if self.inside.iter().any(|inside| inside.load(SeqCst)) => {
                ClaimOutcome::Pending
            }
            Ok(_) | Err(_) => ClaimOutcome::Exclusive,
        }
    }

    fn release(&self, worker: usize) {
        debug_assert_eq!(
            self.claimed_by.load(SeqCst),
            worker,
            "only the claimant releases the gate"
        );
        self.claimed_by.store(FREE, SeqCst);
    }
}

/// One thread's access to the gate.
#[derive(Debug)]
pub struct GateHandle {
    worker: usize,
    /// This thread has shared access.
    inside: bool,
    /// This thread has claimed the gate, and has exclusive access once the others have left.
    claiming: bool,
    /// A command in this turn needed exclusive access and has not got it yet.
    wanted: bool,
    /// The handle never enters or claims, because another handle is using its slot.
    is_barred: bool,
    wake: Wake,
}

impl GateHandle {
    /// Creates a handle that holds no access.
    #[must_use]
    pub fn new(worker: usize) -> GateHandle {
        GateHandle {
            worker,
            inside: false,
            claiming: false,
            wanted: false,
            is_barred: false,
            wake: Wake::None,
        }
    }

    /// Creates a handle that never enters, for the stand-in of a worker with exclusive access.
    #[must_use]
    pub fn barred(worker: usize) -> GateHandle {
        GateHandle { is_barred: true, ..GateHandle::new(worker) }
    }

    /// Whether commands may touch data.
    #[inline]
    #[must_use]
    pub fn is_inside(&self) -> bool {
        self.inside
    }

    /// Whether this worker has claimed the gate. Others may still be inside.
    #[must_use]
    pub fn is_claiming(&self) -> bool {
        self.claiming
    }

    /// Starts a turn with shared access, unless the gate is claimed.
    #[inline]
    pub fn begin(&mut self, gate: &ExclusiveGate) {
        self.wanted = false;
        self.enter(gate);
    }

    #[inline]
    fn enter(&mut self, gate: &ExclusiveGate) {
        if self.claiming || self.is_barred {
            return;
        }
        match gate.enter(self.worker) {
            None => self.inside = true,
            Some(claimant) => self.wake.and(claimant),
        }
    }

    #[inline]
    fn leave(&mut self, gate: &ExclusiveGate) {
        if std::mem::take(&mut self.inside)
            && let Some(claimant) = gate.leave(self.worker)
        {
            self.wake.and(claimant);
        }
    }

    /// Ends a turn and returns the workers to wake.
    #[inline]
    pub fn end(&mut self, gate: &ExclusiveGate) -> Wake {
        self.leave(gate);
        if self.claiming && !self.wanted {
            self.release_claim(gate);
        }
        std::mem::take(&mut self.wake)
    }

    /// Claims the gate. On true, access is exclusive until [`Self::leave_exclusive`]. On false, the
    /// worker has no access at all and must retry the command when it is woken.
    #[must_use]
    pub fn try_exclusive(&mut self, gate: &ExclusiveGate) -> bool {
        if self.is_barred {
            return false;
        }
        self.leave(gate);
        let claim = gate.claim(self.worker);
        debug_assert!(
            !(self.claiming && claim == ClaimOutcome::Refused),
            "a claim lasts until its owner releases it"
        );
        self.claiming = claim != ClaimOutcome::Refused;
        self.wanted |= claim != ClaimOutcome::Exclusive;
        claim == ClaimOutcome::Exclusive
    }

    /// After [`GateHandle::try_exclusive`] succeeded: enters, and keeps the claim until the turn
    /// ends.
    pub fn stay_exclusive(&mut self, gate: &ExclusiveGate) {
        debug_assert!(self.claiming, "exclusive access requires the claim");
        gate.inside[self.worker].store(true, SeqCst);
        self.inside = true;
        self.wanted = false;
    }

    /// Downgrades from exclusive to shared access.
    pub fn leave_exclusive(&mut self, gate: &ExclusiveGate) {
        self.release_claim(gate);
        self.enter(gate);
    }

    /// Drops the claim of a closed connection. Returns the workers to wake, including this one.
    #[must_use]
    pub fn abandon(&mut self, gate: &ExclusiveGate) -> Wake {
        if !self.claiming {
            return Wake::None;
        }
        self.release_claim(gate);
        Wake::All
    }

    fn release_claim(&mut self, gate: &ExclusiveGate) {
        debug_assert!(self.claiming, "a handle releases only its own claim");
        gate.release(self.worker);
        self.claiming = false;
        self.wake = Wake::All;
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn a_claim_keeps_others_out_until_it_is_released() {
        let gate = ExclusiveGate::new(2);
        let (mut a, mut b) = (GateHandle::new(0), GateHandle::new(1));
        b.begin(&gate);
        a.begin(&gate);
        assert!(!a.try_exclusive(&gate), "worker 1 is inside");
        assert_eq!(a.end(&gate), Wake::None);
        assert!(!b.try_exclusive(&gate), "worker 0 has claimed the gate");
        assert_eq!(b.end(&gate), Wake::One(0));
        b.begin(&gate);
        assert!(!b.is_inside());
        assert_eq!(b.end(&gate), Wake::One(0), "it may have been seen inside");
        a.begin(&gate);
        assert!(!a.is_inside());
        assert!(a.try_exclusive(&gate));
        a.leave_exclusive(&gate);
        assert!(a.is_inside());
        assert_eq!(a.end(&gate), Wake::All);
        b.begin(&gate);
        assert!(b.is_inside());
    }

    #[test]
    fn an_unneeded_claim_is_released() {
        let gate = ExclusiveGate::new(2);
        let (mut a, mut b) = (GateHandle::new(0), GateHandle::new(1));
        b.begin(&gate);
        a.begin(&gate);
        assert!(!a.try_exclusive(&gate));
        assert_eq!(a.end(&gate), Wake::None);
        a.begin(&gate);
        assert_eq!(a.end(&gate), Wake::All);
        a.begin(&gate);
        assert!(a.is_inside());
        assert!(!a.try_exclusive(&gate));
        assert_eq!((a.abandon(&gate), a.abandon(&gate)), (Wake::All, Wake::None));
    }
}
