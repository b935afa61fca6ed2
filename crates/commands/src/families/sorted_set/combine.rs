//! ZUNION, ZINTER, ZDIFF and their STORE and CARD variants. Members of plain sets have score 1.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use trefoil_store::collection::{
    Direction, Ranked, Score, ScoreMap, ScoredMembers, SortedView, TableView,
};
use trefoil_store::txn::{Budget, Kept, Txn};
use trefoil_store::{Key, Kind};

use super::range::{begin_members, reply_member};
use super::{WITHSCORES, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::set::limit;
use crate::families::{READS, STORES};
use crate::numbers::{parse_f64, parse_i64};
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};

/// How sorted sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// AGGREGATE: how to combine the scores of a member that occurs in several inputs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights; scores are ignored.
    Count,
}

impl Aggregate {
    /// Infinities of different signs add up to 0, as in Redis.
    fn unite(self, a: f64, b: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count if (a + b).is_nan() => 0.0,
            Aggregate::Sum | Aggregate::Count => a + b,
            Aggregate::Min => a.min(b),
            Aggregate::Max => a.max(b),
        }
    }
}

const NUMKEYS: Arg = Arg::required("numkeys", ArgKind::Integer);
const KEYS: Arg = Arg::several("key", ArgKind::Key(0));
const WEIGHTS: Arg = Arg { multiple: true, ..Arg::optional("weight", "WEIGHTS", ArgKind::Integer) };
const AGGREGATE: Arg = Arg::optional(
    "aggregate",
    "AGGREGATE",
    ArgKind::OneOf(&[
        Arg::word("sum", "SUM"),
        Arg::word("min", "MIN"),
        Arg::word("max", "MAX"),
        Arg::word("count", "COUNT"),
    ]),
);

const SHOWS: Spec = Spec {
    arity: -3,
    flags: READS.with(Flags::MOVABLE_KEYS),
    since: "6.2.0",
    complexity: "O(N)+O(M*log(M)) for N members of all, M in the result",
    args: &[NUMKEYS, KEYS, WEIGHTS, AGGREGATE, WITHSCORES],
    ..about(&[KeySpec::counted(1, Access::Read)])
};

pub(super) const ZUNION: Command<DataHandler> = Command::new(
    Spec { name: "zunion", summary: "Computes the union of sorted sets.", ..SHOWS },
    |call| show(call, SetOperation::Union, "zunion"),
);

pub(super) const ZINTER: Command<DataHandler> = Command::new(
    Spec { name: "zinter", summary: "Computes the intersection of sorted sets.", ..SHOWS },
    |call| show(call, SetOperation::Intersection, "zinter"),
);

pub(super) const ZDIFF: Command<DataHandler> = Command::new(
    Spec {
        name: "zdiff",
        summary: "Subtracts the other sorted sets from the first.",
        args: &[NUMKEYS, KEYS, WITHSCORES],
        ..SHOWS
    },
    |call| show(call, SetOperation::Difference, "zdiff"),
);

const KEEPS: Spec = Spec {
    arity: -4,
    flags: STORES.with(Flags::MOVABLE_KEYS),
    keys: &[KeySpec::one(1, Access::Overwrite), KeySpec::counted(2, Access::Read)],
    since: "2.0.0",
    args: &[
        Arg::required("destination", ArgKind::Key(0)),
        NUMKEYS,
        Arg::several("key", ArgKind::Key(1)),
        WEIGHTS,
        AGGREGATE,
    ],
    ..SHOWS
};

pub(super) const ZUNIONSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zunionstore",
        event: "zunionstore",
        summary: "Stores the result of ZUNION.",
        ..KEEPS
    },
    |call| store(call, SetOperation::Union, "zunionstore"),
);

pub(super) const ZINTERSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zinterstore",
        event: "zinterstore",
        summary: "Stores the result of ZINTER.",
        ..KEEPS
    },
    |call| store(call, SetOperation::Intersection, "zinterstore"),
);

pub(super) const ZDIFFSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zdiffstore",
        event: "zdiffstore",
        since: "6.2.0",
        summary: "Stores the result of ZDIFF.",
        args: &[
            Arg::required("destination", ArgKind::Key(0)),
            NUMKEYS,
            Arg::several("key", ArgKind::Key(1)),
        ],
        ..KEEPS
    },
    |call| store(call, SetOperation::Difference, "zdiffstore"),
);

