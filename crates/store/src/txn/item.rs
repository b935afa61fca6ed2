//! Reads and writes strings as memcached items.

use crate::catalog::Namespace;
use crate::crdt::string_edit::StringEdit;
use crate::entry::{Entry, Value};
use crate::item::Item;
use crate::key::Key;

use super::{Deadline, Txn, WrongType};

/// The entry in [`Namespace::Policies`] that holds the time of a delayed `flush_all`, as a
/// little-endian `u64` of Unix milliseconds.
pub const SCHEDULED_FLUSH: &[u8] = b"memcache-flush-at";

/// A string with its memcached attributes. Valid until the transaction changes something.
#[derive(Clone, Copy)]
pub struct ItemView<'t> {
    /// The string.
    pub value: Value<'t>,
    /// Its attributes; [`Item::PLAIN`] if it was written through RESP.
    pub item: Item,
    /// When it expires, in Unix milliseconds.
    pub deadline: Option<u64>,
    /// Whether a memcached client has read it on this node since it was written.
    pub was_fetched: bool,
    /// The access bits before this read.
    pub access: u32,
    /// The entry's version if all replicas agree on it, and otherwise 0.
    version: u64,
}

impl ItemView<'_> {
    /// The CAS value, from 1 to `i64::MAX`. This may hash the string.
    #[must_use]
    pub fn cas(&self) -> u64 {
        self.item.cas(self.value.bytes(), self.version)
    }
}

impl Txn<'_> {
    /// Reads an item for a client, which counts as a use. A key of another type is a miss.
    #[inline]
    pub fn fetch_item(&mut self, key: &Key<'_>) -> Option<ItemView<'_>> {
        let entry = self.find_counting(key).filter(|entry| entry.is_string())?;
        let view = self.item_view(entry);
        self.touch(entry);
        entry.set_fetched();
        Some(view)
    }

    /// Reads an item without counting a hit or a use.
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn peek_item(&mut self, key: &Key<'_>) -> Result<Option<ItemView<'_>>, WrongType> {
        match self.find_or_hide::<true>(key) {
            Some((_, entry)) if !entry.is_string() => Err(WrongType),
            found => Ok(found.map(|(_, entry)| self.item_view(entry))),
        }
    }

    #[inline]
    fn item_view<'t>(&self, entry: Entry) -> ItemView<'t> {
        ItemView {
            value: entry.value(),
            item: entry.item().unwrap_or(Item::PLAIN),
            deadline: entry.deadline(),
            was_fetched: entry.was_fetched(),
            access: entry.access(),
            version: if self.keyspace.is_merged() { 0 } else { entry.version() },
        }
    }

    /// Stores an item under a new CAS value, and returns that value.
    #[inline]
    pub fn put_item(&mut self, key: &Key<'_>, value: &[u8], item: Item, deadline: Deadline) -> u64 {
        self.assert_may_change();
        let stamp = self.begin(key.bytes().len() + value.len() + 40);
        let item = item.stamped(stamp.hlc, self.writer.cas_issuer);
        self.put_with_item(key, value.into(), Some(item), deadline);
        item.cas(value, 0)
    }

    /// Like [`Txn::put_item`], but appends to an existing string.
    pub fn append_item(&mut self, key: &Key<'_>, suffix: &[u8], item: Item) -> u64 {
        self.assert_may_change();
        let item = item.stamped(self.begin(0).hlc, self.writer.cas_issuer);
        self.edit_string(key, &StringEdit { offset: None, bytes: suffix.into(), item: Some(item) });
        item.cas(&[], 0)
    }

    /// The time of a delayed `flush_all` that is still to come, in Unix milliseconds.
    #[inline]
    pub fn scheduled_flush(&mut self) -> Option<u64> {
        let catalog = self.keyspace.catalog();
        let version = catalog.version(Namespace::Policies);
        if self.writer.scheduled_flush.version != version {
            let stored = catalog.get(Namespace::Policies, SCHEDULED_FLUSH);
            let at_ms = stored.and_then(|it| it[..].try_into().ok()).map_or(0, u64::from_le_bytes);
            self.writer.scheduled_flush = CachedFlush { version, at_ms };
        }
        Some(self.writer.scheduled_flush.at_ms).filter(|&at_ms| at_ms > self.now_ms())
    }
}

/// A writer's copy of the [`SCHEDULED_FLUSH`] entry, as of a version of the catalog.
#[derive(Default)]
pub(super) struct CachedFlush {
    version: u64,
    at_ms: u64,
}
