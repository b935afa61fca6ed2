//! Passes the newest records from the log driver to the links of other members, so that a link
//! which is caught up need not read them back.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use trefoil_clock::Lsn;
use trefoil_log::{Run, RunHeader};

use crate::sync::lock;

/// Records beyond this many bytes are left out until the next [`RecentRuns::take`].
const BYTES_MAX: usize = 2 << 20;

/// Copies of runs in log order. There may be gaps between them.
#[derive(Default)]
pub(crate) struct RunCopies {
    runs: Vec<(RunHeader, Range<usize>)>,
    bytes: Vec<u8>,
    /// The log was truncated or replaced before them, so earlier copies are void.
    pub(crate) follow_reset: bool,
}

impl RunCopies {
    pub(crate) fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        let run = |(header, at): &(_, Range<usize>)| Run {
            header: *header,
            payload: &self.bytes[at.clone()],
        };
        self.runs.iter().map(run)
    }

    /// The last record, if there is one.
    pub(crate) fn last(&self) -> Option<Lsn> {
        self.runs.last().map(|(header, _)| header.last_lsn())
    }

    /// Heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.capacity()
    }
}

/// The runs that the log driver has taken since the last [`RecentRuns::take`]. They may not be
/// written yet.
#[derive(Default)]
pub(crate) struct RecentRuns {
    is_wanted: AtomicBool,
    copies: Mutex<RunCopies>,
}

impl RecentRuns {
    pub(super) fn add(&self, Run { header, payload }: Run<'_>) {
        if !self.is_wanted.load(Relaxed) {
            return;
        }
        let RunCopies { runs, bytes, .. } = &mut *lock(&self.copies);
        if bytes.len() + payload.len() <= BYTES_MAX {
            runs.push((header, bytes.len()..bytes.len() + payload.len()));
            bytes.extend_from_slice(payload);
        }
    }

    /// The log was truncated or replaced.
    pub(super) fn reset(&self) {
        *lock(&self.copies) = RunCopies { follow_reset: true, ..RunCopies::default() };
    }

    /// Takes the copies, and has more collected. It reuses the memory of `spare`.
    pub(crate) fn take(&self, mut spare: RunCopies) -> RunCopies {
        spare.runs.clear();
        spare.bytes.clear();
        spare.follow_reset = false;
        self.is_wanted.store(true, Relaxed);
        std::mem::replace(&mut *lock(&self.copies), spare)
    }

    /// Ends the collection. Returns whether there was one.
    pub(crate) fn stop(&self) -> bool {
        let was_wanted = self.is_wanted.load(Relaxed);
        if was_wanted {
            self.is_wanted.store(false, Relaxed);
            self.reset();
        }
        was_wanted
    }
}
