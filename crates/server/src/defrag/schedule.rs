//! Decides when a defragmentation pass starts, and how much CPU time it gets.

/// Less waste than this is not worth a pass.
const BYTES_MIN: u64 = 6 << 20;
/// The pause after a pass that left too much waste. It doubles up to the maximum.
const PAUSE_MS_MIN: u64 = 500;
const PAUSE_MS_MAX: u64 = 60_000;

/// One measurement, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Fragmentation {
    /// The free places in slabs that are in use.
    pub(super) bytes: u64,
    pub(super) allocated: u64,
    /// What is left below the process's memory limit.
    pub(super) headroom: u64,
}

impl Fragmentation {
    /// A tenth of the allocated memory, and down to a fiftieth near the limit.
    fn tolerated(self) -> u64 {
        (self.headroom / 2).clamp(self.allocated / 50, self.allocated / 10).max(BYTES_MIN)
    }

    /// The share of one core: 10% at the tolerated waste, and more as the waste grows.
    pub(super) fn cpu_percent(self) -> u32 {
        (self.bytes * 10 / self.tolerated()).clamp(5, 50) as u32
    }
}

/// Backs off while the waste is in memory that a pass cannot move.
#[derive(Default)]
pub(super) struct Schedule {
    /// The least waste since the last pass.
    left_bytes: u64,
    pause_ms: u64,
    finished_ms: u64,
}

impl Schedule {
    pub(super) fn is_due(&mut self, now: Fragmentation, now_ms: u64) -> bool {
        self.left_bytes = self.left_bytes.min(now.bytes);
        if now.bytes <= now.tolerated() || now.bytes - self.left_bytes > now.tolerated() / 2 {
            self.pause_ms = 0;
        }
        now.bytes > now.tolerated() && now_ms - self.finished_ms >= self.pause_ms
    }

    pub(super) fn on_finished(&mut self, left: Fragmentation, now_ms: u64) {
        let pause_ms = (self.pause_ms * 2).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        *self = Schedule { left_bytes: left.bytes, pause_ms, finished_ms: now_ms };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waste(megabytes: u64) -> Fragmentation {
        Fragmentation { bytes: megabytes << 20, allocated: 1_000 << 20, headroom: u64::MAX }
    }

    #[test]
    fn the_effort_rises_with_the_waste_and_near_the_limit() {
        assert!(!Schedule::default().is_due(waste(90), 0));
        assert_eq!([10, 110, 300, 9_000].map(|it| waste(it).cpu_percent()), [5, 11, 30, 50]);
        let tight = Fragmentation { headroom: 0, ..waste(90) };
        assert!(Schedule::default().is_due(tight, 0) && tight.cpu_percent() == 45);
    }

    #[test]
    fn futile_passes_become_rare_until_there_is_new_waste() {
        let (mut schedule, mut started) = (Schedule::default(), Vec::new());
        for second in 0..200 {
            if schedule.is_due(waste(200), second * 1_000) {
                schedule.on_finished(waste(200), second * 1_000);
                started.push(second);
            }
        }
        assert_eq!(started, [0, 1, 2, 4, 8, 16, 32, 64, 124, 184]);
        assert!(schedule.is_due(waste(260), 200_000));
    }
}
