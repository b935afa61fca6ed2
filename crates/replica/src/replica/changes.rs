//! The replica's part in the changes feed: the log that it keeps for slots, and their status.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, Shards};

use super::Replica;
use crate::feed::change_slots::{
    Cursor, Part, Reach, Slot, SlotPositions, SlotState, SlotStatus, fold_id,
};
use crate::sync::lock;

/// The place in this node's log from which a cursor would continue.
pub(crate) struct Need {
    pub(crate) after: Lsn,
    /// The cursor's position in time, in Unix milliseconds.
    time_ms: Option<u64>,
    /// It cannot continue in this log.
    pub(crate) is_lost: bool,
    /// The only reason is that this log starts too late.
    pub(crate) is_short: bool,
}

impl Replica {
    /// The slots of the changes feed, ordered by name.
    #[must_use]
    pub fn change_slots(&self) -> Arc<[Slot]> {
        self.change_slots.get(self.keyspace.catalog())
    }

    /// Whether an existing slot appends to this key.
    #[must_use]
    pub fn is_slot_target(&self, table: u8, key: &[u8]) -> bool {
        let slots = self.change_slots();
        let mut targets = slots.iter().flat_map(|slot| &slot.into);
        targets.any(|it| it.key == key && self.keyspace.table_of(it.db) == table)
    }

    /// Tells the log which records the slots need. Call it periodically, and before log is
    /// released.
    pub fn retain_for_slots(&self) {
        let bytes_max = self.settings.replication.changes_max_retained_log.load(Relaxed);
        let hold = &self.log.changes_hold;
        self.review_other_copies();
        match self.leader_slot_positions() {
            Some(positions) => hold.set_slots(positions, bytes_max),
            None => {
                let positions = self.slot_positions();
                hold.move_slots(positions, bytes_max, self.keyspace.sequencer().last_lsn());
            }
        }
    }

    /// Forgets the corrections that no reader of the log can need any more. Call it periodically.
    pub fn prune_corrections(&self, now_ms: u64) {
        let Some(provisional) = self.keyspace.provisional() else { return };
        let last = self.keyspace.sequencer().last_lsn();
        let has_log = self.settings.memcache.persistence.load(Relaxed);
        provisional.undone().prune(if has_log { self.changes_floor() } else { last }, last, now_ms);
    }

    /// Whether the log refuses writes, and this slot keeps records from before that. It may then be
    /// moved regardless. That ends once it has caught up, so a consumer that acknowledges its own
    /// acknowledgements cannot use up the log's remaining room.
    #[must_use]
    pub fn holds_full_log(&self, slot: &Slot) -> bool {
        self.log.refused_after().is_some_and(|end| {
            let need = self.need(&slot.cursor);
            !need.is_lost && need.after < end
        })
    }

    /// Whether [`Replica::holds_full_log`] is true of any slot.
    #[must_use]
    pub fn slots_hold_full_log(&self) -> bool {
        self.log.refused_after().is_some()
            && self.change_slots().iter().any(|slot| self.holds_full_log(slot))
    }

    /// This node's view of the log that the slots need, including those that are lost here.
    #[must_use]
    pub fn all_slot_positions(&self) -> SlotPositions {
        let positions = self.change_slots().iter().map(|it| self.need(&it.cursor).after).collect();
        SlotPositions { as_of: self.keyspace.sequencer().last_lsn(), positions }
    }

    /// Whether this follower should fetch its leader's [`SlotPositions`]. The ACK or DROP that
    /// would make room on its disk may be among the records for which it has no room.
    #[must_use]
    pub fn needs_leader_slot_positions(&self) -> bool {
        self.replication.leader().is_some()
            && self.log.refused_after().is_some()
            && (self.slots_hold_full_log() || self.leader_slot_positions().is_some())
    }

    /// Makes a node's positions replace this follower's own until it has caught up with them,
    /// if that node is its leader.
    pub fn on_leader_slot_positions(&self, from: NodeId, positions: SlotPositions) {
        if self.replication.leader().is_some_and(|leader| leader.node == Some(from)) {
            *lock(&self.change_slots.of_leader) = Some((self.replication.epoch(), positions));
            self.retain_for_slots();
        }
    }

    fn leader_slot_positions(&self) -> Option<Vec<Lsn>> {
        let (epoch, SlotPositions { as_of, mut positions }) =
            lock(&self.change_slots.of_leader).clone()?;
        let is_newer =
            epoch == self.replication.epoch() && self.keyspace.sequencer().last_lsn() < as_of;
        positions.retain(|position| *position >= self.changes_floor());
        is_newer.then_some(positions)
    }

