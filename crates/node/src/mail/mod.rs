//! Messages between workers. The mailboxes of the event loops deliver them.

pub mod census;
pub mod delivery;
pub mod transfer;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_store::Arrival;
use trefoil_wire::resp::SharedBytes;

use crate::mail::census::Census;
use crate::mail::delivery::Delivery;
use crate::mail::transfer::Transfer;

pub(crate) const NO_NETWORK: &str = "ERR MIGRATE needs a network, and this node has none";

/// A message to a worker from another thread.
pub enum Mail {
    /// Makes the worker take a turn, because a gate has opened or more of the log is durable.
    Wake,
    /// A message for subscribers among this worker's connections.
    Deliver(Delivery),
    /// Invalidations are queued for this tracking connection.
    Invalidated(Address),
    /// Invalidations that another connection redirects to this one.
    Redirected(Address, Invalidation),
    /// The connection's blocked command was served or cancelled, and must run again.
    Resume(Address),
    /// Merged remote writes changed keys that may have blocked clients.
    Arrived(Vec<Arrival>),
    /// Output for a connection in MONITOR mode.
    Monitored(Lines),
    /// The worker must close these connections.
    Kill(Vec<Address>),
    /// The worker must close this connection, unless it is in use.
    Evict(Address),
    /// The worker must query the nodes that it has census streams with.
    Census(Arc<Census>),
}

/// Identifies a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Address {
    /// The worker that owns the connection.
    pub worker: u32,
    /// The index in that worker's list, which is reused after the connection closes.
    pub slot: u32,
    /// The session's id. It is never reused, so it shows whether the slot still holds the same
    /// connection.
    pub id: u64,
}

/// Delivers mail and wakes threads.
pub trait Post: Send + Sync {
    /// Puts mail into a worker's mailbox and wakes it.
    fn post(&self, worker: u32, mail: Mail);

    /// Wakes the peer thread to check its commands, the log and the applier.
    fn wake_peers(&self) {}

    /// Wakes the workers whose clients wait for a record to be committed or applied.
    fn wake_waiting(&self) {}

    /// Wakes the control thread to handle cluster requests.
    fn wake_control(&self) {}

    /// Runs a transfer of MIGRATE on another thread.
    fn start_transfer(&self, transfer: Box<Transfer>) {
        transfer.refuse(NO_NETWORK.into());
    }

    /// Starts a graceful shutdown of the process, for SHUTDOWN.
    fn stop_process(&self) {}
}

/// A batch of messages for one connection.
pub enum Invalidation {
    /// The whole cache is invalid.
    All,
    /// One message per group of keys: a single key by default, the keys of a prefix under BCAST.
    Keys(Vec<Vec<Arc<[u8]>>>),
    /// The REDIRECT target with this id has disconnected.
    RedirectBroken(u64),
}

/// A connection in MONITOR mode.
pub(crate) struct Monitor {
    pub(crate) address: Address,
    /// Bytes queued for the monitor that its worker has not taken.
    pub(crate) under_way: AtomicUsize,
}

/// Output for a connection in MONITOR mode.
pub struct Lines {
    pub(crate) to: Arc<Monitor>,
    pub(crate) lines: SharedBytes,
}

impl Lines {
    /// The recipient.
    #[must_use]
    pub fn address(&self) -> Address {
        self.to.address
    }

    /// Takes the lines and removes them from the monitor's queued bytes.
    #[must_use]
    pub fn take(self) -> SharedBytes {
        self.to.under_way.fetch_sub(self.lines.len(), Relaxed);
        self.lines
    }
}
