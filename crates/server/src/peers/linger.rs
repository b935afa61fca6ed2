//! Lingering close: gives the peer time to read the last message on a link that this node closed.
//!
//! Closing a socket that has unread input resets the connection, and the peer then loses the last
//! message, which gives the reason for the close. So the socket is first only half-closed, and its
//! further input is discarded.
//!
//! Invariant: the number of lingering sockets, their lifetime and the bytes read from each are
//! bounded.

use std::io::{ErrorKind, Read as _};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use trefoil_clock::SortedMap;
use trefoil_replication::single_leader::LinkId;

const LINGERING_MAX: usize = 64;
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 4 << 20;

/// The half-closed sockets that wait for their peers to close.
#[derive(Default)]
pub(super) struct LingeringSockets {
    sockets: SortedMap<LinkId, LingeringSocket>,
}

struct LingeringSocket {
    stream: TcpStream,
    by: Instant,
    discarded: usize,
}

impl LingeringSockets {
    /// Shuts down the socket's sending side and lets it linger. It stays registered with the poll.
    pub(super) fn add(&mut self, link: LinkId, stream: TcpStream, now: Instant) {
        if self.sockets.len() < LINGERING_MAX && stream.shutdown(Shutdown::Write).is_ok() {
            let by = now + LINGER_TIMEOUT;
            self.sockets.insert(link, LingeringSocket { stream, by, discarded: 0 });
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.sockets.values().map(|socket| socket.by).min()
    }

    /// Drops the sockets that the peer has closed or that have reached their time or byte limit.
    pub(super) fn drain(&mut self, now: Instant) {
        self.sockets.retain(|_, socket| now < socket.by && socket.discard_input());
    }
}

impl LingeringSocket {
    /// Discards the available input. Returns whether the socket should stay open.
    fn discard_input(&mut self) -> bool {
        let mut scrap = [0; 16 << 10];
        while self.discarded < LINGER_BYTES_MAX {
            match self.stream.read(&mut scrap) {
                Ok(0) => return false,
                Ok(count) => self.discarded += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
        }
        false
    }
}
