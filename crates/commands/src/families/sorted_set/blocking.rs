//! BZPOPMIN, BZPOPMAX and BZMPOP: the pop commands that block on an empty sorted set.

use trefoil_store::Kind;
use trefoil_store::collection::Direction;

use super::about;
use super::remove::{MultiPop, ZMPOP, popped, take_out};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::WRITES_FAST;
use crate::index_range::Part;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec, arg_after_keys};
use crate::wait::Wait;

const TIMEOUT: Arg = Arg::required("timeout", ArgKind::Double);
const BZMPOP_ARGS: [Arg; 5] = {
    let [numkeys, keys, side, count] = *ZMPOP.spec.args else { panic!("ZMPOP has four") };
    [TIMEOUT, numkeys, keys, side, count]
};

pub(super) const BZPOPMIN: Command<DataHandler> = Command::new(
    Spec {
        name: "bzpopmin",
        event: "zpopmin",
        arity: -3,
        flags: WRITES_FAST.with(Flags::BLOCKING),
        since: "5.0.0",
        summary: "Pops the lowest-scored member of the first non-empty sorted set, blocking if needed.",
        complexity: "O(log(N)) for N members",
        args: &[Arg::several("key", ArgKind::Key(0)), TIMEOUT],
        conditional: Conditional::Always,
        ..about(&[KeySpec::up_to(1, 2, Access::ReadDelete)])
    },
    |call| pop(call, Direction::Forward),
);

pub(super) const BZPOPMAX: Command<DataHandler> = Command::new(
    Spec {
        name: "bzpopmax",
        event: "zpopmax",
        summary: "Pops the highest-scored member of the first non-empty sorted set, blocking if \
             needed.",
        conditional: Conditional::Always,
        ..BZPOPMIN.spec
    },
    |call| pop(call, Direction::Backward),
);

fn pop(call: &mut Call<'_, '_>, direction: Direction) -> Result<(), CommandError> {
    let last = call.len() - 1;
    let wait = Wait::parse(call.arg(last), call.txn.now_ms(), Kind::SortedSet)?;
    for at in 1..last {
        let key = call.key(at);
        let gone = take_out(call, &key, direction, Part { start: 0, count: 1 })?;
        if let Some((member, score)) = gone.first() {
            call.out.array(3);
            call.out.bulk(key.bytes());
            call.out.bulk(member);
            call.out.double(score.value());
            return Ok(());
        }
    }
    call.out.null_array();
    call.wait = Some(wait);
    Ok(())
}

pub(super) const BZMPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "bzmpop",
        events: Some(|args| popped(arg_after_keys(args, 2))),
        arity: -5,
        flags: ZMPOP.spec.flags.with(Flags::BLOCKING),
        keys: &[KeySpec::counted(2, Access::ReadDelete)],
        summary: "Blocking form of ZMPOP.",
        args: &BZMPOP_ARGS,
        conditional: Conditional::Always,
        ..ZMPOP.spec
    },
    |call| {
        let request = MultiPop::parse(call, 2)?;
        let wait = Wait::parse(call.arg(1), call.txn.now_ms(), Kind::SortedSet)?;
        if !request.pop(call)? {
            call.wait = Some(wait);
        }
        Ok(())
    },
);

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_are_popped_from_either_end() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1 a 2 b 3.5 c 4 d 5 e", ":5"),
            ("BZPOPMIN x z 0", "*3 $1 z $1 a $1 1"),
            ("BZPOPMAX z 0", "*3 $1 z $1 e $1 5"),
            ("BZMPOP 0 1 z MAX COUNT 2", "*2 $1 z *2 *2 $1 d $1 4 *2 $1 c $3 3.5"),
            ("BZMPOP x 1 z LEFT", "-ERR syntax error"),
            ("BZMPOP x 1 z MIN", "-ERR timeout is not a float or out of range"),
        ]);
        server.speak_resp3();
        server.check(&[
            ("BZMPOP 0 2 x z MIN COUNT 9", "*2 $1 z *1 *2 $1 b ,2"),
            ("BZMPOP 0 1 z MIN", "_"),
            ("BZPOPMIN z 0", "_"),
            ("ZADD z 1 a", ":1"),
            ("BZPOPMAX z 0", "*3 $1 z $1 a ,1"),
        ]);
    }
}
