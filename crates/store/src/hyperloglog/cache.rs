//! A worker's cache of recent estimates.
//!
//! Redis caches the estimate inside the value, but here a read must not write. This cache is keyed
//! by a seeded hash of the sketch, which is much cheaper than the estimate. It therefore needs no
//! invalidation and works on followers too.

use super::{Invalid, Sketch};
use crate::key::KeyHasher;

const SLOTS: usize = 1_024;

/// A direct-mapped table of hashes and estimates, allocated on first use.
#[derive(Default)]
pub(crate) struct EstimateCache(Vec<Option<(u64, u64)>>);

impl EstimateCache {
    /// Returns [`Sketch::count`] for a stored string.
    pub(crate) fn count(&mut self, hasher: &KeyHasher, bytes: &[u8]) -> Result<u64, Invalid> {
        let sketch = Sketch::parse(bytes)?;
        let hash = hasher.hash(bytes);
        self.0.resize(SLOTS, None);
        match &mut self.0[hash as usize % SLOTS] {
            Some((cached, count)) if *cached == hash => Ok(*count),
            slot => sketch.count().inspect(|&count| *slot = Some((hash, count))),
        }
    }
}
