//! The error of every decoder of records and snapshots.

use thiserror::Error;

/// Why bytes are not effects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    /// The bytes end in the middle of an effect.
    #[error("the record ends in the middle of an effect")]
    Truncated,
    /// An integer is longer than it may be.
    #[error("the record holds an overlong integer")]
    Overlong,
    /// A newer release, or damage that the checksum missed.
    #[error("the record holds an unknown effect (opcode {0}); was it written by a newer release?")]
    UnknownOpcode(u8),
    /// A table or database number out of range.
    #[error("the record names database {0}, but there are only 16")]
    UnknownTable(u64),
    /// A snapshot holds values, not changes.
    #[error("the snapshot holds an effect that is not a value")]
    NotAPut,
    /// The elements of a collection are not whole, or not of its kind.
    #[error("the record holds a malformed collection")]
    NotAValue,
    /// As an unknown opcode, within a change of a collection.
    #[error(
        "the record holds an unknown change of a collection (code {0}); was it written by a newer \
         release?"
    )]
    UnknownEdit(u8),
}
