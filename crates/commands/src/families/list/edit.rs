//! LSET, LINSERT and LTRIM: commands that edit a list by index or pivot.

use std::ops::ControlFlow;

use trefoil_store::collection::Direction;

use super::{ELEMENT, INDEX, KEY, UPDATE, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES, WRITES};
use crate::index_range::{Part, element};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const LSET: Command<DataHandler> = Command::new(
    Spec {
        name: "lset",
        arity: 4,
        flags: STORES,
        summary: "Replaces the list element at an index.",
        complexity: "O(log(N))",
        args: &[KEY, INDEX, ELEMENT],
        ..UPDATE
    },
    lset,
);

fn lset(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let len = call.txn.list(&key)?.ok_or(CommandError::NoSuchKey)?.len();
    let index = element(len, call.integer(2)?);
    let index = index.ok_or(CommandError::Other("ERR index out of range"))?;
    let value = call.arg(3);
    call.txn.edit_list(&key)?.replace(index, value);
    call.out.ok();
    Ok(())
}

pub(super) const LINSERT: Command<DataHandler> = Command::new(
    Spec {
        name: "linsert",
        event: "linsert",
        arity: 5,
        flags: STORES,
        since: "2.2.0",
        summary: "Inserts a list element before or after a pivot.",
        complexity: "O(N) in the number of values before it",
        args: &[
            KEY,
            Arg::required(
                "where",
                ArgKind::OneOf(&[Arg::word("before", "BEFORE"), Arg::word("after", "AFTER")]),
            ),
            Arg::required("pivot", ArgKind::String),
            ELEMENT,
        ],
        ..about(&[KeySpec::one(1, Access::Extend)])
    },
    linsert,
);

fn linsert(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let behind = match () {
        () if call.is(2, "BEFORE") => 0,
        () if call.is(2, "AFTER") => 1,
        () => return Err(CommandError::Syntax),
    };
    let (key, pivot, value) = (call.key(1), call.arg(3), call.arg(4));
    let Some(list) = call.txn.list(&key)? else {
        call.out.integer(0);
        return Ok(());
    };
    call.hold.reads(list.len())?;
    let (mut index, mut found) = (0, false);
    list.walk(Direction::Forward, 0, |value| {
        found = value == pivot;
        index += u64::from(!found);
        if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if !found {
        call.out.integer(-1);
        return Ok(());
    }
    let mut list = call.txn.edit_list(&key)?;
    list.insert(index + behind, value);
    call.out.integer(list.len() as i64);
    Ok(())
}

pub(super) const LTRIM: Command<DataHandler> = Command::new(
    Spec {
        name: "ltrim",
        event: "ltrim",
        arity: 4,
        flags: WRITES,
        summary: "Trims a list to a range of indexes.",
        complexity: "O(N) in the number of elements removed",
        args: &[
            KEY,
            Arg::required("start", ArgKind::Integer),
            Arg::required("stop", ArgKind::Integer),
        ],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    ltrim,
);

fn ltrim(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (start, stop, key) = (call.integer(2)?, call.integer(3)?, call.key(1));
    if let Some(len) = call.txn.list(&key)?.map(|list| list.len()) {
        let Part { start, count } = Part::of(len, start, stop);
        if count == 0 {
            call.txn.delete_emptied(&key);
        } else {
            let mut list = call.txn.edit_list(&key)?;
            list.remove(start + count, len);
            list.remove(0, start);
        }
    }
    call.out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn lists_are_changed_in_the_middle() {
        let mut server = Server::new();
        server.check(&[
            ("LSET l 0 x", "-ERR no such key"),
            ("RPUSH l a b c b", ":4"),
            ("LSET l -1 d", "+OK"),
            ("LSET l 4 x", "-ERR index out of range"),
            ("LSET l x x", "-ERR value is not an integer or out of range"),
            ("LINSERT l BEFORE b 1", ":5"),
            ("LINSERT l after b 2", ":6"),
            ("LINSERT l BEFORE x 3", ":-1"),
            ("LINSERT none BEFORE x 3", ":0"),
            ("LINSERT l AT b 3", "-ERR syntax error"),
            ("LRANGE l 0 -1", "*6 $1 a $1 1 $1 b $1 2 $1 c $1 d"),
            ("LTRIM l 1 -2", "+OK"),
            ("LRANGE l 0 -1", "*4 $1 1 $1 b $1 2 $1 c"),
            ("LTRIM l 5 9", "+OK"),
            ("EXISTS l", ":0"),
            ("LTRIM l 0 1", "+OK"),
        ]);
    }
}
