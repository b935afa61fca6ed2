//! The 24 access bits of an entry, which record when (LRU) or how often (LFU) it was used.
//!
//! Under LRU they hold the time in seconds, modulo 2^24. Under LFU they hold the time in minutes,
//! modulo 2^16, followed by an 8-bit logarithmic counter. The counter starts at 5, rises with
//! probability `1 / ((counter - 5) * factor + 1)` and falls by one for every `decay` minutes
//! without use. The scheme and its constants match Redis, so that OBJECT FREQ and OBJECT IDLETIME
//! have the same meaning.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

/// The initial LFU counter of an entry.
const LFU_INITIAL: u32 = 5;

/// Selects the meaning of the access bits, according to `maxmemory-policy`.
pub struct AccessMode {
    counts: AtomicBool,
    lfu_log_factor: AtomicU32,
    lfu_decay_minutes: AtomicU32,
}

/// Access history of a key, as reported by another server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PastUse {
    /// The idle time in seconds.
    SecondsAgo(u64),
    /// The LFU counter.
    Frequency(u8),
}

impl Default for AccessMode {
    fn default() -> AccessMode {
        AccessMode {
            counts: AtomicBool::new(false),
            lfu_log_factor: AtomicU32::new(10),
            lfu_decay_minutes: AtomicU32::new(1),
        }
    }
}

impl Clone for AccessMode {
    fn clone(&self) -> AccessMode {
        AccessMode {
            counts: self.counts.load(Relaxed).into(),
            lfu_log_factor: self.lfu_log_factor.load(Relaxed).into(),
            lfu_decay_minutes: self.lfu_decay_minutes.load(Relaxed).into(),
        }
    }
}

impl AccessMode {
    /// Makes entries record when they were last used.
    pub fn set_lru(&self) {
        self.counts.store(false, Relaxed);
    }

    /// Makes entries record how often they are used.
    pub fn set_lfu(&self) {
        self.counts.store(true, Relaxed);
    }

    /// Applies `lfu-log-factor` and `lfu-decay-time` (in minutes).
    pub fn set_lfu_parameters(&self, log_factor: u32, decay_minutes: u32) {
        self.lfu_log_factor.store(log_factor, Relaxed);
        self.lfu_decay_minutes.store(decay_minutes, Relaxed);
    }

    /// Whether the access bits hold an LFU counter.
    #[inline]
    #[must_use]
    pub fn is_lfu(&self) -> bool {
        self.counts.load(Relaxed)
    }

    /// The access bits of a newly created entry.
    #[inline]
    pub(crate) fn fresh(&self, now_ms: u64) -> u32 {
        if self.is_lfu() { minutes(now_ms) << 8 | LFU_INITIAL } else { seconds(now_ms) }
    }

    /// The access bits after one more use. `random` must be uniformly distributed.
    #[inline]
    pub(crate) fn touched(&self, bits: u32, now_ms: u64, random: impl FnOnce() -> u32) -> u32 {
        if !self.is_lfu() {
            return seconds(now_ms);
        }
        let counter = self.frequency(bits, now_ms);
        let base = counter.saturating_sub(LFU_INITIAL);
        let odds = base.saturating_mul(self.lfu_log_factor.load(Relaxed)).saturating_add(1);
        let rises = counter < 255 && random() < u32::MAX / odds;
        minutes(now_ms) << 8 | (counter + u32::from(rises))
    }

    /// The access bits after a use on another node, where the LFU counter has reached `frequency`.
    pub(crate) fn touched_elsewhere(&self, bits: u32, frequency: u8, now_ms: u64) -> u32 {
        if !self.is_lfu() {
            return seconds(now_ms);
        }
        minutes(now_ms) << 8 | self.frequency(bits, now_ms).max(frequency.into())
    }

