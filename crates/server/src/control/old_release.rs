//! Reports nodes of release 0.1.0, whose control plane sends UDP datagrams to the peer port.
//!
//! Such a node never opens a control connection, so the handshake cannot refuse it. Its datagrams
//! are not decoded or answered.

use std::net::{SocketAddr, UdpSocket};

const CHECK_INTERVAL_MS: u64 = 1_000;
const LOG_INTERVAL_MS: u64 = 10_000;
/// Datagrams discarded per check.
const DATAGRAMS_MAX: usize = 1_024;

pub(super) struct OldReleaseWatch {
    socket: UdpSocket,
    check_at_ms: u64,
}

impl OldReleaseWatch {
    /// Returns `None` if the UDP port is unavailable, which only loses the diagnostic.
    pub(super) fn bind(address: SocketAddr) -> Option<OldReleaseWatch> {
        let socket = UdpSocket::bind(address).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(OldReleaseWatch { socket, check_at_ms: 0 })
    }

    pub(super) fn check(&mut self, now_ms: u64) {
        if now_ms < self.check_at_ms {
            return;
        }
        self.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let mut sender = None;
        for _ in 0..DATAGRAMS_MAX {
            let mut seal_version = [0];
            let Ok((_, from)) = self.socket.recv_from(&mut seal_version) else { break };
            if matches!(seal_version, [1 | 2]) {
                sender = Some(from);
            }
        }
        if let Some(sender) = sender {
            self.check_at_ms = now_ms + LOG_INTERVAL_MS;
            tracing::warn!(
                "ignoring peer {sender}, which appears to run release 0.1.0; stop all nodes, \
                 upgrade them and start them together"
            );
        }
    }
}
