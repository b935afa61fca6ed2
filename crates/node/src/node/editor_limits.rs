//! Editors get only what the other clients leave of `maxclients` and `maxmemory-clients`.

use std::sync::atomic::Ordering::Relaxed;

use crate::node::Node;

impl Node {
    /// The number of open connections of any kind at which new editors are refused. It is above
    /// [`Node::editors_max`], so that a newcomer can displace a connection of an overused token.
    #[must_use]
    pub fn editor_admission_max(&self) -> u64 {
        self.replica.settings.maxclients.load(Relaxed).saturating_mul(9) / 10
    }

    /// The number of established editors that may stay connected.
    #[must_use]
    pub fn editors_max(&self) -> u64 {
        let editors = self.editors.connections.load(Relaxed);
        let others = self.client_counts.open().saturating_sub(editors);
        let maxclients = self.replica.settings.maxclients.load(Relaxed);
        (maxclients - maxclients / 4).saturating_sub(others)
    }

    /// The bytes that all editors may hold together.
    #[must_use]
    pub fn editor_memory_max(&self) -> u64 {
        let limit = self.replica.settings.clients_memory_max().unwrap_or(u64::MAX);
        limit.saturating_sub(self.clients.counted_bytes.load(Relaxed))
    }

    /// The memory of all connections, in bytes.
    #[must_use]
    pub fn client_memory(&self) -> u64 {
        let others: u64 = self.clients.without_editors().iter().map(|it| it.memory()).sum();
        others + self.editors.memory.load(Relaxed)
    }
}
