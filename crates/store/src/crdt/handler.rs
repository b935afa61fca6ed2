//! Who decides what is shown where several values were written at once: the latest write, or a handler that somebody has set.
//!
//! All values stay stored until a client writes over them, so a handler may be changed at any time, and every region comes to the
//! same: what it says is a view of them.

use std::sync::Arc;

use trefoil_clock::Dot;

use super::{DotMap, Place, Write};
use crate::Kind;
use crate::crdt::effects::{field_of_bytes, field_to_bytes, score_of_bytes};
use crate::record::Note;
use crate::stream::{StreamEntry, StreamId};

/// Decides between values. It must say the same in every region: it may go by nothing but what it is given.
pub trait Resolver: Send + Sync {
    /// What is shown. None: it can't decide, and the latest value is.
    fn decide(&self, siblings: &Siblings<'_>) -> Option<Vec<u8>>;
}

/// Values that were written at once.
#[derive(Clone, Copy, Debug)]
pub struct Siblings<'s> {
    /// The key.
    pub key: &'s [u8],
    /// The field; empty for a string, and for a value in a list.
    pub name: &'s [u8],
    /// As clients know them, the latest one last.
    pub writes: &'s [Write],
}

/// Makes a handler of its source.
pub type Compile = Box<dyn Fn(&[u8]) -> Arc<dyn Resolver> + Send + Sync>;

/// The handler in force.
#[derive(Clone, Default)]
pub struct Handler {
    /// The record that set it. None: nobody ever did.
    pub set_by: Option<Dot>,
    /// What it is called.
    pub name: Box<[u8]>,
    /// Its source. Empty: the latest value is shown.
    pub source: Box<[u8]>,
    pub(crate) decide: Option<Arc<dyn Resolver>>,
}

impl Handler {
    /// Of a [`Note::Handler`].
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

    /// What a place holds by its decision. None: it has none to make.
    pub(crate) fn held(&self, key: &[u8], place: &Place, dots: &DotMap) -> Option<Box<[u8]>> {
        let kind =
            place.kind().filter(|kind| matches!(kind, Kind::String | Kind::Hash | Kind::List))?;
        let writes = dots.competing(place)?;
        let shown: Vec<Write> = writes.iter().map(|write| shown(kind, write)).collect();
        let siblings = Siblings { key, name: &place.name(), writes: &shown };
        let value = self.decide.as_ref()?.decide(&siblings)?;
        let ends = || field_of_bytes(&writes[writes.len() - 1].value).1;
        Some(if kind == Kind::Hash { field_to_bytes(kind, &value, ends()) } else { value.into() })
    }
}

/// What was written, as clients know it.
pub(crate) fn shown(kind: Kind, write: &Write) -> Write {
    let held = &write.value;
    let value = match kind {
        Kind::Hash => field_of_bytes(held).0.into(),
        Kind::SortedSet => score_of_bytes(held).value().to_string().into_bytes().into(),
        Kind::Stream => StreamEntry::decode(StreamId::MIN, held)
            .map(StreamEntry::to_text)
            .unwrap_or_default()
            .into(),
        _ => held.clone(),
    };
    Write { value, ..*write }
}
