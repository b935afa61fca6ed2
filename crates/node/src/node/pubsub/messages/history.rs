//! The recent messages of the cluster as one process has received them, and the readers' cursors.
//!
//! Invariant: a reader gets each origin's messages in ascending order. If it lacks one that has
//! been evicted, it gets [`Body::Lost`] before any later one. So a receiver needs only each
//! origin's highest number to drop duplicates.

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_clock::{Lsn, SortedMap, SortedSet};
use trefoil_store::crdt::Basis;

use super::{Body, Id, Message};

/// The most memory for entries that all open streams have read.
const BYTES_MAX: usize = 32 << 20;
/// The same while one has not. The newest entry is kept whatever its size.
pub(super) const UNREAD_BYTES_MAX: usize = 256 << 20;
/// How long an entry is kept.
pub(crate) const RETENTION_MS: i64 = 60_000;
/// Above this number, the origin that has been silent longest is forgotten.
const ORIGINS_MAX: usize = 8_192;
/// A batch ends with the message that takes it past this size.
const BATCH_BYTES: usize = 256 << 10;

/// A message, and the latest time at which it can have been published.
pub(crate) type Dated = (Arc<Message>, i64);

/// A message in the history. Times are on this process's lease clock.
pub(super) struct Entry {
    pub(super) message: Arc<Message>,
    pub(super) published_ms: i64,
    pub(super) arrived_ms: i64,
    /// It came from a leader or a peer, which also sends it to the other peers.
    pub(super) is_relayed: bool,
    /// It may leave this shard or region.
    pub(super) is_public: bool,
    pub(super) gate: Gate,
}

/// Whether an entry may be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    /// It waits for the commit of a record. If it belongs to a transaction, it shares that fate.
    Waits {
        role_generation: u64,
        lsn: Lsn,
        is_transactional: bool,
        basis: Basis,
    },
    Withdrawn,
}

#[derive(Default)]
struct Origin {
    last: u64,
    arrived_ms: i64,
    /// The number and time of the newest evicted message, and of the newest public one.
    evicted: (u64, i64),
    evicted_public: (u64, i64),
}

/// A bounded queue of messages. Positions count all entries that it has ever had.
#[derive(Default)]
pub(super) struct History {
    entries: VecDeque<Entry>,
    /// The position of the first entry.
    start: u64,
    /// No entry before this position waits for a commit.
    decided: u64,
    bytes: usize,
    origins: SortedMap<u64, Origin>,
    /// For each worker, the position of its slowest cursor.
    pub(super) unread: SortedMap<u32, u64>,
}

/// The messages that a reader normally gets on another path.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Skips {
    #[default]
    Nothing,
    Relayed,
    All,
}

/// What one other process is sent next.
#[derive(Default)]
pub(crate) struct Cursor {
    next: u64,
    /// The highest number of each origin that the reader has, or has been sent.
    has: SortedMap<u64, u64>,
    /// The reader is in another shard or region.
    is_peer: bool,
    skips: Skips,
    /// No entry before this position is skipped. `None` starts a new pass.
    repairs_until: Option<u64>,
    /// The origins of the entries that have been skipped in this pass.
    skipped: SortedSet<u64>,
}

impl Cursor {
    pub(crate) fn new(is_peer: bool, skips: Skips) -> Cursor {
        Cursor { is_peer, skips, ..Cursor::default() }
    }

    pub(crate) fn position(&self) -> u64 {
        self.next
    }

    /// Notes that the reader has this message. Returns false if that was known.
    pub(crate) fn advance(&mut self, id: Id) -> bool {
        let has = self.has.entry(id.origin).or_default();
        let is_new = id.number > *has;
        *has = id.number.max(*has);
        is_new
    }

    /// Sends the skipped messages too, because their other path may have failed.
    pub(crate) fn repair(&mut self) {
        if self.skips != Skips::Nothing {
            self.repairs_until = None;
        }
    }
}

impl History {
    /// The newest message of an origin. Its number is 0 if there is none.
    pub(super) fn last(&self, origin: u64) -> Id {
        Id { origin, number: self.origins.get(&origin).map_or(0, |it| it.last) }
    }

