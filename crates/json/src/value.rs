//! The interface through which JSON values are read.

use std::borrow::Cow;

use crate::name::unescape;
use crate::{Name, Number};

/// The type of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// An integer or a float.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl Kind {
    /// Whether values of this type have children.
    #[must_use]
    pub fn is_container(self) -> bool {
        matches!(self, Kind::Array | Kind::Object)
    }
}

/// One step from a container to a child.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step<'a> {
    /// A member of an object.
    Member(Name<'a>),
    /// An item of an array.
    Index(usize),
}

impl Step<'_> {
    /// The approximate bytes that an owned step takes.
    #[must_use]
    pub fn memory(&self) -> usize {
        /// The bytes that the allocator adds to a small allocation, roughly.
        const OVERHEAD: usize = 16;
        match self {
            Step::Member(name) => size_of::<Self>() + name.escaped().len() + OVERHEAD,
            Step::Index(_) => size_of::<Self>(),
        }
    }

    /// The same step, independent of its source.
    #[must_use]
    pub fn into_owned(self) -> Step<'static> {
        match self {
            Step::Member(name) => Step::Member(name.into_owned()),
            Step::Index(index) => Step::Index(index),
        }
    }
}

/// A cheap handle to a JSON value. Methods for another type of value find nothing.
pub trait Value<'a>: Copy {
    /// Its type.
    fn kind(self) -> Kind;

    /// Its canonical text, which is borrowed unless the value has been edited.
    fn text(self) -> Cow<'a, str>;

    /// The approximate length of [`Value::text`], in constant time.
    fn size(self) -> usize;

    /// The number of members or items.
    fn child_count(self) -> usize;

    /// The member with this name.
    fn member(self, name: &Name<'_>) -> Option<Self>;

    /// The item at this index.
    fn item(self, index: usize) -> Option<Self>;

    /// The members, in the order in which they were added.
    fn members(self) -> impl Iterator<Item = (Name<'a>, Self)>;

    /// The items.
    fn items(self) -> impl Iterator<Item = Self>;

    /// The value at the end of `path`.
    fn at(self, path: &[Step<'_>]) -> Option<Self> {
        path.iter().try_fold(self, |value, step| match step {
            Step::Member(name) => value.member(name),
            Step::Index(index) => value.item(*index),
        })
    }

    /// The value, if it is a boolean.
    fn boolean(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text() == "true")
    }

    /// The value, if it is a number.
    fn number(self) -> Option<Number> {
        (self.kind() == Kind::Number).then(|| Number::of_text(&self.text()))?
    }

    /// The characters, if it is a string.
    fn string(self) -> Option<Cow<'a, str>> {
        (self.kind() == Kind::String).then(|| match self.text() {
            Cow::Borrowed(text) => unescape(&text[1..text.len() - 1]),
            Cow::Owned(text) => unescape(&text[1..text.len() - 1]).into_owned().into(),
        })
    }
}
