//! The parts of a parsed path, and the errors of parsing and evaluating one.

use super::pattern::{Matcher, Pattern};
use crate::{Name, OverBudget, Packed};

/// Why a path has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PathError {
    /// The path has invalid bytes.
    #[error("the path is not valid UTF-8")]
    NotUtf8,
    /// The path does not follow the grammar. The message has the form of RedisJSON's.
    #[error(
        "Error occurred on position {position}, \"{excerpt}\", expected one of the following: {expected}."
    )]
    Syntax {
        /// The offset in the path, in bytes.
        position: usize,
        /// The text around that offset.
        excerpt: String,
        /// The tokens that could stand there.
        expected: &'static str,
    },
    /// A regular expression is invalid or too large.
    #[error("invalid regular expression in the path: {0}")]
    Pattern(String),
    /// The path exceeds a fixed limit.
    #[error("the path is too complex: the limit is {0} {1}")]
    Limit(usize, &'static str),
    /// The budget has run out.
    #[error("the path visits or matches too many values; use a more specific path")]
    OverBudget,
}

impl From<OverBudget> for PathError {
    fn from(_: OverBudget) -> PathError {
        PathError::OverBudget
    }
}

/// Selects children of a value.
#[derive(Debug)]
pub(super) struct Segment<'p> {
    /// `..`: the selectors apply to all descendants too.
    pub(super) descends: bool,
    pub(super) selectors: Vec<Selector<'p>>,
}

#[derive(Debug)]
pub(super) enum Selector<'p> {
    Name(Name<'p>),
    /// A negative index counts from the end.
    Index(i64),
    Slice(Slice),
    Wildcard,
    Filter {
        condition: Box<Condition<'p>>,
        /// On a scalar it tests the scalar itself, as in RedisJSON. A filter that calls a function
        /// follows RFC 9535 instead, and selects nothing there.
        tests_scalars: bool,
    },
}

/// `start:end:step`. The step is not zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    pub(super) start: Option<i64>,
    pub(super) end: Option<i64>,
    pub(super) step: i64,
}

#[derive(Debug)]
pub(super) enum Condition<'p> {
    Any(Vec<Condition<'p>>),
    All(Vec<Condition<'p>>),
    Not(Box<Condition<'p>>),
    Constant(bool),
    Exists(Query<'p>),
    Compare(Operand<'p>, Operator, Operand<'p>),
    /// `=~`, `match` or `search` with a literal pattern.
    Matches(Operand<'p>, Pattern),
    /// The same with a pattern from the document.
    MatchesQuery(Operand<'p>, Matcher, Query<'p>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug)]
pub(super) enum Operand<'p> {
    Literal(Packed),
    Query(Query<'p>),
    /// The functions of these names.
    Length(Box<Operand<'p>>),
    Count(Query<'p>),
    Value(Query<'p>),
}

impl Operand<'_> {
    pub(super) fn is_function(&self) -> bool {
        !matches!(self, Operand::Literal(_) | Operand::Query(_))
    }
}

/// A path inside a filter.
#[derive(Debug)]
pub(super) struct Query<'p> {
    /// It starts with `$`, not with `@`.
    pub(super) is_absolute: bool,
    pub(super) segments: Vec<Segment<'p>>,
}

impl Segment<'_> {
    /// Whether it is a single name or index.
    pub(super) fn is_singular(&self) -> bool {
        !self.descends && matches!(self.selectors[..], [Selector::Name(_) | Selector::Index(_)])
    }
}

impl Slice {
    /// The selected indexes of an array with `len` items.
    pub(super) fn indexes(self, len: usize) -> impl Iterator<Item = usize> {
        let (len, step) = (len as i64, self.step);
        let (first, last) = if step > 0 { (0, len) } else { (len - 1, -1) };
        let bound = |index: i64| {
            let index = if index < 0 { index + len } else { index };
            index.clamp(first.min(last), first.max(last))
        };
        let (start, end) = (self.start.map_or(first, bound), self.end.map_or(last, bound));
        std::iter::successors(Some(start), move |index| index.checked_add(step))
            .take_while(move |&index| if step > 0 { index < end } else { index > end })
            .map(|index| index as usize)
    }
}
