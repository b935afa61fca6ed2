//! CLIENT PAUSE: commands of all sessions, or those that write, wait until a time.
//!
//! Looked at only while the node is special. The first worker that notices that the time has come
//! ends the pause.
//!
//! Invariant: [`Replica::PAUSED`] is set exactly while there is a pause, both changed under the lock.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, PoisonError};

use crate::replica::Replica;

/// Which commands wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Held {
    /// Those that may write.
    Writes,
    /// All but those about the connection itself.
    All,
}

/// The pause, if there is one.
pub(crate) type Pause = Mutex<Option<Pausing>>;

/// See [`Replica::pause`].
pub(crate) struct Pausing {
    held: Held,
    /// Unix milliseconds.
    until_ms: u64,
    /// Connections whose commands wait for the end, by id.
    waiting: BTreeSet<u64>,
}

impl Replica {
    /// Begins a pause, or makes the one there is longer or stricter.
    pub fn pause(&self, held: Held, until_ms: u64) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        let begun = || Pausing { held, until_ms, waiting: BTreeSet::new() };
        let pausing = pause.get_or_insert_with(begun);
        pausing.held = held.max(pausing.held);
        pausing.until_ms = until_ms.max(pausing.until_ms);
        self.special.fetch_or(Replica::PAUSED, SeqCst);
    }

    /// Ends the pause and wakes the workers whose connections wait for that.
    pub fn unpause(&self) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        if pause.take().is_some() {
            self.special.fetch_and(!Replica::PAUSED, SeqCst);
            for worker in 0..self.workers {
                self.host.wake_worker(worker);
            }
        }
    }

    /// The pause, if there is one: what waits, and for how long still, milliseconds.
    #[must_use]
    pub fn pause_left(&self, now_ms: u64) -> Option<(Held, u64)> {
        let pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        let pausing = pause.as_ref().filter(|pausing| now_ms < pausing.until_ms)?;
        Some((pausing.held, pausing.until_ms - now_ms))
    }

    /// A command of this connection waits for the end of the pause.
    pub fn note_held(&self, client: u64) {
        let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pausing) = &mut *pause {
            pausing.waiting.insert(client);
        }
    }

    /// This connection is closed.
    pub fn forget_held(&self, client: u64) {
        if self.special.load(SeqCst) & Replica::PAUSED != 0 {
            let mut pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner);
            pause.as_mut().map(|pausing| pausing.waiting.remove(&client));
        }
    }

    /// How many connections have a command that waits for the end of the pause.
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
