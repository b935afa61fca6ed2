//! Conflict resolution: last-writer-wins, or a user-defined handler.
//!
//! Siblings stay stored until a client overwrites them, and a handler only computes a view of them.
//! Replicas therefore converge even if the handler changes.

use std::borrow::Cow;
use std::sync::Arc;

use trefoil_clock::Dot;

use super::{DotMap, Place, Write};
use crate::Kind;
use crate::crdt::effects::{field_of_bytes, field_to_bytes, score_of_bytes};
use crate::item::{self, Item};
use crate::record::Note;

/// Resolves siblings to one value. It must be a pure function, or replicas would diverge.
pub trait Resolver: Send + Sync {
    /// Returns the visible value, or `None` to fall back to last-writer-wins.
    fn decide(&self, siblings: &Siblings<'_>) -> Option<Vec<u8>>;
}

/// Concurrently written values of one place.
#[derive(Clone, Copy, Debug)]
pub struct Siblings<'s> {
    /// The key.
    pub key: &'s [u8],
    /// The field or JSON path; empty for a string, and for a value in a list.
    pub name: &'s [u8],
    /// The values in client-visible form, oldest first.
    pub writes: &'s [Write],
}

/// Compiles a handler's source code.
pub type Compile = Box<dyn Fn(&[u8]) -> Arc<dyn Resolver> + Send + Sync>;

/// The current conflict handler.
#[derive(Clone, Default)]
pub struct Handler {
    /// The record that set it, if any.
    pub set_by: Option<Dot>,
    /// Its user-given name.
    pub name: Box<[u8]>,
    /// Its source code. Empty for last-writer-wins.
    pub source: Box<[u8]>,
    pub(crate) decide: Option<Arc<dyn Resolver>>,
}

impl Handler {
    /// Compiles the handler in a [`Note::Handler`].
    pub(crate) fn new(note: &Note<'_>, compile: Option<&Compile>) -> Option<Handler> {
        let &Note::Handler { dot, name, source } = note else { return None };
        let decide = compile.filter(|_| !source.is_empty()).map(|compile| compile(source));
        Some(Handler { set_by: Some(dot), name: name.into(), source: source.into(), decide })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if let Some(dot) = self.set_by {
            Note::Handler { dot, name: &self.name, source: &self.source }.encode(out);
        }
    }

    /// The resolved value of a place, or `None` if the handler does not apply or declines.
    pub(crate) fn held(&self, key: &[u8], place: &Place, dots: &DotMap) -> Option<Box<[u8]>> {
        let (Place::In(kind, name), Some(decide)) = (place, &self.decide) else { return None };
        let applies = match kind {
            Kind::Other(other) => other.has_handlers(name),
            _ => matches!(kind, Kind::String | Kind::Hash | Kind::List),
        };
        let writes = dots.competing(place).filter(|_| applies)?;
        let shown: Vec<Write> = writes.iter().map(|write| shown(place, write)).collect();
        let siblings = Siblings { key, name: &place.name(), writes: &shown };
        let value = decide.decide(&siblings)?;
        let latest = &writes[writes.len() - 1].value;
        Some(match *kind {
            Kind::Other(other) => other.resolved(name, latest, &value)?,
            Kind::Hash => field_to_bytes(Kind::Hash, &value, field_of_bytes(latest).1),
            Kind::String => {
                // The flags describe the value, so they come from the write that was chosen.
                let mut strings = writes.iter().map(|write| item::unwrap(&write.value));
                let chosen = strings.rfind(|(string, _)| *string == value);
                item::wrap(&value, chosen.unwrap_or(item::unwrap(latest)).1.map(Item::edited))
            }
            _ => value.into(),
        })
    }
}

/// Converts a write's value to its client-visible form.
pub(crate) fn shown(place: &Place, write: &Write) -> Write {
    Write { value: shown_bytes(place, &write.value).into(), ..*write }
}

/// The value of [`shown`], without a copy where that is possible.
pub(crate) fn shown_bytes<'w>(place: &Place, held: &'w [u8]) -> Cow<'w, [u8]> {
    match place {
        _ if place.is_patch() => super::patch::bytes_of(held).into(),
        Place::In(Kind::String, _) => item::unwrap(held).0.into(),
        Place::In(Kind::Hash, _) => field_of_bytes(held).0.into(),
        Place::In(Kind::SortedSet, _) => {
            score_of_bytes(held).value().to_string().into_bytes().into()
        }
        Place::In(Kind::Other(other), name) => {
            other.display(name, held).unwrap_or_default().to_vec().into()
        }
        _ => held.into(),
    }
}
