//! The message that nodes exchange on a level link. `tests.rs` pins its bytes.

use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, NodeId};

/// The two levels that a node stores. `agreed` never exceeds `required`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Levels {
    /// The node refuses peers that do not support this level, and so does its data directory.
    pub required: FeatureLevel,
    /// The level in force: every member requires it, so the node may use its features.
    pub agreed: FeatureLevel,
}

impl Levels {
    /// The levels of a node that has settled on `level`.
    #[must_use]
    pub const fn at(level: FeatureLevel) -> Levels {
        Levels { required: level, agreed: level }
    }
}

impl Default for Levels {
    fn default() -> Levels {
        Levels::at(FeatureLevel::PREVIOUS)
    }
}

/// A node's levels, and the members of its replication group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The sender.
    pub node: NodeId,
    /// The newest level that its release supports.
    pub supported: FeatureLevel,
    /// Its stored levels.
    pub levels: Levels,
    /// Its region or leaderless name. Empty in single-leader mode.
    pub region: String,
    /// Whether it leads, in which case `group` is complete.
    pub leads: bool,
    /// The other nodes of its group, including followers that only it can see.
    pub group: Vec<GroupMember>,
    /// Whether it is new, and has met only new nodes.
    pub is_new: bool,
}

/// A node that the sender of a [`Report`] counts as a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupMember {
    /// Its id.
    pub node: NodeId,
    /// Its client address, or empty if that is unknown.
    pub address: String,
    /// Its latest report to the sender, if that is recent.
    pub sighting: Option<Sighting>,
}

/// What a node has recently reported about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sighting {
    /// See [`Report::supported`].
    pub supported: FeatureLevel,
    /// See [`Levels::required`].
    pub required: FeatureLevel,
    /// The age of the report.
    pub age_ms: u64,
}

impl Report {
    /// The bytes to send.
    ///
    /// # Panics
    /// Never: a report is plain data.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a report is plain data")
    }

    /// Returns `None` if the bytes are malformed. Fields that a later release appends are ignored.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let (report, _) = postcard::take_from_bytes::<Report>(bytes).ok()?;
        let Levels { required, agreed } = report.levels;
        (agreed <= required && required <= report.supported).then_some(report)
    }
}
