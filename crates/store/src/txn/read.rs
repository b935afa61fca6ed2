//! Read access to keys for command handlers. Expired keys are treated as missing.

use crate::access::PastUse;
use crate::entry::{Entry, SharedBytes, Value};
use crate::index::Found;
use crate::key::Key;
use crate::kind::{Kind, Marks};
use crate::record::Cause;

use super::merged::Removal;
use super::{Mode, Txn};

/// The key holds a type that the command does not operate on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrongType;

/// A string in the store. Valid until the transaction changes something.
#[derive(Clone, Copy)]
pub struct StringView<'t> {
    value: Value<'t>,
    /// When the key expires, Unix milliseconds.
    pub deadline: Option<u64>,
    /// Whether OBJECT ENCODING reports `raw` regardless of the length.
    pub raw: bool,
}

impl<'t> StringView<'t> {
    /// Its bytes.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &'t [u8] {
        self.value.bytes()
    }

    /// The value's shared buffer, if the string is large.
    #[inline]
    #[must_use]
    pub fn shared(&self) -> Option<&'t SharedBytes> {
        match self.value {
            Value::Inline(_) => None,
            Value::Shared(shared) => Some(shared),
        }
    }
}

/// A key's metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta {
    /// The type of its value.
    pub kind: Kind,
    /// When it expires, Unix milliseconds.
    pub deadline: Option<u64>,
    /// Changes whenever the key changes.
    pub version: u64,
    /// The access bits, see [`crate::access`].
    pub access: u32,
    /// Bytes of memory.
    pub memory: usize,
    /// Flags from the value's history that determine its OBJECT ENCODING.
    pub marks: Marks,
}

impl<'a> Txn<'a> {
    /// The entry of a key, whether or not its deadline has passed.
    #[inline(always)]
    pub(super) fn look_up(&mut self, key: &Key<'_>) -> Option<(Found, Entry)> {
        let state = self.held(key.stripe() as u16).state_mut();
        let found = state.index.find(key.place(), key.tag(), |pointer| {
            Entry::from_pointer(pointer).key() == key.bytes()
        })?;
        let entry = Entry::from_pointer(found.entry);
        if state.capture.is_some() {
            state.preserve(key, entry);
        }
        Some((found, entry))
    }

    /// Finds the entry of a key. An expired key is deleted and reported as missing; a follower only
    /// hides it.
    #[inline(always)]
    pub(super) fn find(&mut self, key: &Key<'_>) -> Option<(Found, Entry)> {
        self.find_or_hide::<false>(key)
    }

    /// Like [`Txn::find`], but with `HIDES` an expired key may be hidden instead of deleted.
    /// Callers that set `HIDES` must not base a write on the key's absence.
    #[inline(always)]
    pub(super) fn find_or_hide<const HIDES: bool>(
        &mut self,
        key: &Key<'_>,
    ) -> Option<(Found, Entry)> {
        let Some((found, entry)) = self.look_up(key) else {
            self.saw_absence(key);
            return None;
        };
        if self.has_expired(entry) {
            let hides = HIDES && (self.writer.hides_expired || self.may_be_renewed(key, entry));
            if hides
                || self.writer.following_ms.is_some()
                || self.writer.is_foreign(self.keyspace, self.table, key.bytes())
            {
                self.saw(entry.version());
            } else {
                self.delete_as(key, found, Cause::Expired, Removal::Expiry);
            }
            return None;
        }
        self.saw(entry.version());
        Some((found, entry))
    }

    /// Whether another replica may have renewed a key that has expired here.
    fn may_be_renewed(&self, key: &Key<'_>, entry: Entry) -> bool {
        self.keyspace.expiry_limits().is_some_and(|limits| {
            limits.on_expired_key();
            let shard = self.keyspace.shard_of(key.stripe());
            entry.deadline() > Some(limits.confirmed_ms(shard, entry.version()))
        })
    }

    /// Notes that the reply depends on a key not existing.
    #[inline(always)]
    pub(super) fn saw_absence(&mut self, key: &Key<'_>) {
        let version = self.held(key.stripe() as u16).state().last_delete;
        self.saw(version);
    }

