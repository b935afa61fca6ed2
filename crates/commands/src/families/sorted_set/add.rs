//! ZADD and ZINCRBY.

use trefoil_store::collection::{Placed, Score};
use trefoil_store::txn::SortedSetEditor;

use super::{KEY, MEMBER, about, score};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::STORES_FAST;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

const SCORE: Arg = Arg::required("score", ArgKind::Double);
const NOT_A_NUMBER: CommandError = CommandError::Other("ERR resulting score is not a number (NaN)");

pub(super) const ZADD: Command<DataHandler> = Command::new(
    Spec {
        name: "zadd",
        events: Some(|args| {
            let mut options = args.iter().skip(2).take_while(|word| is_option(word));
            let increments = options.any(|word| word.eq_ignore_ascii_case(b"INCR"));
            Events { change: if increments { "zincr" } else { "" }, removal: "" }
        }),
        arity: -4,
        flags: STORES_FAST,
        summary: "Adds sorted set members or updates their scores.",
        complexity: "O(log(N)) for each member",
        args: &[
            KEY,
            Arg::optional(
                "condition",
                "",
                ArgKind::OneOf(&[Arg::word("nx", "NX"), Arg::word("xx", "XX")]),
            ),
            Arg::optional(
                "comparison",
                "",
                ArgKind::OneOf(&[Arg::word("gt", "GT"), Arg::word("lt", "LT")]),
            ),
            Arg::optional("change", "CH", ArgKind::PureToken),
            Arg::optional("increment", "INCR", ArgKind::PureToken),
            Arg::several("data", ArgKind::Block(&[SCORE, MEMBER])),
        ],
        conditional: Conditional::comparing(2),
        writes: Writes::OrderedWith { first: 2, options: &["incr"] },
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    zadd,
);

fn is_option(word: &[u8]) -> bool {
    [&b"NX"[..], b"XX", b"GT", b"LT", b"CH", b"INCR"].iter().any(|it| word.eq_ignore_ascii_case(it))
}

/// The options of ZADD.
#[derive(Clone, Copy, Default)]
struct Options {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl Options {
    /// Parses the options. Also returns the index of the first score.
    fn parse(call: &Call<'_, '_>) -> Result<(Options, usize), CommandError> {
        let (mut options, mut at) = (Options::default(), 2);
        while at < call.len() {
            let flag = match () {
                () if call.is(at, "NX") => &mut options.only_new,
                () if call.is(at, "XX") => &mut options.only_existing,
                () if call.is(at, "GT") => &mut options.only_greater,
                () if call.is(at, "LT") => &mut options.only_less,
                () if call.is(at, "CH") => &mut options.counts_changes,
                () if call.is(at, "INCR") => &mut options.increments,
                () => break,
            };
            *flag = true;
            at += 1;
        }
        let words = call.len() - at;
        let text = match () {
            () if words == 0 || !words.is_multiple_of(2) => return Err(CommandError::Syntax),
            () if options.only_new && options.only_existing => {
                "ERR XX and NX options at the same time are not compatible"
            }
            () if u8::from(options.only_greater)
                + u8::from(options.only_less)
                + u8::from(options.only_new)
                > 1 =>
            {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            () if options.increments && words > 2 => {
                "ERR INCR option supports a single increment-element pair"
            }
            () => return Ok((options, at)),
        };
        Err(CommandError::Other(text))
    }

    /// Returns a member's new score, or `None` if the options prevent the update.
    fn next(
        &self,
        sorted: &SortedSetEditor<'_, '_>,
        member: &[u8],
        given: Score,
    ) -> Result<Option<Score>, CommandError> {
        let compares = self.only_greater || self.only_less;
        if !(compares || self.only_new || self.only_existing || self.increments) {
            return Ok(Some(given));
        }
        let Some(known) = sorted.view().score(member) else {
            return Ok((!self.only_existing).then_some(given));
        };
        if self.only_new {
            return Ok(None);
        }
        let next = match self.increments {
            true => Score::new(known.value() + given.value()).ok_or(NOT_A_NUMBER)?,
            false => given,
        };
        let is_refused = (self.only_greater && next <= known) || (self.only_less && next >= known);
        Ok((!is_refused).then_some(next))
    }
}

fn zadd(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (options, first) = Options::parse(call)?;
    let mut scores = Vec::with_capacity((call.len() - first) / 2);
    for at in (first..call.len()).step_by(2) {
        scores.push(score(call, at)?);
    }
    let key = call.key(1);
    let mut sorted = call.txn.edit_sorted_set(&key)?;
    let (mut added, mut moved, mut last) = (0, 0, None);
    for (given, at) in scores.into_iter().zip((first + 1..).step_by(2)) {
        let member = call.args.get(at);
        last = options.next(&sorted, member, given)?;
        let placed = last.map(|next| {
            if !options.increments {
                return sorted.put(member, next);
            }
            let (placed, score) = sorted.increase(member, next, given.value());
            last = Some(score);
            placed
        });
        match placed {
            Some(Placed::Added) => added += 1,
            Some(Placed::Moved) => moved += 1,
            Some(Placed::Unchanged) | None => {}
        }
    }
    match (options.increments, last) {
        (false, _) => call.out.integer(added + if options.counts_changes { moved } else { 0 }),
        (true, Some(score)) => call.out.double(score.value()),
        (true, None) => call.out.null(),
    }
    Ok(())
}

pub(super) const ZINCRBY: Command<DataHandler> = Command::new(
    Spec {
        name: "zincrby",
        event: "zincr",
        arity: 4,
        flags: STORES_FAST,
        summary: "Adds to a member's score; a missing member counts as 0.",
        complexity: "O(log(N))",
        args: &[KEY, Arg::required("increment", ArgKind::Integer), MEMBER],
        writes: Writes::ORDERED,
        ..about(&[KeySpec::one(1, Access::ReadUpdate)])
    },
    zincrby,
);

fn zincrby(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (increment, key, member) = (score(call, 2)?, call.key(1), call.arg(3));
    let mut sorted = call.txn.edit_sorted_set(&key)?;
    let options = Options { increments: true, ..Options::default() };
    let next = options.next(&sorted, member, increment)?.unwrap_or(increment);
    let (_, score) = sorted.increase(member, next, increment.value());
    call.out.double(score.value());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_get_scores() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1 a 2 b", ":2"),
            ("ZADD z 1 a 3 b 4 c", ":1"),
            ("ZADD z CH 1 a 4 b 5 d", ":2"),
            ("ZADD z NX 9 a 9 e", ":1"),
            ("ZADD z XX 8 a 9 f", ":0"),
            ("ZSCORE z a", "$1 8"),
            ("ZADD z GT CH 7 a 10 e", ":1"),
            ("ZADD z LT CH 9 a 9 e", ":1"),
            ("ZADD z INCR 1.5 a", "$3 9.5"),
            ("ZADD z NX INCR 1 a", "$-1"),
            ("ZADD z INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
            ("ZADD z NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
            (
                "ZADD z GT NX 1 a",
                "-ERR GT, LT, and/or NX options at the same time are not compatible",
            ),
            ("ZADD z 1", "-ERR wrong number of arguments for 'zadd' command"),
            ("ZADD z 1 a 2", "-ERR syntax error"),
            ("ZADD new 1 a x b", "-ERR value is not a valid float"),
            ("EXISTS new", ":0"),
            ("ZINCRBY z -0.5 a", "$1 9"),
            ("ZINCRBY z inf i", "$3 inf"),
            ("ZINCRBY z -inf i", "-ERR resulting score is not a number (NaN)"),
        ]);
    }
}
