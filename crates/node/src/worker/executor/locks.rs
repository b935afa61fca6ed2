//! Chooses the locks for an admitted command: one stripe, several stripes, or the exclusive gate.
//!
//! A worker leaves the gate in order to claim it. So whatever admission has checked under shared
//! access is checked again once the access is exclusive.

use trefoil_commands::Traits;
use trefoil_replica::Held;
use trefoil_replica::exclusive::GateHandle;
use trefoil_store::Keyspace;
use trefoil_store::txn::StripeId;
use trefoil_telemetry::timing::Event;
use trefoil_wire::Args;

use super::{Admission, Denial, Executor, Obstacle, Writes};
use crate::table::{Entry, Locking, Run};

/// A transaction with more stripes takes the exclusive gate instead.
pub(crate) const STRIPES_MAX: usize = 64;

/// A command with more keys takes the exclusive gate, even if they share a few stripes.
const KEYS_MAX: usize = 1_000;

/// The most keys of one command that are prefetched.
const PREFETCHED_MAX: usize = 16;

/// The locks that a command holds while it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Locks {
    /// The stripe of its only key.
    Key,
    /// The stripes that were collected last.
    Stripes,
    /// The exclusive gate.
    Gate,
    /// The exclusive gate, until the turn ends. The other workers wait for that anyway, so the
    /// turn's scripts share one claim.
    GateForTurn,
}

/// The right to open one transaction now. Only admission creates it.
#[must_use]
pub struct Permit {
    pub(super) locks: Locks,
    pub(super) writes: Writes,
    pub(super) is_out_of_memory: bool,
    pub(super) lack_of_followers: Option<Obstacle>,
}

impl Executor {
    /// Gets the access to the gate that `locks` needs. The transaction locks the stripes.
    #[inline]
    pub(crate) fn lock(&mut self, admission: Admission, locks: Locks) -> Result<Permit, Denial> {
        debug_assert_eq!(admission.turn, self.turn, "an admission is valid only in its turn");
        let is_out_of_memory = match locks {
            Locks::Gate | Locks::GateForTurn => self.lock_gate(admission, locks)?,
            _ if !self.gate.is_inside() || admission.is_following != self.is_following() => {
                return Err(Denial::Wait);
            }
            Locks::Key | Locks::Stripes => admission.is_out_of_memory == Some(true),
        };
        let Admission { intent, lack_of_followers, .. } = admission;
        Ok(Permit { locks, writes: intent.writes, is_out_of_memory, lack_of_followers })
    }

    /// Returns whether memory is full.
    #[cold]
    fn lock_gate(&mut self, admission: Admission, locks: Locks) -> Result<bool, Denial> {
        if self.nested.is_some() {
            self.assert_exclusive();
            return Ok(false);
        }
        if !self.try_exclusive() {
            return Err(Denial::Wait);
        }
        let checked = match admission.is_following == self.is_following() {
            true => {
                self.check_pause(admission.intent).and_then(|()| self.check_fence(admission.intent))
            }
            false => Err(Denial::Wait),
        };
        let checked = checked.and_then(|()| match admission.is_out_of_memory {
            Some(is_out_of_memory) => Ok(is_out_of_memory),
            None => self.check_room(admission.intent.memory),
        });
        if checked.is_err() {
            self.leave_exclusive();
        } else if locks == Locks::GateForTurn {
            self.gate.stay_exclusive(&self.replica.exclusive);
        }
        checked
    }

    /// Releases the gate after a transaction, unless an enclosing one still needs it.
    #[inline]
    pub(super) fn unlock(&mut self, locks: Locks) {
        if locks == Locks::Gate && self.nested.is_none() {
            self.leave_exclusive();
        }
    }

    /// Collects the stripes for the next transaction. Returns the locks that suit their number.
    pub(crate) fn collect_stripes(
        &mut self,
        collect: impl FnOnce(&Keyspace, &mut Vec<StripeId>),
    ) -> Locks {
        self.stripes.clear();
        collect(&self.replica.keyspace, &mut self.stripes);
        self.stripes.sort_unstable();
        self.stripes.dedup();
        if self.stripes.len() <= STRIPES_MAX { Locks::Stripes } else { Locks::Gate }
    }

    /// Chooses the locks of a data command, and collects its stripes.
    pub(crate) fn locks_of(&mut self, entry: &Entry, args: Args<'_>, db: u8) -> Locks {
        // Only transactions and scripts need the gate for a key in another database.
        if matches!(entry.run, Run::Data(_, Locking::Exclusive))
            && !entry.has(Traits::NAMES_DATABASE)
        {
            return Locks::Gate;
        }
        let mut keys = 0;
        let locks = self.collect_stripes(|keyspace, stripes| {
            find_stripes(keyspace, entry, args, db, stripes);
            keys = stripes.len();
        });
        if keys <= KEYS_MAX { locks } else { Locks::Gate }
    }

