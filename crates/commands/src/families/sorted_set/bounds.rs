//! Parses rank, score and lexicographic ranges, and resolves them to ranks in a sorted set.

use trefoil_store::collection::{Direction, Score, SortedView};

use crate::call::Call;
use crate::error::CommandError;
use crate::index_range::Part;
use crate::numbers::parse_f64;

/// One bound of a score range.
#[derive(Clone, Copy, PartialEq, Debug)]
struct ScoreBound {
    score: Score,
    is_open: bool,
}

impl ScoreBound {
    fn parse(bytes: &[u8]) -> Option<ScoreBound> {
        let (is_open, number) = match bytes {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, bytes),
        };
        // As in Redis, an empty number means 0.
        let number = if number.is_empty() { 0.0 } else { parse_f64(number)? };
        Some(ScoreBound { score: Score::new(number)?, is_open })
    }
}

/// One bound of a lexicographic range, which assumes that all members have the same score.
#[derive(Clone, Copy, PartialEq, Debug)]
enum LexBound<'c> {
    First,
    Last,
    Closed(&'c [u8]),
    Open(&'c [u8]),
}

impl<'c> LexBound<'c> {
    fn parse(bytes: &'c [u8]) -> Option<LexBound<'c>> {
        match bytes {
            b"-" => Some(LexBound::First),
            b"+" => Some(LexBound::Last),
            [b'[', rest @ ..] => Some(LexBound::Closed(rest)),
            [b'(', rest @ ..] => Some(LexBound::Open(rest)),
            _ => None,
        }
    }

    /// Whether this bound, used as the lower bound, excludes `member`.
    fn excludes_as_min(self, member: &[u8]) -> bool {
        match self {
            LexBound::First => false,
            LexBound::Last => true,
            LexBound::Closed(bound) => member < bound,
            LexBound::Open(bound) => member <= bound,
        }
    }

    /// Whether this bound, used as the upper bound, includes `member`.
    fn includes_as_max(self, member: &[u8]) -> bool {
        match self {
            LexBound::First => false,
            LexBound::Last => true,
            LexBound::Closed(bound) => member <= bound,
            LexBound::Open(bound) => member < bound,
        }
    }
}

/// The kind of a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

/// A range of members, as the client specified it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range<'c> {
    form: Form<'c>,
    /// The direction in which ranks are counted and members are returned.
    pub(super) direction: Direction,
}

#[derive(Clone, Copy, Debug)]
enum Form<'c> {
    Rank(i64, i64),
    Score(ScoreBound, ScoreBound),
    Lex(LexBound<'c>, LexBound<'c>),
}

impl<'c> Range<'c> {
    /// Parses the two bounds at `at`. In a reverse score or lexicographic range, the upper bound
    /// comes first.
    pub(super) fn parse(
        call: &Call<'c, '_>,
        at: usize,
        by: By,
        direction: Direction,
    ) -> Result<Range<'c>, CommandError> {
        let (first, second) = (call.arg(at), call.arg(at + 1));
        let (low, high) = match direction {
            Direction::Forward => (first, second),
            Direction::Backward => (second, first),
        };
        let form = match by {
            By::Rank => Form::Rank(call.integer(at)?, call.integer(at + 1)?),
            By::Score => ScoreBound::parse(low)
                .zip(ScoreBound::parse(high))
                .map(|(low, high)| Form::Score(low, high))
                .ok_or(CommandError::Other("ERR min or max is not a float"))?,
            By::Lex => LexBound::parse(low)
                .zip(LexBound::parse(high))
                .map(|(low, high)| Form::Lex(low, high))
                .ok_or(CommandError::Other("ERR min or max not valid string range item"))?,
        };
        Ok(Range { form, direction })
    }

    /// Returns the ranks of the members in the range, counted in the range's direction.
    pub(super) fn find(&self, sorted: SortedView<'_>) -> Part {
        let len = sorted.len();
        let (start, end) = match self.form {
            Form::Rank(start, stop) => return Part::of(len, start, stop),
            Form::Score(low, high) => {
                let is_before =
                    |score: Score| score < low.score || (low.is_open && score == low.score);
                let is_within =
                    |score: Score| score < high.score || (!high.is_open && score == high.score);
                (
                    sorted.count_while(|ranked| is_before(ranked.score)),
                    sorted.count_while(|ranked| is_within(ranked.score)),
                )
            }
            Form::Lex(low, high) => (
                sorted.count_while(|ranked| low.excludes_as_min(ranked.member)),
                sorted.count_while(|ranked| high.includes_as_max(ranked.member)),
            ),
        };
        if start >= end {
            return Part::NONE;
        }
        match self.direction {
            Direction::Forward => Part { start, count: end - start },
            Direction::Backward => Part { start: len - end, count: end - start },
        }
    }
}

/// LIMIT: the number of members to skip, and the maximum number to return.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Limit {
    pub(super) offset: i64,
    /// A negative count means no limit.
    pub(super) count: i64,
}

impl Limit {
    /// Applies the offset and the count to a range of ranks.
    pub(super) fn apply(self, part: Part) -> Part {
        let Ok(offset) = u64::try_from(self.offset) else { return Part::NONE };
        if offset >= part.count {
            return Part::NONE;
        }
        let left = part.count - offset;
        let count = u64::try_from(self.count).map_or(left, |count| count.min(left));
        Part { start: part.start + offset, count }
    }
}
