//! ZCARD, ZSCORE, ZRANK, ZCOUNT and the other commands that report scores, ranks and counts.

use trefoil_store::collection::Direction;

use super::bounds::{By, Range};
use super::{KEY, MEMBER, MEMBERS, READ, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::READS_FAST;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const ZCARD: Command<DataHandler> = Command::new(
    Spec {
        name: "zcard",
        arity: 2,
        flags: READS_FAST,
        summary: "Counts the members of a sorted set.",
        args: &[KEY],
        ..about(&[KeySpec::one(1, Access::Inspect)])
    },
    zcard,
);

fn zcard(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let len = call.txn.sorted_set(&key)?.map_or(0, |sorted| sorted.len());
    call.out.integer(len as i64);
    Ok(())
}

pub(super) const ZSCORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zscore",
        arity: 3,
        flags: READS_FAST,
        summary: "Returns the score of a member.",
        args: &[KEY, MEMBER],
        ..READ
    },
    zscore,
);

fn zscore(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, member) = (call.key(1), call.arg(2));
    match call.txn.sorted_set(&key)?.and_then(|sorted| sorted.score(member)) {
        Some(score) => call.out.double(score.value()),
        None => call.out.null(),
    }
    Ok(())
}

pub(super) const ZMSCORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zmscore",
        arity: -3,
        flags: READS_FAST,
        since: "6.2.0",
        summary: "Returns the scores of several members.",
        complexity: "O(N) in the number of members asked for",
        args: &[KEY, MEMBERS],
        ..READ
    },
    zmscore,
);

fn zmscore(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let sorted = call.txn.sorted_set(&key)?;
    call.out.array(call.args.len() - 2);
    for member in call.args.skip(2) {
        match sorted.and_then(|sorted| sorted.score(member)) {
            Some(score) => call.out.double(score.value()),
            None => call.out.null(),
        }
    }
    Ok(())
}

pub(super) const ZRANK: Command<DataHandler> = Command::new(
    Spec {
        name: "zrank",
        arity: -3,
        flags: READS_FAST,
        since: "2.0.0",
        summary: "Returns a member's rank in ascending order.",
        complexity: "O(log(N))",
        args: &[KEY, MEMBER, Arg::optional("withscore", "WITHSCORE", ArgKind::PureToken)],
        ..READ
    },
    |call| rank(call, Direction::Forward, "zrank"),
);

pub(super) const ZREVRANK: Command<DataHandler> = Command::new(
    Spec {
        name: "zrevrank",
        summary: "Returns a member's rank in descending order.",
        ..ZRANK.spec
    },
    |call| rank(call, Direction::Backward, "zrevrank"),
);

fn rank(
    call: &mut Call<'_, '_>,
    direction: Direction,
    name: &'static str,
) -> Result<(), CommandError> {
    if call.len() > 4 {
        return Err(CommandError::WrongArity(name));
    }
    let with_score = call.len() == 4;
    if with_score && !call.is(3, "WITHSCORE") {
        return Err(CommandError::Syntax);
    }
    let (key, member) = (call.key(1), call.arg(2));
    let sorted = call.txn.sorted_set(&key)?;
    let found = sorted.and_then(|sorted| Some((sorted, sorted.score(member)?)));
    let Some((sorted, score)) = found else {
        if with_score {
            call.out.null_array();
        } else {
            call.out.null();
        }
        return Ok(());
    };
    let before = sorted.rank(score, member);
    let rank = match direction {
        Direction::Forward => before,
        Direction::Backward => sorted.len() - 1 - before,
    };
    if with_score {
        call.out.array(2);
    }
    call.out.integer(rank as i64);
    if with_score {
        call.out.double(score.value());
    }
    Ok(())
}

pub(super) const ZCOUNT: Command<DataHandler> = Command::new(
    Spec {
        name: "zcount",
        arity: 4,
        flags: READS_FAST,
        since: "2.0.0",
        summary: "Counts the members in a score range.",
        complexity: "O(log(N))",
        args: &[KEY, Arg::required("min", ArgKind::Double), Arg::required("max", ArgKind::Double)],
        ..READ
    },
    |call| count(call, By::Score),
);

pub(super) const ZLEXCOUNT: Command<DataHandler> = Command::new(
    Spec {
        name: "zlexcount",
        since: "2.8.9",
        summary: "Counts the members in a lexicographic range.",
        args: &[KEY, Arg::required("min", ArgKind::String), Arg::required("max", ArgKind::String)],
        ..ZCOUNT.spec
    },
    |call| count(call, By::Lex),
);

fn count(call: &mut Call<'_, '_>, by: By) -> Result<(), CommandError> {
    let range = Range::parse(call, 2, by, Direction::Forward)?;
    let key = call.key(1);
    let count = call.txn.sorted_set(&key)?.map_or(0, |sorted| range.find(sorted).count);
    call.out.integer(count as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_are_ranked_and_counted() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1 a 2.5 b 2.5 c", ":3"),
            ("ZCARD z", ":3"),
            ("ZSCORE z b", "$3 2.5"),
            ("ZSCORE z x", "$-1"),
            ("ZMSCORE z a x", "*2 $1 1 $-1"),
            ("ZRANK z c", ":2"),
            ("ZREVRANK z c", ":0"),
            ("ZRANK z c WITHSCORE", "*2 :2 $3 2.5"),
            ("ZRANK z x", "$-1"),
            ("ZRANK z x WITHSCORE", "*-1"),
            ("ZRANK z c WITHSCORES", "-ERR syntax error"),
            ("ZCOUNT z (1 +inf", ":2"),
            ("ZCOUNT none 0 1", ":0"),
            ("ZLEXCOUNT z - +", ":3"),
        ]);
    }
}
