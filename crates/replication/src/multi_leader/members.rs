//! The ids of a cluster's regions or leaderless nodes.

use trefoil_clock::RegionId;

/// The most members at one time, and the most names in a static list.
pub const MEMBERS_MAX: usize = 62;
/// The number of ids available. Dots have eight bits for them.
pub const IDS_MAX: usize = 256;

/// A member's bit in a 64-bit mask. Ids that differ by 64 share a bit, so masks are only used where
/// an extra member is harmless, as in a request to relay records.
#[must_use]
pub fn mask_bit(id: RegionId) -> u64 {
    1 << (id.0 % u64::BITS)
}

/// The ids assigned so far. They are dense and never reused, because dots contain them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Members {
    own: RegionId,
    count: u32,
    retired: [u64; IDS_MAX / 64],
}

impl Members {
    /// The ids `0..count` as seen by `own`. `retired` has a bit for each removed member.
    #[must_use]
    pub fn new(own: RegionId, count: usize, retired: u64) -> Members {
        assert!(count <= IDS_MAX, "member ids fit in a dot");
        Members { own, count: count as u32, retired: [retired, 0, 0, 0] }
    }

    /// Marks a member as removed.
    pub fn retire(&mut self, id: RegionId) {
        self.retired[id.0 as usize / 64] |= mask_bit(id);
    }

    /// This node's id.
    #[must_use]
    pub fn own(&self) -> RegionId {
        self.own
    }

    /// All ids, including retired ones.
    pub fn all(&self) -> impl Iterator<Item = RegionId> + use<> {
        (0..self.count).map(RegionId)
    }

    /// The active members other than this one.
    pub fn others(&self) -> impl Iterator<Item = RegionId> + use<> {
        let members = *self;
        self.all().filter(move |id| *id != members.own && !members.is_gone(*id))
    }

    /// Whether `id` is retired or unknown. Nothing waits for such a member.
    #[must_use]
    pub fn is_gone(&self, id: RegionId) -> bool {
        id.0 >= self.count || self.retired[id.0 as usize / 64] & mask_bit(id) != 0
    }
}
