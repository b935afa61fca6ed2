//! The error type shared by all decoders of records and snapshots.

use thiserror::Error;

/// The reason why bytes could not be decoded as effects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    /// The bytes end in the middle of an effect.
    #[error("the record ends in the middle of an effect")]
    Truncated,
    /// A variable-length integer is too long.
    #[error("the record holds an overlong integer")]
    Overlong,
    /// The opcode comes from a newer release, or from corruption that the checksum missed.
    #[error("the record holds an unknown effect (opcode {0}); was it written by a newer release?")]
    UnknownOpcode(u8),
    /// A table or database number is out of range.
    #[error("the record names database {0}, but there are only 16")]
    UnknownTable(u64),
    /// A snapshot contains a change, although it may contain only values.
    #[error("the snapshot holds an effect that is not a value")]
    NotAPut,
    /// The elements of a collection are truncated, or do not match its type.
    #[error("the record holds a malformed collection")]
    NotAValue,
    /// The code of a collection edit is unknown. The causes are those of an unknown opcode.
    #[error(
        "the record holds an unknown change of a collection (code {0}); was it written by a newer \
         release?"
    )]
    UnknownEdit(u8),
}