pub(super) const ZINTERCARD: Command<DataHandler> = Command::new(
    Spec {
        name: "zintercard",
        since: "7.0.0",
        summary: "Counts the members in the intersection of sorted sets.",
        args: &[NUMKEYS, KEYS, Arg::optional("limit", "LIMIT", ArgKind::Integer)],
        ..SHOWS
    },
    zintercard,
);

/// The working memory for one candidate of the result.
const CANDIDATE_BYTES: u64 = 64;

/// The parsed arguments, with the input collections.
struct Request {
    /// The input sets and sorted sets, with `None` for a missing key.
    sources: Vec<Option<Kept>>,
    operation: SetOperation,
    /// The weight of each input.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Request {
    /// Parses the arguments, starting with `numkeys` at `at`.
    fn parse(
        call: &mut Call<'_, '_>,
        at: usize,
        operation: SetOperation,
        name: &str,
    ) -> Result<Request, CommandError> {
        let may_show = at == 1;
        let (mut request, mut at) = Request::plain(call, at, operation, name)?;
        while at < call.len() {
            at = request.option(call, at, may_show)?;
        }
        Ok(request)
    }

    /// Parses `numkeys` and the keys. Also returns the index of the first option.
    fn plain(
        call: &mut Call<'_, '_>,
        at: usize,
        operation: SetOperation,
        name: &str,
    ) -> Result<(Request, usize), CommandError> {
        let count = parse_i64(call.arg(at)).ok_or(CommandError::NotInteger)?;
        if count < 1 {
            let text = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(CommandError::Detailed(text));
        }
        let end = usize::try_from(count).unwrap_or(usize::MAX).saturating_add(at + 1);
        if end > call.len() {
            return Err(CommandError::Syntax);
        }
        let sources = fetch_sources(call, at + 1..end)?;
        let (weights, aggregate) = (vec![1.0; sources.len()], Aggregate::Sum);
        Ok((Request { sources, operation, weights, aggregate, with_scores: false }, end))
    }

    /// Parses one option, and returns the index of the next.
    fn option(
        &mut self,
        call: &Call<'_, '_>,
        at: usize,
        may_show: bool,
    ) -> Result<usize, CommandError> {
        let combines = self.operation != SetOperation::Difference;
        let count = self.sources.len();
        if combines && call.is(at, "WEIGHTS") && call.len() - at > count {
            for (weight, at) in self.weights.iter_mut().zip(at + 1..) {
                let given = parse_f64(call.arg(at));
                *weight = given.ok_or(CommandError::Other("ERR weight value is not a float"))?;
            }
            return Ok(at + 1 + count);
        }
        if combines && call.is(at, "AGGREGATE") && at + 1 < call.len() {
            self.aggregate = match () {
                () if call.is(at + 1, "SUM") => Aggregate::Sum,
                () if call.is(at + 1, "MIN") => Aggregate::Min,
                () if call.is(at + 1, "MAX") => Aggregate::Max,
                () if call.is(at + 1, "COUNT") => Aggregate::Count,
                () => return Err(CommandError::Syntax),
            };
            return Ok(at + 2);
        }
        if call.is(at, "WITHSCORES") && may_show {
            self.with_scores = true;
            return Ok(at + 1);
        }
        Err(CommandError::Syntax)
    }

