//! The memory limit of the process's cgroup, and the `maxmemory` that is derived from it.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use super::Settings;

/// The state that the server's `limits` thread shares with the rest of the node.
#[derive(Default)]
pub struct LimitSettings {
    /// An index into `yes`, `no`.
    pub(crate) cgroup_limits: AtomicU8,
    /// The cgroup's memory limit in bytes; 0 for none.
    pub memory: AtomicU64,
    /// The resident size from which the process is about to be killed; 0 without a limit.
    pub ceiling: AtomicU64,
    /// The used memory that fits below the ceiling at present; 0 without a limit.
    pub data_cap: AtomicU64,
    /// The process has almost reached the ceiling.
    pub is_exhausted: AtomicBool,
    /// The node has loaded data from a feature level whose releases derive no `maxmemory`.
    pub is_upgraded: AtomicBool,
    pub(crate) is_derived: AtomicBool,
}

impl LimitSettings {
    /// Whether `cgroup-limits` is `no`.
    #[must_use]
    pub fn ignores_cgroup(&self) -> bool {
        self.cgroup_limits.load(Relaxed) != 0
    }

    /// Whether `maxmemory` was derived from the memory limit.
    #[must_use]
    pub fn is_derived(&self) -> bool {
        self.is_derived.load(Relaxed)
    }
}

impl Settings {
    /// The limit on used memory: `maxmemory`, or less while the process is near its ceiling. 0 for
    /// none.
    #[inline]
    #[must_use]
    pub fn data_limit(&self) -> u64 {
        match (self.maxmemory.load(Relaxed), self.limits.data_cap.load(Relaxed)) {
            (limit, 0) | (0, limit) => limit,
            (maxmemory, cap) => maxmemory.min(cap),
        }
    }

    /// Whether keys may be evicted. A policy without `maxmemory` evicts nothing.
    #[must_use]
    pub fn evicts(&self) -> bool {
        self.maxmemory.load(Relaxed) != 0 && self.eviction_policy().is_some()
    }

    /// Sets `maxmemory`, unless it is configured. Returns whether it did.
    pub fn derive_maxmemory(&self, bytes: u64) -> bool {
        // The lock keeps a concurrent CONFIG SET from being overwritten.
        let given = self.given.read().unwrap_or_else(PoisonError::into_inner);
        if given.contains("maxmemory") {
            return false;
        }
        self.limits.is_derived.fetch_or(bytes > 0, Relaxed);
        self.maxmemory.store(bytes, Relaxed);
        self.limits.is_derived.store(bytes > 0, Relaxed);
        true
    }

    /// The limit that the data must fit when this node joins a cluster. A derived `maxmemory` rises
    /// with replicated data, so its upper bound counts. That is known before the mode is.
    #[must_use]
    pub fn join_memory_limit(&self) -> Option<u64> {
        match self.limits.ceiling.load(Relaxed) {
            ceiling if ceiling > 0 && !self.is_given("maxmemory") => Some(ceiling),
            _ => self.hard_memory_limit(),
        }
    }

    /// Whether the eviction policy is suspended: stored data is never deleted because of a limit
    /// that the operator did not choose.
    #[must_use]
    pub fn withholds_eviction(&self) -> bool {
        self.limits.is_derived()
            && self.maxmemory_policy.load(Relaxed) != 0
            && self.memcache.persistence.load(Relaxed)
    }

    /// Whether a `maxmemory` of 0 has to be in the configuration file to stay in force.
    pub(crate) fn needs_explicit_maxmemory(&self) -> bool {
        let applied = self.process.environment.get().map_or(&[][..], |it| &it.applied);
        self.limits.memory.load(Relaxed) > 0
            && self.is_given("maxmemory")
            && !applied.iter().any(|(_, parameter)| parameter == "maxmemory")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{rewrite, set};

    #[test]
    fn a_derived_value_neither_evicts_nor_replaces_a_configured_one() {
        let settings = Settings::default();
        set(&settings, &[(b"maxmemory-policy", b"allkeys-lru")]).expect("good");
        assert!(settings.derive_maxmemory(1_000));
        assert!(settings.eviction_policy().is_none());
        assert_eq!(settings.hard_memory_limit(), Some(1_000));
        set(&settings, &[(b"maxmemory", b"1000")]).expect("good");
        assert!(settings.eviction_policy().is_some() && !settings.derive_maxmemory(2_000));
        assert_eq!(settings.maxmemory.load(Relaxed), 1_000);
    }

    #[test]
    fn a_rewrite_saves_an_explicit_zero_but_no_derived_value() {
        let (settings, dir) = (Settings::default(), tempfile::tempdir().expect("a directory"));
        let path = dir.path().join("trefoil.conf");
        settings.set_config_file(path.clone());
        let rewritten = || {
            rewrite(&settings, &|| Ok(())).expect("it can be written");
            std::fs::read_to_string(&path).expect("a file")
        };
        settings.limits.memory.store(2_000, Relaxed);
        settings.derive_maxmemory(1_000);
        assert_eq!(rewritten(), "");
        set(&settings, &[(b"maxmemory", b"0")]).expect("good");
        assert!(rewritten().ends_with("\nmaxmemory 0\n"));
    }

    #[test]
    fn clients_have_a_default_limit_only_while_memory_is_exhausted() {
        let settings = Settings::default();
        settings.limits.memory.store(100 << 20, Relaxed);
        assert_eq!(settings.clients_memory_max(), None);
        settings.limits.is_exhausted.store(true, Relaxed);
        assert_eq!(settings.clients_memory_max(), Some(10 << 20));
        set(&settings, &[(b"maxmemory-clients", b"0")]).expect("good");
        assert_eq!(settings.clients_memory_max(), None);
    }
}
