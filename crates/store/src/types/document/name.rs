//! The elements of a document (docs/formats/record.md). Integers are big-endian, so that names sort
//! bases before updates, and updates in causal order.

use super::cursor::Progress;

const GENERATION: u8 = 0;
const JOIN: u8 = 1;
pub(super) const BASE: u8 = 2;
pub(super) const UPDATE: u8 = 3;
pub(super) const VERSION: u8 = 4;

/// Identifies a document from its creation to its deletion. It is drawn at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Generation(pub u64);

impl std::fmt::Display for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Makes an element's name unique, and ties the element to a generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// A Lamport clock: higher than that of every update that the author had. For a version, Unix
    /// milliseconds.
    pub counter: u64,
    /// The random id of the process that wrote it.
    pub author: u32,
    /// The element is an orphan once this is deleted.
    pub generation: Generation,
}

/// Identifies an element of a document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name<'a> {
    /// Written once, at creation. Concurrent creations leave several.
    Generation(Generation),
    /// An update has built on both generations, so deleting one deletes both.
    Join(Generation, Generation),
    /// The [`Progress`] of the updates that it replaces, then a Yjs update that contains them.
    Base(Stamp),
    /// A Yjs update.
    Update(Stamp),
    /// A saved state with this label, as a Yjs update.
    Version(Stamp, &'a [u8]),
}

impl<'a> Name<'a> {
    /// Returns `None` if the bytes are not a name.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Name<'a>> {
        let (&tag, mut rest) = bytes.split_first()?;
        let input = &mut rest;
        let name = match tag {
            GENERATION => Name::Generation(take_generation(input)?),
            JOIN => Name::Join(take_generation(input)?, take_generation(input)?),
            BASE => Name::Base(take_stamp(input)?),
            UPDATE => Name::Update(take_stamp(input)?),
            VERSION => Name::Version(take_stamp(input)?, std::mem::take(input)),
            _ => return None,
        };
        rest.is_empty().then_some(name)
    }

    /// The name as it is logged.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let stamped = |tag: u8, stamp: Stamp, label: &[u8]| {
            let (counter, author) = (stamp.counter.to_be_bytes(), stamp.author.to_be_bytes());
            [&[tag][..], &counter, &author, &stamp.generation.0.to_be_bytes(), label].concat()
        };
        match self {
            Name::Generation(it) => [&[GENERATION][..], &it.0.to_be_bytes()].concat(),
            Name::Join(a, b) => [&[JOIN][..], &a.0.to_be_bytes(), &b.0.to_be_bytes()].concat(),
            Name::Base(stamp) => stamped(BASE, stamp, &[]),
            Name::Update(stamp) => stamped(UPDATE, stamp, &[]),
            Name::Version(stamp, label) => stamped(VERSION, stamp, label),
        }
    }

    /// The generation that the element belongs to.
    pub(super) fn generation(self) -> Generation {
        match self {
            Name::Generation(generation) | Name::Join(generation, _) => generation,
            Name::Base(stamp) | Name::Update(stamp) | Name::Version(stamp, _) => stamp.generation,
        }
    }

    /// Whether the element may have this value. Updates are parsed only when they are applied.
    pub(super) fn admits(self, value: &[u8]) -> bool {
        match self {
            Name::Generation(_) | Name::Join(..) => value.is_empty(),
            Name::Base(_) => Progress::split(value).is_some(),
            Name::Update(stamp) => stamp.counter > 0,
            Name::Version(..) => true,
        }
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn take_generation(input: &mut &[u8]) -> Option<Generation> {
    Some(Generation(u64::from_be_bytes(take(input)?)))
}

fn take_stamp(input: &mut &[u8]) -> Option<Stamp> {
    // Far enough from the end that counters cannot overflow.
    let counter = Some(u64::from_be_bytes(take(input)?)).filter(|counter| *counter < 1 << 62)?;
    let author = u32::from_be_bytes(take(input)?);
    Some(Stamp { counter, author, generation: take_generation(input)? })
}
