//! What an entry says of its value: the type, and marks for OBJECT ENCODING.

/// The type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Kind {
    /// A string of bytes.
    String = 0,
    /// Values in order.
    List = 1,
    /// Members, each once.
    Set = 2,
    /// Fields with values.
    Hash = 3,
    /// Members in the order of their scores.
    SortedSet = 4,
    /// Entries in the order of their ids, with consumer groups.
    Stream = 5,
}

impl Kind {
    /// All of them, by their numbers.
    const ALL: [Kind; 6] =
        [Kind::String, Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet, Kind::Stream];

    /// The number that stands for it in entries, in the log and in snapshots.
    #[must_use]
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The kind of a number.
    #[must_use]
    pub fn of_number(number: u8) -> Option<Kind> {
        Kind::ALL.get(usize::from(number)).copied()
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
