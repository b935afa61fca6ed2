//! Returns freed memory to the operating system.
//!
//! mimalloc keeps a heap for each thread and tidies it only when that thread allocates. A thread
//! that built up CRDT metadata and then went idle would keep the pages, so each such thread
//! watches the metadata and collects its own heap once it has been dropped. Threads that only pass
//! records through buffers collect theirs when a burst has ended.

use std::ffi::{c_int, c_long};
use std::io;
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use trefoil_store::Keyspace;

/// Less metadata than this is not worth a collection.
const PEAK_BYTES_MIN: u64 = 4 << 20;
/// By then, other threads have freed the buffers that this one filled during a catch-up.
const REPEAT_AFTER: Duration = Duration::from_secs(3);
/// Fewer page faults than this, 4 MB in pages of 4 KB, are not worth a collection.
const BURST_FAULTS_MIN: u64 = 1_024;
/// A burst has ended when an interval passes with fewer page faults than this.
const QUIET_FAULTS_MAX: u64 = 64;
const BURST_INTERVAL: Duration = Duration::from_secs(1);
/// `mi_option_max_segment_reclaim`: the percentage of ownerless segments that a thread tries to adopt.
const MAX_SEGMENT_RECLAIM: c_int = 21;

// SAFETY: these are their signatures in mimalloc, the allocator of this program. Any thread may
// collect at any time. An option is one word, and either value that a racing reader sees is valid.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Starts a thread with an empty heap. Use it for every long-lived thread that starts after recovery.
///
/// A new thread would otherwise adopt a segment of up to 32 MB that the recovery threads filled.
/// If it is mostly idle, as the acceptor is, memory freed there is never reused or released.
pub(crate) fn spawn_with_empty_heap<T: Send + 'static>(
    builder: Builder,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    static SPAWNING: Mutex<()> = Mutex::new(());
    let _spawning = SPAWNING.lock().unwrap_or_else(PoisonError::into_inner);
    let percent = mi_option_get(MAX_SEGMENT_RECLAIM);
    mi_option_set(MAX_SEGMENT_RECLAIM, 0);
    let (starting, started) = mpsc::sync_channel::<()>(0);
    let thread = builder.spawn(move || {
        let _first_block = std::hint::black_box(Box::new(0u8));
        drop(starting);
        body()
    });
    _ = started.recv();
    mi_option_set(MAX_SEGMENT_RECLAIM, percent);
    thread
}

/// Releases the free pages of the calling thread, and those of threads that have ended.
pub(crate) fn collect() {
    mi_collect(true);
}

/// One thread's view of the size of the CRDT metadata.
#[derive(Default)]
pub(crate) struct MetadataWatch {
    /// The largest size since the last collection.
    peak_bytes: u64,
    last_bytes: u64,
    /// The last collection found some metadata left, which may have pinned many pages.
    was_partial: bool,
    repeat_at: Option<Instant>,
}

impl MetadataWatch {
    /// Collects the calling thread's heap if most metadata has been dropped.
    pub(crate) fn poll(&mut self, keyspace: &Keyspace) {
        if self.is_due(keyspace.metadata_memory(), || keyspace.memory()) {
            collect();
            self.repeat_at = Some(Instant::now() + REPEAT_AFTER);
        } else if self.repeat_at.take_if(|at| *at <= Instant::now()).is_some() {
            collect();
        }
    }

    fn is_due(&mut self, bytes: u64, data_bytes: impl FnOnce() -> u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(bytes);
        let is_steady = std::mem::replace(&mut self.last_bytes, bytes) == bytes || bytes == 0;
        let has_shrunk = self.peak_bytes >= PEAK_BYTES_MIN && bytes <= self.peak_bytes / 8;
        // A collection visits every page, so its cost grows with the data.
        let is_due = (is_steady && has_shrunk && self.peak_bytes >= data_bytes() / 16)
            || (self.was_partial && bytes == 0);
        if is_due {
            (self.peak_bytes, self.was_partial) = (bytes, bytes > 0);
        }
        is_due
    }
}

/// Releases the buffers that a thread has freed during a burst of work, such as a catch-up.
///
/// Page faults measure how much memory the thread has touched, whatever it was used for.
#[derive(Default)]
pub(crate) struct BurstWatch {
    /// The thread's page faults at the last collection and at the last check.
    collected_faults: u64,
    checked_faults: u64,
    check_at: Option<Instant>,
}

impl BurstWatch {
    /// Call it before the thread sleeps. Shortens `timeout` so that a check follows the last work.
    pub(crate) fn before_sleep(&mut self, timeout: Option<Duration>) -> Option<Duration> {
        let now = Instant::now();
        if *self.check_at.get_or_insert(now + BURST_INTERVAL) <= now {
            if self.is_due(page_faults()) {
                collect();
            }
            self.check_at = self.is_in_burst().then(|| now + BURST_INTERVAL);
        }
        timeout.into_iter().chain(self.check_at.map(|at| at - now)).min()
    }

    fn is_due(&mut self, faults: u64) -> bool {
        let recent = faults - std::mem::replace(&mut self.checked_faults, faults);
        let is_due = self.is_in_burst() && recent < QUIET_FAULTS_MAX;
        if is_due {
            self.collected_faults = faults;
        }
        is_due
    }

    fn is_in_burst(&self) -> bool {
        self.checked_faults - self.collected_faults >= BURST_FAULTS_MIN
    }
}

/// The minor page faults of the calling thread so far.
fn page_faults() -> u64 {
    // SAFETY: `rusage` consists of integers, and the call only writes to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    usage.ru_minflt as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_collection_follows_a_burst() {
        let due = |faults: &[u64]| {
            let mut watch = BurstWatch::default();
            (0..faults.len()).filter(|at| watch.is_due(faults[*at])).collect::<Vec<_>>()
        };
        assert_eq!(due(&[10, 3_000, 6_000, 6_010, 6_010, 8_000, 8_000]), [3, 6]);
        assert!(due(&[10, 900, 900, 900]).is_empty());
    }

    #[test]
    fn a_collection_follows_a_large_drop() {
        let due = |sizes_mb: &[u64], data_mb: u64| {
            let mut watch = MetadataWatch::default();
            let is_due = |at: &usize| watch.is_due(sizes_mb[*at] << 20, || data_mb << 20);
            (0..sizes_mb.len()).filter(is_due).collect::<Vec<_>>()
        };
        assert_eq!(due(&[40, 30, 30, 2, 1, 1, 1, 0, 0], 10), [5, 7]);
        assert!(due(&[2, 0, 0], 10).is_empty());
        assert!(due(&[40, 0, 0], 10_000).is_empty());
    }
}
