//! Settings of the WebSocket listener.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock};

use crate::settings::secrets::Secret;

/// Anyone who has a token can test guesses at its secret offline.
const SECRET_BYTES_MIN: usize = 16;

/// The values of `websocket` and of the parameters that start with `websocket-`.
pub struct WebSocketSettings {
    /// Addresses separated by spaces, or `off`.
    pub addresses: RwLock<Vec<u8>>,
    /// Whether the listener requires TLS if `tls-port` is set.
    pub follows_tls: AtomicBool,
    pub(crate) secrets: Secret,
    pub(crate) secret_file: RwLock<Vec<u8>>,
    pub(crate) origins: RwLock<Vec<u8>>,
    /// The longest message from a client.
    pub message_bytes_max: AtomicU64,
    /// Messages per second on one connection, or 0 for no limit.
    pub rate_max: AtomicU64,
    /// The output that a client may leave unread.
    pub output_bytes_max: AtomicU64,
}

impl Default for WebSocketSettings {
    fn default() -> WebSocketSettings {
        WebSocketSettings {
            addresses: RwLock::new(b"off".to_vec()),
            follows_tls: AtomicBool::new(true),
            secrets: Secret::default(),
            secret_file: RwLock::default(),
            origins: RwLock::new(b"loopback".to_vec()),
            message_bytes_max: AtomicU64::new(17 << 20),
            rate_max: AtomicU64::new(1_000),
            output_bytes_max: AtomicU64::new(8 << 20),
        }
    }
}

impl WebSocketSettings {
    /// The secrets that verify tokens. The first one signs them.
    #[must_use]
    pub fn secrets(&self) -> Vec<Vec<u8>> {
        let text = self.secrets.read().unwrap_or_else(PoisonError::into_inner);
        words(&text).map(Vec::from).collect()
    }

    /// Checks a value of `websocket-secret`. Only the empty one turns tokens off.
    pub(crate) fn check_secrets(text: &[u8]) -> Result<Vec<u8>, &'static str> {
        match words(text).map(<[u8]>::len).min() {
            Some(SECRET_BYTES_MIN..) => Ok(text.to_vec()),
            None if text.is_empty() => Ok(Vec::new()),
            _ => Err("each secret must have at least 16 bytes, and no spaces"),
        }
    }

    /// The value of `websocket-origins`.
    #[must_use]
    pub fn origins(&self) -> String {
        String::from_utf8_lossy(&self.origins.read().unwrap_or_else(PoisonError::into_inner)).into()
    }
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}
