//! Lowers the limit on data while the process is close to being killed.
//!
//! `maxmemory` leaves room for buffers and fragmentation. If they take more, data has to yield.

/// Evicted keys leave holes, so resident memory falls by less than their size at first.
const EVICTED_PER_EXCESS_BYTE: u64 = 4;
/// For this long, data only stops growing. Large connections are measured and closed meanwhile.
const GRACE_MS: u64 = 2_000;

/// One measurement, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// Resident memory that the kernel cannot reclaim.
    pub(super) resident: u64,
    pub(super) ceiling: u64,
    /// The memory that `maxmemory` limits.
    pub(super) used: u64,
    /// `maxmemory`, if keys may be evicted to stay below it.
    pub(super) evicts_at: Option<u64>,
}

impl Sample {
    pub(super) fn headroom(self) -> u64 {
        self.ceiling.saturating_sub(self.resident)
    }

    /// Eviction starts here, so that a cache does not have to refuse writes at the ceiling.
    fn watermark(self) -> u64 {
        self.ceiling - self.ceiling / 40
    }

    pub(super) fn is_tight(self) -> bool {
        self.resident > self.watermark()
    }
}

/// The state between samples.
#[derive(Default)]
pub(super) struct Pressure {
    /// The used memory and the time when the process passed the watermark. Measuring from there
    /// keeps an excess that eviction does not reduce from emptying the node.
    used_at_watermark: Option<(u64, u64)>,
}

impl Pressure {
    /// The most used memory that is safe until the next sample; at least 1.
    pub(super) fn cap(&mut self, sample: Sample, now_ms: u64) -> u64 {
        let Sample { resident, used, .. } = sample;
        let (base, since_ms) = self.used_at_watermark.unwrap_or((used, now_ms));
        self.used_at_watermark = sample.is_tight().then_some((base, since_ms));
        let Some(maxmemory) = sample.evicts_at else { return (used + sample.headroom()).max(1) };
        let cap = match sample.watermark().checked_sub(resident) {
            Some(room) => used + room,
            None if now_ms - since_ms < GRACE_MS => base,
            None => base.saturating_sub((resident - sample.watermark()) * EVICTED_PER_EXCESS_BYTE),
        };
        cap.max(maxmemory.min(sample.ceiling) / 2).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_yields_in_proportion_to_the_excess_and_keeps_half() {
        let (mut pressure, mut now_ms) = (Pressure::default(), 0);
        let mut cap = |resident, used| {
            now_ms += GRACE_MS;
            pressure.cap(Sample { resident, ceiling: 1_000, used, evicts_at: Some(700) }, now_ms)
        };
        assert_eq!(cap(800, 700), 875);
        assert_eq!([cap(985, 700), cap(985, 700), cap(985, 660)], [700, 660, 660]);
        assert_eq!(cap(2_000, 660), 350);
        assert_eq!(cap(500, 350), 825);
    }

    #[test]
    fn without_eviction_data_may_grow_up_to_the_ceiling() {
        let sample = Sample { resident: 990, ceiling: 1_000, used: 500, evicts_at: None };
        assert_eq!(Pressure::default().cap(sample, 0), 510);
    }
}
