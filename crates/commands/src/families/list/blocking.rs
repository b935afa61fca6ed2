//! BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH: the list commands that block on an empty list.

use trefoil_store::Kind;

use super::ends::{LMPOP, MultiPop, pop_one};
use super::lmove::{LMOVE, RPOPLPUSH, carry};
use super::{End, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::WRITES;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec, arg_after_keys};
use crate::wait::Wait;

const TIMEOUT: Arg = Arg::required("timeout", ArgKind::Double);
const BLMPOP_ARGS: [Arg; 5] = {
    let [numkeys, keys, side, count] = *LMPOP.spec.args else { panic!("LMPOP has four") };
    [TIMEOUT, numkeys, keys, side, count]
};
const BLMOVE_ARGS: [Arg; 5] = {
    let [source, destination, from, to] = *LMOVE.spec.args else { panic!("LMOVE has four") };
    [source, destination, from, to, TIMEOUT]
};
const BRPOPLPUSH_ARGS: [Arg; 3] = {
    let [source, destination] = *RPOPLPUSH.spec.args else { panic!("RPOPLPUSH has two") };
    [source, destination, TIMEOUT]
};

pub(super) const BLPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "blpop",
        event: "lpop",
        arity: -3,
        flags: WRITES.with(Flags::BLOCKING),
        since: "2.0.0",
        summary: "Pops from the head of the first non-empty list, blocking if all are empty.",
        complexity: "O(N) in the number of keys",
        args: &[Arg::several("key", ArgKind::Key(0)), TIMEOUT],
        conditional: Conditional::Always,
        ..about(&[KeySpec::up_to(1, 2, Access::ReadDelete)])
    },
    |call| pop(call, End::Left),
);

pub(super) const BRPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "brpop",
        event: "rpop",
        summary: "Pops from the tail of the first non-empty list, blocking if all are empty.",
        conditional: Conditional::Always,
        ..BLPOP.spec
    },
    |call| pop(call, End::Right),
);

fn pop(call: &mut Call<'_, '_>, end: End) -> Result<(), CommandError> {
    let last = call.len() - 1;
    let wait = Wait::parse(call.arg(last), call.txn.now_ms(), Kind::List)?;
    for at in 1..last {
        let key = call.key(at);
        if call.txn.list(&key)?.is_some() {
            call.out.array(2);
            call.out.bulk(key.bytes());
            pop_one(call.txn, &mut call.out, &key, end)?;
            return Ok(());
        }
    }
    call.out.null_array();
    call.wait = Some(wait);
    Ok(())
}

pub(super) const BLMPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "blmpop",
        events: Some(|args| End::popped(arg_after_keys(args, 2))),
        arity: -5,
        flags: LMPOP.spec.flags.with(Flags::BLOCKING),
        keys: &[KeySpec::counted(2, Access::ReadDelete)],
        summary: "Blocking form of LMPOP.",
        args: &BLMPOP_ARGS,
        conditional: Conditional::Always,
        ..LMPOP.spec
    },
    |call| {
        let request = MultiPop::parse(call, 2)?;
        let wait = Wait::parse(call.arg(1), call.txn.now_ms(), Kind::List)?;
        if !request.pop(call)? {
            call.wait = Some(wait);
        }
        Ok(())
    },
);

pub(super) const BLMOVE: Command<DataHandler> = Command::new(
    Spec {
        name: "blmove",
        arity: 6,
        flags: LMOVE.spec.flags.with(Flags::BLOCKING),
        summary: "Blocking form of LMOVE.",
        args: &BLMOVE_ARGS,
        conditional: Conditional::Always,
        ..LMOVE.spec
    },
    |call| {
        let (from, to) = (End::parse(call, 3)?, End::parse(call, 4)?);
        carry_or_wait(call, from, to, 5)
    },
);

pub(super) const BRPOPLPUSH: Command<DataHandler> = Command::new(
    Spec {
        name: "brpoplpush",
        arity: 4,
        flags: RPOPLPUSH.spec.flags.with(Flags::BLOCKING),
        since: "2.2.0",
        summary: "Same as BLMOVE with RIGHT LEFT.",
        args: &BRPOPLPUSH_ARGS,
        conditional: Conditional::Always,
        ..RPOPLPUSH.spec
    },
    |call| carry_or_wait(call, End::Right, End::Left, 3),
);

fn carry_or_wait(
    call: &mut Call<'_, '_>,
    from: End,
    to: End,
    timeout_at: usize,
) -> Result<(), CommandError> {
    let wait = Wait::parse(call.arg(timeout_at), call.txn.now_ms(), Kind::List)?;
    if !carry(call, from, to)? {
        call.wait = Some(wait);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn a_blocking_pop_uses_the_first_non_empty_list() {
        Server::new().check(&[
            ("RPUSH l 1 2 3 4 5 6", ":6"),
            ("BLPOP a l 0", "*2 $1 l $1 1"),
            ("BRPOP l 0", "*2 $1 l $1 6"),
            ("BLMPOP 0 2 a l RIGHT COUNT 2", "*2 $1 l *2 $1 5 $1 4"),
            ("BLMPOP 0 1 l LEFT COUNT 9", "*2 $1 l *2 $1 2 $1 3"),
            ("BLMPOP 0 1 l LEFT", "*-1"),
            ("EXISTS l", ":0"),
            ("SET s v", "+OK"),
            ("BLPOP a s 0", WRONG_TYPE),
        ]);
    }

    #[test]
    fn arguments_are_checked_in_redis_order() {
        Server::new().check(&[
            ("BLMPOP x 0 a LEFT", "-ERR numkeys should be greater than 0"),
            ("BLMPOP x 2 a LEFT", "-ERR syntax error"),
            ("BLMPOP x 1 a UP", "-ERR syntax error"),
            ("BLMPOP x 1 a LEFT COUNT 0", "-ERR count should be greater than 0"),
            ("BLMPOP x 1 a LEFT COUNT", "-ERR syntax error"),
            ("BLMPOP x 1 a LEFT", "-ERR timeout is not a float or out of range"),
            ("BLMOVE a b UP LEFT x", "-ERR syntax error"),
            ("BLMOVE a b LEFT LEFT x", "-ERR timeout is not a float or out of range"),
        ]);
    }

    #[test]
    fn values_move_between_lists() {
        Server::new().check(&[
            ("RPUSH a 1 2 3", ":3"),
            ("BLMOVE a b LEFT RIGHT 0", "$1 1"),
            ("BRPOPLPUSH a b 0", "$1 3"),
            ("LRANGE b 0 -1", "*2 $1 3 $1 1"),
            ("SET s v", "+OK"),
            ("BLMOVE a s LEFT LEFT 0", WRONG_TYPE),
            ("BLMOVE none s LEFT LEFT 0", "$-1"),
            ("LLEN a", ":1"),
        ]);
    }
}
