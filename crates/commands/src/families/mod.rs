//! The families, one file or folder each, named with the user's nouns.

mod bitmap;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod list;
mod memcached;
mod set;
mod sorted_set;
pub(crate) mod stream;
mod string;

pub use generic::{Migrate, dumped, encoding_of, put_value, value_of};
pub use memcached::memcached_equivalents;

use crate::call::DataHandler;
use crate::spec::{Command, Flags};

/// Every command that works on data.
pub fn all() -> impl Iterator<Item = &'static Command<DataHandler>> {
    [
        string::COMMANDS,
        bitmap::COMMANDS,
        list::COMMANDS,
        set::COMMANDS,
        hash::COMMANDS,
        sorted_set::COMMANDS,
        stream::COMMANDS,
        hyperloglog::COMMANDS,
        geo::COMMANDS,
        generic::COMMANDS,
        memcached::COMMANDS,
    ]
    .into_iter()
    .flatten()
    .copied()
}

/// Flags of a command that reads.
const READS: Flags = Flags::READONLY;
/// Flags of a command that reads in constant time for each key.
const READS_FAST: Flags = READS.with(Flags::FAST);
/// Flags of a command that needs no more memory than there was.
const WRITES: Flags = Flags::WRITE;
/// The same in constant time.
const WRITES_FAST: Flags = WRITES.with(Flags::FAST);
/// Flags of a command that stores something.
const STORES: Flags = Flags::WRITE.with(Flags::DENYOOM);
/// The same in constant time.
const STORES_FAST: Flags = STORES.with(Flags::FAST);
