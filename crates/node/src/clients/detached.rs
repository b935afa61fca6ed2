//! Connections that another thread serves: Redis replicas and SQL sessions. They are listed, killed
//! and revoked like the workers' connections.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::{ClientRecord, Clients, Mark};

/// The means to check and to close a connection from any thread.
pub struct Detached {
    /// Whether the connection's user may still use it.
    pub is_allowed: Box<dyn Fn() -> bool + Send + Sync>,
    /// Ends the connection without blocking.
    pub close: Box<dyn Fn() + Send + Sync>,
}

/// Keeps a connection in the registry. Dropping it removes and closes the connection.
pub struct Registration {
    clients: Arc<Clients>,
    id: u64,
}

impl Registration {
    /// False once the connection has been killed or has lost access.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.clients.find(self.id).is_some()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.remove(self.id);
    }
}

impl Clients {
    /// Marks a registered connection as served by the caller.
    #[must_use]
    pub fn detach(self: &Arc<Self>, record: &ClientRecord, detached: Detached) -> Registration {
        let (id, detached) = (record.address.id, Arc::new(detached));
        self.lock_detached().insert(id, Arc::clone(&detached));
        record.unmark(Mark::ACCEPTED);
        record.mark(Mark::DETACHED);
        // It may have been killed or revoked since its last command.
        if !(detached.is_allowed)() || self.find(id).is_none() {
            self.remove(id);
            self.close_detached(id);
        }
        Registration { clients: Arc::clone(self), id }
    }

    /// Closes the detached connections that have lost access.
    pub(crate) fn close_revoked(&self) {
        let all = self.lock_detached().clone();
        for (id, _) in all.iter().filter(|(_, detached)| !(detached.is_allowed)()) {
            self.remove(*id);
        }
    }

    pub(super) fn close_detached(&self, id: u64) {
        let detached = self.lock_detached().remove(&id);
        detached.inspect(|it| (it.close)());
    }

    fn lock_detached(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Detached>>> {
        self.detached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
