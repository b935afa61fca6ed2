//! A node's session clocks, which provide read-your-writes and monotonic reads on followers.
//!
//! A follower keeps a clock for each session: the newest record that the session wrote or read
//! through this node. The leader keeps none, because its replies are always current. Connections
//! with the same name, or from the same host, share a session, because a pooled client writes on
//! one connection and reads on another.
//!
//! The least recently used clocks that no connection holds are evicted. That is safe, because a
//! connection without a clock starts a new session, which probes the leader before its first read.
//!
//! Invariants: a clock never decreases, and holds only records that exist or once existed; a reply
//! from the leader is relayed only once the clock covers it; a new connection's first read is at
//! least as fresh as the connection.

mod clock;
mod probes;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use trefoil_clock::{EpochTable, Lsn, Position};
use trefoil_replication::single_leader::is_lost;

use crate::sync::lock;

pub use clock::Clock;
pub use probes::{LeaderMark, ProbeAnswer, ProbeState, ProbeTicket, Probes};

/// The maximum number of sessions kept, unless more than that have open connections.
const SESSIONS_MAX: usize = 64 << 10;
/// The number of sessions evicted at a time.
const EVICTED_AT_ONCE: usize = SESSIONS_MAX / 16;

/// Identifies a session.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Key {
    /// The connections whose name (CLIENT SETNAME) has this digest. A session outlives its
    /// connections, so it does not keep a name of any length.
    Name(u128),
    /// The unnamed connections from this host.
    Host(IpAddr),
}

/// A bounded map of session clocks.
#[derive(Default)]
pub struct Sessions {
    clocks: Mutex<HashMap<Key, Arc<Clock>>>,
    lookups: AtomicU64,
    /// Requests for the leader's position.
    pub probes: Probes,
    reloads: Mutex<Vec<Reload>>,
    /// The length of `reloads`.
    reload_count: AtomicU32,
}

/// A replacement of the node's data while clients were connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reload {
    /// Clients may have observed the old data up to this position.
    SameCluster(Position),
    /// A proxy follows a log that shares only the records up to this one with the former. It may
    /// use the same positions for other records.
    OtherBranch(Lsn),
    /// The node joined another cluster, in which earlier positions mean nothing.
    OtherCluster,
}

impl Sessions {
    /// Returns a session's clock. A clock that the history `epochs` has lost is replaced for new
    /// connections, while existing ones keep reporting the loss.
    pub fn clock(&self, key: Key, epochs: &EpochTable) -> Arc<Clock> {
        let lookup = self.lookups.fetch_add(1, Ordering::Relaxed);
        let mut clocks = lock(&self.clocks);
        // While connections hold all clocks, most new sessions are spared the search.
        let is_due = clocks.len() >= SESSIONS_MAX && clocks.len().is_multiple_of(EVICTED_AT_ONCE);
        if is_due && !clocks.contains_key(&key) {
            evict_oldest(&mut clocks);
        }
        let clock = clocks.entry(key).or_default();
        let position = clock.observed().check(epochs);
        if is_lost(position, epochs) {
            *clock = Arc::default();
        }
        clock.touch(lookup);
        Arc::clone(clock)
    }

    /// The memory that the clocks use, in bytes.
    pub fn memory(&self) -> u64 {
        let clocks = lock(&self.clocks);
        let per_clock = size_of::<Clock>() + 2 * size_of::<usize>();
        (clocks.capacity() * size_of::<(Key, Arc<Clock>)>() + clocks.len() * per_clock) as u64
    }

    /// Keeps reads monotonic across a reload: connections that used the old data must see `shown`.
    pub fn on_data_replaced(&self, shown: Position) {
        self.record(Reload::SameCluster(shown));
    }

    /// Ends the sessions that have observed a record after `fork`.
    pub fn on_other_branch(&self, fork: Lsn) {
        lock(&self.clocks).clear();
        self.record(Reload::OtherBranch(fork));
    }

    /// Resets all sessions after the node has joined another cluster.
    pub fn reset_all(&self) {
        lock(&self.clocks).clear();
        self.record(Reload::OtherCluster);
    }

    fn record(&self, reload: Reload) {
        let mut reloads = lock(&self.reloads);
        reloads.push(reload);
        self.reload_count.store(reloads.len() as u32, Ordering::Release);
    }

    /// The number of reloads so far.
    #[inline]
    pub fn reloads(&self) -> u32 {
        self.reload_count.load(Ordering::Acquire)
    }