    /// For each slot that is not lost, the record after which it needs this node's log.
    pub(crate) fn slot_positions(&self) -> Vec<Lsn> {
        let slots = self.change_slots();
        let needs = slots.iter().map(|slot| self.need(&slot.cursor));
        needs.filter(|need| !need.is_lost).map(|need| need.after).collect()
    }

    /// Whether no node's log has what a slot needs.
    pub(crate) fn has_lost(&self, slot: &Slot) -> bool {
        self.reach(slot) == Reach::Lost
    }

    /// The state and lag of each slot in this node's log.
    #[must_use]
    pub fn change_slot_statuses(&self) -> Vec<SlotStatus> {
        let bytes_max = self.settings.replication.changes_max_retained_log.load(Relaxed);
        let last = self.keyspace.sequencer().last();
        let status = |slot: &Slot| {
            let Need { after, time_ms, .. } = self.need(&slot.cursor);
            let lag_bytes = self.log.bytes_after(after);
            let lag_ms = time_ms.map_or(0, |time_ms| last.hlc.millis().saturating_sub(time_ms));
            let (state, error) = match self.reach(slot) {
                Reach::Lost => (SlotState::Lost, None),
                Reach::InDoubt(error) => (SlotState::Stalled, Some(error)),
                Reach::Readable if lag_bytes > bytes_max / 2 => (SlotState::AtRisk, None),
                Reach::Readable => (SlotState::Ok, None),
            };
            SlotStatus { slot: slot.clone(), state, position: after, lag_bytes, lag_ms, error }
        };
        self.change_slots().iter().map(status).collect()
    }

    /// Runs `work` inside the exclusive gate, unless that is closed now.
    pub(crate) fn in_changes_seat<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let mut seat = lock(&self.changes_seat);
        seat.begin(&self.exclusive);
        let done = seat.is_inside().then(work);
        self.wake(seat.end(&self.exclusive));
        done
    }

    /// The id of this node's log in a cursor: its region or leaderless node, or else its shard.
    pub(crate) fn log_id(&self) -> u32 {
        if self.topology().merges() { self.members().own().0 } else { self.sharding.shard().0 }
    }

    /// The leaderless shards whose records a part covers.
    pub(crate) fn shards_of(&self, part: &Part) -> Shards {
        self.keyspace.holdings().map_or(Shards::ALL, |_| part.shards())
    }

    /// The feed can read this node's log after this record.
    pub(crate) fn changes_floor(&self) -> Lsn {
        Lsn(self.log.written_end().map_or(0, |it| it.floor.oldest.0.saturating_sub(1)))
    }

    pub(crate) fn need(&self, cursor: &Cursor) -> Need {
        let (floor, own) = (self.changes_floor(), self.log_id());
        let served = self.keyspace.holdings().map_or(Shards::ALL, |it| it.serves.with(it.takes));
        let need = |part: &Part| {
            let time_ms = Some(part.time.ms).filter(|time_ms| *time_ms > 0);
            if part.log == own {
                let is_foreign = part.position.lsn > Lsn::ZERO
                    && part.cluster != fold_id(self.replication.cluster().0);
                // Another region or replica may still have a branch that is lost here.
                let is_cut = (part.causal.is_none()
                    && part.is_cut_from(&self.replication.epochs()))
                    || self.has_rolled_back_part(part);
                let is_short = !is_foreign && !is_cut && part.position.lsn < floor;
                let is_lost = is_foreign || is_cut || is_short;
                return Some(Need { after: part.position.lsn, time_ms, is_lost, is_short });
            }
            // Only the log that the cursor is in decides whether a slot is lost.
            let (causal, shards) = (part.causal.as_ref()?, self.shards_of(part).among(served));
            let report = self.keyspace.reached_by(&causal.complete, shards);
            let after = report.map_or(floor, |lsn| Lsn(lsn.0 - 1).max(floor));
            (!shards.is_empty()).then_some(Need { after, time_ms, is_lost: false, is_short: false })
        };
        let oldest = cursor.parts.iter().filter_map(need).min_by_key(|it| (!it.is_lost, it.after));
        // A shard that is newer than the cursor is read from its start.
        let is_new_shard = !self.topology().merges();
        let after = if is_new_shard { Lsn::ZERO } else { self.keyspace.sequencer().last_lsn() };
        let is_short = is_new_shard && floor > Lsn::ZERO;
        oldest.unwrap_or(Need { after, time_ms: None, is_lost: is_short, is_short })
    }
}
