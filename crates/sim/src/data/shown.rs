//! A copy of a key's complete contents, for comparing nodes with each other and with the model.

use std::fmt;
use std::hash::Hash as _;
use std::ops::ControlFlow;

use trefoil_store::collection::Direction;
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::{Keyspace, Kind, Marks};

/// A key's type, encoding, deadline and elements. It includes expired keys and fields that have not
/// been deleted yet, because nodes must agree on those too.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shown {
    kind: u8,
    /// The flags that determine the reply of OBJECT ENCODING.
    marks: u8,
    deadline: Option<u64>,
    /// The elements in the collection's order, or sorted if the type is unordered.
    elements: Vec<Element>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Element {
    name: Vec<u8>,
    value: Vec<u8>,
    /// When the field expires, or the bits of the member's score.
    number: Option<u64>,
}

impl Shown {
    /// Reads a key of a database. Returns `None` if the key does not exist.
    pub(crate) fn of(keyspace: &Keyspace, db: u8, name: &[u8]) -> Option<Shown> {
        // This writer's clock is at zero, so it treats nothing as expired.
        let mut writer = Writer::new(0, 1);
        let key = keyspace.key(name);
        let mut txn = Txn::single(keyspace, &mut writer, db, &key);
        let meta = txn.peek(&key)?;
        let mut elements = Vec::new();
        let mut add = |name: &[u8], value: &[u8], number| {
            elements.push(Element { name: name.to_vec(), value: value.to_vec(), number });
        };
        match txn.peek_collection(&key) {
            None => {
                let string = txn.peek_string(&key).ok().flatten().expect("no collection");
                add(string.bytes(), b"", None);
            }
            Some(kept) => {
                if let Some(list) = kept.list(&txn) {
                    list.walk(Direction::Forward, 0, |value| {
                        add(value, b"", None);
                        ControlFlow::Continue(())
                    });
                } else if let Some(other) = kept.other() {
                    other.for_each(|name, value| add(name, value, None));
                } else if let Some(table) = kept.table(&txn) {
                    table.for_each(|field| add(field.name, field.value, field.deadline));
                    elements.sort();
                } else if let Some(sorted) = kept.sorted(&txn) {
                    sorted.walk(Direction::Forward, 0, |ranked| {
                        add(ranked.member, b"", Some(ranked.score.value().to_bits()));
                        ControlFlow::Continue(())
                    });
                }
            }
        }
        let (kind, marks) = (meta.kind.number(), meta.marks.bits());
        Some(Shown { kind, marks, deadline: meta.deadline, elements })
    }

    /// Clears the encoding flags, which depend on the key's history, so that only contents are
    /// compared.
    pub(crate) fn unmarked(self) -> Shown {
        Shown { marks: 0, ..self }
    }

    /// The names of the elements in order. For a string, this is its value.
    pub(crate) fn names(&self) -> Vec<Vec<u8>> {
        self.elements.iter().map(|element| element.name.clone()).collect()
    }

    /// The earliest deadline of the key or of any of its fields.
    pub(crate) fn soonest(&self) -> Option<u64> {
        let is_hash = self.kind == Kind::Hash.number();
        let fields = self.elements.iter().filter_map(|element| element.number.filter(|_| is_hash));
        fields.chain(self.deadline).min()
    }

    /// A fingerprint that is equal for equal contents. It is never 0.
    pub(crate) fn print(&self) -> u32 {
        let mut hasher = Fnv(0x811c_9dc5);
        self.hash(&mut hasher);
        hasher.0.max(1)
    }
}

/// A hash that is the same in every run and on every machine.
struct Fnv(u32);

impl std::hash::Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
    }

    fn finish(&self) -> u64 {
        self.0.into()
    }
}

impl fmt::Debug for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = Kind::of_number(self.kind).unwrap_or(Kind::String);
        write!(f, "{kind:?}, {:?}, until {:?}:", Marks::of_bits(self.marks), self.deadline)?;
        for Element { name, value, number } in &self.elements {
            write!(f, " {}", short(name))?;
            if !value.is_empty() {
                write!(f, "={}", short(value))?;
            }
            if let Some(number) = number {
                write!(f, "@{number}")?;
            }
        }
        Ok(())
    }
}

/// Formats bytes for display. Long values are cut to a prefix and their length.
fn short(bytes: &[u8]) -> String {
    match bytes.split_at_checked(20) {
        Some((start, _)) => format!("{}...({} bytes)", start.escape_ascii(), bytes.len()),
        None => bytes.escape_ascii().to_string(),
    }
}