    /// The reload that matters to a connection that has run no command since there were `known` of
    /// them.
    pub fn reload_after(&self, known: u32) -> Option<Reload> {
        let reloads = lock(&self.reloads);
        let missed = reloads.get(known as usize..)?;
        // Among equals, the first one is chosen.
        missed.iter().copied().min_by_key(|reload| match reload {
            Reload::OtherCluster => None,
            Reload::OtherBranch(fork) => Some(*fork),
            Reload::SameCluster(_) => Some(Lsn(u64::MAX)),
        })
    }
}

/// Evicts only clocks that no connection holds. Otherwise the session's next connection would get a
/// second clock, and miss the writes of the open ones.
fn evict_oldest(clocks: &mut HashMap<Key, Arc<Clock>>) {
    let idle_since = |clock: &Arc<Clock>| {
        (Arc::strong_count(clock) == 1).then(|| clock.used.load(Ordering::Relaxed))
    };
    let mut idle: Vec<u64> = clocks.values().filter_map(idle_since).collect();
    let limit = if idle.len() > EVICTED_AT_ONCE {
        *idle.select_nth_unstable(EVICTED_AT_ONCE).1
    } else {
        u64::MAX
    };
    clocks.retain(|_, clock| idle_since(clock).is_none_or(|used| used >= limit));
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, Lsn, NodeId};

    use super::*;

    fn at(epoch: u64, lsn: u64) -> Position {
        Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    fn named(name: String) -> Key {
        Key::Name(name.bytes().fold(0, |key, byte| key << 8 | u128::from(byte)))
    }

    fn clock(sessions: &Sessions, name: String) -> Arc<Clock> {
        sessions.clock(named(name), &EpochTable::default())
    }

    fn seen(clock: &Clock) -> Position {
        clock.observed().check(&EpochTable::default())
    }

    #[test]
    fn connections_of_one_name_share_a_clock_until_it_is_lost() {
        let sessions = Sessions::default();
        let first = clock(&sessions, "a".into());
        first.observed().raise(at(1, 7));
        first.observed().raise(at(1, 5));
        assert_eq!(seen(&clock(&sessions, "a".into())), at(1, 7));
        assert_eq!(seen(&clock(&sessions, "b".into())), Position::default());
        let mut epochs = EpochTable::default();
        epochs.push(EpochEntry { epoch: Epoch(2), leader: NodeId(1), first_lsn: Lsn(7) });
        let replaced = sessions.clock(named("a".into()), &epochs);
        assert_eq!((seen(&first), seen(&replaced)), (at(1, 7), Position::default()));
    }

    #[test]
    fn the_least_recently_used_clocks_are_evicted() {
        let sessions = Sessions::default();
        for number in 0..SESSIONS_MAX {
            clock(&sessions, number.to_string()).observed().raise(at(1, 1));
        }
        let oldest = clock(&sessions, "0".into());
        for number in 0..EVICTED_AT_ONCE {
            let _new = clock(&sessions, format!("new-{number}"));
        }
        assert!(sessions.clocks.lock().expect("no panic").len() <= SESSIONS_MAX);
        assert_eq!(seen(&clock(&sessions, "0".into())), seen(&oldest));
        assert_eq!(seen(&clock(&sessions, "1".into())), Position::default());
    }

    #[test]
    fn a_clock_that_a_connection_holds_is_kept() {
        let sessions = Sessions::default();
        let held = clock(&sessions, "pool".into());
        for number in 0..SESSIONS_MAX {
            clock(&sessions, number.to_string());
        }
        assert!(sessions.clocks.lock().expect("no panic").len() < SESSIONS_MAX);
        assert!(Arc::ptr_eq(&held, &clock(&sessions, "pool".into())));
    }

    #[test]
    fn an_idle_connection_learns_of_the_first_reload_that_it_missed() {
        let sessions = Sessions::default();
        sessions.on_data_replaced(at(1, 9));
        sessions.on_data_replaced(at(2, 20));
        assert_eq!(sessions.reload_after(0), Some(Reload::SameCluster(at(1, 9))));
        assert_eq!(sessions.reload_after(1), Some(Reload::SameCluster(at(2, 20))));
        assert_eq!(sessions.reload_after(2), None);
        sessions.reset_all();
        assert_eq!(sessions.reload_after(0), Some(Reload::OtherCluster));
    }
}
