//! Moves bytes between a link's socket and the replication driver, a bounded amount at a time.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use mio::net::TcpStream;
use trefoil_log::FsDisk;
use trefoil_replica::peers::driver::{Outbound, Peers};
use trefoil_replication::single_leader::LinkId;
use trefoil_telemetry::links::ByteCounts;
use trefoil_transport::TLS_ALERT;
use trefoil_transport::socket::Transport;

/// The most bytes read from one link before the other links get their turn.
const READ_BYTES_MAX: usize = 1 << 20;

/// The nonblocking socket of a replication link, and its readiness.
pub(super) struct Socket {
    transport: Transport,
    /// The peer's address if the peer dialed, or `None` if this node did.
    pub(super) from: Option<SocketAddr>,
    /// There may be more to read. The poll is edge-triggered, so it will not report that again.
    readable: bool,
    writable: bool,
    /// The peer has closed its side or the connection has failed, so reading must continue after a
    /// short read.
    ends: bool,
    /// The peer has sent at least one byte.
    has_received: bool,
    /// Set when the input has ended. The driver processes the received bytes before the link
    /// closes.
    end: Option<End>,
    /// The driver has closed the link, which now only sends its remaining output.
    pub(super) is_closing: bool,
}

/// The reason why a link's input has ended.
pub(super) enum End {
    /// The peer closed the connection, or the connection failed.
    Closed(String),
    /// TLS failed, or the peer uses TLS and this node does not.
    TlsFailed(String),
}

impl Socket {
    pub(super) fn new(transport: Transport, from: Option<SocketAddr>) -> Socket {
        Socket {
            transport,
            from,
            readable: true,
            writable: true,
            ends: false,
            has_received: from.is_some(),
            end: None,
            is_closing: false,
        }
    }

    pub(super) fn on_event(&mut self, event: &mio::event::Event) {
        self.readable |= event.is_readable() || event.is_read_closed() || event.is_error();
        self.ends |= event.is_read_closed() || event.is_error();
        self.writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    /// Whether there may be more input, and the link is still open for it.
    pub(super) fn is_readable(&self) -> bool {
        self.readable && self.end.is_none() && !self.is_closing
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn take_end(&mut self) -> Option<End> {
        self.end.take()
    }

    /// Reads the available input, as far as the driver has buffer space for it.
    pub(super) fn read(&mut self, peers: &mut Peers<FsDisk>, link: LinkId, counts: &ByteCounts) {
        let mut total = 0;
        while total < READ_BYTES_MAX {
            let Some(space) = peers.space(link) else { return };
            let was_established = !self.transport.is_handshaking();
            match self.transport.read(space) {
                Ok(0) => return self.end = Some(self.closed()),
                Ok(count) => {
                    let is_tls = !self.has_received && self.is_tls(&space[..count]);
                    self.has_received = true;
                    if is_tls {
                        return self.end = Some(self.not_plain());
                    }
                    let short = count < space.len();
                    peers.filled(link, count);
                    counts.on_received(count);
                    total += count;
                    // After a short plaintext read, the poll reports any further input. Stopping
                    // here saves one system call per message.
                    let is_plain = matches!(self.transport, Transport::Plain(_));
                    self.readable = !(short && is_plain && !self.ends);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.end = Some(broken(&error)),
            }
            // Output that waited for the TLS handshake can be sent once that has completed.
            self.writable |= !was_established && !self.transport.is_handshaking();
            if !self.readable {
                return;
            }
        }
    }

    /// Whether the first bytes on a plaintext link are a TLS alert.
    fn is_tls(&self, bytes: &[u8]) -> bool {
        matches!(self.transport, Transport::Plain(_)) && bytes.starts_with(TLS_ALERT)
    }

    fn not_plain(&self) -> End {
        End::TlsFailed("it uses TLS, but peer-tls-cert-file is not set on this node".into())
    }

    fn closed(&self) -> End {
        End::Closed(match self.transport.is_handshaking() {
            true => "it closed the connection during the TLS handshake; is peer-tls-cert-file set \
                 there?"
                .into(),
            false => "it closed the connection".into(),
        })
    }

    /// Writes the unsent output until the socket would block.
    pub(super) fn write(&mut self, out: &mut Outbound, counts: &ByteCounts) -> io::Result<()> {
        while self.writable && !out.unsent().is_empty() {
            match self.transport.write(out.unsent()) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    counts.on_sent(written);
                    out.advance(written);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.writable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        match self.transport.has_buffered_output() {
            true => self.transport.push(),
            false => Ok(()),
        }
    }

    /// Whether all output has been handed to the operating system.
    pub(super) fn has_sent(&self, out: &Outbound) -> bool {
        out.unsent().is_empty() && !self.transport.has_buffered_output()
    }

    /// Ends the TLS session, if there is one, and returns the TCP stream.
    pub(super) fn into_stream(mut self) -> TcpStream {
        self.transport.send_tls_close();
        self.transport.into_stream()
    }
}

/// Classifies a read error. TLS errors have the kind `InvalidData`.
fn broken(error: &io::Error) -> End {
    match error.kind() {
        ErrorKind::InvalidData => End::TlsFailed(format!("TLS failed: {error}")),
        _ => End::Closed(format!("the connection failed: {error}")),
    }
}
