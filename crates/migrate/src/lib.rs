//! Moves data between Trefoil and Redis or Valkey.
//!
//! [`files`] reads and writes RDB and AOF files, and [`first_start`] loads them into a new node.
//! [`inbound`] follows a Redis server or cluster by PSYNC, and [`outbound`] serves SYNC and PSYNC
//! to one. All of it uses blocking I/O on threads of its own. The encodings are in
//! `trefoil_commands::rdb`.

#![forbid(unsafe_code)]

mod clock;
mod command;
mod context;
mod error;
pub mod files;
pub mod first_start;
pub mod inbound;
mod link;
pub mod outbound;
mod parameters;
mod replay;
mod resolve;
mod rewrite;
mod scratch;
mod skips;
mod stand_ins;
pub mod topology;
mod window;

pub use command::Command;
pub use context::{Context, StartTls};
pub use error::{Fault, FileError, quoted};
pub use link::{Link, Stream};
pub use resolve::Resolved;
pub use skips::Skips;
