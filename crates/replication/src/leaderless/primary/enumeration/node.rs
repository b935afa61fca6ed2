//! One replica of the search: the production core and list, with a driver that has no I/O.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use trefoil_clock::{Dot, Epoch, Hlc, Lsn, Origin, RegionId, ShardId, Shards, VersionVector};
use trefoil_store::crdt::{KeyName, Part, WriteList};

use super::super::catalog::Entry;
use super::super::election::Election;
use super::super::{
    Arrival, LocalRecords, Primaries, PrimaryAction, PrimaryRoute, PrimaryView, claim_entry,
};

/// Later than every timeout that starts at 0.
const LATER_MS: u64 = 10_000;

/// Each partition has one key. Its value is the set of the writes that were applied to it.
pub(super) type Value = BTreeSet<Hlc>;

pub(super) fn key() -> KeyName {
    (0, Box::default())
}

#[derive(Hash)]
pub(super) struct Record {
    /// Its timestamp is unique.
    pub(super) dot: Dot,
    pub(super) partitions: Shards,
    /// Its writer's version vector.
    past: VersionVector,
    entries: Vec<Entry>,
    /// For each partition of a write, its term and the value on which it ran.
    pub(super) writes: Vec<(ShardId, Dot, Value)>,
    pub(super) is_conditional: bool,
}

#[derive(Clone, Default)]
pub(super) struct Node {
    id: RegionId,
    pub(super) core: Primaries,
    pub(super) list: WriteList,
    /// Each record with the partitions in which it arrived there. The first has LSN 1.
    pub(super) log: Vec<(Rc<Record>, Shards)>,
    pub(super) clock: VersionVector,
    pub(super) values: [Value; 3],
    /// It has the member table with one more node.
    pub(super) is_grown: bool,
    /// The records that it has reported to be on all replicas, and its stable frontier.
    pub(super) held: VersionVector,
    pub(super) stable: VersionVector,
    /// The writes that it has taken for final in a partition, and whether it had applied them.
    pub(super) confirmed: BTreeSet<(ShardId, Hlc, bool)>,
}

impl Hash for Node {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let core = &self.core;
        self.log.iter().for_each(|(record, partitions)| (&**record, partitions).hash(hasher));
        self.list.writes(Shards::ALL).for_each(|write| write.hash(hasher));
        core.decisions.lineages.values().for_each(|(_, lsn)| lsn.hash(hasher));
        for (partition, election) in &core.elections {
            (partition, matches!(election, Election::Won)).hash(hasher);
        }
        (core.active, self.is_grown, &self.values, &self.confirmed).hash(hasher);
        (&self.held, &self.stable).hash(hasher);
    }
}

impl Node {
    pub(super) fn new(id: RegionId) -> Node {
        Node { id, ..Node::default() }
    }

    fn end(&self) -> Lsn {
        Lsn(self.log.len() as u64)
    }

    pub(super) fn has(&self, record: &Record, partitions: Shards) -> bool {
        partitions.iter().all(|partition| self.clock.covers(record.dot.in_shard(partition)))
    }

    /// A Lamport clock, so that independent steps commute.
    fn next_dot(&self) -> Dot {
        let time = self.clock.ends().map(|end| end.stamp.0 / 8).max().unwrap_or(0);
        let stamp = Hlc((time + 1) * 8 + u64::from(self.id.0));
        Dot { stamp, origin: Origin::of_region(self.id, Epoch(1)) }
    }

    fn append(&mut self, record: Rc<Record>, partitions: Shards) {
        partitions.iter().for_each(|partition| self.clock.advance(record.dot.in_shard(partition)));
        self.log.push((record, partitions));
        if partitions == Shards::COMMON {
            self.follow_catalog();
        }
    }

    fn follow_catalog(&mut self) {
        let mut entries = Vec::from_iter(self.log.iter().flat_map(|it| &it.0.entries).cloned());
        entries.sort_by(|a, b| (&a.0, b.1).cmp(&(&b.0, a.1)));
        entries.dedup_by(|older, newest| older.0 == newest.0);
        self.core.on_catalog(&entries, self.end(), &mut self.list);
    }

    fn log_entries(&mut self, entries: Vec<Entry>) {
        let (dot, past, partitions) = (self.next_dot(), self.clock.clone(), Shards::COMMON);
        let record =
            Record { dot, partitions, past, entries, writes: Vec::new(), is_conditional: false };
        self.append(Rc::new(record), partitions);
    }

    fn review(&mut self, view: PrimaryView<'_>) {
        let (partitions, end) = (view.marks.served(), self.end());
        let local = LocalRecords { clock: &self.clock, partitions, end };
        self.core.judge_suspects(&mut self.list);
        self.core.review_partial(view, local, &mut self.list);
        let partial = self.list.partial().without(self.list.tainted());
        let parts = self.list.writes(partial).filter(|it| it.needs.is_none());
        let writer = parts.min_by_key(|it| it.part.lsn).map(|it| it.part.dot.origin.region());
        assert_eq!(self.core.awaited_writer(u64::MAX), writer, "a lasting part is reported");
    }

