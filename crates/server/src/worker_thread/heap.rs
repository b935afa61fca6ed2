//! Returns an idle worker's free memory to the operating system.
//!
//! Memory that a worker allocated and another thread freed is reclaimed only when that worker allocates again. So an
//! idle worker collects it explicitly, once the data has shrunk to half and its clients are silent.

use trefoil_store::Keyspace;

use crate::allocator::{MetadataWatch, collect};

/// Less data than this is not worth it, bytes.
const PEAK_BYTES_MIN: u64 = 16 << 20;
/// By then what was remembered of deleted keys is forgotten, too, seconds.
const SETTLED_AFTER_S: u32 = 5;
/// For so long no client has sent anything, seconds: it takes the longer the more was freed.
const SILENT_FOR_S: u32 = 2;

/// Decides when to collect. Times are seconds of the worker's clock.
#[derive(Default)]
pub(super) struct Heap {
    /// The most data that there was since memory was given back.
    peak_bytes: u64,
    /// When there was last more than half of that.
    full_s: u32,
    metadata: MetadataWatch,
}

impl Heap {
    /// Releases free pages if data or metadata has shrunk. Runs on the worker's own thread.
    pub(super) fn on_tick(&mut self, keyspace: &Keyspace, now_s: u32, last_input_s: u32) {
        self.metadata.poll(keyspace);
        if self.is_due(keyspace.memory(), now_s, last_input_s) {
            collect();
        }
    }

    fn is_due(&mut self, bytes: u64, now_s: u32, last_input_s: u32) -> bool {
        self.peak_bytes = self.peak_bytes.max(bytes);
        if self.peak_bytes < PEAK_BYTES_MIN || bytes > self.peak_bytes / 2 {
            self.full_s = now_s;
        }
        let is_due = now_s - self.full_s >= SETTLED_AFTER_S && now_s - last_input_s > SILENT_FOR_S;
        if is_due {
            self.peak_bytes = bytes;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_given_back_once_when_data_has_halved_and_clients_are_silent() {
        for (left_mb, used_until_s, expected) in
            [(0, 0, vec![14]), (40, 30, vec![33]), (60, 0, vec![])]
        {
            let mut heap = Heap::default();
            let due = (0..100).filter(|&now_s| {
                let bytes = if now_s < 10 { 100 << 20 } else { left_mb << 20 };
                heap.is_due(bytes, now_s, now_s.min(used_until_s))
            });
            assert_eq!(due.collect::<Vec<u32>>(), expected);
        }
    }
}