    /// Converts imported access history to access bits. Returns `None` if the current mode does not
    /// track that kind of history.
    pub(crate) fn past(&self, used: PastUse, now_ms: u64) -> Option<u32> {
        match (used, self.is_lfu()) {
            (PastUse::SecondsAgo(ago), false) => {
                Some(seconds(now_ms.saturating_sub(ago.saturating_mul(1000))))
            }
            (PastUse::Frequency(counter), true) => Some(minutes(now_ms) << 8 | u32::from(counter)),
            _ => None,
        }
    }

    /// The LFU counter after decay up to `now_ms`, as OBJECT FREQ reports it.
    #[must_use]
    pub fn frequency(&self, bits: u32, now_ms: u64) -> u32 {
        let elapsed = elapsed(minutes(now_ms), bits >> 8, 0xffff);
        let periods = elapsed.checked_div(self.lfu_decay_minutes.load(Relaxed)).unwrap_or(0);
        (bits & 0xff).saturating_sub(periods)
    }

    /// Milliseconds since the last use, with a resolution of one second, for OBJECT IDLETIME.
    #[must_use]
    pub fn idle_ms(&self, bits: u32, now_ms: u64) -> u64 {
        u64::from(elapsed(seconds(now_ms), bits, 0x00ff_ffff)) * 1000
    }
}

/// The time since `then` on a clock that wraps after `mask`. Each worker has its own time, so a use
/// can seem to be slightly in the future. That counts as now, not as the oldest use possible.
fn elapsed(now: u32, then: u32, mask: u32) -> u32 {
    const AHEAD_MAX: u32 = 60;
    if then.wrapping_sub(now) & mask <= AHEAD_MAX { 0 } else { now.wrapping_sub(then) & mask }
}

fn seconds(now_ms: u64) -> u32 {
    (now_ms / 1000) as u32 & 0x00ff_ffff
}

fn minutes(now_ms: u64) -> u32 {
    (now_ms / 60_000) as u32 & 0xffff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_rises_with_use_and_falls_with_time() {
        let mode = AccessMode::default();
        mode.set_lfu();
        let bits = mode.fresh(0);
        assert_eq!(mode.frequency(bits, 0), 5);
        let used = mode.touched(bits, 0, || 0);
        assert_eq!(mode.frequency(used, 0), 6);
        assert_eq!(mode.frequency(used, 3 * 60_000), 3);
        assert_eq!(mode.touched(255, 0, || 0) & 0xff, 255);
    }

    #[test]
    fn another_nodes_counter_never_lowers_this_one() {
        let mode = AccessMode::default();
        mode.set_lfu();
        let raised = mode.touched_elsewhere(mode.fresh(0), 20, 0);
        assert_eq!(mode.frequency(raised, 0), 20);
        assert_eq!(mode.frequency(mode.touched_elsewhere(raised, 6, 60_000), 60_000), 19);
    }

    #[test]
    fn imported_access_history_applies_only_in_the_matching_mode() {
        let mode = AccessMode::default();
        let now_ms = 100_000_000;
        let idle = mode.past(PastUse::SecondsAgo(30), now_ms).expect("entries remember when");
        assert_eq!(mode.idle_ms(idle, now_ms), 30_000);
        assert_eq!(mode.past(PastUse::Frequency(7), now_ms), None);
        mode.set_lfu();
        let used = mode.past(PastUse::Frequency(7), now_ms).expect("entries remember how often");
        assert_eq!(mode.frequency(used, now_ms), 7);
        assert_eq!(mode.past(PastUse::SecondsAgo(30), now_ms), None);
    }

    #[test]
    fn a_use_by_a_worker_with_a_later_time_is_recent() {
        let mode = AccessMode::default();
        assert_eq!(mode.idle_ms(mode.fresh(60_000), 59_999), 0);
        mode.set_lfu();
        assert_eq!(mode.frequency(mode.fresh(60_000), 59_999), LFU_INITIAL);
    }

    #[test]
    fn idle_time_survives_the_wrap_of_24_bits() {
        let mode = AccessMode::default();
        let before_wrap = mode.fresh(0x00ff_ffff * 1000);
        assert_eq!(mode.idle_ms(before_wrap, 0x0100_0004 * 1000), 5_000);
    }
}
