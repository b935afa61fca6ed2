//! Dials a peer, and moves bytes between its nonblocking socket and a receiver's [`Link`].

use std::io::{self, ErrorKind};
use std::time::Duration;

use mio::event::Event;
use mio::net::TcpStream;
use trefoil_replica::peers::link::{Dial, Disconnect, Link};
use trefoil_telemetry::links::ByteCounts;
use trefoil_transport::socket::Transport;
use trefoil_transport::{Connector, tcp};

use crate::clock::uptime_ms;
use crate::peers::connect;

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long a socket is read without an event, in case the thread was too busy to poll.
const UNREAD_MS_MAX: u64 = 1_500;

/// Opens a connection. Blocks.
pub(super) fn dial(connector: &Connector, target: Dial) -> io::Result<Transport> {
    let Dial::Replication { host, port } = target else {
        return Err(ErrorKind::Unsupported.into());
    };
    let stream = connect(&host, port).map_err(io::Error::other)?;
    tcp::tune(&stream);
    let Some(tls) = connector.tls() else {
        stream.set_nonblocking(true)?;
        return Ok(Transport::Plain(TcpStream::from_std(stream)));
    };
    // The TLS handshake can't resume after a read timeout.
    stream.set_read_timeout(Some(TLS_HANDSHAKE_TIMEOUT))?;
    let stream = tls.connect(stream, &host).map_err(io::Error::other)?;
    stream.sock.set_nonblocking(true)?;
    Ok(Transport::tls(TcpStream::from_std(stream.sock), stream.conn))
}

/// A socket, and what its edge-triggered poll has reported.
pub(super) struct Connection {
    transport: Transport,
    is_readable: bool,
    is_writable: bool,
    /// The peer has closed its side, so a short read does not mean that the input is drained.
    has_ended: bool,
    read_ms: u64,
}

impl Connection {
    pub(super) fn new(transport: Transport) -> Connection {
        Connection { transport, is_readable: true, is_writable: true, has_ended: false, read_ms: 0 }
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        self.has_ended |= event.is_read_closed() || event.is_error();
        self.is_readable |= event.is_readable() || self.has_ended;
        self.is_writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    /// Writes and reads once, as far as the link and the socket allow. Returns whether the link has
    /// had an event.
    pub(super) fn exchange(&mut self, link: &mut Link, counts: &ByteCounts) -> bool {
        let moved =
            self.write(link, counts).and_then(|has_sent| Ok(self.read(link, counts)? || has_sent));
        moved.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::Interrupted {
                link.on_closed(Disconnect::Failed(error.to_string()));
            }
            true
        })
    }

    fn write(&mut self, link: &mut Link, counts: &ByteCounts) -> io::Result<bool> {
        if !self.is_writable || !link.is_open() {
            return Ok(false);
        }
        if link.unsent().is_empty() {
            if self.transport.has_buffered_output() {
                self.transport.push()?;
            }
            return Ok(false);
        }
        let Some(count) = unless_blocked(self.transport.write(link.unsent()))? else {
            self.is_writable = false;
            return Ok(false);
        };
        counts.on_sent(count);
        link.on_sent(count);
        if count == 0 { Err(ErrorKind::WriteZero.into()) } else { Ok(true) }
    }

    fn read(&mut self, link: &mut Link, counts: &ByteCounts) -> io::Result<bool> {
        let now_ms = uptime_ms();
        if !(self.is_readable || now_ms > self.read_ms + UNREAD_MS_MAX) || !link.wants_input() {
            return Ok(false);
        }
        self.read_ms = now_ms;
        let space = link.space();
        let (room, count) = (space.len(), unless_blocked(self.transport.read(space))?);
        // After a short plaintext read, the poll reports any further input.
        let may_have_more = self.has_ended || !matches!(self.transport, Transport::Plain(_));
        self.is_readable = count.is_some_and(|count| count == room || may_have_more);
        match count {
            None => {}
            Some(0) => link.on_closed(Disconnect::Eof),
            Some(count) => {
                counts.on_received(count);
                link.filled(count);
            }
        }
        Ok(count.is_some())
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}
