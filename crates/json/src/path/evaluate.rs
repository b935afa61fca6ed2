//! Finds the matches of a path, depth first and within a budget.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::pattern::{Matcher, Pattern, PatternError};
use super::syntax::{Condition, Operand, Operator, PathError, Query, Segment, Selector, Slice};
use crate::compare::order;
use crate::packed::SCAN_MAX;
use crate::{Budget, DEPTH_MAX, Kind, Numbers, OverBudget, Packed, Step, Value, is_equal};

/// Bounds the stack. A path and one absolute path in its filter can both reach the deepest value.
const RECURSION_MAX: usize = 2 * DEPTH_MAX + 16;

/// The matches so far.
pub(super) struct Matches<'a, V> {
    pub(super) values: Vec<V>,
    /// Empty unless there is a trail.
    pub(super) locations: Vec<Vec<Step<'static>>>,
    /// The steps to the value being visited.
    trail: Option<Vec<Step<'a>>>,
    limit: usize,
}

impl<V> Matches<'_, V> {
    pub(super) fn first(limit: usize) -> Self {
        Matches { values: Vec::new(), locations: Vec::new(), trail: None, limit }
    }

    pub(super) fn with_locations() -> Self {
        Matches { trail: Some(Vec::new()), ..Matches::first(usize::MAX) }
    }

    fn add(&mut self, value: V, budget: &mut Budget) -> Walked {
        budget.keep(size_of::<V>())?;
        if let Some(trail) = &self.trail {
            budget.keep(size_of_val(trail) + trail.iter().map(Step::memory).sum::<usize>())?;
            self.locations.push(trail.iter().cloned().map(Step::into_owned).collect());
        }
        self.values.push(value);
        if self.values.len() < self.limit { Ok(()) } else { Err(Stop::Enough) }
    }
}

/// Why a walk ends early.
enum Stop {
    Enough,
    Failed(Box<PathError>),
}

impl<E: Into<PathError>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(Box::new(error.into()))
    }
}

type Walked = Result<(), Stop>;

/// The value of an operand.
enum Term<'o, V> {
    Missing,
    Stored(V),
    /// A literal, or a number that a function returns.
    Computed(Cow<'o, Packed>),
}

pub(super) struct Evaluator<'b, V> {
    root: V,
    budget: &'b mut Budget,
    recursion: usize,
    /// The last pattern that was read from the document. An invalid one matches nothing.
    pattern: Option<(String, Matcher, Option<Pattern>)>,
}

impl<'a, 'b, V: Value<'a>> Evaluator<'b, V> {
    pub(super) fn new(root: V, budget: &'b mut Budget) -> Self {
        Evaluator { root, budget, recursion: 0, pattern: None }
    }

    pub(super) fn find(
        &mut self,
        segments: &[Segment<'_>],
        start: V,
        mut found: Matches<'a, V>,
    ) -> Result<Matches<'a, V>, PathError> {
        match self.walk(segments, start, &mut found) {
            Ok(()) | Err(Stop::Enough) => Ok(found),
            Err(Stop::Failed(error)) => Err(*error),
        }
    }

