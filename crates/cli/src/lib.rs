//! What operators do with a running cluster, from the command line: look at it, make another node lead,
//! change policies and members, see what was cut off.
//!
//! Each command asks a node over the protocol of its clients and knows nothing that a client could not
//! ask for. Nothing here reads a data directory: that is `trefoil log`.

#![forbid(unsafe_code)]

mod backup;
mod connection;
mod diverged;
mod failover;
mod keyspace;
mod member_table;
mod members;
mod names;
mod paint;
pub mod pem;
mod progress;
mod repair;
mod reply_json;
mod sharding;
mod status;
mod target;
pub mod terminal;
#[cfg(test)]
mod testing;
mod transfer;
mod view;

use std::io::{self, ErrorKind, Write as _};

pub use backup::{BackupCommand, run as backup};
pub use diverged::{DivergedOptions, ReceiptsOptions, run as diverged, run_receipts as receipts};
pub use failover::{FailoverOptions, run as failover};
pub use keyspace::{KeyspaceOptions, run as keyspace};
pub use members::{MembersCommand, run as members};
pub use repair::{RepairOptions, run as repair};
pub use sharding::{ShardsCommand, run as shards};
pub use status::{StatusOptions, run as status};
pub use transfer::export::{ExportOptions, run as export};
pub use transfer::import::{ImportOptions, run as import};

/// Whether anybody reads on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    Reads,
    /// A pager or `head` that has seen enough.
    Gone,
}

/// Writes to standard output.
fn print(text: &str) -> io::Result<Reader> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::Reads),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(error),
    }
}
