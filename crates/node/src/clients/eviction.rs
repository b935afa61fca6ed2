//! Chooses a connection to close when `maxclients` is reached, so that unused connections do not
//! shut out new ones. A connection that waits for the server, or holds a transaction, is never
//! chosen.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{ClientRecord, Clients, Mark, NO_COMMAND};
use crate::mail::Address;

/// A connection that has never sent a command may be closed after this long, and any other after
/// being idle for that long.
const SILENT_S: u64 = 3;
const IDLE_S: u64 = 60;
/// The shortest time between two scans of all connections.
const SCAN_MS: u64 = 100;
/// The memory of a connection that is in the middle of an ordinary login.
const LOGIN_BYTES: u64 = 4 << 10;

const PROTECTED: [Mark; 6] =
    [Mark::PUBSUB, Mark::IN_MULTI, Mark::NO_EVICT, Mark::BLOCKED, Mark::MONITOR, Mark::TRACKING];

/// The connections that may be closed, as of the last scan.
#[derive(Default)]
pub struct Evictor {
    /// The next victim is last.
    victims: Vec<Arc<ClientRecord>>,
    scanned_ms: u64,
}

impl Evictor {
    /// The next connection to close, if there is one. `now_ms` is Unix time.
    pub fn next(&mut self, clients: &Clients, now_ms: u64) -> Option<Address> {
        if now_ms.abs_diff(self.scanned_ms) >= SCAN_MS {
            self.scanned_ms = now_ms;
            self.victims = clients.all();
            self.victims.retain(|record| rank(record, now_ms).is_some());
            self.victims.reverse();
            self.victims.sort_by_cached_key(|record| rank(record, now_ms));
        }
        let is_open = |record: &ClientRecord| clients.find(record.address.id).is_some();
        let mut victims = std::iter::from_fn(|| self.victims.pop());
        victims.find(|it| rank(it, now_ms).is_some() && is_open(it)).map(|it| it.address)
    }
}

/// Connections with a higher rank are closed first. `None` means never.
fn rank(record: &ClientRecord, now_ms: u64) -> Option<(u8, u64)> {
    let has = |mark: Mark| record.marks.load(Relaxed) & mark.0 != 0;
    let idle_s = record.idle_s(now_ms);
    if !has(Mark::ACCEPTED) || PROTECTED.into_iter().any(has) {
        None
    } else if has(Mark::UNAUTHENTICATED) {
        // A new connection is probably about to log in.
        let age_ms = now_ms.saturating_sub(record.created_ms);
        Some((if age_ms >= SILENT_S * 1_000 { 3 } else { 0 }, age_ms))
    } else if record.last_command.load(Relaxed) == NO_COMMAND {
        (idle_s >= SILENT_S).then_some((2, idle_s))
    } else {
        (idle_s >= IDLE_S).then_some((1, idle_s))
    }
}

/// The order in which connections are closed for `maxmemory-clients`, highest first. Anonymous ones
/// come before all others, unless they hold no more than a login takes.
#[must_use]
pub fn memory_rank(bytes: u64, is_anonymous: bool) -> (bool, u64) {
    (is_anonymous && bytes > LOGIN_BYTES, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unauthenticated_then_silent_then_idle_connections_are_evicted_but_not_active_ones() {
        let (clients, address) = (Clients::default(), ([127, 0, 0, 1], 1).into());
        let [idle, active, subscriber, silent, stranger] = [(); 5].map(|()| {
            let record = clients.register((0, 0), address, address, 0);
            record.mark(Mark::ACCEPTED);
            record
        });
        idle.seen(0, 10);
        active.seen(0, 90);
        subscriber.mark(Mark::PUBSUB);
        stranger.mark(Mark::UNAUTHENTICATED);
        let mut evictor = Evictor::default();
        let victims: Vec<_> = std::iter::from_fn(|| evictor.next(&clients, 100_000)).collect();
        assert_eq!(victims, [stranger.address, silent.address, idle.address]);
    }
}