    /// The newest message of each origin.
    pub(super) fn version_vector(&self) -> Vec<Id> {
        self.origins.iter().map(|(&origin, it)| Id { origin, number: it.last }).collect()
    }

    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// Appends an entry. Returns false, and drops it, if it is a duplicate.
    pub(super) fn push(&mut self, entry: Entry) -> bool {
        let id = entry.message.id;
        let now_ms = entry.arrived_ms;
        let origin = self.origins.entry(id.origin).or_default();
        if id.number <= origin.last {
            return false;
        }
        origin.last = id.number;
        origin.arrived_ms = now_ms;
        self.bytes += entry.message.bytes();
        self.entries.push_back(entry);
        self.trim(now_ms);
        true
    }

    /// Applies the limits of size and age.
    pub(super) fn trim(&mut self, now_ms: i64) {
        loop {
            let is_unread = || self.unread.values().any(|position| *position <= self.start);
            let is_full = self.bytes > BYTES_MAX
                && self.entries.len() > 1
                && (self.bytes > UNREAD_BYTES_MAX || !is_unread());
            let is_due = |it: &mut Entry| is_full || now_ms > it.arrived_ms + RETENTION_MS;
            let Some(entry) = self.entries.pop_front_if(is_due) else { break };
            self.start += 1;
            self.bytes -= entry.message.bytes();
            let origin = self.origins.get_mut(&entry.message.id.origin);
            if entry.gate != Gate::Withdrawn
                && let Some(origin) = origin
            {
                let published_ms = entry.published_ms.max(origin.evicted.1);
                let is_first = origin.evicted.0 == 0;
                origin.evicted.0 = entry.message.id.number;
                origin.evicted.1 = if is_first { entry.published_ms } else { published_ms };
                if entry.is_public {
                    origin.evicted_public = origin.evicted;
                }
            }
        }
        self.decided = self.decided.max(self.start);
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
        if self.origins.len() > ORIGINS_MAX
            && let Some((&oldest, _)) = self.origins.iter().min_by_key(|(_, it)| it.arrived_ms)
        {
            self.origins.remove(&oldest);
        }
    }

    /// Counts a message as received, without keeping it.
    pub(super) fn skip(&mut self, id: Id, now_ms: i64) {
        let origin = self.origins.entry(id.origin).or_default();
        origin.last = id.number.max(origin.last);
        origin.arrived_ms = now_ms;
        self.trim(now_ms);
    }

    /// Stops reporting the messages that have been evicted or lost so far.
    pub(super) fn forget_losses(&mut self) {
        for origin in self.origins.values_mut() {
            *origin =
                Origin { last: origin.last, arrived_ms: origin.arrived_ms, ..Origin::default() };
        }
        let reports = self.entries.iter_mut().filter(|it| it.message.body == Body::Lost);
        reports.for_each(|entry| entry.gate = Gate::Withdrawn);
    }

    /// Updates the gates in order, up to the first that stays closed. Returns whether there is one.
    pub(super) fn decide(&mut self, decide: &mut dyn FnMut(Gate) -> Gate) -> bool {
        for entry in self.entries.range_mut((self.decided - self.start) as usize..) {
            entry.gate = decide(entry.gate);
            if matches!(entry.gate, Gate::Waits { .. }) {
                return true;
            }
            self.decided += 1;
        }
        false
    }

