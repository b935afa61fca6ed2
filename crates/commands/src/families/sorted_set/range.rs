//! ZRANGE in all its forms.

use std::ops::ControlFlow;

use trefoil_store::collection::{Direction, Ranked, ScoredMembers, SortedView};
use trefoil_wire::resp::{Protocol, Reply};

use super::bounds::{By, Limit, Range};
use super::{KEY, READ, WITHSCORES, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, STORES};
use crate::index_range::Part;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const LIMIT: Arg = Arg::optional(
    "limit",
    "LIMIT",
    ArgKind::Block(&[
        Arg::required("offset", ArgKind::Integer),
        Arg::required("count", ArgKind::Integer),
    ]),
);
const START: Arg = Arg::required("start", ArgKind::String);
const STOP: Arg = Arg::required("stop", ArgKind::String);
const SORT_BY: Arg = Arg::optional(
    "sortby",
    "",
    ArgKind::OneOf(&[Arg::word("byscore", "BYSCORE"), Arg::word("bylex", "BYLEX")]),
);
const REV: Arg = Arg::optional("rev", "REV", ArgKind::PureToken);

const SHOWS: Spec = Spec {
    arity: -4,
    flags: READS,
    complexity: "O(log(N)+M) for M members of a sorted set of N",
    args: &[KEY, START, STOP, WITHSCORES, LIMIT],
    ..READ
};

pub(super) const ZRANGE: Command<DataHandler> = Command::new(
    Spec {
        name: "zrange",
        summary: "Returns members in a rank, score or lexicographic range.",
        args: &[KEY, START, STOP, SORT_BY, REV, LIMIT, WITHSCORES],
        ..SHOWS
    },
    |call| show(call, None, None),
);

pub(super) const ZREVRANGE: Command<DataHandler> = Command::new(
    Spec {
        name: "zrevrange",
        summary: "Returns members in a rank range, in descending order.",
        args: &[KEY, START, STOP, WITHSCORES],
        ..SHOWS
    },
    |call| show(call, Some(By::Rank), Some(Direction::Backward)),
);

pub(super) const ZRANGEBYSCORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zrangebyscore",
        since: "1.0.5",
        summary: "Returns members in a score range.",
        ..SHOWS
    },
    |call| show(call, Some(By::Score), Some(Direction::Forward)),
);

pub(super) const ZREVRANGEBYSCORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zrevrangebyscore",
        since: "2.2.0",
        summary: "Returns members in a score range, in descending order.",
        ..SHOWS
    },
    |call| show(call, Some(By::Score), Some(Direction::Backward)),
);

pub(super) const ZRANGEBYLEX: Command<DataHandler> = Command::new(
    Spec {
        name: "zrangebylex",
        since: "2.8.9",
        summary: "Returns members in a lexicographic range.",
        args: &[KEY, START, STOP, LIMIT],
        ..SHOWS
    },
    |call| show(call, Some(By::Lex), Some(Direction::Forward)),
);

pub(super) const ZREVRANGEBYLEX: Command<DataHandler> = Command::new(
    Spec {
        name: "zrevrangebylex",
        since: "2.8.9",
        summary: "Returns members in a lexicographic range, in descending order.",
        args: &[KEY, START, STOP, LIMIT],
        ..SHOWS
    },
    |call| show(call, Some(By::Lex), Some(Direction::Backward)),
);

pub(super) const ZRANGESTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zrangestore",
        event: "zrangestore",
        arity: -5,
        flags: STORES,
        keys: &[KeySpec::one(1, Access::Overwrite), KeySpec::one(2, Access::Read)],
        since: "6.2.0",
        summary: "Stores the result of ZRANGE.",
        args: &[
            Arg::required("dst", ArgKind::Key(0)),
            Arg::required("src", ArgKind::Key(1)),
            START,
            STOP,
            SORT_BY,
            REV,
            LIMIT,
        ],
        ..about(&[KeySpec::one(1, Access::Overwrite)])
    },
    store,
);

/// A parsed range with its options.
struct Options<'c> {
    range: Range<'c>,
    limit: Option<Limit>,
    with_scores: bool,
}

