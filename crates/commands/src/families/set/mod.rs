//! Set commands.

mod combine;
mod members;
mod order;
mod random;

pub(super) use combine::limit;
pub(super) use order::IntsetOrder;

use crate::call::DataHandler;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &members::SADD,
    &members::SREM,
    &members::SMOVE,
    &members::SCARD,
    &members::SISMEMBER,
    &members::SMISMEMBER,
    &members::SMEMBERS,
    &members::SSCAN,
    &random::SPOP,
    &random::SRANDMEMBER,
    &combine::SINTER,
    &combine::SUNION,
    &combine::SDIFF,
    &combine::SINTERSTORE,
    &combine::SUNIONSTORE,
    &combine::SDIFFSTORE,
    &combine::SINTERCARD,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const KEYS: Arg = Arg::several("key", ArgKind::Key(0));
const MEMBER: Arg = Arg::required("member", ArgKind::String);
const MEMBERS: Arg = Arg::several("member", ArgKind::String);

/// Returns the base declaration of a set command.
const fn about(access: &'static [KeySpec; 1]) -> Spec {
    Spec { keys: access, group: Group::Set, ..Spec::BASE }
}

const READ: Spec = about(&[KeySpec::one(1, Access::Read)]);
const INSPECT: Spec = about(&[KeySpec::one(1, Access::Inspect)]);
