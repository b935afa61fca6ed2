//! Sorted set commands. Members are ordered by score, then lexicographically.

mod add;
mod blocking;
mod bounds;
mod combine;
mod range;
mod read;
mod remove;
mod walk;

pub(super) use combine::keep;

use trefoil_store::collection::Score;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::numbers::parse_f64;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &add::ZADD,
    &add::ZINCRBY,
    &read::ZCARD,
    &read::ZSCORE,
    &read::ZMSCORE,
    &read::ZRANK,
    &read::ZREVRANK,
    &read::ZCOUNT,
    &read::ZLEXCOUNT,
    &range::ZRANGE,
    &range::ZREVRANGE,
    &range::ZRANGEBYSCORE,
    &range::ZREVRANGEBYSCORE,
    &range::ZRANGEBYLEX,
    &range::ZREVRANGEBYLEX,
    &range::ZRANGESTORE,
    &remove::ZREM,
    &remove::ZREMRANGEBYRANK,
    &remove::ZREMRANGEBYSCORE,
    &remove::ZREMRANGEBYLEX,
    &remove::ZPOPMIN,
    &remove::ZPOPMAX,
    &remove::ZMPOP,
    &blocking::BZPOPMIN,
    &blocking::BZPOPMAX,
    &blocking::BZMPOP,
    &walk::ZSCAN,
    &walk::ZRANDMEMBER,
    &combine::ZUNION,
    &combine::ZINTER,
    &combine::ZDIFF,
    &combine::ZUNIONSTORE,
    &combine::ZINTERSTORE,
    &combine::ZDIFFSTORE,
    &combine::ZINTERCARD,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const MEMBER: Arg = Arg::required("member", ArgKind::String);
const MEMBERS: Arg = Arg::several("member", ArgKind::String);
const WITHSCORES: Arg = Arg::optional("withscores", "WITHSCORES", ArgKind::PureToken);

/// Returns the base declaration of a sorted set command.
const fn about(access: &'static [KeySpec; 1]) -> Spec {
    Spec { keys: access, group: Group::SortedSet, since: "1.2.0", ..Spec::BASE }
}

const READ: Spec = about(&[KeySpec::one(1, Access::Read)]);

/// Parses the argument at an index as a score.
fn score(call: &Call<'_, '_>, at: usize) -> Result<Score, CommandError> {
    parse_f64(call.arg(at)).and_then(Score::new).ok_or(CommandError::NotFloat)
}
