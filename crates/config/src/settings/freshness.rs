//! Settings for read consistency, forwarding and reply timeouts.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use trefoil_replication::single_leader::Consistency;

/// The current values of the consistency, forwarding and reply timeout parameters.
pub struct FreshnessSettings {
    /// The read consistency of connections that have not sent CONSISTENCY: an index into
    /// [`FreshnessSettings::CONSISTENCIES`].
    pub default_consistency: AtomicU8,
    /// The default staleness bound for `bounded`, in milliseconds.
    pub default_bound_ms: AtomicU64,
    /// How long a read waits for the session's writes before it is forwarded to the leader.
    pub session_wait_ms: AtomicU64,
    /// How long SESSION RESUME waits for the writes that a session has observed in another region.
    pub region_wait_ms: AtomicU64,
    /// How unnamed connections share sessions: an index into [`Self::SCOPES`].
    pub session_scope: AtomicU8,
    /// How a follower handles writes: a [`FollowerWrites`].
    pub follower_writes: AtomicU8,
    /// The timeout of a forwarded command, in milliseconds; 0 for none.
    pub forward_timeout_ms: AtomicU64,
    /// How long commands wait for an election, in milliseconds.
    pub leader_wait_ms: AtomicU64,
    /// How long a reply waits for acknowledgements, in milliseconds; 0 for no limit.
    pub ack_timeout_ms: AtomicU64,
    /// The most keys tracked for client-side caching; 0: no limit.
    pub tracking_keys_max: AtomicU64,
}

/// How a follower handles a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum FollowerWrites {
    /// Forwards it to the leader, and relays the leader's reply.
    Forward = 0,
    /// Refuses it.
    Readonly = 1,
    /// Redirects the client to the leader's address.
    Moved = 2,
}

impl FollowerWrites {
    /// The values of `follower-writes`, indexed by discriminant.
    pub const NAMES: &[&str] = &["forward", "readonly", "moved"];
}

impl FreshnessSettings {
    /// The values of `default-consistency`.
    pub const CONSISTENCIES: &[&str] = &["eventual", "session", "bounded", "linearizable", "auto"];
    /// The values of `session-scope`.
    pub const SCOPES: &[&str] = &["host", "connection"];

    /// The default read consistency, or `None` for `auto`.
    #[must_use]
    pub fn consistency(&self) -> Option<Consistency> {
        match self.default_consistency.load(Relaxed) {
            0 => Some(Consistency::Eventual),
            1 => Some(Consistency::Session),
            2 => Some(Consistency::Bounded(self.default_bound_ms.load(Relaxed))),
            3 => Some(Consistency::Linearizable),
            _ => None,
        }
    }

    /// Whether each connection has its own session.
    #[must_use]
    pub fn is_scope_connection(&self) -> bool {
        self.session_scope.load(Relaxed) == 1
    }

    /// How a follower handles a write.
    #[must_use]
    pub fn follower_writes(&self) -> FollowerWrites {
        match self.follower_writes.load(Relaxed) {
            0 => FollowerWrites::Forward,
            1 => FollowerWrites::Readonly,
            _ => FollowerWrites::Moved,
        }
    }
}

impl FreshnessSettings {
    /// The silence after which a forwarding link is given up, in milliseconds. It leaves half of
    /// `forward-timeout` for recovering the link's commands.
    #[must_use]
    pub fn link_timeout_ms(&self) -> u64 {
        match self.forward_timeout_ms.load(Relaxed) {
            // A worker sends no heartbeats during most commands, and these may then be very slow.
            0 => 30_000,
            ms => (ms / 2).max(3_000),
        }
    }
}

impl Default for FreshnessSettings {
    fn default() -> FreshnessSettings {
        FreshnessSettings {
            default_consistency: AtomicU8::new(4),
            default_bound_ms: AtomicU64::new(1_000),
            session_wait_ms: AtomicU64::new(100),
            region_wait_ms: AtomicU64::new(2_000),
            session_scope: AtomicU8::new(0),
            follower_writes: AtomicU8::new(FollowerWrites::Forward as u8),
            forward_timeout_ms: AtomicU64::new(10_000),
            leader_wait_ms: AtomicU64::new(5_000),
            tracking_keys_max: AtomicU64::new(1_000_000),
            ack_timeout_ms: AtomicU64::new(5_000),
        }
    }
}
