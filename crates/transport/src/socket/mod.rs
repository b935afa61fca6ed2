//! The layers of a connection: a TCP socket, optionally TLS, and optionally the memcached gateway.
//!
//! rustls does no I/O of its own. Records move between it and the socket here, until the socket
//! would block, so a TLS connection behaves like a plain one.
//!
//! Invariants: a read returns `WouldBlock` only after all received bytes were handed out; after a
//! write returns it, the socket will report when it is writable.

mod memcache;

use std::io::{self, ErrorKind, IoSlice, Read, Write};

use mio::net::TcpStream;
use rustix::buffer::spare_capacity;
use rustls::Connection;
use trefoil_memcache::Gateway;
use trefoil_node::event_loop::Socket;

use memcache::Memcache;

/// The most plaintext that TLS buffers while the socket is full.
const TLS_BUFFER_BYTES: usize = 64 << 10;

/// A nonblocking connection to a client or another node.
pub enum Transport {
    /// A plain TCP socket.
    Plain(TcpStream),
    /// TLS.
    Tls(Box<Tls>),
    /// memcached's protocols over one of the others.
    Memcache(Box<Memcache>),
}

/// TLS over a socket.
pub struct Tls {
    stream: TcpStream,
    session: Connection,
}

impl Transport {
    /// Starts a TLS session on a socket.
    pub fn tls(stream: TcpStream, session: impl Into<Connection>) -> Transport {
        let mut session = session.into();
        session.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        Transport::Tls(Box::new(Tls { stream, session }))
    }

    /// Wraps the transport of a memcached client.
    pub fn with_gateway(self, gateway: Gateway) -> Transport {
        Transport::Memcache(Box::new(Memcache { inner: self, gateway }))
    }

    /// The TCP socket, for registering it with a poll.
    pub fn stream_mut(&mut self) -> &mut TcpStream {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Tls(tls) => &mut tls.stream,
            Transport::Memcache(memcache) => memcache.inner.stream_mut(),
        }
    }

    /// Unwraps the TCP socket, and drops the layers above it.
    pub fn into_stream(self) -> TcpStream {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Tls(tls) => tls.stream,
            Transport::Memcache(memcache) => memcache.inner.into_stream(),
        }
    }

    /// Whether the TLS handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        match self {
            Transport::Plain(_) => false,
            Transport::Tls(tls) => tls.session.is_handshaking(),
            Transport::Memcache(memcache) => memcache.inner.is_handshaking(),
        }
    }

    /// Whether written bytes are still buffered because the socket has not accepted them.
    pub fn has_buffered_output(&self) -> bool {
        match self {
            Transport::Plain(_) => false,
            Transport::Tls(tls) => tls.session.wants_write(),
            Transport::Memcache(memcache) => memcache.has_buffered_output(),
        }
    }

    /// Sends buffered bytes until the socket is full.
    pub fn push(&mut self) -> io::Result<()> {
        match self {
            Transport::Plain(_) => Ok(()),
            Transport::Tls(tls) => tls.push(),
            Transport::Memcache(memcache) => memcache.push(),
        }
    }

    /// Sends TLS's `close_notify` alert. Does nothing on a connection without TLS.
    pub fn send_tls_close(&mut self) {
        if let Transport::Tls(tls) = self {
            tls.session.send_close_notify();
            // A failure is harmless, because the peer may already have disconnected.
            let _ = tls.push();
        } else if let Transport::Memcache(memcache) = self {
            memcache.inner.send_tls_close();
        }
    }

    /// Reads plaintext.
    #[inline]
    pub fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        match self {
            Transport::Plain(stream) => stream.read(room),
            Transport::Tls(tls) => tls.read(room),
            Transport::Memcache(memcache) => memcache.read(room),
        }
    }

    /// Writes plaintext.
    #[inline]
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Transport::Plain(stream) => stream.write(bytes),
            Transport::Tls(tls) => tls.write(bytes),
            Transport::Memcache(memcache) => memcache.write(&[IoSlice::new(bytes)]),
        }
    }
}

impl Socket for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Transport::read(self, buffer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Transport::write(self, bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Transport::Plain(stream) => stream.write_vectored(slices),
            Transport::Memcache(memcache) => memcache.write(slices),
            Transport::Tls(tls) => {
                let first = slices.iter().find(|slice| !slice.is_empty());
                first.map_or(Ok(0), |slice| tls.write(slice))
            }
        }
    }

    fn can_read_into_spare(&self) -> bool {
        matches!(self, Transport::Plain(_))
    }

    fn read_into_spare(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let Transport::Plain(stream) = self else { return Err(ErrorKind::Unsupported.into()) };
        Ok(rustix::io::read(stream, spare_capacity(buffer))?)
    }

    fn reads_in_pieces(&self) -> bool {
        match self {
            Transport::Plain(_) => false,
            Transport::Tls(_) => true,
            Transport::Memcache(memcache) => {
                memcache.gateway.is_logging_in() || memcache.inner.reads_in_pieces()
            }
        }
    }

    fn is_handshaking(&self) -> bool {
        Transport::is_handshaking(self)
    }

    fn has_unsent(&self) -> bool {
        self.has_buffered_output()
    }

    fn send_unsent(&mut self) -> io::Result<()> {
        self.push()
    }

    fn memory(&self) -> usize {
        match self {
            // rustls does not report its buffers. Output waits in them only if the socket is full.
            Transport::Tls(tls) if tls.session.wants_write() => TLS_BUFFER_BYTES,
            Transport::Plain(_) | Transport::Tls(_) => 0,
            Transport::Memcache(memcache) => memcache.gateway.memory() + memcache.inner.memory(),
        }
    }

    fn release_buffers(&mut self) {
        if let Transport::Memcache(memcache) = self {
            memcache.gateway.release_buffers();
        }
    }
}

impl Tls {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(room) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Treat a close without `close_notify` as an ordinary end of the stream.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                other => return other,
            }
            let mut stream = &self.stream;
            let received = self.session.read_tls(&mut stream)?;
            let processed = self.session.process_new_packets();
            // Send any handshake messages, and any alert that reports an error.
            let pushed = self.push();
            processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            pushed?;
            if received == 0 && self.session.is_handshaking() {
                return Ok(0);
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = self.session.writer().write(bytes)?;
        self.push()?;
        match taken {
            0 if !bytes.is_empty() => Err(ErrorKind::WouldBlock.into()),
            taken => Ok(taken),
        }
    }

    /// Writes TLS records until the socket is full, which is not an error.
    fn push(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            let mut stream = &self.stream;
            match self.session.write_tls(&mut stream) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
