//! Settings of `trefoil proxy`.

use std::sync::RwLock;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// All are fixed at startup.
#[derive(Default, Debug)]
pub struct ProxySettings {
    /// Client addresses of cluster nodes.
    pub cluster: RwLock<Vec<u8>>,
    /// Peer addresses of cluster nodes.
    pub cluster_peers: RwLock<Vec<u8>>,
    /// Client addresses of nodes in a second region.
    pub fallback: RwLock<Vec<u8>>,
    /// Peer addresses of nodes in a second region.
    pub fallback_peers: RwLock<Vec<u8>>,
    pub(crate) read_from: AtomicU8,
}

impl ProxySettings {
    /// The values of `read-from`.
    pub const READ_SOURCES: &[&str] = &["leader", "replica"];

    /// Whether reads may go to a follower.
    #[must_use]
    pub fn reads_from_replica(&self) -> bool {
        self.read_from.load(Relaxed) == 1
    }
}