    /// A permit for the stripes of a command's keys, however many there are. It is for a short step
    /// of a command that does its work elsewhere.
    pub(crate) fn lock_keys(
        &mut self,
        admission: Admission,
        entry: &Entry,
        args: Args<'_>,
        db: u8,
    ) -> Result<Permit, Denial> {
        self.collect_stripes(|keyspace, stripes| find_stripes(keyspace, entry, args, db, stripes));
        self.lock(admission, Locks::Stripes)
    }

    /// Whether stripes may be locked now. If not: `Flow::Retry`.
    #[inline]
    #[must_use]
    pub fn may_touch_data(&self) -> bool {
        self.gate.is_inside()
    }

    /// Starts a pause. Returns false if an earlier command may still be running on another worker;
    /// retry when woken.
    pub fn pause(&mut self, held: Held, until_ms: u64) -> bool {
        if self.nested.is_some() {
            self.assert_exclusive();
        } else if !self.try_exclusive() {
            return false;
        }
        self.replica.pause(held, until_ms);
        self.writer.hides_expired = true;
        self.unlock(Locks::Gate);
        true
    }

    /// Keeps this executor outside the gate for good, because another one uses its seat.
    pub(crate) fn bar(&mut self) {
        self.gate = GateHandle::barred(self.writer.worker);
    }

    /// Drops the claim of a connection that has closed.
    pub(crate) fn abandon_claim(&mut self) {
        self.replica.wake(self.gate.abandon(&self.replica.exclusive));
    }

    /// Tries to take the exclusive gate, and rereads the role.
    fn try_exclusive(&mut self) -> bool {
        if !self.gate.try_exclusive(&self.replica.exclusive) {
            return false;
        }
        self.publish();
        self.exclusive_since = self.stopwatch.now();
        if self.are_slots_stale() || self.are_homes_stale() {
            // Slots may have been frozen, or a home changed, since the command was routed.
            self.leave_exclusive();
            self.needs_timed_retry = true;
            return false;
        }
        self.refresh_role();
        true
    }

    /// Downgrades from exclusive to shared access.
    fn leave_exclusive(&mut self) {
        self.queue_records();
        self.replica.timing.on_event(Event::Exclusive, self.stopwatch.since(self.exclusive_since));
        self.gate.leave_exclusive(&self.replica.exclusive);
        self.refresh_role();
    }

    fn assert_exclusive(&self) {
        assert!(self.gate.is_claiming(), "a transaction with a server command holds the gate");
    }
}

/// Appends the stripes of a command's keys, and prefetches their buckets and then their entries.
fn find_stripes(
    keyspace: &Keyspace,
    entry: &Entry,
    args: Args<'_>,
    db: u8,
    stripes: &mut Vec<StripeId>,
) {
    let pinned = crossbeam_epoch::pin();
    let mut buckets = [None; PREFETCHED_MAX];
    for (nth, at) in entry.key_indexes(args).enumerate() {
        let key = keyspace.key(args.get(at));
        stripes.push(StripeId::of(keyspace, db, &key));
        if let Some(bucket) = buckets.get_mut(nth) {
            *bucket = keyspace.prefetch_bucket(db, key.hash(), &pinned).map(|it| (it, key.hash()));
        }
    }
    if let Some((db, key)) = entry.destination(args).filter(|(db, _)| *db < keyspace.databases) {
        stripes.push(StripeId::of(keyspace, db, &keyspace.key(key)));
    }
    let count = buckets.iter().take_while(|bucket| bucket.is_some()).count();
    keyspace.prefetch_entries(&mut buckets[..count], &pinned);
}

#[cfg(test)]
mod tests {
    use super::super::{Intent, Memory};
    use super::*;
    use crate::testing::{START_MS, TestNode};

    #[test]
    fn a_pause_that_starts_after_admission_holds_an_exclusive_write() {
        crate::worker::install_commands(std::iter::empty(), &[]);
        let mut test = TestNode::with_workers(1);
        let executor = &mut test.workers[0].executor;
        executor.begin_turn(START_MS);
        let intent = Intent { writes: Writes::Keys, memory: Memory::Ignored, client: None };
        let admission = executor.admit(intent).expect("nothing holds writes yet");
        // Another worker can do this as soon as this one has left the gate in order to claim it.
        test.node.replica.pause(Held::Writes, START_MS + 1_000);
        assert_eq!(executor.lock(admission, Locks::Gate).err(), Some(Denial::Wait));
        assert!(!executor.gate.is_claiming(), "a waiting command must not keep the gate closed");
        let _wake = executor.end_turn();
    }
}
