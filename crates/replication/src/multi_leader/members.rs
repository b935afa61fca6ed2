//! The ids of a cluster's regions or leaderless nodes.

use trefoil_clock::RegionId;

/// The number of ids available. Messages carry sets of members as 64-bit masks.
pub const MEMBERS_MAX: usize = 62;

/// The ids assigned so far. They are dense and never reused, because dots contain them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Members {
    own: RegionId,
    count: u32,
    retired: u64,
}

impl Members {
    /// The ids `0..count` as seen by `own`. `retired` has a bit for each removed member.
    #[must_use]
    pub fn new(own: RegionId, count: usize, retired: u64) -> Members {
        assert!(count <= MEMBERS_MAX, "member ids fit in a mask");
        Members { own, count: count as u32, retired }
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
        id.0 >= self.count || self.retired & 1 << id.0 != 0
    }
}
