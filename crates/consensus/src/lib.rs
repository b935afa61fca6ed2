//! Raft consensus by [openraft], behind a deterministic interface without I/O.
//!
//! The caller passes messages, the time and completed writes to [`Raft`], and carries out the
//! [`Action`]s that it returns. Each call polls openraft's tasks until all of them wait, so the
//! server and the simulator run the same code and a seed replays exactly.
//!
//! Commands and snapshots are opaque bytes. No openraft type appears in the interface, on disk or
//! on the wire, so upgrading the library changes no format.

#![forbid(unsafe_code)]

mod action;
mod config;
mod engine;
mod entry;
mod message;
mod options;
mod raft;
mod start;
pub mod v1;

pub use action::{Action, Refused, Role, Ticket, Write};
pub use config::{Config, Quorum};
pub use entry::{Entry, HardState, Index, LogPosition, Payload, Snapshot, Term};
pub use message::Message;
pub use options::Options;
pub use raft::{ProgressRow, Raft};
pub use start::{Start, StartError};

/// Why the bytes of an entry, a snapshot or a command cannot be decoded.
pub type DecodeError =
    postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;
