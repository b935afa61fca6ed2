//! Settings of the SQL endpoint, and those of PostgreSQL's settings that have their own storage.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock};

/// The values of `sql`, `sql-tls`, `sql-timeout`, `max_wal_senders` and `primary_slot_name`.
pub struct PostgresSettings {
    /// `HOST:PORT`, a port, or `off`.
    pub address: RwLock<Vec<u8>>,
    /// Whether the endpoint requires TLS if `tls-port` is set.
    pub follows_tls: AtomicBool,
    /// The time limit of a query.
    pub timeout_ms: AtomicU64,
    /// The most followers that a leader accepts; `u64::MAX` is shown as -1.
    pub max_wal_senders: AtomicU64,
    pub(crate) slot_name: RwLock<Vec<u8>>,
}

impl PostgresSettings {
    /// The name under which a leader lists this node; empty for its node id.
    #[must_use]
    pub fn slot_name(&self) -> String {
        let name = self.slot_name.read().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&name).into_owned()
    }
}

impl Default for PostgresSettings {
    fn default() -> PostgresSettings {
        PostgresSettings {
            address: RwLock::new(b"off".to_vec()),
            follows_tls: AtomicBool::new(true),
            timeout_ms: AtomicU64::new(2_000),
            max_wal_senders: AtomicU64::new(u64::MAX),
            slot_name: RwLock::default(),
        }
    }
}
