//! A lock has one holder, which sees the plain writes of its predecessors. So has a lease that its
//! holder renews in time.

use super::GUARANTEE;
use crate::invariants::Checker;
use crate::world::{MS, Micros};

/// How long a lease lasts after it was taken or renewed.
pub(crate) const LEASE_MS: u64 = 800;
/// A holder gives its lease up this much earlier, because the clocks of two homes differ.
const CLOCK_MARGIN_MS: u64 = 100;

/// A lock without a deadline. A holder releases it only after its update has succeeded.
#[derive(Default)]
pub(super) struct Lock {
    /// The client that has taken it, and has not yet asked for its release.
    holder: Option<usize>,
    updates: i64,
}

impl Checker {
    pub(crate) fn on_lock_taken(&mut self, key: &str, client: usize) {
        if let Some(other) = self.mixed.locks.entry(key.into()).or_default().holder.replace(client)
        {
            self.fail(GUARANTEE, format!("c{client} takes {key}, which c{other} holds"));
        }
    }

    /// The holder has read the number of updates from a plain key, and is about to add one.
    pub(crate) fn on_guarded_read(&mut self, key: &str, found: i64) {
        let lock = self.mixed.locks.get_mut(key).expect("it was taken");
        let expected = lock.updates;
        lock.updates += 1;
        if found != expected {
            self.fail(GUARANTEE, format!("the holder of {key} sees {found} of {expected} updates"));
        }
    }

    pub(crate) fn on_release_sent(&mut self, key: &str) {
        self.mixed.locks.get_mut(key).expect("it was taken").holder = None;
    }

    /// Whether a client may still rely on a lease.
    pub(crate) fn holds_lease(&self, now: Micros, key: &str, client: usize) -> bool {
        self.mixed.leases.get(key).is_some_and(|(holder, until)| *holder == client && now < *until)
    }

    /// A client has taken a lease, or has renewed one that it still holds.
    pub(crate) fn on_leased(&mut self, now: Micros, key: &str, client: usize, sent_at: Micros) {
        let until = sent_at + (LEASE_MS - CLOCK_MARGIN_MS) * MS;
        if until <= now {
            return;
        }
        if let Some((other, other_until)) = self.mixed.leases.insert(key.into(), (client, until))
            && other != client
            && now < other_until
        {
            let text = format!("c{client} takes {key}, which c{other} holds until {other_until}");
            self.fail(GUARANTEE, text);
        }
    }
}
