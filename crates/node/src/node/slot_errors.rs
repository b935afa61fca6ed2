//! Decides whether the slots of the changes feed can deliver, beyond what the log says of them.

use std::sync::Mutex;

use trefoil_clock::SortedMap;
use trefoil_replica::feed::change_slots::{Cursor, Slot, SlotState, SlotStatus};
use trefoil_replica::feed::changes::FeedError;
use trefoil_replica::sync::lock;
use trefoil_wire::refusal::{Code, Refusal};

use super::Node;

/// About a minute. A working slot with INTO moves at least every 10 seconds, even without events.
/// Ticks are counted, because a pause of this process or a step of its clock proves nothing.
const UNMOVED_TICKS_MAX: u32 = 600;

/// This node's evidence that slots do not deliver, by the slot's id.
#[derive(Default)]
pub struct SlotErrors {
    /// The current error of each slot that this node appends for.
    appends: Mutex<SortedMap<u64, String>>,
    /// The final error of the last read from a slot's position, with that position.
    reads: Mutex<SortedMap<u64, (Cursor, String)>>,
    /// The cursor of each slot with INTO, and the ticks since it changed.
    unmoved: Mutex<SortedMap<u64, (Cursor, u32)>>,
    /// The slots whose consumers have read events from this node, and not acknowledged them.
    pending: Mutex<SortedMap<u64, Pending>>,
}

struct Pending {
    /// The latest read that returned events began here.
    read_from: Cursor,
    /// The slot's cursor, and the ticks for which it has stayed there since a read.
    acknowledged: Cursor,
    ticks: u32,
}

impl SlotErrors {
    /// Sets or clears the error of a slot's appender.
    pub fn set(&self, id: u64, error: Option<String>) {
        match error {
            Some(error) => lock(&self.appends).insert(id, error),
            None => lock(&self.appends).remove(&id),
        };
    }

    /// That error, if there is one.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<String> {
        lock(&self.appends).get(&id).cloned()
    }

    /// Notes how a consumer's read from a slot's position has ended. It can meet a gap that no
    /// single log shows, such as a removed shard.
    pub(crate) fn on_read(&self, slot: &Slot, error: Option<&FeedError>) {
        match error {
            None => _ = lock(&self.reads).remove(&slot.id),
            Some(
                error @ (FeedError::Gap(_) | FeedError::LostBranch(_) | FeedError::NoShard(_)),
            ) => {
                lock(&self.reads).insert(slot.id, (slot.cursor.clone(), error.to_string()));
            }
            Some(_) => {}
        }
    }

    /// Notes that a consumer has received a slot's events after the cursor `from`.
    pub(crate) fn on_events_sent(&self, slot: &Slot, from: &Cursor) {
        let new =
            || Pending { read_from: from.clone(), acknowledged: slot.cursor.clone(), ticks: 0 };
        lock(&self.pending).entry(slot.id).or_insert_with(new).read_from.clone_from(from);
    }

    /// Watches the progress of slots, which shows the failures that no appender or consumer
    /// reports.
    pub(crate) fn on_tick(&self, slots: &[Slot]) {
        lock(&self.pending).retain(|id, pending| {
            let Some(slot) = slots.iter().find(|slot| slot.id == *id) else { return false };
            if slot.cursor != pending.acknowledged {
                (pending.acknowledged, pending.ticks) = (slot.cursor.clone(), 0);
            }
            pending.ticks = pending.ticks.saturating_add(1);
            slot.cursor.is_covered_by(&pending.read_from)
        });
        let is_at =
            |id, cursor: &Cursor| slots.iter().any(|it| it.id == id && it.cursor == *cursor);
        lock(&self.reads).retain(|id, (cursor, _)| is_at(*id, cursor));
        let mut unmoved = lock(&self.unmoved);
        unmoved.retain(|id, (cursor, _)| is_at(*id, cursor));
        for slot in slots.iter().filter(|slot| slot.into.is_some()) {
            let (_, ticks) = unmoved.entry(slot.id).or_insert_with(|| (slot.cursor.clone(), 0));
            *ticks = ticks.saturating_add(1);
        }
    }

    fn of(&self, slot: &Slot) -> Option<String> {
        let ticks = lock(&self.unmoved).get(&slot.id).map_or(0, |(_, ticks)| *ticks);
        self.get(slot.id)
            .or_else(|| lock(&self.reads).get(&slot.id).map(|(_, error)| error.clone()))
            .or_else(|| (ticks > UNMOVED_TICKS_MAX).then(|| Refusal::FeedSlotUnmoved.text().into()))
    }

    fn is_unacknowledged(&self, slot: &Slot) -> bool {
        lock(&self.pending).get(&slot.id).is_some_and(|it| it.ticks > UNMOVED_TICKS_MAX)
    }
}

impl Node {
    /// This node's view of each slot. Only a slot without an error is `ok`.
    #[must_use]
    pub fn change_slot_statuses(&self) -> Vec<SlotStatus> {
        let mut statuses = self.replica.change_slot_statuses();
        for SlotStatus { slot, state, error, .. } in &mut statuses {
            *error = self.slot_errors.of(slot).or_else(|| self.owner_error(slot)).or(error.take());
            if *state != SlotState::Lost && self.slot_errors.is_unacknowledged(slot) {
                error.get_or_insert_with(|| SlotStatus::UNACKNOWLEDGED.into());
            }
            *state = match error.as_deref().map(Code::of) {
                Some(Some(Code::Gap | Code::LostBranch)) => SlotState::Lost,
                Some(_) => SlotState::Stalled.max(*state),
                None => *state,
            };
        }
        statuses
    }

    /// Why the owner of a slot without INTO cannot consume it.
    fn owner_error(&self, slot: &Slot) -> Option<String> {
        let owner = slot.owner.as_deref().filter(|_| slot.into.is_none())?;
        let cause = match self.users().get(owner).map(|account| &account.user) {
            None => "has been deleted",
            Some(user) if !user.is_on => "is disabled",
            Some(user) if user.may_run("changes|read") && user.may_run("changes|slot") => {
                return None;
            }
            Some(_) => "needs CHANGES READ and CHANGES SLOT",
        };
        Some(format!("NOPERM user {} {cause}", owner.escape_ascii()))
    }
}
