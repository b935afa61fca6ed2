//! The command families. Each has its own file or folder, named as users know it.

mod bitmap;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod list;
mod memcached;
mod set;
mod sorted_set;
mod string;

pub(crate) use generic::sort_destination;
pub use generic::{Migrate, dumped, dumped_with, encoding_of, put_value, value_of};
pub use memcached::memcached_equivalents;

use crate::call::DataHandler;
use crate::flag_sets::{READS, READS_FAST, STORES, STORES_FAST, WRITES, WRITES_FAST};
use crate::spec::Command;

/// Returns every command that operates on data.
pub fn all() -> impl Iterator<Item = &'static Command<DataHandler>> {
    [
        string::COMMANDS,
        bitmap::COMMANDS,
        list::COMMANDS,
        set::COMMANDS,
        hash::COMMANDS,
        sorted_set::COMMANDS,
        hyperloglog::COMMANDS,
        geo::COMMANDS,
        generic::COMMANDS,
        memcached::COMMANDS,
    ]
    .into_iter()
    .chain(crate::types::all().map(|spec| spec.commands()))
    .flatten()
    .copied()
}
