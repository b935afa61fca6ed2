//! The node's cache of script sources. Like Redis's, it is neither persisted nor replicated.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use trefoil_replica::sync::lock;
use trefoil_script::{Script, Sha};

use super::Plan;

/// The number of scripts kept for EVAL. Scripts from SCRIPT LOAD do not count.
const EVICTABLE_MAX: usize = 500;
/// The total length of their sources. The newest is kept even if it is longer.
const EVICTABLE_BYTES_MAX: usize = 64 << 20;

/// How long a script stays cached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// It may be evicted to make room.
    Evictable,
    /// It stays until SCRIPT FLUSH.
    UntilFlush,
}

/// A script that is known to compile.
pub struct CachedScript {
    pub script: Script,
    pub(crate) plan: Plan,
    is_referenced: AtomicBool,
    is_removed: AtomicBool,
}

impl CachedScript {
    /// Protects the script from the next round of eviction.
    pub(crate) fn touch(&self) {
        if !self.is_referenced.load(Relaxed) {
            self.is_referenced.store(true, Relaxed);
        }
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Relaxed)
    }
}

/// This node's scripts by SHA-1 digest.
#[derive(Default)]
pub struct ScriptCache {
    state: Mutex<State>,
    /// Increases after scripts are removed, so that workers drop their compiled copies.
    generation: AtomicU64,
    /// Scripts that were dropped to make room for others.
    pub evicted: AtomicU64,
}

#[derive(Default)]
struct State {
    scripts: HashMap<Sha, Arc<CachedScript>>,
    /// The queue for second-chance eviction.
    evictable: VecDeque<Sha>,
    /// The total length of the sources in that queue.
    evictable_bytes: usize,
    /// The total length of all sources.
    bytes: usize,
}

impl ScriptCache {
    /// Looks up a script by digest.
    pub fn get(&self, sha: &Sha) -> Option<Arc<CachedScript>> {
        lock(&self.state).scripts.get(sha).cloned()
    }

    /// The number of cached scripts.
    pub fn count(&self) -> usize {
        lock(&self.state).scripts.len()
    }

    /// The total length of the cached sources, in bytes.
    pub fn memory(&self) -> u64 {
        lock(&self.state).bytes as u64
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Adds an evictable script, unless another worker just did.
    pub(crate) fn insert(&self, sha: Sha, script: Script) -> Arc<CachedScript> {
        let plan = Plan::of(&script.analyze());
        let mut state = lock(&self.state);
        if let Some(cached) = state.scripts.get(&sha) {
            return Arc::clone(cached);
        }
        let len = script.source.len();
        while (state.evictable.len() >= EVICTABLE_MAX
            || state.evictable_bytes + len > EVICTABLE_BYTES_MAX)
            && let Some(oldest) = state.evictable.pop_front()
        {
            if state.scripts[&oldest].is_referenced.swap(false, Relaxed) {
                state.evictable.push_back(oldest);
            } else if let Some(evicted) = state.scripts.remove(&oldest) {
                state.evictable_bytes -= evicted.script.source.len();
                state.bytes -= evicted.script.source.len();
                evicted.is_removed.store(true, Relaxed);
                self.evicted.fetch_add(1, Relaxed);
                self.generation.fetch_add(1, Release);
            }
        }
        let cached = Arc::new(CachedScript {
            script,
            plan,
            is_referenced: false.into(),
            is_removed: false.into(),
        });
        state.scripts.insert(sha, Arc::clone(&cached));
        state.evictable.push_back(sha);
        state.evictable_bytes += len;
        state.bytes += len;
        cached
    }

    /// Exempts a script from eviction.
    pub(crate) fn pin(&self, sha: &Sha) {
        let mut state = lock(&self.state);
        if let Some(at) = state.evictable.iter().position(|other| other == sha) {
            state.evictable.remove(at);
            state.evictable_bytes -= state.scripts[sha].script.source.len();
        }
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        let mut state = lock(&self.state);
        for cached in std::mem::take(&mut *state).scripts.values() {
            cached.is_removed.store(true, Relaxed);
        }
        self.generation.fetch_add(1, Release);
    }
}

/// Reads a digest in either case.
pub fn parse_sha(text: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(text).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}
