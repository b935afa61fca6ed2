//! A blocking connection to a Redis server or replica.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use trefoil_wire::resp::client::encode_command;

use crate::window::Window;

/// Redis's default `repl-timeout`. An idle Redis sends a PING only every ten seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of keepalives and acknowledgements.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);

/// A socket, or TLS over one.
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection with its read buffer.
pub struct Link {
    socket: TcpStream,
    pub(crate) window: Window<Box<dyn Stream>>,
    pub(crate) received_at: Instant,
    pub(crate) sent_at: Instant,
}

impl Link {
    /// `socket` is a second handle of the socket under `stream`, used to set timeouts.
    pub fn new(socket: TcpStream, stream: Box<dyn Stream>) -> io::Result<Link> {
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let now = Instant::now();
        Ok(Link { socket, window: Window::new(stream), received_at: now, sent_at: now })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sent_at = Instant::now();
        self.window.input.write_all(bytes)?;
        self.window.input.flush()
    }

    pub(crate) fn send_command(&mut self, words: &[&[u8]]) -> io::Result<()> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words);
        self.send(&bytes)
    }

    /// Sends a newline once a second, so that the peer does not time out during a full sync.
    pub(crate) fn keep_alive(&mut self) -> io::Result<()> {
        if self.sent_at.elapsed() < HEARTBEAT { Ok(()) } else { self.send(b"\n") }
    }

    /// Waits up to `wait` for more input. Fails if the peer has been silent for `timeout`.
    pub(crate) fn receive(&mut self, wait: Duration, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(wait))?;
        match self.window.read() {
            Ok(true) => self.received_at = Instant::now(),
            Ok(false) => return Err(io::Error::other("the connection was closed")),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if self.received_at.elapsed() >= timeout => {
                return Err(ErrorKind::TimedOut.into());
            }
            Err(_) => {}
        }
        Ok(())
    }
}
