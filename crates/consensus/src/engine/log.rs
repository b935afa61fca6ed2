//! The in-memory copy of the durable state, and the writes that bring the disk up to date.
//!
//! All changes made during one event form one atomic write. Writes are synced in order.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use trefoil_clock::NodeId;

use crate::action::{Action, Ticket, Write};
use crate::config::Config;
use crate::entry::{Entry, HardState, Index, LogPosition, Payload, Snapshot};
use crate::start::Start;

type Callback = Box<dyn FnOnce()>;

/// A write that the caller has not synced yet.
struct Unsynced {
    ticket: Ticket,
    /// The write makes the log durable up to here.
    last: Index,
    has_vote: bool,
    callbacks: Vec<Callback>,
}

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) hard: HardState,
    /// Whether `hard.vote` is known to have won. Not stored: a restarted leader has to be
    /// re-elected.
    pub(super) is_elected: bool,
    pub(super) entries: BTreeMap<u64, Entry>,
    /// The last entry dropped from memory. The disk drops entries as soon as a snapshot covers
    /// them.
    pub(super) purged: Option<LogPosition>,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) applied: Option<LogPosition>,
    /// The last applied membership and its entry.
    pub(crate) applied_config: Option<(LogPosition, Config)>,
    /// A stored entry that the caller knows to be committed, although it is not applied yet.
    protected: Option<LogPosition>,
    /// Whether a command was applied after the snapshot.
    pub(super) is_snapshot_outdated: bool,
    pub(crate) durable: Index,
    actions: Vec<Action>,
    write: Write,
    callbacks: Vec<Callback>,
    last_ticket: Ticket,
    unsynced: VecDeque<Unsynced>,
}

impl Log {
    pub(crate) fn new(node: NodeId, start: Start) -> Log {
        let Start { mut hard, snapshot, entries } = start;
        // openraft has no term without a vote. A vote for itself only makes the node deny others.
        hard.vote = hard.vote.or((hard.term.0 > 0).then_some(node));
        let applied = snapshot.as_ref().map(Snapshot::position);
        let entries = entries.into_iter().filter(|it| Some(it.index) > applied.map(|at| at.index));
        let mut log = Log {
            hard,
            entries: entries.map(|entry| (entry.index.0, entry)).collect(),
            purged: applied,
            applied,
            applied_config: snapshot.as_ref().map(|it| (it.config_at, it.config.clone())),
            snapshot,
            ..Log::default()
        };
        log.durable = log.last();
        log
    }

    /// The last index, synced or not.
    pub(crate) fn last(&self) -> Index {
        let last = self.entries.last_key_value().map_or(0, |(&index, _)| index);
        Index(last).max(self.applied.unwrap_or_default().index)
    }

    /// The last entry that is known to be committed. After a restart that can be later than the
    /// last applied one: a membership changes only once the previous change has committed.
    fn known_committed(&self) -> Option<LogPosition> {
        let pending = self.entries.range(self.applied.unwrap_or_default().index.next().0..);
        let mut configs = pending.rev().filter(|(_, entry)| entry.config().is_some());
        configs.nth(1).map(|(_, entry)| entry.position()).or(self.applied).max(self.protected)
    }

    /// Counts the stored entry at `index` as committed.
    pub(crate) fn protect(&mut self, index: Index) {
        self.protected = self.entries.get(&index.0).map(Entry::position);
    }

    /// Whether a log with entries at these positions must lack a committed entry of this one.
    pub(crate) fn contradicts(&self, mut positions: impl Iterator<Item = LogPosition>) -> bool {
        let Some(committed) = self.known_committed() else { return false };
        positions.any(|at| {
            // Entries under an installed snapshot can be uncommitted ones that await their purge.
            let covering = self.snapshot.as_ref().filter(|it| at.index <= it.index);
            let own = self.entries.get(&at.index.0).filter(|_| at.index < committed.index);
            let known = covering.map(Snapshot::position).or(own.map(Entry::position));
            let known = known.unwrap_or(committed);
            match at.index.cmp(&known.index) {
                Ordering::Less => at.term > known.term,
                Ordering::Equal => at.term != known.term,
                Ordering::Greater => at.term < known.term,
            }
        })
    }

