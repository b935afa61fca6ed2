//! What an entry says of its value: the type, and marks for OBJECT ENCODING.

use crate::types::Registered;

/// The type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A string of bytes.
    String,
    /// Values in order.
    List,
    /// Members, each once.
    Set,
    /// Fields with values.
    Hash,
    /// Members in the order of their scores.
    SortedSet,
    /// A type from the [registry](crate::types).
    Other(Registered),
}

impl Kind {
    /// A stream.
    pub const STREAM: Kind = Kind::Other(Registered::Stream);

    /// The types outside the registry, by their numbers.
    const CLASSIC: [Kind; 5] = [Kind::String, Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet];

    /// All types, in the order of their numbers.
    pub fn all() -> impl Iterator<Item = Kind> {
        Kind::CLASSIC.into_iter().chain(Registered::ALL.iter().copied().map(Kind::Other))
    }

    /// The number that stands for it in entries, in the log and in snapshots.
    #[inline]
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Kind::String => 0,
            Kind::List => 1,
            Kind::Set => 2,
            Kind::Hash => 3,
            Kind::SortedSet => 4,
            Kind::Other(other) => other as u8,
        }
    }

    /// The kind of a number.
    #[inline]
    #[must_use]
    pub fn of_number(number: u8) -> Option<Kind> {
        let classic = Kind::CLASSIC.get(usize::from(number)).copied();
        classic.or_else(|| Registered::of_number(number).map(Kind::Other))
    }

    /// The reply of TYPE.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::Hash => "hash",
            Kind::SortedSet => "zset",
            Kind::Other(other) => other.name(),
        }
    }

    /// The registry's entry, unless this is a classic type.
    #[inline]
    #[must_use]
    pub fn registered(self) -> Option<Registered> {
        if let Kind::Other(other) = self { Some(other) } else { None }
    }
}

/// What is remembered of how a value came to be, for OBJECT ENCODING alone.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks(u8);

impl Marks {
    /// Nothing.
    pub const NONE: Marks = Marks(0);
    /// A string was changed in the middle or at the end; a collection has outgrown its compact encoding once.
    pub const RAW: Marks = Marks(4);
    /// A set has held something else than integers.
    pub const MIXED: Marks = Marks(8);

    /// Whether all of `other` are set.
    #[inline]
    #[must_use]
    pub fn has(self, other: Marks) -> bool {
        self.0 & other.0 == other.0
    }

    /// Both together.
    #[must_use]
    pub fn with(self, other: Marks) -> Marks {
        Marks(self.0 | other.0)
    }

    /// `mark`, if `is_set`.
    #[inline]
    #[must_use]
    pub fn when(is_set: bool, mark: Marks) -> Marks {
        if is_set { mark } else { Marks::NONE }
    }

    /// As the log and snapshots write them.
    #[inline]
    #[must_use]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Those that these bits stand for; others mean nothing.
    #[inline]
    #[must_use]
    pub fn of_bits(bits: u8) -> Marks {
        Marks(bits & (Marks::RAW.0 | Marks::MIXED.0))
    }
}
