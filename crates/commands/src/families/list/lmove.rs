//! LMOVE and RPOPLPUSH: move an element from one list to another.

use super::{End, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::STORES;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const SOURCE: Arg = Arg::required("source", ArgKind::Key(0));
const DESTINATION: Arg = Arg::required("destination", ArgKind::Key(1));
const SIDE: ArgKind = ArgKind::OneOf(&[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]);

pub(super) const LMOVE: Command<DataHandler> = Command::new(
    Spec {
        name: "lmove",
        events: Some(|args| End::popped(args.get(3))),
        arity: 5,
        flags: STORES,
        keys: &[KeySpec::one(1, Access::ReadDelete), KeySpec::one(2, Access::Extend)],
        since: "6.2.0",
        summary: "Moves an element from one end of a list to one end of another.",
        args: &[
            SOURCE,
            DESTINATION,
            Arg::required("wherefrom", SIDE),
            Arg::required("whereto", SIDE),
        ],
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::ReadDelete)])
    },
    |call| {
        let (from, to) = (End::parse(call, 3)?, End::parse(call, 4)?);
        carry(call, from, to)?;
        Ok(())
    },
);

pub(super) const RPOPLPUSH: Command<DataHandler> = Command::new(
    Spec {
        name: "rpoplpush",
        events: Some(|_| End::popped(b"RIGHT")),
        arity: 3,
        since: "1.2.0",
        summary: "Same as LMOVE with RIGHT LEFT.",
        args: &[SOURCE, DESTINATION],
        conditional: Conditional::Always,
        ..LMOVE.spec
    },
    |call| {
        carry(call, End::Right, End::Left)?;
        Ok(())
    },
);

/// Moves an element and replies with it. Returns `false` if the source list does not exist.
pub(super) fn carry(call: &mut Call<'_, '_>, from: End, to: End) -> Result<bool, CommandError> {
    let (source, destination) = (call.key(1), call.key(2));
    let Some(list) = call.txn.list(&source)? else {
        call.out.null();
        return Ok(false);
    };
    let index = from.index(list.len());
    let value = list.get(index).expect("a list has a value at each end").to_vec();
    if source.bytes() == destination.bytes() {
        let mut list = call.txn.edit_list(&source)?;
        list.insert(to.push_index(), &value);
        list.take(from.index(list.len()), 1);
    } else {
        let mut list = call.txn.edit_list(&destination)?;
        list.insert(to.push_index(), &value);
        drop(list);
        call.txn.edit_list(&source)?.take(index, 1);
    }
    call.out.bulk(&value);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn values_move_between_lists_and_within_one() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSH a 1 2 3", ":3"),
            ("LMOVE a b LEFT RIGHT", "$1 1"),
            ("LMOVE a b RIGHT LEFT", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 3 $1 1"),
            ("LMOVE b b LEFT RIGHT", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 1 $1 3"),
            ("LMOVE b b RIGHT LEFT", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 3 $1 1"),
            ("LMOVE b b RIGHT RIGHT", "$1 1"),
            ("LMOVE b b LEFT LEFT", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 3 $1 1"),
            ("EXPIRE a 100", ":1"),
            ("RPOPLPUSH a a", "$1 2"),
            ("TTL a", ":100"),
            ("RPOPLPUSH a b", "$1 2"),
            ("EXISTS a", ":0"),
            ("LRANGE b 0 -1", "*3 $1 2 $1 3 $1 1"),
            ("RPOPLPUSH none b", "$-1"),
            ("LMOVE a b LEFT UP", "-ERR syntax error"),
            ("SET s v", "+OK"),
            (
                "LMOVE b s LEFT LEFT",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("LLEN b", ":3"),
        ]);
    }
}
