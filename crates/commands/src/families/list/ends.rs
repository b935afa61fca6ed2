//! LPUSH, RPUSH, LPOP, RPOP and LMPOP: commands that push and pop at the ends of a list.

use std::ops::{ControlFlow, Range};

use trefoil_store::Key;
use trefoil_store::collection::Direction;
use trefoil_store::txn::Txn;
use trefoil_wire::resp::Reply;

use super::{End, KEY, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES_FAST, WRITES, WRITES_FAST};
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec, arg_after_keys};

pub(super) const LPUSH: Command<DataHandler> = Command::new(
    Spec {
        name: "lpush",
        event: "lpush",
        arity: -3,
        flags: STORES_FAST,
        summary: "Pushes elements onto the head of a list, creating it if needed.",
        complexity: "O(1) for each value",
        args: &[KEY, Arg::several("element", ArgKind::String)],
        ..about(&[KeySpec::one(1, Access::Extend)])
    },
    |call| push(call, End::Left, false),
);

pub(super) const RPUSH: Command<DataHandler> = Command::new(
    Spec {
        name: "rpush",
        event: "rpush",
        summary: "Pushes elements onto the tail of a list, creating it if needed.",
        ..LPUSH.spec
    },
    |call| push(call, End::Right, false),
);

pub(super) const LPUSHX: Command<DataHandler> = Command::new(
    Spec {
        name: "lpushx",
        event: "lpush",
        since: "2.2.0",
        summary: "Pushes elements onto the head of an existing list.",
        ..LPUSH.spec
    },
    |call| push(call, End::Left, true),
);

pub(super) const RPUSHX: Command<DataHandler> = Command::new(
    Spec {
        name: "rpushx",
        event: "rpush",
        since: "2.2.0",
        summary: "Pushes elements onto the tail of an existing list.",
        ..LPUSH.spec
    },
    |call| push(call, End::Right, true),
);

fn push(call: &mut Call<'_, '_>, end: End, only_existing: bool) -> Result<(), CommandError> {
    let key = call.key(1);
    let mut list = call.txn.edit_list(&key)?;
    if !only_existing || !list.is_empty() {
        for value in call.args.skip(2) {
            list.insert(end.push_index(), value);
        }
    }
    call.out.integer(list.len() as i64);
    Ok(())
}

pub(super) const LPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "lpop",
        event: "lpop",
        arity: -2,
        flags: WRITES_FAST,
        summary: "Pops elements from the head of a list.",
        complexity: "O(N) in the number of values returned",
        args: &[KEY, Arg::optional("count", "", ArgKind::Integer)],
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::ReadDelete)])
    },
    |call| pop(call, End::Left, "lpop"),
);

pub(super) const RPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "rpop",
        event: "rpop",
        summary: "Pops elements from the tail of a list.",
        conditional: Conditional::Always,
        ..LPOP.spec
    },
    |call| pop(call, End::Right, "rpop"),
);

fn pop(call: &mut Call<'_, '_>, end: End, name: &'static str) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::WrongArity(name));
    }
    let key = call.key(1);
    if call.len() == 3 {
        let count = call.unsigned(2)?;
        match call.txn.list(&key)?.map(|list| list.len()) {
            Some(len) => {
                call.hold.reads(count.min(len))?;
                call.txn.part_budget(&key).check(count, len)?;
                pop_several(call.txn, &mut call.out, &key, end, count)?;
            }
            None => call.out.null_array(),
        }
        return Ok(());
    }
    pop_one(call.txn, &mut call.out, &key, end)
}

/// Pops one element and replies with it.
pub(super) fn pop_one(
    txn: &mut Txn<'_>,
    out: &mut Reply<'_>,
    key: &Key<'_>,
    end: End,
) -> Result<(), CommandError> {
    let mut list = txn.edit_list(key)?;
    let index = end.index(list.len());
    match list.view().get(index) {
        Some(value) => out.bulk(value),
        None => {
            out.null();
            return Ok(());
        }
    }
    list.take(index, 1);
    Ok(())
}

