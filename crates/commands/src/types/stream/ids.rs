//! Entry ids in arguments.

use std::ops::Range;

use trefoil_store::stream::StreamId;
use trefoil_wire::Args;

use crate::call::Call;
use crate::error::CommandError;
use crate::numbers::parse_u64;
use crate::spec::{Arg, ArgKind};

pub(super) const COUNTED_IDS: Arg = Arg::with_token(
    "ids",
    "IDS",
    ArgKind::Block(&[
        Arg::required("numids", ArgKind::Integer),
        Arg::several("id", ArgKind::String),
    ]),
);

pub(super) const INVALID: CommandError =
    CommandError::Other("ERR Invalid stream ID specified as stream command argument");

/// `ms-seq`, or `ms` for `ms-0`.
pub(super) fn exact(text: &[u8]) -> Result<StreamId, CommandError> {
    parse(text, 0)
}

/// Every argument as an [`exact`] id.
pub(super) fn all(args: Args<'_>) -> Result<Vec<StreamId>, CommandError> {
    args.iter().map(exact).collect()
}

/// The indexes of the ids that follow their number, which is at `at`. The last two arguments are
/// error messages.
pub(super) fn counted(
    call: &Call<'_, '_>,
    at: usize,
    not_positive: &'static str,
    too_few: &'static str,
) -> Result<Range<usize>, CommandError> {
    let count = call.integer(at).ok().and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|&count| count > 0).ok_or(CommandError::Other(not_positive))?;
    if count >= call.len() - at {
        return Err(CommandError::Other(too_few));
    }
    Ok(at + 1..at + 1 + count)
}

/// An id, `-` for the smallest or `+` for the largest.
pub(super) fn bound(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse(text, missing_seq),
    }
}

/// The first id of an interval. A leading `(` excludes the id given.
pub(super) fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, 0) };
    let start = parse(excluded, 0)?.successor();
    start.ok_or(CommandError::Other("ERR invalid start ID for the interval"))
}

/// The last id of an interval. A leading `(` excludes the id given.
pub(super) fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let end = parse(excluded, u64::MAX)?.predecessor();
    end.ok_or(CommandError::Other("ERR invalid end ID for the interval"))
}

fn parse(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    let mut parts = text.splitn(2, |&byte| byte == b'-');
    let ms = parts.next().and_then(parse_u64).ok_or(INVALID)?;
    let seq = parts.next().map_or(Some(missing_seq), parse_u64).ok_or(INVALID)?;
    Ok(StreamId { ms, seq })
}
