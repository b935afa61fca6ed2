//! The invariants, and the count of the cases that a run has covered.

use std::collections::BTreeMap;

use trefoil_clock::{ClusterId, ShardId};
use trefoil_cluster::raft::Index;
use trefoil_cluster::state::{ControlState, Migration};

use super::replica::{KEYS, Values, slot_of};
use super::world::Node;

pub(crate) const TWO_OWNERS: &str = "two nodes serve one slot";
pub(crate) const LOST_WRITE: &str = "a write is lost";
pub(crate) const INCOMPLETE_READ: &str = "a follower reads a slot without its data";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Case {
    Write,
    Commit,
    AbortByRevocation,
    OtherAbort,
    CrashWhileFrozen,
    CrashWhileSealed,
    RaftLeaderFault,
    ShardRemoved,
}

pub(crate) const CASES: [Case; 8] = [
    Case::Write,
    Case::Commit,
    Case::AbortByRevocation,
    Case::OtherAbort,
    Case::CrashWhileFrozen,
    Case::CrashWhileSealed,
    Case::RaftLeaderFault,
    Case::ShardRemoved,
];

pub(crate) type Coverage = BTreeMap<Case, u64>;

pub(crate) struct Checker {
    /// The newest state that any node has applied.
    pub(crate) state: ControlState,
    applied: Index,
    /// For each write, the write that it overwrote. A value includes all of its ancestors.
    parents: Vec<usize>,
    /// The writes that may not be lost.
    durable: Values,
    /// The source's values at the freeze of each migration.
    pub(crate) frozen: BTreeMap<u64, (Migration, Values)>,
    /// The value that a committed migration brought, by target, key and migration id.
    imported: BTreeMap<(ShardId, usize, u64), usize>,
    pub(crate) coverage: Coverage,
    pub(crate) violation: Option<String>,
}

impl Checker {
    pub(crate) fn new() -> Checker {
        Checker {
            state: ControlState::new(ClusterId(0)),
            applied: Index::ZERO,
            parents: vec![0],
            durable: Values::default(),
            frozen: BTreeMap::new(),
            imported: BTreeMap::new(),
            coverage: Coverage::new(),
            violation: None,
        }
    }

    pub(crate) fn count(&mut self, case: Case) {
        *self.coverage.entry(case).or_default() += 1;
    }

    fn fail(&mut self, invariant: &str, key: usize, detail: &str) {
        let slot = slot_of(key);
        self.violation.get_or_insert_with(|| format!("{invariant}: slot {slot}, {detail}"));
    }

    /// Returns the id of a new write on top of `parent`.
    pub(crate) fn new_write(&mut self, parent: usize) -> usize {
        self.parents.push(parent);
        self.parents.len() - 1
    }

    fn includes(&self, mut value: usize, write: usize) -> bool {
        while value > write {
            value = self.parents[value];
        }
        value == write
    }

    /// Records that a write may never be lost.
    pub(crate) fn require(&mut self, key: usize, write: usize) {
        let (older, newer) = (self.durable[key].min(write), self.durable[key].max(write));
        if !self.includes(newer, older) {
            self.fail(LOST_WRITE, key, &format!("write {newer} does not include write {older}"));
        }
        self.durable[key] = newer;
    }

    pub(crate) fn on_applied(&mut self, applied: Index, state: &ControlState) {
        if applied <= self.applied {
            return;
        }
        let (before, now) = (std::mem::replace(&mut self.state, state.clone()), &state.sharding);
        self.applied = applied;
        if let Some(ended) =
            before.sharding.migration.filter(|it| now.migration.as_ref() != Some(it))
        {
            let is_revoked = |(shard, epoch)| state.granted_epoch(shard) != Some(epoch);
            if now.owners[usize::from(ended.groups.start)] == ended.target.0 {
                self.on_committed(ended.id);
            } else if is_revoked(ended.source) || is_revoked(ended.target) {
                self.count(Case::AbortByRevocation);
            } else {
                self.count(Case::OtherAbort);
            }
        }
        if before.sharding.shards.keys().any(|shard| !now.shards.contains_key(shard)) {
            self.count(Case::ShardRemoved);
        }
    }

    /// Migrated writes may not be lost, even under `async`.
    fn on_committed(&mut self, id: u64) {
        self.count(Case::Commit);
        let (migration, values) = self.frozen.remove(&id).expect("a freeze precedes a commit");
        for key in super::migration::keys_of(&migration) {
            self.require(key, values[key]);
            self.imported.insert((migration.target.0, key, id), values[key]);
        }
    }

    pub(crate) fn check_leaders(&mut self, now_ms: u64, nodes: &[Node]) {
        let mut owners: [Option<&Node>; KEYS] = [None; KEYS];
        for node in nodes.iter().filter(|node| node.holds_lease(now_ms)) {
            for key in (0..KEYS).filter(|&key| node.serves(key)) {
                if let Some(other) = owners[key].replace(node) {
                    let detail = format!("nodes {} and {} at {now_ms} ms", other.id, node.id);
                    self.fail(TWO_OWNERS, key, &detail);
                }
            }
        }
        for (key, node) in owners.iter().enumerate().filter_map(|(key, it)| Some((key, (*it)?))) {
            if !self.includes(node.replica.log.values[key], self.durable[key]) {
                self.fail(LOST_WRITE, key, &format!("node {} at {now_ms} ms", node.id));
            }
        }
    }

    /// A follower may lag, but it needs every import of the slot that its slot map includes.
    pub(crate) fn check_follower(&mut self, now_ms: u64, node: &Node) {
        let (Some(control), Some(readable)) = (&node.control, node.readable()) else { return };
        let shard = control.shard();
        let known = control.state().sharding.shards.get(&shard).map_or(0, |it| it.last_import);
        for key in (0..KEYS).filter(|&key| readable.has_slot(slot_of(key))) {
            let import = self.imported.range((shard, key, 0)..=(shard, key, known)).next_back();
            let value = node.replica.log.values[key];
            if value == 0 || import.is_some_and(|(_, write)| !self.includes(value, *write)) {
                self.fail(INCOMPLETE_READ, key, &format!("node {} at {now_ms} ms", node.id));
            }
        }
    }
}
