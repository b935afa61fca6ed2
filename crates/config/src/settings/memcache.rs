//! Settings of the memcached listener and of cache mode.

use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The values of `memcache`, `memcache-tls`, `memcache-item-size-max` and `persistence`.
pub struct MemcacheSettings {
    /// Addresses separated by spaces, or `off`.
    pub addresses: RwLock<Vec<u8>>,
    /// Whether the listener requires TLS if `tls-port` is set.
    pub follows_tls: AtomicBool,
    /// In bytes, including the key and memcached's overhead.
    pub item_size_max: AtomicU64,
    /// False in cache mode.
    pub persistence: AtomicBool,
}

impl Default for MemcacheSettings {
    fn default() -> MemcacheSettings {
        MemcacheSettings {
            addresses: RwLock::new(b"off".to_vec()),
            follows_tls: AtomicBool::new(true),
            item_size_max: AtomicU64::new(1 << 20),
            persistence: AtomicBool::new(true),
        }
    }
}
