//! The byte in a frame's header that identifies its body. See docs/formats/log.md.

/// The type of a frame's body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum FrameKind {
    /// One or more runs of records, which are recovered atomically.
    Runs = 1,
    /// [`crate::Note::EpochStart`].
    EpochStart = 2,
    /// [`crate::Note::CleanStop`].
    CleanStop = 3,
    /// [`crate::Note::Truncate`].
    Truncate = 4,
    /// [`crate::Note::SnapshotMark`].
    SnapshotMark = 5,
}

impl FrameKind {
    pub(crate) fn from_byte(byte: u8) -> Option<FrameKind> {
        use FrameKind::{CleanStop, EpochStart, Runs, SnapshotMark, Truncate};
        [Runs, EpochStart, CleanStop, Truncate, SnapshotMark]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}