    /// Runs the timers of its elections. Returns whether it has logged a record, or has won.
    pub(super) fn elect(&mut self, view: PrimaryView<'_>) -> bool {
        let has_won =
            |core: &Primaries| core.elections.values().any(|it| matches!(it, Election::Won));
        let before = (self.end(), has_won(&self.core));
        let mut actions = Vec::new();
        for steady_ms in [LATER_MS, 2 * LATER_MS] {
            actions.clear();
            self.core.on_timeout(PrimaryView { steady_ms, ..view }, &self.list, &mut actions);
        }
        for action in actions {
            match action {
                PrimaryAction::Claim(partitions) => {
                    let dot = self.next_dot();
                    let claims = partitions.iter().map(|it| claim_entry(it, self.id, dot.stamp.0));
                    self.log_entries(claims.map(|(name, value)| (name, dot, value)).collect());
                    self.core.on_claimed(partitions, self.end());
                }
                PrimaryAction::Begin(partitions) => {
                    self.log_entries(self.core.lineages(partitions, &self.clock, &self.stable));
                    self.core.on_begun(view, partitions);
                }
                PrimaryAction::Send | PrimaryAction::Resume => {}
            }
        }
        before != (self.end(), has_won(&self.core))
    }

    pub(super) fn route(&mut self, view: PrimaryView<'_>, partitions: Shards) -> PrimaryRoute {
        self.core.on_command(view, partitions, &mut Vec::new())
    }

    /// Runs a command. One that is not conditional builds on a provisional write.
    pub(super) fn write(&mut self, partitions: Shards, is_conditional: bool) {
        let (dot, past) = (self.next_dot(), self.clock.clone());
        let write = |partition: ShardId| {
            let own = self.core.won().get(&partition).copied().filter(|_| is_conditional);
            let term = own.or(self.list.term(partition)).expect("it has had a primary");
            (partition, term, self.values[partition.0 as usize].clone())
        };
        let writes = partitions.iter().map(write).collect();
        let record = Record { dot, partitions, past, entries: Vec::new(), writes, is_conditional };
        let record = Rc::new(record);
        self.append(Rc::clone(&record), partitions);
        for (partition, term, _) in &record.writes {
            self.values[partition.0 as usize].insert(dot.stamp);
            let dot = dot.in_shard(*partition);
            let part =
                Part { lsn: self.end(), dot, term: *term, spans: partitions, is_applied: true };
            self.list.add(part.write((0, b""), true));
        }
    }

    /// Whether causal delivery lets the record in, in these partitions.
    pub(super) fn is_ready_for(&self, record: &Record, partitions: Shards) -> bool {
        partitions.iter().all(|partition| !self.has(record, partition.into()))
            && self.clock.includes_within(&record.past, partitions.with(Shards::COMMON))
    }

    /// Returns false if the record has to wait, which it never does if it `is_late`.
    pub(super) fn receive(
        &mut self,
        view: PrimaryView<'_>,
        (record, partitions): (&Rc<Record>, Shards),
        sender: RegionId,
        is_late: bool,
    ) -> bool {
        let term_in = &|partition| {
            let (_, term, _) = record.writes.iter().find(|it| it.0 == partition)?;
            Some((*term, record.partitions))
        };
        let arrival = Arrival { sender, dot: record.dot, partitions, term_in };
        let mut admitted = self.core.admit(view, arrival, self.list.tainted());
        if is_late {
            let view = PrimaryView { steady_ms: LATER_MS, ..view };
            admitted = self.core.admit(view, arrival, self.list.tainted());
        }
        let Some(admitted) = admitted else { return false };
        self.append(Rc::clone(record), partitions);
        for &(partition, term, _) in record.writes.iter().filter(|it| partitions.has(it.0)) {
            let is_applied = !admitted.void.has(partition);
            let dot = record.dot.in_shard(partition);
            if is_applied {
                self.values[partition.0 as usize].insert(dot.stamp);
            }
            if admitted.is_confirmed {
                self.confirmed.insert((partition, dot.stamp, is_applied));
                continue;
            }
            let part = Part { lsn: self.end(), dot, term, spans: record.partitions, is_applied };
            self.list.add_judged(part.write((0, b""), partitions == record.partitions));
        }
        self.review(view);
        true
    }

    /// Lets `remove` take writes off the list, which are then final. Returns whether it took any.
    pub(super) fn finalize(&mut self, remove: impl FnOnce(&mut Primaries, &mut WriteList)) -> bool {
        let listed = |list: &WriteList| -> BTreeSet<_> {
            let parts = list.writes(Shards::ALL).map(|it| it.part);
            parts.map(|it| (it.dot.origin.shard(), it.dot.stamp, it.is_applied)).collect()
        };
        let before = listed(&self.list);
        remove(&mut self.core, &mut self.list);
        let after = listed(&self.list);
        self.confirmed.extend(before.difference(&after));
        before != after
    }

    pub(super) fn correct(&mut self, view: PrimaryView<'_>, partition: ShardId, peer: &Node) {
        self.values[partition.0 as usize].clone_from(&peer.values[partition.0 as usize]);
        let writes = self.list.corrected(partition, &key());
        self.list.replace(partition, key(), writes);
        self.review(view);
    }

    /// Keeps only what the log and a snapshot have.
    pub(super) fn restart(&mut self, view: PrimaryView<'_>) {
        let listed = std::mem::take(&mut self.list);
        listed.writes(Shards::ALL).for_each(|it| self.list.add(it.part.write((0, b""), false)));
        self.core = Primaries::default();
        self.follow_catalog();
        self.review(view);
    }
}
