//! Collaborative documents, as a set of opaque Yjs updates.
//!
//! An edit adds an update, and a compaction replaces updates by one base that contains them. No
//! element is ever rewritten, so concurrent writes never conflict. Each element belongs to a
//! [`Generation`], and becomes an orphan when that is deleted. A delete therefore wins over
//! concurrent edits and compactions, which would otherwise bring the content back.

mod compaction;
mod cursor;
mod data_type;
mod large;
mod name;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

pub use compaction::Compaction;
pub use cursor::{Cursor, Progress};
pub(super) use data_type::DocumentType;
pub use large::LargeDocuments;
pub use name::{Generation, Name, Stamp};

use super::CacheSlot;
use crate::sync::{Mutex, lock};

/// Approximate bytes of an element in memory, without its name and value.
const ELEMENT_BYTES: usize = 72;

/// The value of a document key. Copies share their updates.
#[derive(Default, Debug)]
pub struct Document {
    elements: BTreeMap<Box<[u8]>, Arc<[u8]>>,
    /// Includes deleted generations while they have orphans.
    generations: BTreeMap<Generation, Members>,
    /// Bytes of memory of all elements, and of the updates among them.
    bytes: usize,
    update_bytes: usize,
    cache: CacheSlot,
    /// Never copied, so that two histories cannot continue under one id.
    author: Mutex<Option<Author>>,
}

/// The elements of one generation.
#[derive(Clone, Default, Debug)]
struct Members {
    count: u64,
    /// The generation's own element is present.
    is_present: bool,
    /// The updates among them, also those that are only in a base.
    progress: Progress,
}

/// The identity under which this process edits a document. It is lost when the value is reloaded,
/// because the log may then lack the last edits, and reusing their ids would fork the document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Author {
    /// Also the Yjs client id.
    pub id: u32,
    /// The id may be used while this generation exists.
    pub generation: Generation,
}

/// An update, a base or a version, as a Yjs update.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'d> {
    /// Its element.
    pub name: Name<'d>,
    /// The Yjs update.
    pub update: &'d [u8],
}

impl Document {
    /// The generations that exist, ascending.
    pub fn generations(&self) -> impl Iterator<Item = Generation> {
        self.generations.iter().filter(|(_, members)| members.is_present).map(|(it, _)| *it)
    }

    /// The position after all updates.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        let mut progress = Progress::default();
        self.generations.values().for_each(|members| progress.join(&members.progress));
        Cursor { generations: self.generations().collect(), progress }
    }

    /// The bases and updates with content that a cursor has not seen, in causal order.
    pub fn since(&self, cursor: &Cursor) -> impl Iterator<Item = Chunk<'_>> {
        let seen = &cursor.progress;
        let bases = self.bases().filter(|(covered, _)| !seen.includes(covered)).map(|(_, it)| it);
        let authors = self.generations.values().flat_map(|members| members.progress.iter());
        let behind = authors.filter(|&(author, counter)| seen.of(author) < counter);
        let first = behind.map(|(author, _)| seen.of(author) + 1).min().unwrap_or(u64::MAX);
        let is_new = |chunk: &Chunk<'_>| matches!(chunk.name, Name::Update(it) if it.counter > seen.of(it.author));
        bases.chain(self.chunks(name::UPDATE, first).filter(is_new))
    }

    /// The saved versions, oldest first.
    pub fn versions(&self) -> impl DoubleEndedIterator<Item = Chunk<'_>> {
        self.chunks(name::VERSION, 0)
    }

    /// Visits the elements of a copy that has another generation.
    pub fn copy_as(&self, generation: Generation, mut put: impl FnMut(&[u8], &[u8])) {
        put(&Name::Generation(generation).encode(), &[]);
        for (name, value) in &self.elements {
            let name = match Name::decode(name) {
                Some(Name::Base(stamp)) => Name::Base(Stamp { generation, ..stamp }),
                Some(Name::Update(stamp)) => Name::Update(Stamp { generation, ..stamp }),
                Some(Name::Version(stamp, it)) => Name::Version(Stamp { generation, ..stamp }, it),
                _ => continue,
            };
            put(&name.encode(), value);
        }
    }

    /// Whether it has this element.
    #[must_use]
    pub fn contains(&self, name: Name<'_>) -> bool {
        self.elements.contains_key(&name.encode()[..])
    }

    /// Bytes of the largest base. Other bases come from concurrent compactions, and mostly repeat
    /// it.
    #[must_use]
    pub fn base_bytes(&self) -> usize {
        self.chunks(name::BASE, 0).map(|base| base.update.len()).max().unwrap_or(0)
    }

    /// Bytes of memory of the updates that no compaction has removed yet.
    #[must_use]
    pub fn update_bytes(&self) -> usize {
        self.update_bytes
    }

    /// The slot for the decoded document.
    #[must_use]
    pub fn cache(&self) -> &CacheSlot {
        &self.cache
    }

    /// Takes this process's identity, if it is still valid. Only its holder may write under it.
    pub fn take_author(&self) -> Option<Author> {
        lock(&self.author)
            .take()
            .filter(|author| self.generations().any(|it| it == author.generation))
    }

    /// Keeps an identity for the next edit.
    pub fn put_author(&self, author: Author) {
        *lock(&self.author) = Some(author);
    }

    /// Each base, with the updates that it replaces.
    fn bases(&self) -> impl Iterator<Item = (Progress, Chunk<'_>)> {
        self.chunks(name::BASE, 0).filter_map(|base| {
            let (covered, update) = Progress::split(base.update)?;
            Some((covered, Chunk { update, ..base }))
        })
    }

    /// The elements with one tag, from a counter on.
    fn chunks(&self, tag: u8, counter: u64) -> impl DoubleEndedIterator<Item = Chunk<'_>> {
        let mut start = [tag; 9];
        start[1..].copy_from_slice(&counter.to_be_bytes());
        let range =
            self.elements.range::<[u8], _>((Included(&start[..]), Excluded(&[tag + 1][..])));
        range.filter_map(|(name, update)| Some(Chunk { name: Name::decode(name)?, update }))
    }
}