    /// Whether an entry's deadline has passed. Nothing expires during a replay or a merge.
    #[inline(always)]
    pub(super) fn has_expired(&self, entry: Entry) -> bool {
        entry.deadline().is_some_and(|deadline| match self.mode {
            Mode::Serving => deadline <= self.writer.stored_expiry_ms(),
            Mode::Replaying | Mode::Merging => false,
        })
    }

    /// Deletes a key if it has expired, or else some of its expired fields. Returns how many.
    pub(crate) fn delete_expired(&mut self, key: &Key<'_>) -> usize {
        if self.find(key).is_none() {
            return 1;
        }
        let count = self.expire_fields(key);
        if count > 0 {
            self.log_field_expiry();
        }
        count
    }

    #[inline]
    pub(super) fn find_counting(&mut self, key: &Key<'_>) -> Option<Entry> {
        let found = self.find_or_hide::<true>(key).map(|(_, entry)| entry);
        if found.is_some() {
            self.tally.hits.add(1);
        } else {
            self.tally.misses.add(1);
        }
        found
    }

    /// Reads the string at `key`. Counts as a use of the key, and as a hit or a miss.
    #[inline]
    pub fn string(&mut self, key: &Key<'_>) -> Result<Option<StringView<'_>>, WrongType> {
        let Some(entry) = self.find_counting(key) else { return Ok(None) };
        self.touch(entry);
        view(entry).map(Some)
    }

    /// Reads the string at `key` for a command that will change it. Counts no hit or miss.
    #[inline]
    pub fn string_to_change(&mut self, key: &Key<'_>) -> Result<Option<StringView<'_>>, WrongType> {
        match self.find(key) {
            Some((_, entry)) => view(entry).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a key's metadata. Counts as a hit or a miss, but not as a use.
    pub fn meta(&mut self, key: &Key<'_>) -> Option<Meta> {
        self.find_counting(key).map(meta_of)
    }

    /// Like [`Txn::meta`], but counts nothing; for WATCH and for tools.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<Meta> {
        self.find_or_hide::<true>(key).map(|(_, entry)| meta_of(entry))
    }

    /// The string of a key without counting a hit or a use, for tools.
    pub fn peek_string(&mut self, key: &Key<'_>) -> Result<Option<StringView<'_>>, WrongType> {
        match self.find_or_hide::<true>(key) {
            Some((_, entry)) => view(entry).map(Some),
            None => Ok(None),
        }
    }

    /// Counts a use of a key (TOUCH). Returns whether the key exists.
    pub fn touch_key(&mut self, key: &Key<'_>) -> bool {
        let found = self.find_counting(key);
        if let Some(entry) = found {
            self.touch(entry);
        }
        found.is_some()
    }

    /// Sets a key's idle time or access frequency to one reported by another server, if the
    /// eviction policy tracks that measure.
    pub fn pretend_use(&mut self, key: &Key<'_>, used: PastUse) {
        let access = self.keyspace.access_mode().past(used, self.writer.data_ms());
        if let (Some(access), Some((_, entry))) = (access, self.find_or_hide::<true>(key)) {
            entry.set_access(access);
        }
    }

    #[inline]
    pub(super) fn touch(&mut self, entry: Entry) {
        let used = self.used(entry);
        if used != entry.access() {
            entry.set_access(used);
            if self.writer.read_reports.is_enabled {
                let now_ms = self.writer.data_ms();
                self.writer.read_reports.add(self.keyspace, self.table, entry, now_ms);
            }
        }
    }

    /// The access bits of an entry after this use of it.
    #[inline]
    pub(super) fn used(&mut self, entry: Entry) -> u32 {
        if self.writer.no_touch {
            return entry.access();
        }
        let now_ms = self.writer.data_ms();
        self.keyspace.access_mode().touched(entry.access(), now_ms, || self.writer.random())
    }
}

fn meta_of(entry: Entry) -> Meta {
    Meta {
        kind: entry.kind(),
        deadline: entry.deadline(),
        version: entry.version(),
        access: entry.access(),
        memory: entry.memory(),
        marks: entry.marks(),
    }
}

#[inline]
fn view<'t>(entry: Entry) -> Result<StringView<'t>, WrongType> {
    if !entry.is_string() {
        return Err(WrongType);
    }
    let raw = entry.marks().has(Marks::RAW);
    Ok(StringView { value: entry.value(), deadline: entry.deadline(), raw })
}
