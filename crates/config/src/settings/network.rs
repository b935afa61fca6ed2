//! Settings for bootstrap, announced client addresses and secret files.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{OnceLock, RwLock};

/// All but `publish_across_regions` are fixed at startup. Zero or empty means unset.
#[derive(Default, Debug)]
pub struct NetworkSettings {
    /// The number of nodes that form a new cluster.
    pub bootstrap_expect: AtomicU64,
    /// The `HOST[:PORT]` announced to clients.
    pub client_announce: RwLock<Vec<u8>>,
    /// The port announced to TLS clients.
    pub client_announce_tls_port: AtomicU64,
    /// Sends published messages to the other regions of a multi-leader cluster.
    pub publish_across_regions: AtomicBool,
    /// The parameters whose values came from a secret file or the environment.
    pub(crate) external_secrets: OnceLock<Vec<&'static str>>,
    /// Problems with those values, to be logged once the server log is open.
    pub secret_warnings: OnceLock<Vec<String>>,
    pub(crate) peer_secret_file: RwLock<Vec<u8>>,
    pub(crate) peer_secret_alternate_file: RwLock<Vec<u8>>,
    pub(crate) requirepass_file: RwLock<Vec<u8>>,
    pub(crate) masterauth_file: RwLock<Vec<u8>>,
}

impl NetworkSettings {
    /// Whether a parameter must stay out of the configuration file.
    pub(crate) fn is_external_secret(&self, name: &str) -> bool {
        self.external_secrets.get().is_some_and(|names| names.contains(&name))
    }
}