    /// The next batch for a reader. It is empty if there is nothing to send.
    pub(super) fn read(&self, cursor: &mut Cursor) -> Vec<Dated> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            if cursor.repairs_until.is_none() || cursor.next < self.start {
                self.start_pass(cursor, &mut batch);
            }
            if cursor.next >= self.decided {
                break;
            }
            let entry = &self.entries[(cursor.next - self.start) as usize];
            let is_repair = Some(cursor.next) < cursor.repairs_until;
            let id = entry.message.id;
            cursor.next += 1;
            if entry.gate == Gate::Withdrawn || (cursor.is_peer && !entry.is_public) {
                continue;
            }
            let is_skipped =
                cursor.skips == Skips::All || (cursor.skips == Skips::Relayed && entry.is_relayed);
            if is_skipped && !is_repair {
                cursor.skipped.insert(id.origin);
            } else if cursor.skipped.contains(&id.origin) {
                // The origin has changed its path, and must not overtake its earlier messages.
                cursor.repair();
            } else if cursor.advance(id) {
                bytes += entry.message.bytes();
                batch.push((Arc::clone(&entry.message), entry.published_ms));
            }
        }
        batch
    }

    /// Moves a cursor to the first entry, and reports the evicted messages that its reader lacks.
    fn start_pass(&self, cursor: &mut Cursor, batch: &mut Vec<Dated>) {
        cursor.next = self.start;
        cursor.repairs_until = Some(self.end());
        cursor.skipped = SortedSet::new();
        for (&origin, known) in &self.origins {
            let (number, at_ms) = if cursor.is_peer { known.evicted_public } else { known.evicted };
            let id = Id { origin, number };
            if cursor.advance(id) {
                batch.push((Arc::new(Message { id, command: None, body: Body::Lost }), at_ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::strategy::{Strategy as _, ValueTree as _};
    use proptest::test_runner::TestRunner;

    use super::super::Content;
    use super::*;

    const PEERS: usize = 3;
    /// The history after those of the peers belongs to a proxy that moves between them.
    const PROXY: usize = PEERS;

    #[derive(Default)]
    struct Mesh {
        histories: [History; PEERS + 1],
        links: SortedMap<(usize, usize), (Cursor, VecDeque<Dated>)>,
        now_ms: i64,
        losses: usize,
    }

    impl Mesh {
        fn push(&mut self, at: usize, (message, published_ms): Dated, is_relayed: bool) {
            let (id, is_lost) = (message.id, message.body == Body::Lost);
            let (history, arrived_ms, gate) = (&mut self.histories[at], self.now_ms, Gate::Open);
            let next = history.last(id.origin).number + 1;
            let is_public = true;
            if history.push(Entry {
                message,
                published_ms,
                arrived_ms,
                is_relayed,
                is_public,
                gate,
            }) {
                assert!(id.number == next || is_lost, "{id:?} follows a silent gap");
                self.losses += usize::from(is_lost);
            }
            history.decide(&mut |gate| gate);
        }

        fn publish(&mut self, at: usize) {
            let last = self.histories[at].last(at as u64);
            let id = Id { number: last.number + 1, ..last };
            let body = Body::Published(Content::default());
            self.push(at, (Arc::new(Message { id, command: None, body }), self.now_ms), false);
        }

        fn carry(&mut self, from: usize, to: usize, count: usize) {
            let (cursor, wire) = self.links.entry((from, to)).or_insert_with(|| {
                let mut cursor = Cursor::new(from != PROXY, Skips::Relayed);
                for id in self.histories[to].version_vector() {
                    cursor.advance(id);
                }
                (cursor, VecDeque::new())
            });
            wire.extend(self.histories[from].read(cursor));
            for message in Vec::from_iter(wire.drain(..count.min(wire.len()))) {
                self.push(to, message, from != PROXY);
            }
        }
    }

    #[test]
    fn survivors_get_each_message_in_order_or_learn_of_its_loss() {
        let (mut losses, mut runner) = (0, TestRunner::deterministic());
        let steps = vec([0..8, 0..PEERS + 1, 0..PEERS], 300);
        for seed in 0..100 {
            let (mut mesh, evicts) = (Mesh::default(), seed % 2 == 1);
            for [step, from, to] in steps.new_tree(&mut runner).expect("any is valid").current() {
                match step {
                    0 | 1 => mesh.publish(from),
                    2 => drop(mesh.links.remove(&(from, to))),
                    3 if evicts => mesh.now_ms += RETENTION_MS / 3,
                    _ => mesh.carry(from, to, step - 2),
                }
            }
            // The last peer and the proxy die.
            mesh.links.values_mut().for_each(|(cursor, _)| cursor.repair());
            mesh.carry(0, 1, usize::MAX);
            mesh.carry(1, 0, usize::MAX);
            let [first, second, ..] = &mesh.histories;
            assert_eq!(first.version_vector(), second.version_vector(), "seed {seed}");
            assert!(evicts || mesh.losses == 0, "seed {seed}");
            losses += mesh.losses;
        }
        assert!(losses > 0);
    }
}
