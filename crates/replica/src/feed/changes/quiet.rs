//! Decides when a slot without events advances by itself, and collects the resulting writes.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::RegionId;
use trefoil_store::catalog::Change;

use super::feed::check_history;
use crate::Replica;
use crate::feed::change_slots::{Cursor, Slot};
use crate::sync::lock;

/// A slot that lags by this much log, or by a quarter of its limit, skips records without events.
const SKIP_AFTER_BYTES: u64 = 16 << 20;

impl Replica {
    /// Whether this node should move a slot past records without events. Doing so writes a record,
    /// so it waits until the slot keeps much log, or delays a change of membership.
    #[must_use]
    pub fn should_skip(&self, slot: &Slot) -> bool {
        if slot.into.is_some() || !self.may_update_feed() {
            return false;
        }
        // Moving a cursor out of a running member's log would replace events with whole values.
        let map = self.members();
        let mut logs = slot.cursor.parts.iter().map(|part| RegionId(part.log));
        let is_read_here =
            !self.topology().merges() || logs.any(|log| log == map.own() || map.is_gone(log));
        let bytes_max = self.settings.replication.changes_max_retained_log.load(Relaxed);
        let need = self.need(&slot.cursor);
        let lags = self.log.bytes_after(need.after) > SKIP_AFTER_BYTES.min(bytes_max / 4);
        !self.has_lost(slot) && ((is_read_here && lags) || self.delays_membership(slot))
    }

    /// Notes that a slot has no events up to a cursor.
    pub fn skip(&self, slot: Slot, to: Cursor) {
        let mut skips = lock(&self.change_slots.skips);
        skips.retain(|(other, _)| other.id != slot.id);
        skips.push((slot, to));
    }

    /// The changes that this node has for the feed's part of the catalog. The caller must have been
    /// admitted to write them.
    #[must_use]
    pub fn take_feed_updates(&self) -> Vec<Change> {
        let mut skips = std::mem::take(&mut *lock(&self.change_slots.skips));
        if !self.may_update_feed() {
            return Vec::new();
        }
        skips.retain(|(slot, to)| {
            self.change_slots().contains(slot) && check_history(self, to).is_ok()
        });
        skips.iter().map(|(slot, to)| slot.skip(to)).chain(self.take_downtime()).collect()
    }

    fn may_update_feed(&self) -> bool {
        self.replication.is_leading()
            && crate::storage::committed_log::end(self).is_some()
            && !self.is_feed_closed.load(Relaxed)
            && !self.are_stamps_ahead()
    }
}
