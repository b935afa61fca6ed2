//! Maps the byte offsets that Redis replicas count to positions in the write-ahead log.
//!
//! There is no backlog. Each connection gets its own replication id, and a checkpoint after each
//! PING. The bytes between two checkpoints can be translated from the log again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_clock::Lsn;

use super::tail::LogView;
use super::translate::State;

const HISTORIES_MAX: usize = 64;
/// About an hour's worth.
const CHECKPOINTS_MAX: usize = 3_600;

/// The stream continues at `offset` with the translation of the record after `lsn`.
#[derive(Clone, Copy)]
pub(super) struct Checkpoint {
    pub(super) offset: u64,
    pub(super) lsn: Lsn,
    pub(super) state: State,
}

/// The stream that one connection sent.
pub(super) struct History {
    pub(super) id: String,
    role_generation: u64,
    /// The checkpoints, and the offset up to which the stream was produced.
    sent: Mutex<(VecDeque<Checkpoint>, u64)>,
}

impl History {
    pub(super) fn extend_to(&self, offset: u64) {
        let produced = &mut lock(&self.sent).1;
        assert!(*produced < offset, "the produced stream only grows");
        *produced = offset;
    }

    pub(super) fn add(&self, checkpoint: Checkpoint) {
        let checkpoints = &mut lock(&self.sent).0;
        let last = checkpoints.back().expect("a history starts with a checkpoint");
        assert!(last.offset < checkpoint.offset, "checkpoints are in stream order");
        assert!(last.lsn <= checkpoint.lsn, "checkpoints are in log order");
        if checkpoints.len() == CHECKPOINTS_MAX {
            checkpoints.pop_front();
        }
        checkpoints.push_back(checkpoint);
    }
}

/// The histories of current and recent connections.
#[derive(Default)]
pub(super) struct Histories(Mutex<Vec<Arc<History>>>);

impl Histories {
    /// Starts a history for a replica that has the stream up to `offset`.
    pub(super) fn begin(&self, log: LogView<'_>, first: Checkpoint, offset: u64) -> Arc<History> {
        let id = format!("{}{:024x}", log.context.history_prefix(), rand::random::<u128>() >> 32);
        let role_generation = log.role_generation;
        let history =
            Arc::new(History { id, role_generation, sent: Mutex::new(([first].into(), offset)) });
        let mut all = lock(&self.0);
        if all.len() >= HISTORIES_MAX
            && let Some(unused) = all.iter().position(|it| Arc::strong_count(it) == 1)
        {
            all.remove(unused);
        }
        all.push(Arc::clone(&history));
        history
    }

    /// Returns the last checkpoint at or before `offset`.
    pub(super) fn find(&self, id: &[u8], role_generation: u64, offset: u64) -> Option<Checkpoint> {
        let all = lock(&self.0);
        let sent = lock(
            &all.iter()
                .find(|it| it.id.as_bytes() == id && it.role_generation == role_generation)?
                .sent,
        );
        sent.0.iter().rfind(|it| it.offset <= offset && offset <= sent.1).copied()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