impl<'c> Options<'c> {
    /// Parses the range at `min_at` and its options. `by` and `direction` are `None` if the command
    /// lets options choose them.
    fn parse(
        call: &Call<'c, '_>,
        min_at: usize,
        by: Option<By>,
        direction: Option<Direction>,
    ) -> Result<Options<'c>, CommandError> {
        let (mut limit, mut with_scores, mut at) = (None, false, min_at + 2);
        let (mut wanted_by, mut wanted_direction) = (by, direction);
        while at < call.len() {
            match () {
                () if call.is(at, "WITHSCORES") && min_at == 2 => with_scores = true,
                () if call.is(at, "LIMIT") && at + 2 < call.len() => {
                    let (offset, count) = (call.integer(at + 1)?, call.integer(at + 2)?);
                    limit = Some(Limit { offset, count });
                    at += 2;
                }
                () if direction.is_none() && call.is(at, "REV") => {
                    wanted_direction = Some(Direction::Backward);
                }
                () if by.is_none() && call.is(at, "BYLEX") => wanted_by = Some(By::Lex),
                () if by.is_none() && call.is(at, "BYSCORE") => wanted_by = Some(By::Score),
                () => return Err(CommandError::Syntax),
            }
            at += 1;
        }
        let by = wanted_by.unwrap_or(By::Rank);
        // As in Redis, a rank range ignores a LIMIT whose count is -1, whatever its offset.
        limit = limit.filter(|limit| by != By::Rank || limit.count != -1);
        if limit.is_some() && by == By::Rank {
            return Err(CommandError::Other(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if with_scores && by == By::Lex {
            return Err(CommandError::Other(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let direction = wanted_direction.unwrap_or(Direction::Forward);
        Ok(Options { range: Range::parse(call, min_at, by, direction)?, limit, with_scores })
    }

    fn find(&self, sorted: SortedView<'_>) -> Part {
        let part = self.range.find(sorted);
        self.limit.map_or(part, |limit| limit.apply(part))
    }
}

/// Visits the members in a range of ranks.
pub(super) fn walk_part<'t>(
    sorted: SortedView<'t>,
    direction: Direction,
    part: Part,
    mut visit: impl FnMut(Ranked<'t>),
) {
    let mut left = part.count;
    if left > 0 {
        sorted.walk(direction, part.start, |ranked| {
            visit(ranked);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
}

/// Starts a reply of `count` members. With scores, RESP3 nests each pair and RESP2 is flat.
pub(super) fn begin_members(out: &mut Reply<'_>, count: u64, with_scores: bool) {
    let words = if with_scores && out.protocol == Protocol::Resp2 { 2 } else { 1 };
    out.array((count as usize).saturating_mul(words));
}

pub(super) fn reply_member(out: &mut Reply<'_>, ranked: Ranked<'_>, with_scores: bool) {
    if with_scores && out.protocol == Protocol::Resp3 {
        out.array(2);
    }
    out.bulk(ranked.member);
    if with_scores {
        out.double(ranked.score.value());
    }
}

fn show(
    call: &mut Call<'_, '_>,
    by: Option<By>,
    direction: Option<Direction>,
) -> Result<(), CommandError> {
    let options = Options::parse(call, 2, by, direction)?;
    let key = call.key(1);
    let Some(sorted) = call.txn.sorted_set(&key)? else {
        call.out.empty_array();
        return Ok(());
    };
    let part = options.find(sorted);
    call.hold.reads(part.count)?;
    begin_members(&mut call.out, part.count, options.with_scores);
    walk_part(sorted, options.range.direction, part, |ranked| {
        reply_member(&mut call.out, ranked, options.with_scores);
    });
    Ok(())
}

fn store(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let options = Options::parse(call, 3, None, None)?;
    let (destination, source) = (call.key(1), call.key(2));
    let (mut members, mut budget) = (ScoredMembers::default(), call.txn.budget());
    if let Some(sorted) = call.txn.sorted_set(&source)? {
        let part = options.find(sorted);
        call.hold.writes(part.count)?;
        walk_part(sorted, options.range.direction, part, |ranked| {
            if budget.add_element(ranked.member.len()) {
                members.push(ranked);
            }
        });
    }
    super::combine::keep(call.txn, &destination, &members, budget)?;
    call.out.integer(members.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn ranges_select_members_by_rank_score_and_lexical_order() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1 a 2 b 3 c 3 d", ":4"),
            ("ZRANGE z 0 1", "*2 $1 a $1 b"),
            ("ZRANGE z 0 0 REV WITHSCORES", "*2 $1 d $1 3"),
            ("ZREVRANGE z 1 2", "*2 $1 c $1 b"),
            ("ZRANGE z (1 3 BYSCORE LIMIT 1 1", "*1 $1 c"),
            ("ZRANGE z 3 (1 BYSCORE REV", "*3 $1 d $1 c $1 b"),
            ("ZRANGEBYSCORE z -inf (3 WITHSCORES", "*4 $1 a $1 1 $1 b $1 2"),
            ("ZREVRANGEBYSCORE z +inf -inf LIMIT 0 1", "*1 $1 d"),
            ("ZRANGEBYSCORE z 0 9 LIMIT -1 2", "*0"),
            ("ZRANGEBYSCORE z 0 9 LIMIT 2 -1", "*2 $1 c $1 d"),
            ("ZRANGEBYSCORE z x 9", "-ERR min or max is not a float"),
            ("ZADD l 0 a 0 b 0 c", ":3"),
            ("ZRANGEBYLEX l [b +", "*2 $1 b $1 c"),
            ("ZREVRANGEBYLEX l (c -", "*2 $1 b $1 a"),
            ("ZRANGE l - (b BYLEX", "*1 $1 a"),
            ("ZRANGEBYLEX l b +", "-ERR min or max not valid string range item"),
            ("ZRANGE none 0 -1", "*0"),
            ("ZRANGESTORE d z 0 1", ":2"),
            ("ZRANGE d 0 -1 WITHSCORES", "*4 $1 a $1 1 $1 b $1 2"),
            ("ZRANGESTORE d z 9 10", ":0"),
            ("EXISTS d", ":0"),
        ]);
        server.speak_resp3();
        server.check(&[("ZRANGE z 0 0 WITHSCORES", "*1 *2 $1 a ,1")]);
    }
}
