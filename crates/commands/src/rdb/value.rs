//! Values in a representation that is independent of the store and of any encoding.

use std::borrow::Cow;

use trefoil_store::collection::{Field, Ranked, Score};
use trefoil_store::types::Elements;

use crate::words::Words;

/// A value. A collection has at least one element.
#[derive(Clone, PartialEq, Debug)]
pub enum Value<'p> {
    /// A string.
    String(Cow<'p, [u8]>),
    /// The elements of a list, in order.
    List(Words),
    /// The distinct members of a set.
    Set(Words),
    /// The distinct fields of a hash.
    Hash(Fields),
    /// The distinct members of a sorted set, with their scores.
    SortedSet(Members),
    /// A value of a registered type.
    Other(Box<dyn Elements>),
}

impl Value<'_> {
    /// Returns the length of each string in the value. A hash has both names and values.
    pub fn lens(&self) -> impl Iterator<Item = usize> {
        let (string, words) = match self {
            Value::String(bytes) => (Some(bytes.len()), None),
            Value::List(words) | Value::Set(words) => (None, Some(words)),
            Value::Hash(fields) => (None, Some(&fields.words)),
            Value::SortedSet(members) => (None, Some(&members.words)),
            Value::Other(_) => (None, None),
        };
        let words = words.into_iter().flat_map(|words| words.iter().map(<[u8]>::len));
        let mut others = Vec::new();
        if let Value::Other(other) = self {
            other.for_each(|name, value| others.push(name.len() + value.len()));
        }
        string.into_iter().chain(words).chain(others)
    }
}

/// The fields of a hash.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Fields {
    /// Alternating names and values.
    words: Words,
    /// The deadline of each field, up to the last field that has one.
    deadlines: Vec<Option<u64>>,
}

impl Fields {
    /// Appends a field.
    pub fn push(&mut self, Field { name, value, deadline }: Field<'_>) {
        if deadline.is_some() {
            self.deadlines.resize(self.len(), None);
            self.deadlines.push(deadline);
        }
        self.words.push(name);
        self.words.push(value);
    }

    /// The number of fields.
    #[must_use]
    pub fn len(&self) -> usize {
        self.words.len() / 2
    }

    /// Whether there are no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Whether any field has a deadline.
    #[must_use]
    pub fn expire(&self) -> bool {
        !self.deadlines.is_empty()
    }

    /// Iterates over the fields in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = Field<'_>> {
        (0..self.len()).map(|at| Field {
            name: self.words.get(2 * at),
            value: self.words.get(2 * at + 1),
            deadline: self.deadlines.get(at).copied().flatten(),
        })
    }
}

/// The members of a sorted set.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Members {
    words: Words,
    scores: Vec<Score>,
}

impl Members {
    /// Appends a member.
    pub fn push(&mut self, Ranked { score, member }: Ranked<'_>) {
        self.words.push(member);
        self.scores.push(score);
    }

    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.scores.len()
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }

    /// Iterates over the members in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = Ranked<'_>> {
        self.words.iter().zip(&self.scores).map(|(member, &score)| Ranked { score, member })
    }
}
