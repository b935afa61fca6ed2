//! A list of keys in the form in which it is sent to another node.
//!
//! Each key is a `u8` database, a `u8` LFU counter, a little-endian `u16` length and the name.

use crate::record::codec::TABLES;

/// The database, the LFU counter and the key's length.
const HEADER_BYTES: usize = 4;
/// A list takes no more keys once it has this many bytes.
const FULL_BYTES: usize = 16 << 10;

/// An element of a [`KeyList`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedKey<'a> {
    /// Its database, below [`TABLES`].
    pub db: u8,
    /// Its LFU counter on the sender, or 0.
    pub frequency: u8,
    /// Its name, of at most [`KeyList::KEY_BYTES_MAX`] bytes.
    pub name: &'a [u8],
}

/// Encoded keys. It is always well-formed, and has at most [`KeyList::BYTES_MAX`] bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeyList(Vec<u8>);

impl KeyList {
    /// The longest key that can be listed.
    pub const KEY_BYTES_MAX: usize = u16::MAX as usize;
    /// The longest list.
    pub const BYTES_MAX: usize = FULL_BYTES + HEADER_BYTES + Self::KEY_BYTES_MAX;

    /// The bytes that a key takes in a list.
    pub(crate) fn bytes_of(name: &[u8]) -> usize {
        if name.len() > Self::KEY_BYTES_MAX { 0 } else { HEADER_BYTES + name.len() }
    }

    /// Adds a key to the last of `lists`, or to a new one if that is full. A key that is too long
    /// is left out.
    pub fn append(lists: &mut Vec<KeyList>, key: ListedKey<'_>) {
        let Ok(len) = u16::try_from(key.name.len()) else { return };
        if lists.last().is_none_or(|last| last.0.len() >= FULL_BYTES) {
            lists.push(KeyList::default());
        }
        let KeyList(bytes) = lists.last_mut().expect("there is a list");
        bytes.extend([key.db, key.frequency]);
        bytes.extend(len.to_le_bytes());
        bytes.extend(key.name);
    }

    /// Returns `None` if the bytes are malformed or too many.
    #[must_use]
    pub fn decode(bytes: Vec<u8>) -> Option<KeyList> {
        let mut rest = Some(&bytes[..]).filter(|it| it.len() <= Self::BYTES_MAX)?;
        while !rest.is_empty() {
            rest = split_first(rest)?.1;
        }
        Some(KeyList(bytes))
    }

    /// The encoded form.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The keys, in the order in which they were added.
    pub fn keys(&self) -> impl Iterator<Item = ListedKey<'_>> {
        std::iter::successors(split_first(&self.0), |(_, rest)| split_first(rest)).map(|it| it.0)
    }
}

fn split_first(bytes: &[u8]) -> Option<(ListedKey<'_>, &[u8])> {
    let (&[db, frequency, low, high], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let (name, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    (db < TABLES).then_some((ListedKey { db, frequency, name }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_its_version_5_bytes() {
        let keys = [
            ListedKey { db: 3, frequency: 9, name: b"ab" },
            ListedKey { db: 0, frequency: 0, name: b"" },
        ];
        let mut lists = Vec::new();
        for key in keys {
            KeyList::append(&mut lists, key);
        }
        assert_eq!(lists[0].bytes(), b"\x03\x09\x02\x00ab\0\0\0\0");
        let decoded = KeyList::decode(lists[0].bytes().to_vec()).expect("it is valid");
        assert!(decoded.keys().eq(keys));
    }

    #[test]
    fn malformed_and_oversized_lists_are_refused() {
        let oversized = vec![0; (KeyList::BYTES_MAX + 1).next_multiple_of(HEADER_BYTES)];
        for bytes in [&b"\0\0\x02\0a"[..], b"\0\0\0", b"\x10\0\0\0", &oversized] {
            assert_eq!(KeyList::decode(bytes.to_vec()), None);
        }
    }

    #[test]
    fn the_longest_keys_make_lists_that_decode() {
        let (name, mut lists) = (vec![b'k'; KeyList::KEY_BYTES_MAX + 1], Vec::new());
        for len in [FULL_BYTES - HEADER_BYTES - 1, name.len() - 1, name.len(), name.len() - 1] {
            KeyList::append(&mut lists, ListedKey { db: 0, frequency: 0, name: &name[..len] });
        }
        let count = |list: KeyList| KeyList::decode(list.0).map(|it| it.keys().count());
        assert_eq!(lists.into_iter().map(count).collect::<Vec<_>>(), [Some(2), Some(1)]);
    }
}