    /// Computes the result, in sorted set order. It is incomplete if it exceeds the budget.
    fn run<'t>(&'t self, txn: &'t Txn<'_>, budget: &mut Budget) -> Vec<(Score, Cow<'t, [u8]>)> {
        let inputs = self.inputs(txn);
        let mut members = Vec::new();
        let mut collect = |member, score| {
            members.push((Score::new(score).unwrap_or(Score::ZERO), member));
        };
        match self.operation {
            SetOperation::Union => {
                let scores = self.unite(txn, &inputs, budget);
                scores.into_members().for_each(|(member, score)| collect(member, score));
            }
            SetOperation::Intersection => self.intersect(&inputs, |member, score| {
                collect(member, score);
                add_candidate(budget)
            }),
            SetOperation::Difference => subtract(txn, &inputs, budget, collect),
        }
        if !members.iter().all(|(_, member)| budget.add_element(member.len())) {
            return Vec::new();
        }
        members.sort_unstable();
        members
    }

    fn inputs<'t>(&'t self, txn: &'t Txn<'_>) -> Vec<Input<'t>> {
        let input = |source: &'t Option<Kept>| {
            let kept = source.as_ref()?;
            kept.sorted(txn).map(Input::Sorted).or_else(|| kept.table(txn).map(Input::Set))
        };
        self.sources.iter().map(|source| input(source).unwrap_or(Input::Missing)).collect()
    }

    fn weigh(&self, score: f64, weight: f64) -> f64 {
        let weighed = if self.aggregate == Aggregate::Count { weight } else { score * weight };
        if weighed.is_nan() { 0.0 } else { weighed }
    }

    fn unite<'t>(
        &self,
        txn: &'t Txn<'_>,
        inputs: &[Input<'t>],
        budget: &mut Budget,
    ) -> ScoreMap<'t> {
        let mut scores =
            ScoreMap::new(txn.keyspace().hasher(), inputs.iter().map(|it| it.len()).sum());
        for (input, &weight) in inputs.iter().zip(&self.weights) {
            input.walk(|member, score| {
                let score = self.weigh(score, weight);
                let Some(known) = scores.add(member, score) else { return add_candidate(budget) };
                *known = self.aggregate.unite(*known, score);
                ControlFlow::Continue(())
            });
        }
        scores
    }

    /// Looks the members of the smallest input up in the others, until `visit` breaks. Scores are
    /// combined in the order of the keys, on which the rounding of a sum depends.
    fn intersect<'t>(
        &self,
        inputs: &[Input<'t>],
        mut visit: impl FnMut(Cow<'t, [u8]>, f64) -> ControlFlow<()>,
    ) {
        let Some(smallest) = (0..inputs.len()).min_by_key(|&nth| inputs[nth].len()) else { return };
        inputs[smallest].walk(|member, own| {
            let mut united = None;
            for (nth, (input, &weight)) in inputs.iter().zip(&self.weights).enumerate() {
                let score = if nth == smallest { Some(own) } else { input.score(&member) };
                let Some(score) = score else { return ControlFlow::Continue(()) };
                let score = self.weigh(score, weight);
                united = Some(united.map_or(score, |known| self.aggregate.unite(known, score)));
            }
            visit(member, united.unwrap_or(own))
        });
    }
}

