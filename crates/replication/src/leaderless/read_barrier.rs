//! Read barriers: numbered requests that make peers send everything they have acknowledged.
//!
//! As with Raft's ReadIndex, one barrier is in flight and serves all commands that arrived before
//! it was sent. Workers register through atomics; only the quorum core advances `sent`.
//!
//! Invariants: a command never uses a barrier sent before it arrived. Numbers are not reused after
//! a restart, unless the wall clock has gone back.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::Shards;

use super::level::{bit, numbers};

/// Numbers reserved per millisecond of wall time; more than a node can send.
const PER_MS: u64 = 1 << 12;

/// Batches the workers' barrier requests. `first <= sent` and `wanted <= sent + 1`.
#[derive(Default)]
pub(super) struct ReadBarriers {
    /// Numbers up to this one belong to earlier epochs.
    first: AtomicU64,
    sent: AtomicU64,
    wanted: AtomicU64,
    /// Masks of the quorum sizes requested for the next barrier and for the one in flight.
    sizes: AtomicU64,
    sent_sizes: AtomicU64,
    /// The partitions requested for the same two barriers.
    scope: AtomicU64,
    sent_scope: AtomicU64,
}

impl ReadBarriers {
    /// Skips all numbers that earlier epochs may have used, and returns the last of them.
    pub(super) fn begin_epoch(&self, wall_ms: u64) -> u64 {
        let last = (wall_ms * PER_MS).max(self.wanted.load(Ordering::SeqCst));
        for number in [&self.first, &self.sent, &self.wanted] {
            number.fetch_max(last, Ordering::SeqCst);
        }
        last
    }

    /// The last number of the earlier epochs. It is never sent, so it counts as answered.
    pub(super) fn skipped(&self) -> u64 {
        self.first.load(Ordering::SeqCst)
    }

    /// The number of barriers sent in this epoch.
    pub(super) fn count(&self) -> u64 {
        self.sent.load(Ordering::SeqCst).saturating_sub(self.skipped())
    }

    pub(super) fn is_current(&self, barrier: u64) -> bool {
        barrier > self.first.load(Ordering::Relaxed)
    }

    /// Joins the next barrier. Returns its number, and whether the request added anything to it.
    pub(super) fn request(&self, replicas: u8, partitions: Shards) -> (u64, bool) {
        let barrier = self.sent.load(Ordering::SeqCst) + 1;
        let adds = |to: &AtomicU64, bits: u64| bits & !to.fetch_or(bits, Ordering::SeqCst) != 0;
        let sizes = adds(&self.sizes, bit(replicas.into())) | adds(&self.scope, partitions.bits());
        (barrier, self.wanted.fetch_max(barrier, Ordering::SeqCst) < barrier || sizes)
    }

    /// Whether another barrier is wanted, and the smallest quorum has answered the one in flight.
    pub(super) fn is_due(&self, answered: impl Fn(usize, Shards) -> u64) -> bool {
        let sent = self.sent.load(Ordering::SeqCst);
        self.is_wanted()
            && numbers(self.sizes()).any(|replicas| answered(replicas, Shards::COMMON) >= sent)
    }

    /// Returns the barrier to put in messages, after advancing it if that is due.
    pub(super) fn next(&self, answered: impl Fn(usize, Shards) -> u64) -> u64 {
        let sent = self.sent.load(Ordering::SeqCst);
        if !self.is_due(&answered) {
            return sent;
        }
        let (wanted, sizes) = (self.wanted.load(Ordering::SeqCst), self.sizes());
        debug_assert_eq!(wanted, sent + 1, "no barrier is skipped or sent again");
        let waits =
            |partitions| numbers(sizes).any(|replicas| answered(replicas, partitions) < sent);
        let asked = Shards::of_bits(self.sent_scope.load(Ordering::SeqCst));
        let waiting = match waits(asked) {
            true => asked.iter().filter(|partition| waits((*partition).into())).collect(),
            false => Shards::NONE,
        };
        // Advance `sent` last. A concurrent request then gets this barrier's number but writes to
        // the next one's masks, which is why `sizes()` and `scope()` read both.
        self.sent_sizes.store(self.sizes.swap(0, Ordering::SeqCst), Ordering::SeqCst);
        let scope = Shards::of_bits(self.scope.swap(0, Ordering::SeqCst));
        self.sent_scope.store(scope.with(waiting).bits(), Ordering::SeqCst);
        self.sent.store(wanted, Ordering::SeqCst);
        wanted
    }

    /// The mask of quorum sizes that commands are waiting for.
    pub(super) fn sizes(&self) -> u64 {
        self.sizes.load(Ordering::SeqCst) | self.sent_sizes.load(Ordering::SeqCst)
    }

    /// The partitions of the barrier in flight, and of earlier ones that are still unanswered.
    pub(super) fn scope(&self) -> Shards {
        let late = if self.is_wanted() { 0 } else { self.scope.load(Ordering::SeqCst) };
        Shards::of_bits(late | self.sent_scope.load(Ordering::SeqCst))
    }

    /// Whether a barrier is queued after the one in flight.
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::SeqCst) > self.sent.load(Ordering::SeqCst)
    }

    pub(super) fn was_sent(&self, barrier: u64) -> bool {
        barrier <= self.sent.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ShardId;

    use super::*;

    #[test]
    fn a_later_command_needs_the_next_barrier() {
        let barriers = ReadBarriers::default();
        let before = barriers.begin_epoch(1);
        assert_eq!(
            [barriers.request(2, Shards::COMMON), barriers.request(2, Shards::COMMON)],
            [(PER_MS + 1, true), (PER_MS + 1, false)]
        );
        assert_eq!(
            barriers.request(3, Shards::COMMON),
            (PER_MS + 1, true),
            "it needs more replicas"
        );
        assert_eq!(barriers.next(|_, _| before), PER_MS + 1);
        assert_eq!(barriers.request(2, Shards::COMMON), (PER_MS + 2, true));
        assert_eq!(barriers.next(|_, _| before), PER_MS + 1, "one at a time");
        let answered = |replicas, _| if replicas == 2 { PER_MS + 1 } else { 0 };
        assert_eq!(barriers.next(answered), PER_MS + 2, "r=3 does not delay r=2");
    }

    #[test]
    fn the_scope_covers_all_waiting_commands() {
        let [one, two, three] = [1, 2, 3].map(|partition| Shards::from(ShardId(partition)));
        let barriers = ReadBarriers::default();
        barriers.request(2, one);
        barriers.next(|_, _| 0);
        assert_eq!(barriers.request(2, two), (2, true));
        assert_eq!(barriers.scope(), one, "the next one waits for its turn");
        assert_eq!(barriers.next(|_, partitions| u64::from(partitions == Shards::COMMON)), 2);
        assert_eq!(barriers.scope(), one.with(two), "the first partition is still pending");
        barriers.request(2, three);
        assert_eq!(barriers.next(|_, _| 2), 3);
        assert_eq!(barriers.scope(), three);
    }

    #[test]
    fn barriers_of_an_earlier_epoch_do_not_count() {
        let barriers = ReadBarriers::default();
        barriers.begin_epoch(1);
        let (before, _) = barriers.request(2, Shards::COMMON);
        barriers.begin_epoch(1);
        assert!(
            !barriers.is_current(before)
                && barriers.is_current(barriers.request(2, Shards::COMMON).0)
        );
        assert!(!barriers.was_sent(u64::MAX), "an answer to a process whose clock was ahead");
    }
}
