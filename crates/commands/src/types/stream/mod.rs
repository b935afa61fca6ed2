//! Streams and consumer groups.

mod add;
mod append_changes;
mod claim;
mod describe;
mod feed;
mod groups;
mod idempotent;
mod ids;
mod info;
mod pending;
mod range;
mod rdb;
mod read;
mod references;
mod release;
mod remove;
mod replicate;
mod reply;
mod sample;
mod spec;
mod trim;

pub use add::{idempotence_key, may_be_idempotent};
pub use idempotent::earlier_entry;
pub use replicate::STREAM_TRIM;
pub(super) use spec::StreamSpec;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Arg, ArgKind, Command, Flags, Group, KeySpec, Spec};

/// The family's commands.
const COMMANDS: &[&Command<DataHandler>] = &[
    &add::XADD,
    &add::XSETID,
    &remove::XDEL,
    &remove::XTRIM,
    &references::XDELEX,
    &references::XACKDEL,
    &range::XLEN,
    &range::XRANGE,
    &range::XREVRANGE,
    &read::XREAD,
    &read::XREADGROUP,
    &groups::XGROUP,
    &pending::XACK,
    &release::XNACK,
    &pending::XPENDING,
    &claim::XCLAIM,
    &claim::XAUTOCLAIM,
    &info::XINFO,
    &append_changes::APPEND,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const GROUP: Arg = Arg::required("group", ArgKind::String);
const CONSUMER: Arg = Arg::required("consumer", ArgKind::String);
const START: Arg = Arg::required("start", ArgKind::String);
const END: Arg = Arg::required("end", ArgKind::String);
const IDS: Arg = Arg::several("id", ArgKind::String);
const COUNT: Arg = Arg::optional("count", "COUNT", ArgKind::Integer);
const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];

const HELP: Spec = Spec {
    name: "help",
    arity: 2,
    flags: Flags::LOADING.with(Flags::STALE),
    summary: "Explains the subcommands.",
    ..about(&[])
};

/// The base declaration of a stream command.
const fn about(keys: &'static [KeySpec]) -> Spec {
    Spec { keys, group: Group::Stream, since: "5.0.0", ..Spec::BASE }
}

/// The start of a client's argument, for an error message.
fn shown(word: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(512)])
}

fn no_key_or_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (shown(key), shown(group));
    CommandError::Detailed(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (shown(key), shown(group));
    CommandError::Detailed(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

fn subcommand_syntax(call: &Call<'_, '_>, container: &str) -> CommandError {
    CommandError::Detailed(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {container} HELP.",
        shown(call.arg(1))
    ))
}

/// The argument at `at` as an integer, with `error` in place of the usual message.
fn integer_or(call: &Call<'_, '_>, at: usize, error: &'static str) -> Result<i64, CommandError> {
    call.integer(at).map_err(|_| CommandError::Other(error))
}

/// The argument at `at` as an integer, with `error` if it is negative.
fn unsigned_or(call: &Call<'_, '_>, at: usize, error: &'static str) -> Result<u64, CommandError> {
    u64::try_from(call.integer(at)?).map_err(|_| CommandError::Other(error))
}

/// Redis reads negative counts and idle times as zero.
fn clamped(number: i64) -> u64 {
    number.max(0).cast_unsigned()
}
