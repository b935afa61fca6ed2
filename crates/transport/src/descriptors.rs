//! Divides the open file limit, so that connections never take the descriptors that the log needs.
//!
//! Each listener has a share, and clients get the rest. The kernel always hands out the lowest free
//! descriptor. Listeners close a connection that got one of the highest, so those stay free for
//! files even if the shares are too optimistic.

use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The connections that the HTTP listener keeps, and the connections that may be logging in on the
/// SQL listener or on the peer listener, if the limit allows.
pub const HTTP_MAX: usize = 64;
/// See [`HTTP_MAX`].
pub const HANDSHAKES_MAX: usize = 128;

/// The highest descriptors, which no accepted connection keeps.
const FILES_ONLY: u64 = 32;
/// Files, polls, listeners and established links to other nodes.
const OWN_FILES: u64 = 64;
/// A worker's poll, waker and timer, and its forwarding links.
const FILES_PER_WORKER: u64 = 8;

/// The open file limit, which the first call raises as far as it may.
#[must_use]
pub fn limit() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let current = current.unwrap_or(u64::MAX);
        let raised = maximum.unwrap_or(trefoil_platform::OPEN_FILES_MAX).max(current);
        let result = setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum });
        if result.is_ok() { raised } else { current }
    })
}

/// The capacity of a connection pool: `wanted`, scaled down if the open file limit is low.
#[must_use]
pub fn share(wanted: usize) -> usize {
    (wanted as u64).min(wanted as u64 * limit().min(1 << 20) / 2_048).max(4) as usize
}

/// The most client connections that leave room for everything else.
#[must_use]
pub fn clients_max(workers: usize) -> u64 {
    // Handshakes wait in the SQL listener, the peer listener and the replication driver.
    let pools = share(HTTP_MAX) + 3 * share(HANDSHAKES_MAX);
    limit().saturating_sub(OWN_FILES + FILES_PER_WORKER * workers as u64 + pools as u64).max(1)
}

/// Whether an accepted connection has to be closed, because it got a descriptor that is kept for
/// files.
pub fn is_reserved(socket: &impl AsRawFd) -> bool {
    u64::from(socket.as_raw_fd().unsigned_abs()) + FILES_ONLY.min(limit() / 8) >= limit()
}
