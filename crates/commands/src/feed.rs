//! The operations of the changes feed, and the writer through which data types emit them.

use std::borrow::Cow;

use trefoil_store::Kind;
use trefoil_wire::resp::SharedBytes;

/// The approximate size of one part of a large value, once it is encoded.
pub(crate) const PART_BYTES: usize = 64 << 10;
/// The approximate size of an event without its key and its own fields.
pub(crate) const EVENT_BYTES: usize = 200;

/// Emits a bounded part of an array. Every call emits the same words.
pub type WordsPart = Box<dyn Fn(&mut dyn FnMut(&[u8])) + Send>;
/// Emits a bounded number of small operations. Every call emits the same ones.
pub type OperationsPart = Box<dyn Fn(&mut dyn FnMut(Operation<'_>)) + Send>;

/// A [`Detail`] that refers to a large value.
pub enum LargeDetail {
    /// A string.
    Bytes(SharedBytes),
    /// An integer.
    Number(u64),
    /// An array of strings.
    List(Vec<WordsPart>),
}

/// Operations that share a large value with the store, so that they can be encoded a part at a
/// time.
pub enum Streamed {
    /// One operation of any size: its name, its key's type and its fields.
    Large(&'static str, Kind, Vec<(&'static str, LargeDetail)>),
    /// Some small operations.
    Small(OperationsPart),
}

/// The value of a field of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Detail<'a> {
    /// A string.
    Bytes(&'a [u8]),
    /// An integer.
    Number(u64),
    /// An array of strings.
    List(&'a [&'a [u8]]),
}

/// One change of a key, as in the `op` table of docs/changes.md.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'a> {
    /// The operation's name.
    pub op: &'static str,
    /// The key's type as TYPE names it, unless the operation applies to all types.
    pub type_name: Option<&'static str>,
    /// The operation's own fields, by name.
    pub details: &'a [(&'static str, Detail<'a>)],
}

/// Whether an effect could be translated into operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Described {
    /// The emitted operations, if any, make the same visible change.
    Fully,
    /// Nothing was emitted, and the caller must send the key's whole value.
    ///
    /// That value may include later writes, so all other operations of the type must be idempotent.
    /// This never happens in single-leader mode, or for an effect that has a whole value.
    NeedsValue,
}

/// Receives the operations on one collection or value of a registered type.
pub struct Feed<'f> {
    pub(crate) kind: Kind,
    /// The key's expiry, if the effect has a whole value.
    pub(crate) deadline: Option<u64>,
    /// The key did not exist before, so an operation on elements can create it without `replace`.
    pub(crate) is_new: bool,
    pub(crate) out: &'f mut dyn FnMut(Operation<'_>),
}

impl<'f> Feed<'f> {
    /// Emits an operation.
    pub fn emit(&mut self, op: &'static str, details: &[(&'static str, Detail<'_>)]) {
        (self.out)(Operation { op, type_name: Some(self.kind.name()), details });
    }

    /// Emits `replace` with these contents and the key's expiry.
    pub fn replace(&mut self, contents: &[(&'static str, Detail<'_>)]) {
        match self.deadline {
            Some(at) => self.emit("replace", &[contents, &[expires(at)]].concat()),
            None => self.emit("replace", contents),
        }
    }

    pub(crate) fn batch<'w>(&mut self) -> Batch<'_, 'f, 'w> {
        Batch { feed: self, op: "", deadline: None, words: Vec::new() }
    }
}

/// Joins consecutive edits of one kind into one operation. [`Batch::flush`] emits the last one.
pub(crate) struct Batch<'b, 'f, 'w> {
    feed: &'b mut Feed<'f>,
    op: &'static str,
    deadline: Option<u64>,
    words: Vec<Cow<'w, [u8]>>,
}

impl<'w> Batch<'_, '_, 'w> {
    /// Adds words to the `elements` of an operation.
    pub(crate) fn add<const N: usize>(
        &mut self,
        op: &'static str,
        words: [impl Into<Cow<'w, [u8]>>; N],
    ) {
        self.add_until(op, words, None);
    }

    /// Like [`Batch::add`], for elements that may expire.
    pub(crate) fn add_until<const N: usize>(
        &mut self,
        op: &'static str,
        words: [impl Into<Cow<'w, [u8]>>; N],
        deadline: Option<u64>,
    ) {
        if (op, deadline) != (self.op, self.deadline) {
            self.flush();
            (self.op, self.deadline) = (op, deadline);
        }
        self.words.extend(words.map(Into::into));
    }

    /// Emits an operation that cannot be joined with others.
    pub(crate) fn emit(&mut self, op: &'static str, details: &[(&'static str, Detail<'_>)]) {
        self.flush();
        self.feed.emit(op, details);
    }

    /// Emits the operation that is being collected.
    pub(crate) fn flush(&mut self) {
        if self.words.is_empty() {
            return;
        }
        let words = slices(&self.words);
        let elements = ("elements", Detail::List(&words));
        match self.deadline {
            Some(at) => self.feed.emit(self.op, &[elements, expires(at)]),
            None => self.feed.emit(self.op, &[elements]),
        }
        self.words.clear();
    }
}

/// The field for a deadline in Unix milliseconds.
pub(crate) fn expires(at: u64) -> (&'static str, Detail<'static>) {
    ("expires", Detail::Number(at))
}

/// Borrows words for a [`Detail::List`].
pub(crate) fn slices(words: &[impl AsRef<[u8]>]) -> Vec<&[u8]> {
    words.iter().map(AsRef::as_ref).collect()
}
