//! XDEL and XTRIM, and the trimming options that XTRIM shares with XADD.

use trefoil_store::stream::{Stream, StreamId};

use super::{IDS, KEY, NONDETERMINISTIC, about, ids, unsigned_or};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{WRITES, WRITES_FAST};
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

/// Trimming drops whole blocks, so this many entries cost about as much as reading one.
const TRIMMED_PER_READ: u64 = 32;

pub(super) const TRIM: Arg = Arg::required(
    "trim",
    ArgKind::Block(&[
        Arg::required(
            "strategy",
            ArgKind::OneOf(&[Arg::word("maxlen", "MAXLEN"), Arg::word("minid", "MINID")]),
        ),
        Arg::optional(
            "operator",
            "",
            ArgKind::OneOf(&[Arg::word("equal", "="), Arg::word("approximately", "~")]),
        ),
        Arg::required("threshold", ArgKind::String),
        Arg::optional("count", "LIMIT", ArgKind::Integer),
    ]),
);

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

/// The trimming options of a call.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    /// With `~`, entries are removed in multiples of this number.
    batch: Option<u64>,
    limit: Option<u64>,
}

impl Trim {
    /// Parses the trimming option at `at`, if there is one, and returns the index after it.
    pub(super) fn parse_option(
        &mut self,
        call: &Call<'_, '_>,
        at: usize,
    ) -> Result<Option<usize>, CommandError> {
        let is = |option| at + 1 < call.len() && call.is(at, option);
        if is("LIMIT") {
            self.limit = Some(unsigned_or(call, at + 1, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(at + 2));
        }
        if !is("MAXLEN") && !is("MINID") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(CommandError::Other(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let has_operator = at + 2 < call.len() && matches!(call.arg(at + 1), b"~" | b"=");
        if has_operator && call.is(at + 1, "~") {
            self.batch = Some(call.txn.keyspace().encodings().stream_trim_batch());
        }
        let value = at + 1 + usize::from(has_operator);
        self.threshold = Some(if is("MAXLEN") {
            Threshold::MaxLen(unsigned_or(call, value, "ERR The MAXLEN argument must be >= 0.")?)
        } else {
            Threshold::MinId(ids::exact(call.arg(value))?)
        });
        Ok(Some(value + 1))
    }

    pub(super) fn validate(&self) -> Result<(), CommandError> {
        match self.limit {
            Some(1..) if self.threshold.is_none() => Err(CommandError::Other(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            Some(_) if self.batch.is_none() => Err(CommandError::Other(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            )),
            _ => Ok(()),
        }
    }

    /// The number of entries to remove.
    pub(super) fn excess(&self, stream: &Stream) -> u64 {
        let exact = match self.threshold {
            None => return 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.count_below(id),
        };
        let Some(batch) = self.batch else { return exact };
        let allowed = match self.limit {
            Some(0) => exact,
            limit => exact.min(limit.unwrap_or(100 * batch)),
        };
        if allowed == stream.len() { allowed } else { allowed - allowed % batch }
    }
}

pub(super) const XTRIM: Command<DataHandler> = Command::new(
    Spec {
        name: "xtrim",
        events: Some(|_| Events::removing("xtrim")),
        arity: -4,
        flags: WRITES,
        summary: "Removes the oldest entries of a stream.",
        complexity: "O(N) in the number of entries removed",
        args: &[KEY, TRIM],
        tips: NONDETERMINISTIC,
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    xtrim,
);

fn xtrim(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (mut trim, mut at) = (Trim::default(), 2);
    while at < call.len() {
        at = trim.parse_option(call, at)?.ok_or(CommandError::Syntax)?;
    }
    if trim.threshold.is_none() && trim.limit == Some(0) {
        return Err(CommandError::Other(
            "ERR syntax error, XTRIM must be called with a trimming strategy",
        ));
    }
    trim.validate()?;
    let key = call.key(1);
    let mut stream = call.txn.edit_stream(&key)?;
    let excess = trim.excess(stream.view());
    call.hold.reads(excess / TRIMMED_PER_READ)?;
    call.out.integer(stream.trim(excess) as i64);
    Ok(())
}

pub(super) const XDEL: Command<DataHandler> = Command::new(
    Spec {
        name: "xdel",
        arity: -3,
        flags: WRITES_FAST,
        summary: "Deletes entries from a stream.",
        complexity: "O(log(N)) for each id",
        args: &[KEY, IDS],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    xdel,
);

fn xdel(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    call.txn.check_stream_room(2 * call.len() as u64, 0)?;
    let mut stream = call.txn.edit_stream(&key)?;
    let ids = if stream.exists() { ids::all(call.args.skip(2))? } else { Vec::new() };
    call.out.integer(ids.into_iter().filter(|&id| stream.delete(id)).count() as i64);
    Ok(())
}
