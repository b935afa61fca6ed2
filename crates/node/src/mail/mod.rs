//! Messages between workers. How they travel, and how a sleeping worker is woken, is the shell's.

pub mod delivery;
pub mod transfer;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_store::Arrival;
use trefoil_wire::resp::SharedBytes;

use crate::mail::delivery::Delivery;
use crate::mail::transfer::Transfer;

/// What a worker is told by another thread.
pub enum Mail {
    /// Take a turn: a gate opened, or more of the log is durable.
    Wake,
    /// A message for subscribers among this worker's connections.
    Deliver(Delivery),
    /// Invalidations are queued for this tracking connection.
    Invalidated(Address),
    /// Invalidations that another connection redirects to this one.
    Redirected(Address, Invalidation),
    /// This connection's command has what it waited for, or is to wait no more: it is run again.
    Resume(Address),
    /// Another region has written where somebody may wait.
    Arrived(Vec<Arrival>),
    /// What ran, for a connection that gave MONITOR.
    Monitored(Lines),
    /// These connections of this worker are to be closed.
    Kill(Vec<Address>),
}

/// Where a connection is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Address {
    /// The worker that it stays on.
    pub worker: u32,
    /// Its place in that worker's list; reused after it is closed.
    pub slot: u32,
    /// The session's id; never reused. Tells whether the place still holds the same connection.
    pub id: u64,
}

/// Carries mail.
pub trait Post: Send + Sync {
    /// Puts mail into a worker's mailbox and wakes it.
    fn post(&self, worker: u32, mail: Mail);

    /// Makes the peer thread look at its orders, the log and the applier again.
    fn wake_peers(&self) {}

    /// Makes workers take a turn whose clients wait for a record to be released or applied.
    fn wake_waiting(&self) {}

    /// Makes the control thread look at what the cluster is asked.
    fn wake_control(&self) {}

    /// Runs a transfer of MIGRATE on another thread.
    fn start_transfer(&self, transfer: Box<Transfer>) {
        transfer.refuse("ERR MIGRATE needs a network, and this node has none".into());
    }

    /// Asks the process to stop cleanly, soon (SHUTDOWN).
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

/// A connection that gave MONITOR.
pub(crate) struct Monitor {
    pub(crate) address: Address,
    /// Bytes that are on their way to it.
    pub(crate) under_way: AtomicUsize,
}

/// Lines for a monitor.
pub struct Lines {
    pub(crate) to: Arc<Monitor>,
    pub(crate) lines: SharedBytes,
}

impl Lines {
    /// Who gets them.
    #[must_use]
    pub fn address(&self) -> Address {
        self.to.address
    }

    /// They have arrived.
    #[must_use]
    pub fn take(self) -> SharedBytes {
        self.to.under_way.fetch_sub(self.lines.len(), Relaxed);
        self.lines
    }
}
