//! Keys of shards that do not lie here any more are deleted a few at a time: nothing is merged meanwhile, and others wait for that.

use trefoil_store::Keyspace;
use trefoil_store::txn::{Writer, clear_strays};

/// So many are deleted for each millisecond since the last ones were: few at once while links are busy, and ticks frequent.
const KEYS_PER_MS: u64 = 20;
/// But no more than these.
const KEYS_MAX: u64 = 512;
/// At most this often, milliseconds.
const EVERY_MS: u64 = 2;

/// See the module.
pub(super) struct Strays {
    /// Before this stripe there are none. None: there are none at all.
    from_stripe: Option<u16>,
    /// When the last ones were deleted, Unix milliseconds.
    cleared_ms: u64,
}

impl Strays {
    /// There may be some anywhere.
    pub(super) const ANYWHERE: Strays = Strays { from_stripe: Some(0), cleared_ms: 0 };

    pub(super) fn are_gone(&self) -> bool {
        self.from_stripe.is_none()
    }

    pub(super) fn is_due(&self, wall_ms: u64) -> bool {
        !self.are_gone() && wall_ms.abs_diff(self.cleared_ms) >= EVERY_MS
    }

    /// Deletes the next ones. The caller is inside the shared side of the exclusive gate.
    pub(super) fn clear(&mut self, keyspace: &Keyspace, writer: &mut Writer, wall_ms: u64) {
        let Some(from) = self.from_stripe else { return };
        let count = (wall_ms.abs_diff(self.cleared_ms) * KEYS_PER_MS).clamp(KEYS_PER_MS, KEYS_MAX);
        (writer.now_ms, self.cleared_ms) = (wall_ms, wall_ms);
        self.from_stripe = clear_strays(keyspace, writer, from, count as usize);
    }
}
