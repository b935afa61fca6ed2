//! Hash commands.

mod count;
mod expire;
mod read;
mod timed;
mod walk;
mod write;

use crate::call::DataHandler;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &read::HGET,
    &read::HMGET,
    &read::HEXISTS,
    &read::HLEN,
    &read::HSTRLEN,
    &read::HGETALL,
    &read::HKEYS,
    &read::HVALS,
    &write::HSET,
    &write::HMSET,
    &write::HSETNX,
    &write::HDEL,
    &count::HINCRBY,
    &count::HINCRBYFLOAT,
    &expire::HEXPIRE,
    &expire::HPEXPIRE,
    &expire::HEXPIREAT,
    &expire::HPEXPIREAT,
    &expire::HPERSIST,
    &expire::HTTL,
    &expire::HPTTL,
    &expire::HEXPIRETIME,
    &expire::HPEXPIRETIME,
    &timed::HGETEX,
    &timed::HSETEX,
    &timed::HGETDEL,
    &walk::HSCAN,
    &walk::HRANDFIELD,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const FIELD: Arg = Arg::required("field", ArgKind::String);
const FIELDS: Arg = Arg::several("field", ArgKind::String);

/// Returns the base declaration of a hash command.
const fn about(access: &'static [KeySpec; 1]) -> Spec {
    Spec { keys: access, group: Group::Hash, since: "2.0.0", ..Spec::BASE }
}

const READ: Spec = about(&[KeySpec::one(1, Access::Read)]);
const INSPECT: Spec = about(&[KeySpec::one(1, Access::Inspect)]);
