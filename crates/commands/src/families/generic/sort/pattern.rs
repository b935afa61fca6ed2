//! The patterns of BY and GET, which derive a key name from an element and may name a hash field.

use std::borrow::Cow;

use trefoil_store::txn::Txn;

/// A parsed BY or GET pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pattern<'c> {
    /// `#`: the element itself.
    Itself,
    /// `before*after->field`: the string at the derived key, or a field of the hash at that key.
    Key { before: &'c [u8], after: &'c [u8], field: Option<&'c [u8]> },
    /// A pattern without `*`, which never yields a value.
    Nothing,
}

impl<'c> Pattern<'c> {
    pub(super) fn new(pattern: &'c [u8]) -> Pattern<'c> {
        if pattern == b"#" {
            return Pattern::Itself;
        }
        let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
            return Pattern::Nothing;
        };
        let (before, after) = (&pattern[..star], &pattern[star + 1..]);
        match after.windows(2).position(|pair| pair == b"->") {
            // An arrow with no field name after it is part of the key name.
            Some(arrow) if arrow + 2 < after.len() => {
                let (after, field) = (&after[..arrow], Some(&after[arrow + 2..]));
                Pattern::Key { before, after, field }
            }
            _ => Pattern::Key { before, after, field: None },
        }
    }

    /// Resolves the pattern for an element. Returns `None` if the key or field is missing, or if
    /// the key has the wrong type.
    pub(super) fn look_up<'e>(self, txn: &mut Txn<'_>, element: &'e [u8]) -> Option<Cow<'e, [u8]>> {
        let (before, after, field) = match self {
            Pattern::Itself => return Some(element.into()),
            Pattern::Nothing => return None,
            Pattern::Key { before, after, field } => (before, after, field),
        };
        let name = [before, element, after].concat();
        let key = txn.key(&name);
        let value = match field {
            None => txn.string(&key).ok()??.bytes(),
            Some(name) => txn.hash(&key).ok()??.get(name)?.value,
        };
        Some(value.to_vec().into())
    }
}