/// Pops up to `count` elements from an existing list, and replies with them as an array.
fn pop_several(
    txn: &mut Txn<'_>,
    out: &mut Reply<'_>,
    key: &Key<'_>,
    end: End,
    count: u64,
) -> Result<(), CommandError> {
    let mut list = txn.edit_list(key)?;
    let count = count.min(list.len());
    let direction = match end {
        End::Left => Direction::Forward,
        End::Right => Direction::Backward,
    };
    out.array(count as usize);
    let mut left = count;
    if left > 0 {
        list.view().walk(direction, 0, |value| {
            out.bulk(value);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    let start = if end == End::Left { 0 } else { list.len() - count };
    list.take(start, count);
    Ok(())
}

pub(super) const LMPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "lmpop",
        events: Some(|args| End::popped(arg_after_keys(args, 1))),
        arity: -4,
        flags: WRITES.with(Flags::MOVABLE_KEYS),
        since: "7.0.0",
        summary: "Pops elements from the first non-empty list.",
        complexity: "O(N+M) in the numbers of keys and of values returned",
        args: &[
            Arg::required("numkeys", ArgKind::Integer),
            Arg::several("key", ArgKind::Key(0)),
            Arg::required(
                "where",
                ArgKind::OneOf(&[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            ),
            Arg::optional("count", "COUNT", ArgKind::Integer),
        ],
        conditional: Conditional::Always,
        ..about(&[KeySpec::counted(1, Access::ReadDelete)])
    },
    |call| {
        MultiPop::parse(call, 1)?.pop(call)?;
        Ok(())
    },
);

/// The parsed arguments of LMPOP and BLMPOP.
pub(super) struct MultiPop {
    keys: Range<usize>,
    end: End,
    count: u64,
}

impl MultiPop {
    /// Parses the arguments, starting with `numkeys` at `at`.
    pub(super) fn parse(call: &Call<'_, '_>, at: usize) -> Result<MultiPop, CommandError> {
        let keys = call.counted_keys(at)?;
        let end = End::parse(call, keys.end)?;
        let count = call.pop_count(keys.end + 1)?;
        Ok(MultiPop { keys, end, count })
    }

    /// Pops from the first existing list and replies. Returns `false` if none of the lists exists.
    pub(super) fn pop(self, call: &mut Call<'_, '_>) -> Result<bool, CommandError> {
        for at in self.keys {
            let key = call.key(at);
            if let Some(len) = call.txn.list(&key)?.map(|list| list.len()) {
                call.hold.reads(self.count.min(len))?;
                call.txn.part_budget(&key).check(self.count, len)?;
                call.out.array(2);
                call.out.bulk(key.bytes());
                pop_several(call.txn, &mut call.out, &key, self.end, self.count)?;
                return Ok(true);
            }
        }
        call.out.null_array();
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn values_are_pushed_and_popped_at_both_ends() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSHX l a", ":0"),
            ("EXISTS l", ":0"),
            ("RPUSH l a b", ":2"),
            ("LPUSH l c d", ":4"),
            ("LPUSHX l e", ":5"),
            ("LRANGE l 0 -1", "*5 $1 e $1 d $1 c $1 a $1 b"),
            ("LPOP l", "$1 e"),
            ("RPOP l", "$1 b"),
            ("RPOP l 2", "*2 $1 a $1 c"),
            ("LPOP l 0", "*0"),
            ("LPOP l 9", "*1 $1 d"),
            ("EXISTS l", ":0"),
            ("LPOP l", "$-1"),
            ("LPOP l 1", "*-1"),
            ("LPOP l -1", "-ERR value is out of range, must be positive"),
            ("LPOP l 1 1", "-ERR wrong number of arguments for 'lpop' command"),
        ]);
    }

    #[test]
    fn lmpop_uses_the_first_non_empty_list() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSH b 1 2 3", ":3"),
            ("LMPOP 2 a b LEFT", "*2 $1 b *1 $1 1"),
            ("LMPOP 2 a b RIGHT COUNT 5", "*2 $1 b *2 $1 3 $1 2"),
            ("LMPOP 2 a b LEFT", "*-1"),
            ("LMPOP 0 a LEFT", "-ERR numkeys should be greater than 0"),
            ("LMPOP 3 a b LEFT", "-ERR syntax error"),
            ("LMPOP 1 a UP", "-ERR syntax error"),
            ("LMPOP 1 a LEFT COUNT 0", "-ERR count should be greater than 0"),
            ("LMPOP 1 a LEFT COUNT 1 COUNT 1", "-ERR syntax error"),
        ]);
    }
}
