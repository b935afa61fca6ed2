//! The interface between the store and a registered data type.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;
use std::ops::ControlFlow;

use super::Registered;
use crate::mover::Mover;

/// A logged change of a value's elements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElementEdit<'a> {
    /// Adds or replaces the element with this name.
    Put(&'a [u8], &'a [u8]),
    /// Removes the element with this name.
    Remove(&'a [u8]),
    /// Changes nothing. It tells readers of the log what the following edits mean.
    Announce(&'a [u8]),
    /// Calls [`Elements::remove_oldest`]. It cannot be merged, so only a single leader logs it.
    RemoveOldest(u64),
}

/// How concurrent writes of one element combine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeRule {
    /// The latest write is visible, and the others are kept as conflicts.
    Siblings,
    /// The bytewise largest value wins, without a conflict.
    Maximum,
}

/// Receives the name and the value of an element.
pub type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Receives the name of a hidden element, and that of the element which hides it or is missing.
pub type VisitHidden<'v> = &'v mut dyn FnMut(&[u8], &[u8]);

/// A part of a deleted value that is quick to free.
pub type Garbage = Box<dyn Send>;

/// The rules of a data type. Names and values may come from a damaged file, so no method may panic:
/// a panic during a change aborts the node.
pub trait DataType: Sync {
    /// The reply of TYPE.
    fn name(&self) -> &'static str;

    /// A value without elements.
    fn create(&self) -> Box<dyn Elements>;

    /// Whether a stored value may contain this element. It rejects whatever
    /// [`Elements::put_element`] cannot take.
    fn is_element(&self, name: &[u8], value: &[u8]) -> bool;

    /// Whether a log record may contain this edit.
    fn accepts(&self, edit: ElementEdit<'_>) -> bool {
        match edit {
            ElementEdit::Put(name, value) => self.is_element(name, value),
            ElementEdit::Remove(_) => true,
            ElementEdit::Announce(_) | ElementEdit::RemoveOldest(_) => false,
        }
    }

    /// The rule for the element with this name.
    fn merge_rule(&self, name: &[u8]) -> MergeRule;

    /// Whether two concurrent values of an element are siblings.
    fn conflicts(&self, _name: &[u8], a: &[u8], b: &[u8]) -> bool {
        a != b
    }

    /// Whether a conflict handler resolves the siblings of this element.
    fn has_handlers(&self, _name: &[u8]) -> bool {
        false
    }

    /// The element's value for a handler's result, which is in the form of [`DataType::display`].
    /// `latest` is the last writer's value, and it stays if the result is not valid.
    fn resolved(&self, _name: &[u8], _latest: &[u8], _chosen: &[u8]) -> Option<Box<[u8]>> {
        None
    }

    /// The element without which all others are orphans. A type that has one also implements
    /// [`Elements::hidden`], and its hidden elements and orphans go to the conflict log.
    fn root(&self) -> Option<&'static [u8]> {
        None
    }

    /// Whether a merge that creates this element logs an [`ElementEdit::Announce`].
    fn is_announced(&self, _name: &[u8]) -> bool {
        false
    }

    /// The keyspace events of an edit whose command declares none, or that was merged.
    fn events(&self, edit: ElementEdit<'_>) -> &'static [&'static str];

    /// The letter that enables those events in `notify-keyspace-events`.
    fn event_class(&self) -> u8 {
        b'd'
    }

    /// An element's name as the conflict log shows it.
    fn label<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        name.into()
    }

    /// An element's value as the conflict log shows it, or `None` if it is only bookkeeping.
    fn display<'v>(&self, name: &[u8], value: &'v [u8]) -> Option<Cow<'v, [u8]>>;

    /// Whether clients can block until such a value changes.
    fn is_awaited(&self) -> bool {
        false
    }
}

/// A value in memory.
///
/// Invariant: every set of valid elements is a value, and it behaves the same in whatever order the
/// elements were put. Merging relies on this, because it does not know what elements mean, and can
/// keep any combination of concurrent writes.
pub trait Elements: Any + Debug + Send + Sync {
    /// The value's type.
    fn data_type(&self) -> Registered;

