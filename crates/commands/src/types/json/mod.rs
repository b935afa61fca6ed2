//! JSON documents: the JSON commands, with the replies of RedisJSON.
//!
//! With a JSONPath, a command replies with one result for each match. With a legacy path it replies
//! with a single result, and most commands fail if there is none.

mod arrays;
mod debug;
mod draft;
mod edit;
mod get;
mod inspect;
mod merge;
#[cfg(test)]
mod model_tests;
mod patches;
mod rdb;
mod remove;
mod reply;
mod scalars;
mod set;
mod spec;
#[cfg(test)]
mod tests;
mod work;

pub(super) use spec::JsonSpec;

use crate::call::DataHandler;
use crate::flag_sets::{READS, STORES};
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

const COMMANDS: &[&Command<DataHandler>] = &[
    &get::GET,
    &get::MGET,
    &set::SET,
    &set::MSET,
    &merge::MERGE,
    &remove::DEL,
    &remove::FORGET,
    &remove::CLEAR,
    &scalars::NUMINCRBY,
    &scalars::NUMMULTBY,
    &scalars::NUMPOWBY,
    &scalars::TOGGLE,
    &scalars::STRAPPEND,
    &arrays::ARRAPPEND,
    &arrays::ARRINSERT,
    &arrays::ARRPOP,
    &arrays::ARRTRIM,
    &inspect::ARRINDEX,
    &inspect::ARRLEN,
    &inspect::OBJKEYS,
    &inspect::OBJLEN,
    &inspect::STRLEN,
    &inspect::TYPE,
    &inspect::RESP,
    &debug::DEBUG,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const PATH: Arg = Arg::required("path", ArgKind::String);
const OPTIONAL_PATH: Arg = Arg::optional("path", "", ArgKind::String);
const VALUE: Arg = Arg::required("value", ArgKind::String);

/// The base declarations of a command that reads a document, and of one that adds to it.
const READING: Spec = Spec {
    arity: -2,
    flags: READS,
    keys: &[KeySpec::one(1, Access::Read)],
    group: Group::Json,
    since: "8.0.0",
    complexity: "O(N) in the number of values that the path visits",
    args: &[KEY, OPTIONAL_PATH],
    ..Spec::BASE
};
const WRITING: Spec = Spec {
    flags: STORES,
    // The filter of a path can test any value, so each write needs permission to read.
    keys: &[KeySpec::one(1, Access::ReadUpdate)],
    ..READING
};

/// [`WRITING`] for a command whose keyspace event has its name.
const fn writing(name: &'static str) -> Spec {
    Spec { name, event: name, ..WRITING }
}
