//! Remembers the documents that are approaching their size limit, for the log and the metrics.

use std::collections::BTreeMap;

use crate::sync::{Mutex, lock};

/// A document is listed for this long after its last edit.
const LISTED_MS: u64 = 3_600_000;
const COUNT_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 1_024;

/// The keys of the large documents that this process has edited lately.
#[derive(Default)]
pub struct LargeDocuments(Mutex<BTreeMap<Box<[u8]>, Listing>>);

#[derive(Default)]
struct Listing {
    edited_ms: u64,
    is_reported: bool,
}

impl LargeDocuments {
    /// Records an attempt to edit a large document.
    pub fn insert(&self, key: &[u8], now_ms: u64) {
        let mut listed = lock(&self.0);
        if listed.len() < COUNT_MAX {
            listed.entry(shortened(key).into()).or_default().edited_ms = now_ms;
        }
    }

    /// Forgets a document that has become small.
    pub fn remove(&self, key: &[u8]) {
        lock(&self.0).remove(shortened(key));
    }

    /// The number of listed documents.
    #[must_use]
    pub fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// Forgets idle documents, and returns the keys that no earlier call has returned.
    #[must_use]
    pub fn take_new(&self, now_ms: u64) -> Vec<Box<[u8]>> {
        let mut new = Vec::new();
        lock(&self.0).retain(|key, listing| {
            if !std::mem::replace(&mut listing.is_reported, true) {
                new.push(key.clone());
            }
            listing.edited_ms.abs_diff(now_ms) < LISTED_MS
        });
        new
    }
}

fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}
