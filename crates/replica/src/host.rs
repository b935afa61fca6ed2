//! The interface through which a replica reaches the threads and clients of its process.

use std::net::SocketAddr;

use trefoil_clock::Lsn;
use trefoil_store::Arrival;
use trefoil_store::crdt::Basis;

use crate::feed::outbox::Kind;

/// Selects subscribers of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// Every subscriber.
    All,
    /// Subscribers on this port.
    Port(u16),
    /// Subscribers on any other port.
    OtherPorts(u16),
    /// Connections that had subscribed by this time on the lease clock.
    SubscribedBy(i64),
}

impl Audience {
    /// Whether a subscriber connected to the local address `local` is selected.
    #[inline]
    #[must_use]
    pub fn includes(self, local: &SocketAddr, subscribed_ms: i64) -> bool {
        match self {
            Audience::All => true,
            Audience::SubscribedBy(at_ms) => subscribed_ms <= at_ms,
            Audience::Port(port) => local.port() == port,
            Audience::OtherPorts(port) => local.port() != port,
        }
    }
}

/// The process around a replica. The defaults suit one without threads or clients.
pub trait Host: Send + Sync {
    /// Wakes one worker.
    fn wake_worker(&self, _worker: usize) {}
    /// Wakes the workers whose clients wait for a record to be committed or applied.
    fn wake_waiting(&self) {}
    /// Wakes the peer thread.
    fn wake_peers(&self) {}
    /// Wakes the control-plane thread.
    fn wake_control(&self) {}
    /// Asks the process to shut down cleanly.
    fn stop_process(&self) {}
    /// Describes a recent call of a client that a partitioned cluster could refuse.
    fn recent_cross_slot_call(&self) -> Option<String> {
        None
    }
    /// Reports remote writes to keys on which clients may be blocked.
    fn on_arrivals(&self, _arrivals: Vec<Arrival>) {}
    /// Sends `(channel, payload)` to local subscribers once `after` commits. Returns their number.
    fn publish(&self, _kind: Kind, _message: (&[u8], &[u8]), _after: Lsn) -> usize {
        0
    }
    /// Like [`Host::publish`], for a keyspace event, which proxies get on their event streams.
    fn publish_event(&self, _message: (&[u8], &[u8]), _after: Lsn, _basis: Basis) {}
    /// Sends `(channel, payload)` to local subscribers, including those on the Sentinel port.
    fn publish_sentinel_event(&self, _audience: Audience, _message: (&[u8], &[u8])) {}
    /// Calls `run` with true if no client is in MONITOR, and keeps that answer valid meanwhile.
    fn with_monitors(&self, run: &dyn Fn(bool)) {
        run(true);
    }
}

/// The host of an offline or simulated replica.
pub struct NoHost;

impl Host for NoHost {}
