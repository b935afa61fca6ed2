//! Chooses the locks for a command: one stripe, several stripes, or the exclusive gate.

use trefoil_commands::Flags;
use trefoil_store::txn::StripeId;
use trefoil_telemetry::timing::Event;
use trefoil_wire::Args;

use super::{Worker, exec};
use crate::session::Session;
use crate::table::{Entry, Locking};

/// A command with more keys takes the exclusive gate, even if they share a few stripes.
const KEYS_MAX: usize = 1_000;

/// The most keys of one command that are prefetched.
const PREFETCHED_MAX: usize = 16;

/// The locks that a command holds while it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locks {
    /// The stripe of its first key.
    First,
    /// The stripes in [`Worker::stripes`].
    Several,
    /// The exclusive gate.
    Everything,
}

impl Worker {
    /// Collects the stripes of a command's keys in `self.stripes`, or takes the exclusive gate.
    /// Returns `None` if the command must be retried.
    pub(super) fn lock_more(
        &mut self,
        session: &Session,
        args: Args<'_>,
        entry: &Entry,
        locking: Locking,
    ) -> Option<Locks> {
        if locking != Locking::Exclusive {
            self.find_stripes(session, args, entry);
            let keys = self.stripes.len();
            self.stripes.sort_unstable();
            self.stripes.dedup();
            if self.stripes.len() <= exec::STRIPES_MAX && keys <= KEYS_MAX {
                return self.pass.is_inside().then_some(Locks::Several);
            }
        }
        if !self.try_exclusive() {
            return None;
        }
        self.notice_role();
        if self.may_not_write(entry) {
            self.leave_exclusive();
            return None;
        }
        Some(Locks::Everything)
    }

    /// Collects the stripes of a command's keys in `self.stripes`, and prefetches their buckets and
    /// then their entries.
    pub(super) fn find_stripes(&mut self, session: &Session, args: Args<'_>, entry: &Entry) {
        self.stripes.clear();
        let keyspace = &self.node.keyspace;
        let pinned = crossbeam_epoch::pin();
        let mut buckets = [None; PREFETCHED_MAX];
        for (nth, at) in entry.key_indexes(args).enumerate() {
            let key = keyspace.key(args.get(at));
            self.stripes.push(StripeId::of(keyspace, session.db, &key));
            if let Some(bucket) = buckets.get_mut(nth) {
                *bucket = keyspace
                    .prefetch_bucket(session.db, key.hash(), &pinned)
                    .map(|bucket| (bucket, key.hash()));
            }
        }
        for (bucket, hash) in buckets.into_iter().map_while(|bucket| bucket) {
            keyspace.prefetch_entry(bucket, hash, &pinned);
        }
    }

    /// Whether stripes may be locked now. If not: `Flow::Retry`.
    #[must_use]
    pub fn may_touch_data(&self) -> bool {
        self.pass.is_inside()
    }

    /// Like `may_touch_data`, for a read. Within a transaction the worker holds the exclusive gate.
    #[must_use]
    pub fn may_look_at_data(&self) -> bool {
        self.may_touch_data() || self.is_in_exec()
    }

    /// Whether the node has lost leadership since the command was admitted.
    pub(super) fn may_not_write(&self, entry: &Entry) -> bool {
        self.writer.following_ms.is_some() && entry.spec.flags.has(Flags::WRITE)
    }

    /// Tries to take the exclusive gate. On false, return `Flow::Retry`.
    pub(super) fn try_exclusive(&mut self) -> bool {
        let alone = self.pass.try_exclusive(&self.node.exclusive);
        if alone {
            self.publish();
            self.alone_since = self.stopwatch.now();
        }
        if alone && self.are_slots_stale() {
            // Slots may have been frozen since the command was admitted.
            self.leave_exclusive();
            self.needs_timed_retry = true;
            return false;
        }
        alone
    }

    /// Downgrades from exclusive to shared access.
    pub(super) fn leave_exclusive(&mut self) {
        self.queue_records();
        self.node.timing.on_event(Event::Exclusive, self.stopwatch.since(self.alone_since));
        self.pass.leave_exclusive(&self.node.exclusive);
        self.notice_role();
    }

    /// Rereads the role, which may have changed while the worker was outside the gate.
    pub(super) fn notice_role(&mut self) {
        self.writer.following_ms = self.node.following_ms();
        self.notice_redis_source();
        self.gated |= self.node.is_gated();
        self.refresh_cas_issuer();
        self.refresh_slots();
    }
}
