//! Commands on keys of any type.

mod delete;
mod dump;
mod expire;
mod flush;
mod inspect;
mod key_copy;
mod memory;
mod migrate;
mod object;
mod rename;
mod sort;
mod ttl;
mod walk;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::help::{reply_help, unknown_subcommand};
use crate::numbers::parse_i64;
use crate::spec::{Arg, ArgKind, Command};
pub use dump::{dumped, dumped_with, put_value, value_of};
pub use migrate::Migrate;
pub use object::encoding_of;
pub(crate) use sort::sort_destination;

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &delete::DEL,
    &delete::UNLINK,
    &inspect::EXISTS,
    &inspect::TOUCH,
    &inspect::TYPE,
    &object::OBJECT,
    &memory::MEMORY,
    &expire::EXPIRE,
    &expire::PEXPIRE,
    &expire::EXPIREAT,
    &expire::PEXPIREAT,
    &expire::PERSIST,
    &ttl::TTL,
    &ttl::PTTL,
    &ttl::EXPIRETIME,
    &ttl::PEXPIRETIME,
    &rename::RENAME,
    &rename::RENAMENX,
    &rename::COPY,
    &rename::MOVE,
    &dump::DUMP,
    &migrate::MIGRATE,
    &dump::RESTORE,
    &key_copy::DIGEST,
    &key_copy::DUMP,
    &key_copy::RESTORE,
    &sort::SORT,
    &sort::SORT_RO,
    &walk::SCAN,
    &walk::KEYS,
    &walk::RANDOMKEY,
    &walk::DBSIZE,
    &flush::FLUSHDB,
    &flush::FLUSHALL,
    &flush::SWAPDB,
];

/// The maximum number of databases.
const DATABASES: u8 = 16;

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const KEYS: Arg = Arg::several("key", ArgKind::Key(0));

/// Parses the argument at `at` as a database index.
fn database(call: &Call<'_, '_>, at: usize) -> Result<u8, CommandError> {
    database_of(call, call.integer(at)?)
}

fn database_of(call: &Call<'_, '_>, number: i64) -> Result<u8, CommandError> {
    u8::try_from(number)
        .ok()
        .filter(|&db| db < call.txn.keyspace().databases)
        .ok_or(CommandError::DbOutOfRange)
}

/// Like `database`, but returns `error` if the argument is not an integer.
fn database_or(call: &Call<'_, '_>, at: usize, error: CommandError) -> Result<u8, CommandError> {
    database_of(call, parse_i64(call.arg(at)).ok_or(error)?)
}
