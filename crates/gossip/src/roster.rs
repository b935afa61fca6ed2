//! This node's table of the other members' states and newest records.
//!
//! Invariants:
//! * The rows are exactly the other nodes that foca knows. This node has none.
//! * There are at most `limit` rows, and at most `limit` records. A record without a row is dropped
//!   in the next sweep.

use foca::{Member, State};
use trefoil_clock::{NodeId, SortedMap};

use super::action::{Event, MemberRow, MemberState};
use super::identity::Identity;
use super::record::{NodeRecord, Presence, RecordVersion};
use super::wire::IdRange;

struct Row {
    identity: Identity,
    state: MemberState,
    since_ms: u64,
}

impl Row {
    fn is_gone(&self) -> bool {
        matches!(self.state, MemberState::Down | MemberState::Left)
    }
}

pub(super) struct Roster {
    limit: usize,
    rows: SortedMap<NodeId, Row>,
    records: SortedMap<NodeId, NodeRecord>,
}

impl Roster {
    pub(super) fn new(limit: usize) -> Roster {
        Roster { limit, rows: SortedMap::new(), records: SortedMap::new() }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = MemberRow<'_>> {
        self.rows.iter().map(|(id, row)| MemberRow {
            identity: row.identity,
            state: row.state,
            since_ms: row.since_ms,
            record: self.records.get(id),
        })
    }

    pub(super) fn row(&self, id: NodeId) -> Option<MemberRow<'_>> {
        let row = self.rows.get(&id)?;
        let (identity, state, since_ms) = (row.identity, row.state, row.since_ms);
        Some(MemberRow { identity, state, since_ms, record: self.records.get(&id) })
    }

    /// Whether this exact identity is alive or suspect.
    pub(super) fn is_active(&self, identity: &Identity) -> bool {
        self.rows.get(&identity.id).is_some_and(|row| row.identity == *identity && !row.is_gone())
    }

    /// The members that are alive or suspect.
    pub(super) fn active(&self) -> impl Iterator<Item = Identity> {
        self.rows.values().filter(|row| !row.is_gone()).map(|row| row.identity)
    }

    /// Copies a member's state from foca, and returns the event for the change, if any.
    pub(super) fn observe(&mut self, now_ms: u64, member: &Member<Identity>) -> Option<Event> {
        let identity = *member.id();
        let left = self.is_leaving(&identity);
        let state = match member.state() {
            State::Alive => MemberState::Alive,
            State::Suspect => MemberState::Suspect,
            State::Down if left => MemberState::Left,
            State::Down => MemberState::Down,
        };
        let row = Row { identity, state, since_ms: now_ms };
        let is_gone = row.is_gone();
        match self.rows.get_mut(&identity.id) {
            Some(old) if old.identity == identity && old.state == state => return None,
            Some(old) => {
                let was_gone = old.is_gone();
                *old = row;
                if was_gone && is_gone && state != MemberState::Left {
                    return None;
                }
            }
            None => {
                self.rows.insert(identity.id, row);
                if is_gone {
                    return None;
                }
            }
        }
        Some(match state {
            MemberState::Alive => Event::MemberUp(identity),
            MemberState::Suspect => Event::MemberSuspect(identity),
            MemberState::Down => Event::MemberDown(identity),
            MemberState::Left => Event::MemberLeft(identity),
        })
    }

    fn is_leaving(&self, identity: &Identity) -> bool {
        self.records.get(&identity.id).is_some_and(|record| {
            record.presence == Presence::Leaving && record.identity == *identity
        })
    }

    /// Stores a record if it is newer. A leave that arrives after the death turns `Down` into
    /// `Left`.
    pub(super) fn store_record(&mut self, now_ms: u64, record: NodeRecord) -> Option<Event> {
        let identity = record.identity;
        let held = self.records.get(&identity.id).map(NodeRecord::version);
        let is_newer = held.map_or(self.records.len() < self.limit, |held| held < record.version());
        if !is_newer {
            return None;
        }
        let leaving = record.presence == Presence::Leaving;
        self.records.insert(identity.id, record);
        match self.rows.get_mut(&identity.id) {
            Some(row) if leaving && row.identity == identity && row.state == MemberState::Down => {
                row.state = MemberState::Left;
                row.since_ms = now_ms;
                Some(Event::MemberLeft(identity))
            }
            _ => Some(Event::MemberUpdated(identity)),
        }
    }

    /// The version of a node's stored record; the lowest version if there is none.
    pub(super) fn version(&self, id: NodeId) -> RecordVersion {
        self.records.get(&id).map(NodeRecord::version).unwrap_or_default()
    }

    /// The records of alive or suspect members in a range, in order of id.
    pub(super) fn active_records(&self, range: IdRange) -> impl Iterator<Item = &NodeRecord> {
        let records =
            (range.first <= range.last).then(|| self.records.range(range.first..=range.last));
        records
            .into_iter()
            .flatten()
            .map(|(_, record)| record)
            .filter(|record| self.rows.get(&record.identity.id).is_some_and(|row| !row.is_gone()))
    }

    /// Whether a node has a row.
    pub(super) fn knows(&self, id: NodeId) -> bool {
        self.rows.contains_key(&id)
    }

    /// The number of rows that can still be added.
    pub(super) fn room(&self) -> usize {
        self.limit.saturating_sub(self.rows.len())
    }

    /// The member that has been dead or gone for the longest time.
    pub(super) fn longest_gone(&self) -> Option<Identity> {
        let gone = self.rows.values().filter(|row| row.is_gone());
        gone.min_by_key(|row| (row.since_ms, row.identity.id)).map(|row| row.identity)
    }

    /// The members that died or left at `ms` or earlier.
    pub(super) fn gone_since(&self, ms: u64) -> Vec<Identity> {
        let gone = self.rows.values().filter(|row| row.is_gone() && row.since_ms <= ms);
        gone.map(|row| row.identity).collect()
    }

    /// Forgets a member.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.rows.remove(&id);
        self.records.remove(&id);
    }

    /// Drops the records that have no row.
    pub(super) fn sweep(&mut self) {
        let rows = &self.rows;
        self.records.retain(|id, _| rows.contains_key(id));
    }
}
