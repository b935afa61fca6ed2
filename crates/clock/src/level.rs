//! Feature levels, which say what a cluster may write. See docs/upgrades.md.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of log effects, Raft entries and peer messages. Each level includes the earlier ones.
///
/// The number is also the version of the peer protocol, so the handshake refuses a node that is
/// too old. A running node has [`FeatureLevel::PREVIOUS`] or [`FeatureLevel::CURRENT`], and only
/// old files and peers name a lower one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The level of the previous release, which is the lowest at which a node runs.
    pub const PREVIOUS: FeatureLevel = FeatureLevel(6);
    /// The level of this release.
    pub const CURRENT: FeatureLevel = FeatureLevel(7);

    /// The first release that supports this level, unless that is a later one than this.
    #[must_use]
    pub fn release(self) -> Option<String> {
        (1..=FeatureLevel::CURRENT.0).contains(&self.0).then(|| format!("0.{}.0", self.0))
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
