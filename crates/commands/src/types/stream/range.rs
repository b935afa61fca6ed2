//! XLEN, XRANGE and XREVRANGE.

use trefoil_store::collection::Direction;
use trefoil_store::stream::{Stream, StreamId};

use super::{COUNT, END, KEY, START, about, clamped, ids, reply};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{READS, READS_FAST};
use crate::spec::{Access, Command, KeySpec, Spec};

pub(super) const XLEN: Command<DataHandler> = Command::new(
    Spec {
        name: "xlen",
        arity: 2,
        flags: READS_FAST,
        summary: "Returns the number of entries in a stream.",
        args: &[KEY],
        ..about(&[KeySpec::one(1, Access::Inspect)])
    },
    |call| {
        let key = call.key(1);
        call.out.integer(call.txn.stream(&key)?.map_or(0, Stream::len) as i64);
        Ok(())
    },
);

pub(super) const XRANGE: Command<DataHandler> = Command::new(
    Spec {
        name: "xrange",
        arity: -4,
        flags: READS,
        summary: "Returns the entries between two ids, oldest first.",
        complexity: "O(log(N)+M) for M entries returned",
        args: &[KEY, START, END, COUNT],
        ..about(&[KeySpec::one(1, Access::Read)])
    },
    |call| range(call, Direction::Forward),
);

pub(super) const XREVRANGE: Command<DataHandler> = Command::new(
    Spec {
        name: "xrevrange",
        summary: "Returns the entries between two ids, newest first.",
        args: &[KEY, END, START, COUNT],
        ..XRANGE.spec
    },
    |call| range(call, Direction::Backward),
);

fn range(call: &mut Call<'_, '_>, direction: Direction) -> Result<(), CommandError> {
    let (start_at, end_at) = if direction == Direction::Forward { (2, 3) } else { (3, 2) };
    let (start, end) = (ids::start(call.arg(start_at))?, ids::end(call.arg(end_at))?);
    // A client that follows the stream asks for everything after its last id.
    let follows = call.arg(start_at).starts_with(b"(") && end == StreamId::MAX;
    let mut count = u64::MAX;
    for at in (4..call.len()).step_by(2) {
        if !call.is(at, "COUNT") || at + 1 == call.len() {
            return Err(CommandError::Syntax);
        }
        count = clamped(call.integer(at + 1)?);
    }
    let key = call.key(1);
    let Some(stream) = call.txn.stream(&key)? else {
        call.out.empty_array();
        return Ok(());
    };
    if count == 0 {
        call.out.null_array();
        return Ok(());
    }
    if call.hold.reads(count.min(stream.len())).is_err() {
        let outside = stream.count_below(start) + stream.count_above(end);
        call.hold.reads(count.min(stream.len().saturating_sub(outside)))?;
    }
    if direction == Direction::Forward {
        let mut last = start.predecessor().unwrap_or_default();
        let entries = stream.ascending(start).take_while(|entry| entry.id() <= end);
        let entries = entries.take(count as usize).inspect(|entry| last = entry.id());
        reply::array(&mut call.out, entries, reply::entry)?;
        if follows {
            stream.note_reader(last);
        }
    } else {
        let entries = stream.descending(end).take_while(|entry| entry.id() >= start);
        reply::array(&mut call.out, entries.take(count as usize), reply::entry)?;
    }
    Ok(())
}
