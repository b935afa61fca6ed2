//! Set intersection, union and difference: SINTER, SUNION, SDIFF and their variants.

use std::ops::{ControlFlow, Range};

use trefoil_store::Kind;
use trefoil_store::collection::{Member, TableView, difference, intersection, union};
use trefoil_store::txn::Kept;

use super::{IntsetOrder, KEYS, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, STORES};
use crate::numbers::parse_i64;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};
use crate::words::Words;

/// How sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Intersection,
    Union,
    Difference,
}

const SHOWS: Spec = Spec {
    arity: -2,
    flags: READS,
    complexity: "O(N*M) for M sets, N the size of the smallest one",
    args: &[KEYS],
    tips: &["nondeterministic_output_order"],
    ..about(&[KeySpec::to_end(1, 1, Access::Read)])
};

pub(super) const SINTER: Command<DataHandler> = Command::new(
    Spec { name: "sinter", summary: "Computes the intersection of sets.", ..SHOWS },
    |call| show(call, SetOperation::Intersection),
);

pub(super) const SUNION: Command<DataHandler> = Command::new(
    Spec {
        name: "sunion",
        summary: "Computes the union of sets.",
        complexity: "O(N) in the number of members of all sets",
        ..SHOWS
    },
    |call| show(call, SetOperation::Union),
);

pub(super) const SDIFF: Command<DataHandler> = Command::new(
    Spec {
        name: "sdiff",
        summary: "Subtracts the other sets from the first.",
        complexity: "O(N) in the number of members of all sets",
        ..SHOWS
    },
    |call| show(call, SetOperation::Difference),
);

const KEEPS: Spec = Spec {
    arity: -3,
    flags: STORES,
    keys: &[KeySpec::one(1, Access::Overwrite), KeySpec::to_end(2, 1, Access::Read)],
    args: &[Arg::required("destination", ArgKind::Key(0)), Arg::several("key", ArgKind::Key(1))],
    tips: &[],
    ..SHOWS
};

pub(super) const SINTERSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "sinterstore",
        event: "sinterstore",
        summary: "Stores the result of SINTER.",
        ..KEEPS
    },
    |call| store(call, SetOperation::Intersection),
);

pub(super) const SUNIONSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "sunionstore",
        event: "sunionstore",
        summary: "Stores the result of SUNION.",
        ..KEEPS
    },
    |call| store(call, SetOperation::Union),
);

pub(super) const SDIFFSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "sdiffstore",
        event: "sdiffstore",
        summary: "Stores the result of SDIFF.",
        ..KEEPS
    },
    |call| store(call, SetOperation::Difference),
);

pub(super) const SINTERCARD: Command<DataHandler> = Command::new(
    Spec {
        name: "sintercard",
        arity: -3,
        flags: READS.with(Flags::MOVABLE_KEYS),
        since: "7.0.0",
        summary: "Counts the members in the intersection of sets.",
        args: &[
            Arg::required("numkeys", ArgKind::Integer),
            KEYS,
            Arg::optional("limit", "LIMIT", ArgKind::Integer),
        ],
        tips: &[],
        ..about(&[KeySpec::counted(1, Access::Read)])
    },
    sintercard,
);

/// Packed sets compare at least this many integers in the time of one element read.
const INTEGERS_PER_READ: u64 = 4;

/// Estimates the cost of [`combine`]: the number of member lookups, and the maximum result size.
fn effort(operation: SetOperation, sets: &[Option<Kept>]) -> (u64, u64) {
    let len = |set: &Option<Kept>| set.as_ref().map_or(0, Kept::len);
    let (walked, looks_each) = match operation {
        SetOperation::Intersection => (sets.iter().map(len).min().unwrap_or(0), sets.len() as u64),
        SetOperation::Difference => (sets.first().map_or(0, len), sets.len() as u64),
        SetOperation::Union => (sets.iter().map(len).sum(), 1),
    };
    (walked.saturating_mul(looks_each), walked)
}

/// Fetches the sets at these keys, with `None` for a missing key, and declares the read cost.
fn fetch_sources(
    call: &mut Call<'_, '_>,
    keys: Range<usize>,
    operation: SetOperation,
) -> Result<Vec<Option<Kept>>, CommandError> {
    let mut sets = Vec::with_capacity(keys.len());
    for at in keys {
        let key = call.key(at);
        let kept = call.txn.keep(&key)?;
        if kept.as_ref().is_some_and(|kept| kept.kind() != Kind::Set) {
            return Err(CommandError::WrongType);
        }
        sets.push(kept);
    }
    let is_packed = |set: &Kept| set.table(call.txn).is_some_and(TableView::is_packed);
    let (lookups, result_max) = effort(operation, &sets);
    let per_read = if sets.iter().flatten().all(is_packed) { INTEGERS_PER_READ } else { 1 };
    call.hold.reads(result_max.max(lookups / per_read))?;
    Ok(sets)
}

