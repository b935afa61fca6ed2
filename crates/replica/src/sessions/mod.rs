//! A node's session clocks, which provide read-your-writes and monotonic reads on followers.
//!
//! A follower keeps a clock for each session: the newest record that the session wrote or read through this node. The
//! leader keeps none, because its replies are always current. Connections with the same name, or from the same host,
//! share a session, because a pooled client writes on one connection and reads on another.
//!
//! The least recently used clocks are evicted. That is safe, because a connection without a clock starts a new session,
//! which probes the leader before its first read.
//!
//! Invariants: a clock never decreases; a reply from the leader is relayed only once the clock covers it; a new
//! connection's first read is at least as fresh as the connection.

mod clock;
mod probes;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::Position;

pub use clock::Clock;
pub use probes::{ProbeState, ProbeTicket, Probes};

/// The maximum number of sessions kept.
const SESSIONS_MAX: usize = 64 << 10;
/// The number of sessions evicted at a time.
const FORGOTTEN: usize = SESSIONS_MAX / 16;

/// Identifies a session.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Key {
    /// The connections with this name (CLIENT SETNAME).
    Name(Box<[u8]>),
    /// The unnamed connections from this host.
    Host(IpAddr),
}

/// A bounded map of session clocks.
#[derive(Default)]
pub struct Sessions {
    clocks: Mutex<HashMap<Key, Arc<Clock>>>,
    questions: AtomicU64,
    /// Requests for the leader's position.
    pub probes: Probes,
    floor: Mutex<Floor>,
    /// How often the floor was raised.
    floors: AtomicU64,
}

/// The minimum read position for connections that predate a reload of the data.
#[derive(Clone, Copy, Default)]
pub struct Floor {
    /// The applied position before the reload.
    pub seen: Position,
    /// The floor applies to clients with a lower id.
    pub before_client: u64,
    /// The value of the floor counter at the last change of cluster. Positions seen before that no longer count.
    pub anew: u64,
}

impl Sessions {
    /// Returns a session's clock. A clock that `is_lost` to a failover is replaced for new
    /// connections, while existing ones keep reporting the loss.
    pub fn clock(&self, key: Key, is_lost: impl Fn(Position) -> bool) -> Arc<Clock> {
        let question = self.questions.fetch_add(1, Ordering::Relaxed);
        let mut clocks = self.clocks.lock().unwrap_or_else(PoisonError::into_inner);
        if clocks.len() >= SESSIONS_MAX && !clocks.contains_key(&key) {
            forget_oldest(&mut clocks);
        }
        let clock = clocks.entry(key).or_default();
        if is_lost(clock.seen()) {
            *clock = Arc::default();
        }
        clock.touch(question);
        Arc::clone(clock)
    }

    /// Keeps reads monotonic across a reload: clients below `next_client` must see `applied`.
    pub fn on_data_replaced(&self, applied: Position, next_client: u64) {
        let mut floor = self.floor.lock().unwrap_or_else(PoisonError::into_inner);
        floor.seen = applied.max(floor.seen);
        floor.before_client = next_client;
        self.floors.fetch_add(1, Ordering::Release);
    }

    /// Resets all sessions after the node has joined another cluster.
    pub fn begin_anew(&self) {
        let mut floor = self.floor.lock().unwrap_or_else(PoisonError::into_inner);
        let anew = self.floors.fetch_add(1, Ordering::Release) + 1;
        *floor = Floor { anew, ..Floor::default() };
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// A counter that changes whenever [`Self::floor`] does.
    #[inline]
    pub fn floors(&self) -> u64 {
        self.floors.load(Ordering::Acquire)
    }

    /// The current minimum read position.
    pub fn floor(&self) -> Floor {
        *self.floor.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn forget_oldest(clocks: &mut HashMap<Key, Arc<Clock>>) {
    let mut used: Vec<u64> =
        clocks.values().map(|clock| clock.used.load(Ordering::Relaxed)).collect();
    let (_, &mut limit, _) = used.select_nth_unstable(FORGOTTEN);
    clocks.retain(|_, clock| clock.used.load(Ordering::Relaxed) >= limit);
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, Lsn};

    use super::*;

    fn at(epoch: u64, lsn: u64) -> Position {
        Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    fn named(name: String) -> Key {
        Key::Name(name.into_bytes().into())
    }

    #[test]
    fn connections_of_one_name_share_a_clock_until_it_is_lost() {
        let sessions = Sessions::default();
        let first = sessions.clock(named("a".into()), |_| false);
        first.raise(at(1, 7));
        first.raise(at(1, 5));
        assert_eq!(sessions.clock(named("a".into()), |_| false).seen(), at(1, 7));
        assert_eq!(sessions.clock(named("b".into()), |_| false).seen(), Position::default());
        let anew = sessions.clock(named("a".into()), |seen| seen == at(1, 7));
        assert_eq!((first.seen(), anew.seen()), (at(1, 7), Position::default()));
    }

    #[test]
    fn the_clocks_asked_for_longest_ago_are_forgotten() {
        let sessions = Sessions::default();
        for number in 0..SESSIONS_MAX {
            sessions.clock(named(number.to_string()), |_| false).raise(at(1, 1));
        }
        let oldest = sessions.clock(named("0".into()), |_| false);
        for number in 0..FORGOTTEN {
            let _new = sessions.clock(named(format!("new-{number}")), |_| false);
        }
        assert!(sessions.clocks.lock().expect("no panic").len() <= SESSIONS_MAX);
        assert_eq!(sessions.clock(named("0".into()), |_| false).seen(), oldest.seen());
        assert_eq!(sessions.clock(named("1".into()), |_| false).seen(), Position::default());
    }
}
