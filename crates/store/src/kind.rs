//! An entry's metadata about its value: the type, and marks for OBJECT ENCODING.

use crate::types::Registered;

/// The type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A string of bytes.
    String,
    /// A sequence of values.
    List,
    /// A set of distinct members.
    Set,
    /// A map from fields to values.
    Hash,
    /// Distinct members, ordered by score.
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

    /// The number that identifies the type in entries, in the log and in snapshots.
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

    /// The type with this number, if there is one.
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

/// Flags that record a value's history. Only OBJECT ENCODING uses them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks(u8);

impl Marks {
    /// No marks.
    pub const NONE: Marks = Marks(0);
    /// A string was edited in place or appended to, or a collection has at some time outgrown its
    /// compact encoding.
    pub const RAW: Marks = Marks(4);
    /// A set has had a non-integer member.
    pub const MIXED: Marks = Marks(8);

    /// Whether all marks in `other` are set.
    #[inline]
    #[must_use]
    pub fn has(self, other: Marks) -> bool {
        self.0 & other.0 == other.0
    }

    /// The union of both sets of marks.
    #[must_use]
    pub fn with(self, other: Marks) -> Marks {
        Marks(self.0 | other.0)
    }

    /// Returns `mark` if `is_set` is true, and no marks otherwise.
    #[inline]
    #[must_use]
    pub fn when(is_set: bool, mark: Marks) -> Marks {
        if is_set { mark } else { Marks::NONE }
    }

    /// The encoding used in the log and in snapshots.
    #[inline]
    #[must_use]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Decodes marks, ignoring unknown bits.
    #[inline]
    #[must_use]
    pub fn of_bits(bits: u8) -> Marks {
        Marks(bits & (Marks::RAW.0 | Marks::MIXED.0))
    }
}
