//! Length-prefixed, sealed messages on one authenticated connection.
//!
//! Each is a little-endian `u32` length and a sealed datagram, whose content is a channel byte and
//! a body. A bad length, tag or checksum closes the connection.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use mio::{Interest, Registry, Token};

use super::PeerStream;
use super::seal::{SEALED_BYTES_MAX, Sealer};
use super::write_some;
use crate::socket::Transport;

/// Further messages are dropped while this much is waiting to be sent.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// Bytes read from one connection before timers and other connections get their turn.
const TURN_BYTES_MAX: usize = 1 << 20;
/// Capacity that an empty buffer keeps.
const KEPT_BYTES: usize = 16 << 10;
/// Unacknowledged data ends the connection after this time. After a partition, reconnecting is
/// faster than waiting for TCP's retransmission backoff, and it re-resolves the peer's name.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Framed {
    transport: Transport,
    sealer: Sealer,
    unread: Vec<u8>,
    unsent: VecDeque<u8>,
    /// The socket may have more input. Polling is edge-triggered.
    pub(super) is_readable: bool,
    /// Bytes have arrived, or a backlog has shrunk, since the owner last cleared this.
    pub(super) has_progressed: bool,
}

impl Framed {
    pub(super) fn new(stream: PeerStream, registry: &Registry, token: Token) -> io::Result<Framed> {
        let PeerStream { mut transport, unread, sealer, .. } = stream;
        let socket = transport.stream_mut();
        // Without the option, a dead connection only takes longer to notice.
        let _ = trefoil_platform::set_ack_timeout(socket, ACK_TIMEOUT);
        registry.register(socket, token, Interest::READABLE | Interest::WRITABLE)?;
        let unsent = VecDeque::new();
        Ok(Framed { transport, sealer, unread, unsent, is_readable: true, has_progressed: false })
    }

    pub(super) fn remote_ip(&mut self) -> Option<IpAddr> {
        Some(self.transport.stream_mut().peer_addr().ok()?.ip())
    }

    /// Sends or queues a message, or drops it if the peer is not keeping up.
    pub(super) fn send(&mut self, channel: u8, body: &[u8]) {
        if self.unsent.len() > BACKLOG_BYTES_MAX {
            return;
        }
        let mut sealed = Vec::new();
        if let Err(error) = self.sealer.seal(&[&[channel], body].concat(), &mut sealed) {
            return tracing::error!("cannot send a control message of {} bytes", error.bytes);
        }
        self.unsent.extend((sealed.len() as u32).to_le_bytes());
        self.unsent.extend(&sealed);
        // The next call of `exchange` reports the failure.
        self.is_readable |= self.flush().is_err();
    }

    /// Reads and writes what the socket allows. Messages that arrived before an error are still
    /// added to `messages`, as channel and body.
    pub(super) fn exchange(&mut self, messages: &mut Vec<(u8, Vec<u8>)>) -> io::Result<()> {
        if self.is_readable {
            let filled = self.fill();
            self.decode(messages)?;
            filled?;
        }
        let backlog = self.unsent.len();
        self.flush()?;
        self.has_progressed |= self.unsent.len() < backlog;
        Ok(())
    }

    fn fill(&mut self) -> io::Result<()> {
        let mut buffer = [0; KEPT_BYTES];
        let limit = self.unread.len() + TURN_BYTES_MAX;
        while self.is_readable && self.unread.len() < limit {
            match self.transport.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.unread.extend_from_slice(&buffer[..count]);
                    self.has_progressed = true;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn decode(&mut self, messages: &mut Vec<(u8, Vec<u8>)>) -> io::Result<()> {
        let invalid = |text: String| io::Error::new(ErrorKind::InvalidData, text);
        let mut used = 0;
        while let Some((prefix, rest)) = self.unread[used..].split_first_chunk_mut::<4>() {
            let length = u32::from_le_bytes(*prefix) as usize;
            if length > SEALED_BYTES_MAX {
                return Err(invalid(format!(
                    "a message of {length} bytes exceeds the limit of {SEALED_BYTES_MAX}"
                )));
            }
            let Some(sealed) = rest.get_mut(..length) else { break };
            let Ok([channel, body @ ..]) = self.sealer.open(sealed) else {
                return Err(invalid("a message failed its integrity check".into()));
            };
            messages.push((*channel, body.to_vec()));
            used += prefix.len() + length;
        }
        self.unread.drain(..used);
        if self.unread.is_empty() {
            self.unread.shrink_to(KEPT_BYTES);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let written = write_some(&mut self.transport, self.unsent.make_contiguous())?;
        self.unsent.drain(..written);
        if self.unsent.is_empty() {
            self.unsent.shrink_to(KEPT_BYTES);
        }
        Ok(())
    }
}