    /// The newest membership that is not applied yet.
    pub(crate) fn pending_config(&self) -> Option<&Config> {
        let first = self.applied.unwrap_or_default().index.next();
        self.entries.range(first.0..).rev().find_map(|(_, entry)| entry.config())
    }

    /// The winner of the current term, if known.
    pub(crate) fn elected(&self) -> Option<NodeId> {
        self.hard.vote.filter(|_| self.is_elected)
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.unsynced.is_empty() && self.write.is_empty()
    }

    pub(crate) fn is_vote_synced(&self) -> bool {
        !self.unsynced.iter().any(|write| write.has_vote)
    }

    pub(super) fn set_hard(&mut self, hard: HardState) {
        self.hard = hard;
        self.write.hard = Some(hard);
    }

    pub(super) fn append(&mut self, entry: Entry) {
        self.write.entries.push(entry.clone());
        self.entries.insert(entry.index.0, entry);
    }

    pub(super) fn truncate(&mut self, from: Index) {
        self.entries.split_off(&from.0);
        self.write.entries.retain(|entry| entry.index < from);
        self.write.truncate_from = Some(self.write.truncate_from.map_or(from, |it| it.min(from)));
        let kept = Index(from.0.saturating_sub(1));
        self.durable = self.durable.min(kept);
        self.unsynced.iter_mut().for_each(|write| write.last = write.last.min(kept));
    }

    pub(super) fn apply(&mut self, entry: Entry) {
        self.applied = Some(entry.position());
        match &entry.payload {
            Payload::Blank => {}
            Payload::Command(_) => self.is_snapshot_outdated = true,
            Payload::Config(config) => {
                self.applied_config = Some((entry.position(), config.clone()));
            }
        }
        match self.actions.last_mut() {
            Some(Action::Commit(entries)) => entries.push(entry),
            _ => self.actions.push(Action::Commit(vec![entry])),
        }
    }

    /// Takes a snapshot at the last applied entry, where the caller's state is `data`.
    pub(crate) fn compact(&mut self, data: Vec<u8>) {
        let LogPosition { term, index } = self.applied.unwrap_or_default();
        let (config_at, config) = self.applied_config.clone().unwrap_or_default();
        self.set_snapshot(Snapshot { index, term, config, config_at, data });
    }

    pub(super) fn install(&mut self, snapshot: Snapshot) {
        self.applied = Some(snapshot.position());
        self.applied_config = Some((snapshot.config_at, snapshot.config.clone()));
        self.actions.push(Action::Install(snapshot.clone()));
        self.set_snapshot(snapshot);
    }

    fn set_snapshot(&mut self, snapshot: Snapshot) {
        self.write.entries.retain(|entry| entry.index > snapshot.index);
        self.write.snapshot = Some(snapshot.clone());
        self.snapshot = Some(snapshot);
        self.is_snapshot_outdated = false;
    }

    /// Calls `callback` when all changes made so far are durable.
    pub(super) fn after_sync(&mut self, callback: impl FnOnce() + 'static) {
        self.callbacks.push(Box::new(callback));
    }

    /// Hands the changes to the caller. Returns whether there were any.
    pub(crate) fn drain(&mut self, out: &mut Vec<Action>) -> bool {
        let before = out.len();
        if !self.write.is_empty() || !self.callbacks.is_empty() {
            self.last_ticket.0 += 1;
            let write = std::mem::take(&mut self.write);
            let unsynced = Unsynced {
                ticket: self.last_ticket,
                last: self.last(),
                has_vote: write.hard.is_some(),
                callbacks: std::mem::take(&mut self.callbacks),
            };
            self.unsynced.push_back(unsynced);
            out.push(Action::Persist { ticket: self.last_ticket, write });
        }
        out.append(&mut self.actions);
        out.len() > before
    }

    pub(crate) fn on_persisted(&mut self, ticket: Ticket) {
        while let Some(write) = self.unsynced.pop_front_if(|write| write.ticket <= ticket) {
            self.durable = write.last;
            write.callbacks.into_iter().for_each(|callback| callback());
        }
    }
}
