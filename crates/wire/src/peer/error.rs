//! Errors in the frames from a peer. The link must be closed; earlier frames remain valid.

/// An invalid frame. The stream cannot continue, because the next frame boundary is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame is too short for its kind byte and fence.
    #[error("a frame of {bytes} bytes is too short")]
    TooShort {
        /// The declared length.
        bytes: u32,
    },
    /// The frame exceeds the limit for its kind.
    #[error("a frame of kind {kind} announces {bytes} bytes, more than {max}")]
    TooLong {
        /// The kind byte.
        kind: u8,
        /// The declared length.
        bytes: u32,
        /// The limit.
        max: u32,
    },
    /// The frame was corrupted.
    #[error("a frame of {bytes} bytes fails its checksum")]
    Checksum {
        /// The declared length.
        bytes: u32,
    },
    /// This release does not know the kind.
    #[error("a frame is of unknown kind {kind}")]
    UnknownKind {
        /// The kind byte.
        kind: u8,
    },
    /// The checksum matches, but the body is not valid for its kind.
    #[error("the body of a frame of kind {kind} is malformed")]
    Malformed {
        /// The kind byte.
        kind: u8,
    },
}
