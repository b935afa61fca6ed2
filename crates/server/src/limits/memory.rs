//! Derives `maxmemory` from a memory limit, and checks whether a configured one fits.
//!
//! tests/clients/memory/test_limits.py checks that a full node stays within its limit.

const MB: u64 = 1 << 20;
/// The process without data.
const BASE_BYTES: u64 = 32 * MB;

/// The resident size from which a process under `hard_limit` is about to be killed.
pub(super) fn ceiling(hard_limit: u64) -> u64 {
    hard_limit - hard_limit / 20
}

/// A cgroup's memory limit, and the mode that has to fit into it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Budget {
    pub(super) limit: u64,
    /// See [`ceiling`].
    pub(super) ceiling: u64,
    /// Multi-leader or leaderless mode, in which CRDT metadata can double the memory.
    pub(super) is_merging: bool,
}

impl Budget {
    /// The `maxmemory` that leaves room for buffers and fragmentation, in whole megabytes.
    pub(super) fn safe(self) -> u64 {
        let bytes = self.room() / 100 * if self.is_merging { 45 } else { 70 };
        (bytes / MB).max(1) * MB
    }

    /// Whether a node that is full at `maxmemory` can stay within the limit at all.
    pub(super) fn fits(self, maxmemory: u64) -> bool {
        maxmemory <= self.safe().max(self.room() / 100 * if self.is_merging { 50 } else { 90 })
    }

    fn room(self) -> u64 {
        self.limit.saturating_sub(BASE_BYTES).max(self.limit / 4)
    }
}

/// Where a node's new data comes from.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// Writes that have passed this node's own check of `maxmemory`.
    Clients,
    /// Other nodes, which check their own `maxmemory`.
    Peers,
    /// The data directory, a backup or Redis.
    Load,
}

/// The node's memory in bytes.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    /// Keys and values.
    pub(super) data: u64,
    /// The same with CRDT metadata.
    pub(super) used: u64,
    pub(super) resident: u64,
    pub(super) source: Source,
}

/// The derived `maxmemory` under one budget.
pub(super) struct Derived {
    pub(super) budget: Budget,
    /// The value, while the node may exceed the safe one. It only rises, so freed memory can be
    /// reused.
    stretched: Option<u64>,
    /// The node had no limit until this start, so it may exceed the safe value whatever its data
    /// is.
    is_upgraded: bool,
    is_new: bool,
}

impl Derived {
    /// The state before the first sample, whose data counts as loaded.
    pub(super) fn new(budget: Budget, is_upgraded: bool) -> Derived {
        Derived { budget, stretched: None, is_upgraded, is_new: true }
    }

    /// Whether the node may exceed the safe value.
    pub(super) fn is_stretched(&self) -> bool {
        self.stretched.is_some()
    }

    /// Returns the value. If loaded or replicated data exceeds the safe one, the node takes writes
    /// until the process reaches the ceiling, or until the data is well below the safe value again.
    pub(super) fn update(&mut self, usage: Usage) -> u64 {
        let safe = self.budget.safe();
        let margin = safe / 16;
        let source = if std::mem::take(&mut self.is_new) { Source::Load } else { usage.source };
        let is_too_large = match source {
            Source::Clients => false,
            // A full node is always slightly above its limit, and so are its replicas.
            Source::Peers => usage.data > safe + margin,
            Source::Load => usage.data > safe,
        };
        if is_too_large || self.is_upgraded {
            self.stretched.get_or_insert(usage.used);
        } else if usage.data < safe - margin {
            self.stretched = None;
        }
        // Above the ceiling the value must not follow the data, or each sample would admit a write.
        if let Some(value) = &mut self.stretched
            && let Some(free) = self.budget.ceiling.checked_sub(usage.resident)
        {
            *value = (*value).max(usage.used + free / 2);
        }
        safe.max(self.stretched.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{Clients, Load, Peers};
    use super::*;

    const BUDGET: Budget = Budget { limit: 1_024 * MB, ceiling: 972 * MB, is_merging: false };

    fn update(derived: &mut Derived, data_mb: u64, resident_mb: u64, source: Source) -> u64 {
        let (data, resident) = (data_mb * MB, resident_mb * MB);
        derived.update(Usage { data, used: data, resident, source }) / MB
    }

    #[test]
    fn the_safe_value_depends_on_the_mode_and_always_fits() {
        let merging = Budget { is_merging: true, ..BUDGET };
        assert_eq!([BUDGET.safe(), merging.safe()], [694 * MB, 446 * MB]);
        assert!(BUDGET.fits(890 * MB) && !BUDGET.fits(900 * MB) && !merging.fits(500 * MB));
        for limit in [1, MB, 32 * MB, 33 * MB, u64::MAX] {
            let budget = Budget { limit, ..merging };
            assert!(budget.safe() > 0 && budget.fits(budget.safe()), "{limit}");
        }
    }

    /// A node that has started without data.
    fn empty() -> Derived {
        let mut derived = Derived::new(BUDGET, false);
        assert_eq!(update(&mut derived, 0, 20, Clients), 694);
        derived
    }

    #[test]
    fn a_full_node_and_its_replicas_keep_their_value() {
        assert_eq!(update(&mut empty(), 800, 850, Clients), 694);
        assert_eq!(update(&mut empty(), 700, 750, Peers), 694);
    }

    #[test]
    fn larger_data_may_grow_until_the_process_is_close_to_the_limit() {
        let mut derived = Derived::new(BUDGET, false);
        assert_eq!(update(&mut derived, 800, 872, Clients), 850);
        assert_eq!(update(&mut derived, 850, 932, Clients), 870);
        assert_eq!(update(&mut derived, 871, 980, Clients), 870);
        assert_eq!(update(&mut derived, 680, 970, Clients), 870, "freed memory can be reused");
    }

    #[test]
    fn any_excess_of_loaded_data_lifts_the_value() {
        assert_eq!(update(&mut Derived::new(BUDGET, false), 695, 772, Clients), 795);
        assert_eq!(update(&mut empty(), 695, 772, Load), 795);
    }

    #[test]
    fn a_process_above_the_ceiling_starts_with_the_memory_in_use() {
        assert_eq!(update(&mut Derived::new(BUDGET, true), 930, 1_000, Clients), 930);
    }

    #[test]
    fn the_safe_value_returns_with_less_data_except_after_an_upgrade() {
        let mut follower = empty();
        assert_eq!(update(&mut follower, 800, 872, Peers), 850);
        assert_eq!(update(&mut follower, 600, 872, Peers), 694);
        assert_eq!(update(&mut follower, 700, 872, Peers), 694);
        let mut upgraded = Derived::new(BUDGET, true);
        assert_eq!(update(&mut upgraded, 690, 772, Clients), 790);
        assert_eq!(update(&mut upgraded, 100, 772, Clients), 790);
    }
}
