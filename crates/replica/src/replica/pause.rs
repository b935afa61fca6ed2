//! CLIENT PAUSE: holds all commands, or only writes, until a deadline.
//!
//! The pause is checked only while its flag is set. The first worker that notices the deadline has
//! passed ends it.
//!
//! Invariant: [`Replica::PAUSED`] is set exactly while there is a pause. Both change under the
//! lock.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, PoisonError};

use crate::replica::Replica;

/// The commands that a pause holds back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Held {
    /// Commands that may write.
    Writes,
    /// All except connection commands.
    All,
}

/// The pause, if there is one.
pub(crate) type Pause = Mutex<Option<Pausing>>;

/// A pause started by [`Replica::pause`].
pub(crate) struct Pausing {
    held: Held,
    /// The deadline, in Unix milliseconds.
    until_ms: u64,
    /// The ids of the connections with a paused command.
    waiting: BTreeSet<u64>,
}

impl Replica {
    /// Starts a pause, or makes the current one longer or stricter.
    pub fn pause(&self, held: Held, until_ms: u64) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        let begun = || Pausing { held, until_ms, waiting: BTreeSet::new() };
        let pausing = pause.get_or_insert_with(begun);
        pausing.held = held.max(pausing.held);
        pausing.until_ms = until_ms.max(pausing.until_ms);
        self.special.fetch_or(Replica::PAUSED, SeqCst);
    }

    /// Keeps the length of a pause when the node's time moves.
    pub(super) fn shift_pause(&self, moved_ms: i64) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pausing) = &mut *pause {
            pausing.until_ms = pausing.until_ms.saturating_add_signed(moved_ms);
        }
    }

    /// Ends the pause and wakes the workers.
    pub fn unpause(&self) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        if pause.take().is_some() {
            self.special.fetch_and(!Replica::PAUSED, SeqCst);
            for worker in 0..self.workers {
                self.host.wake_worker(worker);
            }
        }
    }

    /// The commands that are paused and the milliseconds remaining, if there is a pause.
    #[must_use]
    pub fn pause_left(&self, now_ms: u64) -> Option<(Held, u64)> {
        let pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        let pausing = pause.as_ref().filter(|pausing| now_ms < pausing.until_ms)?;
        Some((pausing.held, pausing.until_ms - now_ms))
    }

    /// Records that a connection has a paused command.
    pub fn note_held(&self, client: u64) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pausing) = &mut *pause {
            pausing.waiting.insert(client);
        }
    }

    /// Whether a connection has a paused command.
    #[must_use]
    pub fn is_holding(&self, client: u64) -> bool {
        let pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        pause.as_ref().is_some_and(|pausing| pausing.waiting.contains(&client))
    }

    /// Forgets a connection that has closed.
    pub fn forget_held(&self, client: u64) {
        if self.special.load(SeqCst) & Replica::PAUSED != 0 {
            let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
            pause.as_mut().map(|pausing| pausing.waiting.remove(&client));
        }
    }

    /// The number of connections with a paused command.
    #[must_use]
    pub fn held_clients(&self) -> usize {
        let pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        pause.as_ref().map_or(0, |pausing| pausing.waiting.len())
    }

    /// The commands that are paused, if any. A pause also stops expiry and eviction.
    #[inline]
    #[must_use]
    pub fn held(&self, now_ms: u64) -> Option<Held> {
        if self.special.load(SeqCst) & Replica::PAUSED == 0 { None } else { self.held_till(now_ms) }
    }

    #[cold]
    fn held_till(&self, now_ms: u64) -> Option<Held> {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        let &Pausing { held, until_ms, .. } = pause.as_ref()?;
        if now_ms >= until_ms {
            *pause = None;
            self.special.fetch_and(!Replica::PAUSED, SeqCst);
            return None;
        }
        Some(held)
    }
}