/// Visits each member of the result once.
fn combine<'t>(
    operation: SetOperation,
    sets: &[Option<TableView<'t>>],
    visit: impl FnMut(Member<'t>) -> ControlFlow<()>,
) {
    let present: Vec<_> = sets.iter().flatten().copied().collect();
    match operation {
        SetOperation::Intersection if present.len() < sets.len() => {}
        SetOperation::Intersection => intersection(&present, visit),
        SetOperation::Union => union(&present, visit),
        SetOperation::Difference if matches!(sets, [None, ..]) => {}
        SetOperation::Difference => difference(&present, visit),
    }
}

/// Combines the sets at these keys, and returns a copy of the result's members.
fn members(
    call: &mut Call<'_, '_>,
    keys: Range<usize>,
    operation: SetOperation,
) -> Result<Words, CommandError> {
    let kept = fetch_sources(call, keys, operation)?;
    call.hold.writes(effort(operation, &kept).1)?;
    let sets: Vec<_> = kept.iter().map(|kept| kept.as_ref()?.table(call.txn)).collect();
    let (mut members, mut budget) = (Words::default(), call.txn.budget());
    combine(operation, &sets, |member| {
        member.with_bytes(|member| {
            if !budget.add_element(member.len()) {
                return ControlFlow::Break(());
            }
            members.push(member);
            ControlFlow::Continue(())
        })
    });
    call.txn.reserve(budget)?;
    Ok(members)
}

fn show(call: &mut Call<'_, '_>, operation: SetOperation) -> Result<(), CommandError> {
    let kept = fetch_sources(call, 1..call.args.len(), operation)?;
    let sets: Vec<_> = kept.iter().map(|kept| kept.as_ref()?.table(call.txn)).collect();
    let mut members = Vec::new();
    combine(operation, &sets, |member| {
        members.push(member);
        ControlFlow::Continue(())
    });
    IntsetOrder::new(call.txn).sort(&mut members, |member| member.integer());
    call.out.set(members.len());
    members.iter().for_each(|member| member.with_bytes(|bytes| call.out.bulk(bytes)));
    Ok(())
}

fn store(call: &mut Call<'_, '_>, operation: SetOperation) -> Result<(), CommandError> {
    let members = members(call, 2..call.args.len(), operation)?;
    call.txn.check_room(members.iter().map(<[u8]>::len))?;
    let destination = call.key(1);
    call.txn.delete(&destination);
    if !members.is_empty() {
        call.txn.edit_set(&destination)?.fill(members.iter());
    }
    call.out.integer(members.len() as i64);
    Ok(())
}

fn sintercard(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let count = parse_i64(call.arg(1)).filter(|&count| count > 0);
    let count = count.ok_or(CommandError::Other("ERR numkeys should be greater than 0"))?;
    let end = usize::try_from(count).unwrap_or(usize::MAX).saturating_add(2);
    if end > call.len() {
        return Err(CommandError::Other("ERR Number of keys can't be greater than number of args"));
    }
    let limit = limit(call, end)?;
    let kept = fetch_sources(call, 2..end, SetOperation::Intersection)?;
    let sets: Vec<_> = kept.iter().map(|kept| kept.as_ref()?.table(call.txn)).collect();
    let mut count = 0;
    combine(SetOperation::Intersection, &sets, |_| {
        count += 1;
        if count == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    call.out.integer(count as i64);
    Ok(())
}

/// Parses the LIMIT option of SINTERCARD and ZINTERCARD. Returns `u64::MAX` if there is no limit.
pub(in crate::families) fn limit(call: &Call<'_, '_>, mut at: usize) -> Result<u64, CommandError> {
    let mut limit = 0;
    while at < call.len() {
        if !call.is(at, "LIMIT") || at + 1 == call.len() {
            return Err(CommandError::Syntax);
        }
        let number = parse_i64(call.arg(at + 1)).and_then(|number| u64::try_from(number).ok());
        limit = number.ok_or(CommandError::Other("ERR LIMIT can't be negative"))?;
        at += 2;
    }
    Ok(if limit == 0 { u64::MAX } else { limit })
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn sets_are_combined() {
        let mut server = Server::new();
        server.check(&[
            ("SADD a 1 2 3", ":3"),
            ("SADD b 2 3 4", ":3"),
            ("SINTER a b", "*2 $1 2 $1 3"),
            ("SINTER a none", "*0"),
            ("SUNION a b none", "*4 $1 1 $1 2 $1 3 $1 4"),
            ("SDIFF a b", "*1 $1 1"),
            ("SDIFF none a", "*0"),
            ("SINTERSTORE c a b", ":2"),
            ("SUNIONSTORE a a b", ":4"),
            ("SCARD a", ":4"),
            ("SDIFFSTORE a a a", ":0"),
            ("EXISTS a", ":0"),
            ("SINTERCARD 2 b c", ":2"),
            ("SINTERCARD 2 b c LIMIT 1", ":1"),
            ("SINTERCARD 0 b", "-ERR numkeys should be greater than 0"),
            ("SINTERCARD 2 b", "-ERR Number of keys can't be greater than number of args"),
            ("SINTERCARD 1 b LIMIT -1", "-ERR LIMIT can't be negative"),
            ("SET s v", "+OK"),
            ("SINTER none s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SUNIONSTORE s b", ":3"),
            ("TYPE s", "+set"),
        ]);
    }
}
