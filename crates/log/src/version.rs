//! The format version of log segments and snapshots.

/// All versions have the same layout. They differ in the effects that records may contain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FormatVersion(pub u32);

impl FormatVersion {
    /// The effects of release 0.2.0. It is written unless a file may need more.
    pub const V2: FormatVersion = FormatVersion(2);
    /// Adds the metadata that restores renewed keys in the merging modes.
    pub const V3: FormatVersion = FormatVersion(3);
    /// Adds the terms of leaderless primaries, from feature level 4.
    pub const V4: FormatVersion = FormatVersion(4);
    /// Adds the effects of feature level 5.
    pub const V5: FormatVersion = FormatVersion(5);
    /// Adds the effects of feature level 6.
    pub const V6: FormatVersion = FormatVersion(6);
    /// The newest version that this release reads.
    pub const NEWEST: FormatVersion = FormatVersion::V6;

    pub(crate) fn is_known(self) -> bool {
        (1..=FormatVersion::NEWEST.0).contains(&self.0)
    }
}
