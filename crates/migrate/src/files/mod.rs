//! RDB and AOF files: finding, reading and writing them.

mod dataset;
mod read;
#[cfg(test)]
mod tests;
mod write;

use trefoil_commands::rdb::Value;

use crate::command::Command;

pub use dataset::{Dataset, parse_manifest};
pub use read::read;
pub use write::RdbWriter;

/// A key with its value.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The database, below 16.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a Value<'a>,
    /// The key's expiry, in Unix milliseconds.
    pub deadline: Option<u64>,
}

/// One piece of a data set. Keys and libraries precede commands.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A key of an RDB.
    Key(Entry<'a>),
    /// The source of a function library.
    Library(&'a [u8]),
    /// Commands that take effect together.
    Transaction(&'a [Command]),
    /// The database in which the replication stream after this RDB starts.
    StreamDb(u64),
    /// Data that Trefoil cannot store: its key, if it has one, and a description.
    Unsupported(Option<&'a [u8]>, &'a str),
    /// A key of an RDB whose value is malformed. The rest of the file can still be read.
    Unreadable(&'a [u8]),
}

impl<'a> Event<'a> {
    /// The key of an RDB that the event is about.
    pub(crate) fn key(self) -> Option<&'a [u8]> {
        match self {
            Event::Key(Entry { key, .. }) | Event::Unreadable(key) => Some(key),
            Event::Unsupported(key, _) => key,
            Event::Library(_) | Event::Transaction(_) | Event::StreamDb(_) => None,
        }
    }
}
