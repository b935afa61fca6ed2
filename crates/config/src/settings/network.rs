//! Settings for bootstrap, announced client addresses and secret files.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use crate::settings::secrets::Secret;

/// Switches to other TLS files, given as parameters and paths. After an error, nothing has changed.
type LoadTlsFiles = fn(&[(&str, &[u8])]) -> Result<(), String>;

/// Most of these are fixed at startup. Zero or empty means unset.
#[derive(Default, Debug)]
pub struct NetworkSettings {
    /// The number of nodes that form a new cluster.
    pub bootstrap_expect: AtomicU64,
    pub(crate) cluster_name: RwLock<Vec<u8>>,
    pub(crate) node_name: RwLock<Vec<u8>>,
    /// The machine's host name, which stands in for `node-name`.
    pub host_name: OnceLock<String>,
    /// Whether a node that was removed from its cluster joins as a new one at its next start.
    pub rejoins_after_removal: AtomicBool,
    /// Whether this node joins although the cluster would then refuse calls that clients make.
    pub forces_join: AtomicBool,
    /// The `HOST[:PORT]` announced to clients.
    pub client_announce: RwLock<Vec<u8>>,
    /// The port announced to TLS clients.
    pub client_announce_tls_port: AtomicU64,
    /// An index into [`NetworkSettings::PUBLISH_WORDS`].
    pub(crate) publish_across_regions: AtomicU8,
    /// The parameters whose values came from a secret file or the environment.
    pub(crate) external_secrets: OnceLock<Vec<&'static str>>,
    /// Problems with those values, to be logged once the server log is open.
    pub secret_warnings: OnceLock<Vec<String>>,
    pub(crate) peer_secret_file: RwLock<Vec<u8>>,
    pub(crate) peer_secret_alternate_file: RwLock<Vec<u8>>,
    pub(crate) requirepass_file: RwLock<Vec<u8>>,
    pub(crate) requirepass_alternate: Secret,
    pub(crate) requirepass_alternate_file: RwLock<Vec<u8>>,
    pub(crate) masterauth_file: RwLock<Vec<u8>>,
    /// Makes a secret and its alternate change together, so that no login fails while they swap.
    pub(crate) secrets_lock: Arc<RwLock<()>>,
    /// Called by CONFIG SET. The lock keeps the parameters equal to the files in use.
    pub load_tls_files: OnceLock<Mutex<LoadTlsFiles>>,
}

/// The longest node name, which is that of a DNS label.
const NAME_BYTES_MAX: usize = 63;

/// Whether `text` can be a node's name.
#[must_use]
pub(crate) fn is_node_name(text: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_".contains(byte);
    text.first().is_some_and(u8::is_ascii_alphanumeric)
        && text.len() <= NAME_BYTES_MAX
        && text.iter().all(is_allowed)
}

impl NetworkSettings {
    /// The values of `publish-across-regions`.
    pub(crate) const PUBLISH_WORDS: &[&str] = &["auto", "yes", "no"];

    /// Whether published messages go to the other regions.
    #[must_use]
    pub fn publishes_across_regions(&self) -> bool {
        Self::PUBLISH_WORDS[usize::from(self.publish_across_regions.load(Relaxed))] != "no"
    }

    /// The parameter `cluster-name`, which may be empty.
    #[must_use]
    pub fn cluster_name(&self) -> String {
        let name = self.cluster_name.read().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&name).into_owned()
    }

    /// The parameter `node-name`, if it is set.
    #[must_use]
    pub fn configured_name(&self) -> Option<String> {
        let name = self.node_name.read().unwrap_or_else(PoisonError::into_inner);
        (!name.is_empty()).then(|| String::from_utf8_lossy(&name).into_owned())
    }

    /// What operators call this node: `node-name`, or else the first label of the host name.
    #[must_use]
    pub fn node_name(&self) -> Option<String> {
        let label = || self.host_name.get()?.split('.').next();
        let host = || label().filter(|it| is_node_name(it.as_bytes())).map(str::to_owned);
        self.configured_name().or_else(host)
    }

    /// Whether a parameter must stay out of the configuration file.
    pub(crate) fn is_external_secret(&self, name: &str) -> bool {
        self.external_secrets.get().is_some_and(|names| names.contains(&name))
    }
}