/// Visits the members that only the first input has.
fn subtract<'t>(
    txn: &'t Txn<'_>,
    inputs: &[Input<'t>],
    budget: &mut Budget,
    mut visit: impl FnMut(Cow<'t, [u8]>, f64),
) {
    let [first, others @ ..] = inputs else { return };
    // Only an input of similar or greater size is searched, which keeps the total work linear.
    let (searched, walked): (Vec<Input<'t>>, Vec<Input<'t>>) =
        others.iter().partition(|other| other.len() >= first.len() / 2);
    let mut left =
        (!walked.is_empty()).then(|| ScoreMap::new(txn.keyspace().hasher(), first.len()));
    first.walk(|member, score| {
        if searched.iter().any(|other| other.score(&member).is_some()) {
            return ControlFlow::Continue(());
        }
        match &mut left {
            Some(left) => _ = left.add(member, score),
            None => visit(member, score),
        }
        add_candidate(budget)
    });
    let Some(mut left) = left else { return };
    for other in walked {
        other.walk(|member, _| {
            left.remove(&member);
            ControlFlow::Continue(())
        });
    }
    left.into_members().for_each(|(member, score)| visit(member, score));
}

/// Accounts for one more candidate, and breaks if that exceeds the budget.
fn add_candidate(budget: &mut Budget) -> ControlFlow<()> {
    if budget.add_bytes(CANDIDATE_BYTES) {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

/// A view of one input key.
#[derive(Clone, Copy)]
enum Input<'t> {
    Missing,
    Set(TableView<'t>),
    Sorted(SortedView<'t>),
}

impl<'t> Input<'t> {
    fn len(self) -> u64 {
        match self {
            Input::Missing => 0,
            Input::Set(set) => set.len(),
            Input::Sorted(sorted) => sorted.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Input::Missing => None,
            Input::Set(set) => set.get(member).map(|_| 1.0),
            Input::Sorted(sorted) => sorted.score(member).map(Score::value),
        }
    }

    /// Visits the members with their scores, until `visit` breaks.
    fn walk(self, mut visit: impl FnMut(Cow<'t, [u8]>, f64) -> ControlFlow<()>) {
        match self {
            Input::Missing => {}
            Input::Set(set) => set.members(|member| visit(member.to_bytes(), 1.0)),
            Input::Sorted(sorted) => sorted.walk(Direction::Forward, 0, |ranked| {
                visit(ranked.member.into(), ranked.score.value())
            }),
        }
    }
}

/// Fetches the sets and sorted sets at these keys, with `None` for a missing key.
fn fetch_sources(
    call: &mut Call<'_, '_>,
    keys: Range<usize>,
) -> Result<Vec<Option<Kept>>, CommandError> {
    let mut sources = Vec::with_capacity(keys.len());
    for at in keys {
        let key = call.key(at);
        let kept = call.txn.keep(&key)?;
        let is_fit = |kept: &Kept| matches!(kept.kind(), Kind::Set | Kind::SortedSet);
        if !kept.as_ref().is_none_or(is_fit) {
            return Err(CommandError::WrongType);
        }
        sources.push(kept);
    }
    call.hold.reads(sources.iter().flatten().map(Kept::len).sum())?;
    Ok(sources)
}

fn show(call: &mut Call<'_, '_>, operation: SetOperation, name: &str) -> Result<(), CommandError> {
    let request = Request::parse(call, 1, operation, name)?;
    let mut budget = call.txn.read_budget();
    let members = request.run(call.txn, &mut budget);
    budget.check()?;
    begin_members(&mut call.out, members.len() as u64, request.with_scores);
    for (score, member) in &members {
        let ranked = Ranked { member, score: *score };
        reply_member(&mut call.out, ranked, request.with_scores);
    }
    Ok(())
}

fn store(call: &mut Call<'_, '_>, operation: SetOperation, name: &str) -> Result<(), CommandError> {
    let request = Request::parse(call, 2, operation, name)?;
    call.hold.writes(request.sources.iter().flatten().map(Kept::len).sum())?;
    let mut budget = call.txn.budget();
    let mut members = ScoredMembers::default();
    for (score, member) in request.run(call.txn, &mut budget) {
        members.push(Ranked { score, member: &member });
    }
    let destination = call.key(1);
    keep(call.txn, &destination, &members, budget)?;
    call.out.integer(members.len() as i64);
    Ok(())
}

/// Replaces a key's value with a sorted set of these members. Fails if they exceeded the budget.
pub(in crate::families) fn keep(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    members: &ScoredMembers,
    budget: Budget,
) -> Result<(), CommandError> {
    txn.reserve(budget)?;
    txn.check_room(members.iter().map(|ranked| ranked.member.len()))?;
    txn.delete(key);
    if !members.is_empty() {
        txn.edit_sorted_set(key)?.fill(members);
    }
    Ok(())
}

fn zintercard(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (request, end) = Request::plain(call, 1, SetOperation::Intersection, "zintercard")?;
    let limit = limit(call, end)?;
    let mut count = 0;
    request.intersect(&request.inputs(call.txn), |_, _| {
        count += 1;
        if count == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    call.out.integer(count as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn sorted_sets_are_combined() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD a 1 x 2 y", ":2"),
            ("ZADD b 10 y 20 z", ":2"),
            ("SADD s x z", ":2"),
            ("ZUNION 2 a b WITHSCORES", "*6 $1 x $1 1 $1 y $2 12 $1 z $2 20"),
            (
                "ZUNION 2 a b WEIGHTS 2 1 AGGREGATE MAX WITHSCORES",
                "*6 $1 x $1 2 $1 y $2 10 $1 z $2 20",
            ),
            ("ZINTER 2 a b", "*1 $1 y"),
            ("ZINTER 2 a s WITHSCORES", "*2 $1 x $1 2"),
            ("ZINTER 2 a none", "*0"),
            ("ZDIFF 2 a b WITHSCORES", "*2 $1 x $1 1"),
            ("ZADD big 6 u 5 v 4 w 3 x 2 y 1 z", ":6"),
            ("ZDIFF 4 big a none s", "*3 $1 w $1 v $1 u"),
            ("ZDIFF 2 b big", "*0"),
            ("ZINTER 2 big b WEIGHTS 100 1 WITHSCORES", "*4 $1 z $3 120 $1 y $3 210"),
            ("ZUNIONSTORE a 2 a b", ":3"),
            ("ZRANGE a 0 -1", "*3 $1 x $1 y $1 z"),
            ("ZDIFFSTORE a 2 a a", ":0"),
            ("EXISTS a", ":0"),
            ("ZINTERCARD 2 b s LIMIT 1", ":1"),
            ("ZUNION 0 b", "-ERR at least 1 input key is needed for 'zunion' command"),
            ("ZUNION 2 b", "-ERR syntax error"),
            ("ZUNION 1 b WEIGHTS x", "-ERR weight value is not a float"),
            ("ZDIFF 1 b WEIGHTS 1", "-ERR syntax error"),
            ("ZUNIONSTORE d 1 b WITHSCORES", "-ERR syntax error"),
        ]);
    }
}
