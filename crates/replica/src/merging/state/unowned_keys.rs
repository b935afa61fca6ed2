//! Deletes the keys of dropped partitions in small steps, because each step holds the merge lock.

use trefoil_store::Keyspace;
use trefoil_store::txn::{Writer, delete_unowned_keys};

/// The deletion rate. Busy links tick often, so their steps are small.
const KEYS_PER_MS: u64 = 20;
const KEYS_MAX: u64 = 512;
const EVERY_MS: u64 = 2;

/// The cursor of the cleanup.
pub(crate) struct UnownedKeys {
    /// The first stripe that may have such keys; `None` when the cleanup is done.
    from_stripe: Option<u16>,
    cleared_ms: u64,
}

impl UnownedKeys {
    /// Starts a full pass.
    pub(crate) const ANYWHERE: UnownedKeys = UnownedKeys { from_stripe: Some(0), cleared_ms: 0 };

    pub(crate) fn are_gone(&self) -> bool {
        self.from_stripe.is_none()
    }

    pub(crate) fn is_due(&self, wall_ms: u64) -> bool {
        !self.are_gone() && wall_ms.abs_diff(self.cleared_ms) >= EVERY_MS
    }

    /// Deletes the next keys. The caller holds the shared side of the exclusive gate.
    pub(crate) fn clear(&mut self, keyspace: &Keyspace, writer: &mut Writer, wall_ms: u64) {
        let Some(from) = self.from_stripe else { return };
        let count = (wall_ms.abs_diff(self.cleared_ms) * KEYS_PER_MS).clamp(KEYS_PER_MS, KEYS_MAX);
        writer.now_ms = wall_ms;
        self.cleared_ms = wall_ms;
        self.from_stripe = delete_unowned_keys(keyspace, writer, from, count as usize);
    }
}
