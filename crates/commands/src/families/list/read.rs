//! LLEN, LRANGE, LINDEX.

use std::ops::ControlFlow;

use trefoil_store::collection::Direction;

use super::{INDEX, KEY, READ, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, READS_FAST};
use crate::index_range::{Part, element};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const LLEN: Command<DataHandler> = Command::new(
    Spec {
        name: "llen",
        arity: 2,
        flags: READS_FAST,
        summary: "Counts the elements of a list.",
        args: &[KEY],
        ..about(&[KeySpec::one(1, Access::Inspect)])
    },
    llen,
);

fn llen(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let len = call.txn.list(&key)?.map_or(0, |list| list.len());
    call.out.integer(len as i64);
    Ok(())
}

pub(super) const LRANGE: Command<DataHandler> = Command::new(
    Spec {
        name: "lrange",
        arity: 4,
        flags: READS,
        summary: "Returns the list elements in a range of indexes.",
        complexity: "O(log(N)+M) for M values of a list of N",
        args: &[
            KEY,
            Arg::required("start", ArgKind::Integer),
            Arg::required("stop", ArgKind::Integer),
        ],
        ..READ
    },
    lrange,
);

fn lrange(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (start, stop, key) = (call.integer(2)?, call.integer(3)?, call.key(1));
    let Some(list) = call.txn.list(&key)? else {
        call.out.empty_array();
        return Ok(());
    };
    let Part { start, count } = Part::of(list.len(), start, stop);
    call.hold.reads(count)?;
    call.out.array(count as usize);
    let mut left = count;
    if left > 0 {
        list.walk(Direction::Forward, start, |value| {
            call.out.bulk(value);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    Ok(())
}

pub(super) const LINDEX: Command<DataHandler> = Command::new(
    Spec {
        name: "lindex",
        arity: 3,
        flags: READS,
        summary: "Returns the value at an index.",
        complexity: "O(log(N))",
        args: &[KEY, INDEX],
        ..READ
    },
    lindex,
);

fn lindex(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let list = call.txn.list(&key)?;
    let index = crate::numbers::parse_i64(call.args.get(2));
    let value = match (list, index) {
        (None, _) => None,
        (Some(_), None) => return Err(CommandError::NotInteger),
        (Some(list), Some(index)) => element(list.len(), index).and_then(|at| list.get(at)),
    };
    match value {
        Some(value) => call.out.bulk(value),
        None => call.out.null(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn lists_are_read_by_index() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSH l a b c", ":3"),
            ("LLEN l", ":3"),
            ("LLEN none", ":0"),
            ("LRANGE l -2 9", "*2 $1 b $1 c"),
            ("LRANGE l 2 1", "*0"),
            ("LRANGE none 0 -1", "*0"),
            ("LRANGE l x 1", "-ERR value is not an integer or out of range"),
            ("LINDEX l -1", "$1 c"),
            ("LINDEX l 3", "$-1"),
            ("LINDEX l x", "-ERR value is not an integer or out of range"),
        ]);
    }
}