    /// The number of elements. A key exists while it has one.
    fn element_count(&self) -> u64;

    /// Approximate bytes of memory. The result changes only when the elements do, because the store
    /// counts the difference at each edit. Derived data goes in a `CacheSlot`, which is counted
    /// separately and dropped before any key is evicted.
    fn memory(&self) -> usize;

    /// The value of an element.
    fn value_of(&self, name: &[u8]) -> Option<Box<[u8]>>;

    /// Visits the elements after the first `skip`. Equal values have the same order.
    fn walk(&self, skip: u64, visit: Visit<'_>);

    /// Adds or replaces an element that [`DataType::accepts`].
    fn put_element(&mut self, name: &[u8], value: &[u8]);

    /// Like `put_element`. `source` has the same element, so a type may share it instead of
    /// decoding `value`.
    fn put_from(&mut self, _source: &dyn Elements, name: &[u8], value: &[u8]) {
        self.put_element(name, value);
    }

    /// Removes an element, and returns whether it existed.
    fn remove_element(&mut self, name: &[u8]) -> bool;

    /// Trims or compacts the value, for a type that accepts [`ElementEdit::RemoveOldest`].
    fn remove_oldest(&mut self, _count: u64) {}

    /// The names of elements whose parent a concurrent write has removed. Each merge ends by
    /// removing them, so this must be quick if there are none, and an orphan must stay one:
    /// each replica removes them by itself.
    fn orphans(&self) -> Vec<Box<[u8]>> {
        Vec::new()
    }

    /// Visits the stored elements that reads ignore, among `name` and the elements below it.
    /// An element that may become visible again must stay stored like this, because replicas that
    /// removed it at different times would diverge.
    fn hidden(&self, _name: &[u8], _visit: VisitHidden<'_>) {}

    /// A copy, which is about to be changed while a snapshot or a reply still reads the original.
    fn duplicate(&self) -> Box<dyn Elements>;

    /// Moves the value into a new box, for defragmentation. The caller drops what is left.
    fn rebox(&mut self) -> Box<dyn Elements> {
        self.duplicate()
    }

    /// Defragments a bounded part of the value. `cursor` is 0 or the result of an earlier call, and
    /// the value may have changed since. Returns the next cursor, if there is more.
    fn defragment(&mut self, _cursor: u64, _mover: &mut Mover<'_>) -> Option<u64> {
        None
    }

    /// Splits a large deleted value, so that it is freed between commands. The rest is freed at
    /// once.
    fn into_garbage(self: Box<Self>) -> Vec<Garbage> {
        Vec::new()
    }
}

/// The in-memory form of one registered type.
pub trait Typed: Elements {
    /// The type.
    const TYPE: Registered;
}

impl dyn Elements {
    /// The value as a `T`, or `None` if it has another type.
    #[inline]
    #[must_use]
    pub fn downcast<T: Typed>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    /// Like `downcast`, for changes.
    #[inline]
    pub fn downcast_mut<T: Typed>(&mut self) -> Option<&mut T> {
        (self as &mut dyn Any).downcast_mut()
    }

    /// Visits all elements.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8])) {
        self.walk(0, &mut |name, value| {
            visit(name, value);
            ControlFlow::Continue(())
        });
    }

    /// A copy of all names and values.
    #[must_use]
    pub fn to_pairs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = Vec::new();
        self.for_each(|name, value| pairs.push((name.to_vec(), value.to_vec())));
        pairs
    }
}

impl Clone for Box<dyn Elements> {
    fn clone(&self) -> Box<dyn Elements> {
        self.duplicate()
    }
}

impl PartialEq for dyn Elements {
    fn eq(&self, other: &dyn Elements) -> bool {
        self.data_type() == other.data_type() && self.to_pairs() == other.to_pairs()
    }
}
