//! Earlier values of large strings, which a concurrent edit may have as its base (ADR 69).
//!
//! This is a bounded cache that is never stored. A value is found by its digest, so a missing or
//! stale entry can cost a state transfer, but cannot change the result of a merge.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use trefoil_clock::Lsn;

use super::string_edit::digest;
use crate::entry::{SharedBytes, Value};
use crate::sync::{Mutex, lock};

const HISTORY_BYTES_MAX: usize = 32 << 20;
/// Keeping overwritten values costs a copy, so it stops this long after the last edit.
const USED_FOR_MS: u64 = 600_000;

/// An earlier value of a string.
pub(crate) enum Version {
    /// It was overwritten or deleted. The digest is computed when a merge first needs it.
    Whole(SharedBytes, OnceLock<u64>),
    Edited(Undo),
}

/// Turns the result of an edit back into its base.
pub(crate) struct Undo {
    /// The digest before the edit.
    pub(crate) base: u64,
    /// The digest after the edit.
    pub(crate) result: u64,
    pub(crate) base_len: usize,
    pub(crate) offset: usize,
    pub(crate) overwritten: Box<[u8]>,
}

struct Replaced {
    /// The end of the log when the value was replaced.
    lsn: Lsn,
    key: Box<[u8]>,
    version: Version,
}

impl Replaced {
    fn memory(&self) -> usize {
        let value = match &self.version {
            Version::Whole(value, _) => value.capacity(),
            Version::Edited(undo) => undo.overwritten.len(),
        };
        2 * size_of::<Replaced>() + self.key.len() + value
    }
}

/// The digests of edited strings, by address. The weak reference reserves the address, and makes
/// [`Arc::make_mut`] move a value that it changes. An entry therefore never matches other content.
#[derive(Default)]
struct Digests {
    by_address: BTreeMap<usize, (Weak<Vec<u8>>, u64)>,
    /// The length at which the entries of freed values are next removed.
    prune_at: usize,
}

/// The state that a keyspace needs to log and merge edits of large strings.
#[derive(Default)]
pub(crate) struct StringHistory {
    /// The Unix time until which overwritten values are kept.
    used_until_ms: AtomicU64,
    /// Edits log their whole result.
    pub(crate) logs_whole: AtomicBool,
    /// The bytes of the values that were rebuilt for consecutive late records.
    pub(crate) rebuilt_bytes: AtomicUsize,
    /// Oldest first.
    replaced: Mutex<VecDeque<Arc<Replaced>>>,
    /// The memory of `replaced`, which changes under its lock.
    bytes: AtomicUsize,
    digests: Mutex<Digests>,
}

impl StringHistory {
    pub(crate) fn on_edit(&self, now_ms: u64) {
        self.used_until_ms.store(now_ms + USED_FOR_MS, Relaxed);
    }

    #[inline]
    pub(crate) fn is_used(&self, now_ms: u64) -> bool {
        now_ms < self.used_until_ms.load(Relaxed)
    }

    pub(crate) fn memory(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// The digest of a stored string. A shared one is hashed only once.
    pub(crate) fn digest(&self, value: Value<'_>) -> u64 {
        let Value::Shared(shared) = value else { return digest(value.bytes()) };
        let known = lock(&self.digests).by_address.get(&address(shared)).map(|it| it.1);
        known.unwrap_or_else(|| {
            let digest = digest(shared);
            self.set_digest(value, digest);
            digest
        })
    }

    pub(crate) fn set_digest(&self, value: Value<'_>, digest: u64) {
        let Value::Shared(shared) = value else { return };
        let Digests { by_address, prune_at } = &mut *lock(&self.digests);
        if by_address.len() >= *prune_at {
            by_address.retain(|_, (value, _)| value.strong_count() > 0);
            *prune_at = 2 * by_address.len();
        }
        by_address.insert(address(shared), (Arc::downgrade(shared), digest));
    }

    /// Adds a value, and drops the oldest ones beyond `bytes_max`.
    pub(crate) fn add(&self, lsn: Lsn, key: &[u8], version: Version, bytes_max: usize) {
        let new = Replaced { lsn, key: key.into(), version };
        let Some(room) = bytes_max.min(HISTORY_BYTES_MAX).checked_sub(new.memory()) else { return };
        self.shrink_to(room);
        let mut replaced = lock(&self.replaced);
        self.bytes.fetch_add(new.memory(), Relaxed);
        replaced.push_back(Arc::new(new));
    }

    pub(crate) fn shrink_to(&self, bytes_max: usize) {
        self.drop_while(|_| self.memory() > bytes_max);
    }

    /// Drops the values that were replaced before `lsn`.
    pub(crate) fn drop_before(&self, lsn: Lsn) {
        self.drop_while(|oldest| oldest.lsn < lsn);
    }

    fn drop_while(&self, is_dropped: impl Fn(&Replaced) -> bool) {
        let mut replaced = lock(&self.replaced);
        while let Some(oldest) = replaced.pop_front_if(|oldest| is_dropped(oldest)) {
            self.bytes.fetch_sub(oldest.memory(), Relaxed);
        }
        if replaced.len() < replaced.capacity() / 4 {
            replaced.shrink_to_fit();
        }
    }

    /// Rebuilds the value of `key` that has the digest `wanted`, given the key's `current` values.
    pub(crate) fn find(&self, key: &[u8], wanted: u64, current: &[Value<'_>]) -> Option<Vec<u8>> {
        // Workers must not wait for the hashing and copying.
        let replaced: Vec<_> =
            lock(&self.replaced).iter().filter(|it| *it.key == *key).cloned().collect();
        let mut wholes: BTreeMap<u64, &[u8]> =
            current.iter().map(|value| (self.digest(*value), value.bytes())).collect();
        // For each value that can be rebuilt, the edit that leads towards a whole one.
        let mut undos = BTreeMap::<u64, &Undo>::new();
        for version in replaced.iter().rev().map(|it| &it.version) {
            let is_known = |digest| wholes.contains_key(&digest) || undos.contains_key(&digest);
            match version {
                _ if is_known(wanted) => break,
                Version::Whole(value, known) => {
                    wholes.insert(*known.get_or_init(|| digest(value)), value);
                }
                Version::Edited(undo) if is_known(undo.result) && !is_known(undo.base) => {
                    undos.insert(undo.base, undo);
                }
                Version::Edited(_) => {}
            }
        }
        let path = std::iter::successors(undos.get(&wanted), |undo| undos.get(&undo.result));
        let path: Vec<_> = path.collect();
        let mut value = wholes.get(&path.last().map_or(wanted, |undo| undo.result))?.to_vec();
        for Undo { base_len, offset, overwritten, .. } in path.into_iter().rev() {
            value.truncate(*base_len);
            value.get_mut(*offset..offset + overwritten.len())?.copy_from_slice(overwritten);
        }
        Some(value)
    }
}

fn address(shared: &SharedBytes) -> usize {
    Arc::as_ptr(shared).addr()
}