    fn walk(&mut self, segments: &[Segment<'_>], value: V, found: &mut Matches<'a, V>) -> Walked {
        let Some((segment, rest)) = segments.split_first() else {
            return found.add(value, self.budget);
        };
        if self.recursion == RECURSION_MAX {
            return Err(PathError::Limit(RECURSION_MAX, "nested steps").into());
        }
        self.recursion += 1;
        let mut walked =
            segment.selectors.iter().try_for_each(|it| self.select(it, rest, value, found));
        if segment.descends && walked.is_ok() {
            walked = self.walk_children(None, segments, value, found);
        }
        self.recursion -= 1;
        walked
    }

    fn walk_child(
        &mut self,
        segments: &[Segment<'_>],
        (step, child): (impl FnOnce() -> Step<'a>, V),
        found: &mut Matches<'a, V>,
    ) -> Walked {
        if let Some(trail) = &mut found.trail {
            trail.push(step());
        }
        self.walk(segments, child, found)?;
        if let Some(trail) = &mut found.trail {
            trail.pop();
        }
        Ok(())
    }

    /// Continues with each child that satisfies the filter.
    fn walk_children(
        &mut self,
        filter: Option<&Condition<'_>>,
        segments: &[Segment<'_>],
        value: V,
        found: &mut Matches<'a, V>,
    ) -> Walked {
        if !value.kind().is_container() {
            return Ok(());
        }
        self.budget.look_into(value)?;
        // An edited object orders its members first, which a walk that ends early must pay for too.
        if value.kind() == Kind::Object && found.limit != usize::MAX {
            self.budget.scan(value.size())?;
        }
        let members = value.members().map(|(name, member)| (Step::Member(name), member));
        let items = value.items().enumerate().map(|(index, item)| (Step::Index(index), item));
        for (step, child) in members.chain(items) {
            self.budget.scan(if let Step::Member(name) = &step {
                name.escaped().len()
            } else {
                0
            })?;
            if filter.map_or(Ok(true), |filter| self.holds(filter, child))? {
                self.walk_child(segments, (|| step, child), found)?;
            }
        }
        Ok(())
    }

    fn select(
        &mut self,
        selector: &Selector<'_>,
        rest: &[Segment<'_>],
        value: V,
        found: &mut Matches<'a, V>,
    ) -> Walked {
        self.budget.spend(1)?;
        match (selector, value.kind()) {
            (Selector::Name(name), Kind::Object) => {
                self.budget.look_into(value)?;
                self.budget.scan(name.escaped().len())?;
                let Some(member) = value.member(name) else { return Ok(()) };
                self.walk_child(rest, (|| Step::Member(name.clone().into_owned()), member), found)
            }
            (&Selector::Index(index), Kind::Array) => {
                self.budget.look_into(value)?;
                // As in RedisJSON, an index before the start selects the first item.
                let distance = index.unsigned_abs() as usize;
                let index = match index {
                    0.. => distance,
                    _ => value.child_count().saturating_sub(distance),
                };
                let Some(item) = value.item(index) else { return Ok(()) };
                self.walk_child(rest, (|| Step::Index(index), item), found)
            }
            (Selector::Slice(slice), Kind::Array) => self.slice(*slice, rest, value, found),
            (Selector::Wildcard, _) => self.walk_children(None, rest, value, found),
            (Selector::Filter { condition, .. }, Kind::Array | Kind::Object) => {
                self.walk_children(Some(condition), rest, value, found)
            }
            (Selector::Filter { condition, tests_scalars: true }, _)
                if self.holds(condition, value)? =>
            {
                self.walk(rest, value, found)
            }
            _ => Ok(()),
        }
    }

    fn slice(
        &mut self,
        slice: Slice,
        rest: &[Segment<'_>],
        array: V,
        found: &mut Matches<'a, V>,
    ) -> Walked {
        self.budget.look_into(array)?;
        // A small array has no index, so each lookup would scan it again.
        let scanned: Vec<V> = match array.size() {
            ..=SCAN_MAX => array.items().collect(),
            _ => Vec::new(),
        };
        self.budget.spend(scanned.len())?;
        for index in slice.indexes(array.child_count()) {
            self.budget.spend(1)?;
            if let Some(item) = scanned.get(index).copied().or_else(|| array.item(index)) {
                self.walk_child(rest, (|| Step::Index(index), item), found)?;
            }
        }
        Ok(())
    }

    fn holds(&mut self, condition: &Condition<'_>, current: V) -> Result<bool, PathError> {
        self.budget.spend(1)?;
        Ok(match condition {
            Condition::Any(conditions) => self.any_is(true, conditions, current)?,
            Condition::All(conditions) => !self.any_is(false, conditions, current)?,
            Condition::Not(condition) => !self.holds(condition, current)?,
            Condition::Constant(constant) => *constant,
            Condition::Exists(query) => !self.query(query, current, 1)?.is_empty(),
            Condition::Compare(left, operator, right) => {
                self.compare(left, *operator, right, current)?
            }
            Condition::Matches(subject, pattern) => match self.string(subject, current)? {
                Some(subject) => pattern.is_match(&subject, self.budget)?,
                None => false,
            },
            Condition::MatchesQuery(subject, matcher, query) => {
                match (self.string(subject, current)?, self.string_at(query, current)?) {
                    (Some(subject), Some(source)) => {
                        self.matches_source(&subject, *matcher, &source)?
                    }
                    _ => false,
                }
            }
        })
    }

    fn any_is(
        &mut self,
        wanted: bool,
        conditions: &[Condition<'_>],
        current: V,
    ) -> Result<bool, PathError> {
        for condition in conditions {
            if self.holds(condition, current)? == wanted {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn query(&mut self, query: &Query<'_>, current: V, limit: usize) -> Result<Vec<V>, PathError> {
        let start = if query.is_absolute { self.root } else { current };
        Ok(self.find(&query.segments, start, Matches::first(limit))?.values)
    }

    /// A query has a value only if it has exactly one match.
    fn single(&mut self, query: &Query<'_>, current: V) -> Result<Option<V>, PathError> {
        Ok(if let [value] = self.query(query, current, 2)?[..] { Some(value) } else { None })
    }

    fn term<'o>(&mut self, operand: &'o Operand<'_>, current: V) -> Result<Term<'o, V>, PathError> {
        let number =
            |it: usize| Term::Computed(Cow::Owned(Packed::new(itoa::Buffer::new().format(it))));
        Ok(match operand {
            Operand::Literal(literal) => Term::Computed(Cow::Borrowed(literal)),
            Operand::Query(query) | Operand::Value(query) => {
                self.single(query, current)?.map_or(Term::Missing, Term::Stored)
            }
            Operand::Count(query) => number(self.query(query, current, usize::MAX)?.len()),
            Operand::Length(argument) => {
                let length = match self.term(argument, current)? {
                    Term::Missing => None,
                    Term::Stored(value) => length(value, self.budget)?,
                    Term::Computed(value) => length(value.value(), self.budget)?,
                };
                length.map_or(Term::Missing, number)
            }
        })
    }

    /// In RedisJSON, a missing value is unequal to everything. In RFC 9535 it equals another
    /// missing value, and comparisons with a function follow that rule.
    fn compare(
        &mut self,
        left: &Operand<'_>,
        operator: Operator,
        right: &Operand<'_>,
        current: V,
    ) -> Result<bool, PathError> {
        use Term::{Computed, Missing, Stored};
        let terms = (self.term(left, current)?, self.term(right, current)?);
        let budget = &mut *self.budget;
        Ok(match terms {
            (Missing, Missing) if left.is_function() || right.is_function() => {
                !matches!(operator, Operator::NotEqual | Operator::Less | Operator::Greater)
            }
            (Missing, _) | (_, Missing) => operator == Operator::NotEqual,
            (Stored(left), Stored(right)) => compare(left, operator, right, budget)?,
            (Stored(left), Computed(right)) => compare(left, operator, right.value(), budget)?,
            (Computed(left), Stored(right)) => compare(left.value(), operator, right, budget)?,
            (Computed(left), Computed(right)) => {
                compare(left.value(), operator, right.value(), budget)?
            }
        })
    }

    fn string(
        &mut self,
        operand: &Operand<'_>,
        current: V,
    ) -> Result<Option<Cow<'a, str>>, PathError> {
        match operand {
            Operand::Literal(literal) => {
                Ok(string_of(literal.value(), self.budget)?.map(|it| it.into_owned().into()))
            }
            Operand::Query(query) | Operand::Value(query) => self.string_at(query, current),
            Operand::Length(_) | Operand::Count(_) => Ok(None),
        }
    }

    fn string_at(
        &mut self,
        query: &Query<'_>,
        current: V,
    ) -> Result<Option<Cow<'a, str>>, PathError> {
        Ok(self.single(query, current)?.map_or(Ok(None), |it| string_of(it, self.budget))?)
    }

    fn matches_source(
        &mut self,
        subject: &str,
        matcher: Matcher,
        source: &str,
    ) -> Result<bool, PathError> {
        if self.pattern.as_ref().is_none_or(|last| (&*last.0, last.1) != (source, matcher)) {
            let pattern = match Pattern::new(source, matcher, self.budget)? {
                Err(error @ PatternError::TooLarge(_)) if matcher != Matcher::Operator => {
                    return Err(error.into());
                }
                pattern => pattern.ok(),
            };
            self.pattern = Some((source.to_owned(), matcher, pattern));
        }
        match &self.pattern {
            Some((.., Some(pattern))) => Ok(pattern.is_match(subject, self.budget)?),
            _ => Ok(false),
        }
    }
}

fn string_of<'a>(
    value: impl Value<'a>,
    budget: &mut Budget,
) -> Result<Option<Cow<'a, str>>, OverBudget> {
    budget.scan(if value.kind() == Kind::String { value.size() } else { 0 })?;
    Ok(value.string())
}

/// The number of characters, items or members.
fn length<'a>(value: impl Value<'a>, budget: &mut Budget) -> Result<Option<usize>, OverBudget> {
    match value.kind() {
        Kind::Array => budget.look_into(value)?,
        // An edited object visits its edits to count its members.
        Kind::Object => budget.scan(value.size())?,
        _ => return Ok(string_of(value, budget)?.map(|it| it.chars().count())),
    }
    Ok(Some(value.child_count()))
}

fn compare<'l, 'r>(
    left: impl Value<'l>,
    operator: Operator,
    right: impl Value<'r>,
    budget: &mut Budget,
) -> Result<bool, OverBudget> {
    let is_wanted = match operator {
        Operator::Equal => return is_equal(left, right, Numbers::ByValue, budget),
        Operator::NotEqual => return Ok(!is_equal(left, right, Numbers::ByValue, budget)?),
        Operator::Less => Ordering::is_lt,
        Operator::LessOrEqual => Ordering::is_le,
        Operator::Greater => Ordering::is_gt,
        Operator::GreaterOrEqual => Ordering::is_ge,
    };
    Ok(order(left, right, budget)?.is_some_and(is_wanted))
}
