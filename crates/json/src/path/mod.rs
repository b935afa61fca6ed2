//! JSONPath and the legacy dialect, with the meaning that RedisJSON gives them.
//!
//! A legacy path is a JSONPath without the leading `$`. The dialects select the same values, and
//! differ in how commands reply. Filters also have the functions of RFC 9535.

mod evaluate;
mod iregexp;
mod parse;
mod pattern;
mod syntax;
#[cfg(test)]
mod tests;

use std::fmt;

use evaluate::{Evaluator, Matches};
pub use syntax::PathError;
use syntax::{Segment, Selector};

use crate::{Budget, Name, Step, Value};

/// The steps from the root to one value.
pub type Location = Vec<Step<'static>>;

/// A parsed path.
#[derive(Debug)]
pub struct Path<'p> {
    text: &'p str,
    segments: Vec<Segment<'p>>,
}

impl<'p> Path<'p> {
    /// Parses a path of either dialect.
    ///
    /// # Errors
    /// The path is invalid or exceeds a limit, or the budget has run out.
    pub fn parse(text: &'p [u8], budget: &mut Budget) -> Result<Path<'p>, PathError> {
        budget.scan(text.len())?;
        let text = str::from_utf8(text).map_err(|_| PathError::NotUtf8)?;
        let segments = match text {
            "$" | "." => Vec::new(),
            _ => parse::segments(text, is_legacy(text), budget)?,
        };
        Ok(Path { text, segments })
    }

    /// The path as it was written.
    #[must_use]
    pub fn as_str(&self) -> &'p str {
        self.text
    }

    /// Whether it is in the legacy dialect.
    #[must_use]
    pub fn is_legacy(&self) -> bool {
        is_legacy(self.text)
    }

    /// Whether it is `$` or `.`.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it has only single names and indexes, and so matches at most one value.
    #[must_use]
    pub fn is_static(&self) -> bool {
        self.segments.iter().all(Segment::is_singular)
    }

    /// The member name that ends a static path.
    #[must_use]
    pub fn last_name(&self) -> Option<&Name<'p>> {
        match &self.segments.last()?.selectors[..] {
            [Selector::Name(name)] if self.is_static() => Some(name),
            _ => None,
        }
    }

    /// The first `limit` matches. A value that is matched several times is repeated.
    ///
    /// # Errors
    /// The budget has run out, or the evaluation nests too deeply.
    pub fn values<'a, V: Value<'a>>(
        &self,
        root: V,
        limit: usize,
        budget: &mut Budget,
    ) -> Result<Vec<V>, PathError> {
        Ok(Evaluator::new(root, budget).find(&self.segments, root, Matches::first(limit))?.values)
    }

    /// All matches with their locations.
    ///
    /// # Errors
    /// As for [`Path::values`].
    pub fn locate<'a, V: Value<'a>>(
        &self,
        root: V,
        budget: &mut Budget,
    ) -> Result<Vec<(Location, V)>, PathError> {
        locate(&self.segments, root, budget)
    }

    /// Like [`Path::locate`], without the last segment.
    ///
    /// # Errors
    /// As for [`Path::values`].
    pub fn locate_parents<'a, V: Value<'a>>(
        &self,
        root: V,
        budget: &mut Budget,
    ) -> Result<Vec<(Location, V)>, PathError> {
        let parents = self.segments.split_last().map(|(_, parents)| parents);
        parents.map_or(Ok(Vec::new()), |parents| locate(parents, root, budget))
    }
}

/// The path as JSONPath.
impl fmt::Display for Path<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text {
            "." => out.write_str("$"),
            text if !self.is_legacy() => out.write_str(text),
            text => write!(out, "${}{text}", if text.starts_with('.') { "" } else { "." }),
        }
    }
}

/// `$a` is a legacy path to the member `$a`.
fn is_legacy(text: &str) -> bool {
    !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
}

fn locate<'a, V: Value<'a>>(
    segments: &[Segment<'_>],
    root: V,
    budget: &mut Budget,
) -> Result<Vec<(Location, V)>, PathError> {
    let found = Evaluator::new(root, budget).find(segments, root, Matches::with_locations())?;
    Ok(found.locations.into_iter().zip(found.values).collect())
}
