//! A blocking connection to a Redis server or replica.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use trefoil_replica::Replica;
use trefoil_wire::resp::client::encode_command;

use crate::window::Window;

/// Redis's default `repl-timeout`. An idle Redis sends a PING only every ten seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of keepalives and acknowledgements.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);

/// A socket, or TLS over one.
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A stream whose bytes count as a replica's replication traffic.
struct Counted(Box<dyn Stream>, Arc<Replica>);

impl Read for Counted {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.0.read(room).inspect(|len| self.1.traffic.replication.on_received(*len))
    }
}

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|len| self.1.traffic.replication.on_sent(*len))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A connection with its read buffer.
pub struct Link {
    socket: TcpStream,
    pub(crate) window: Window<Box<dyn Stream>>,
    pub(crate) received_at: Instant,
    pub(crate) sent_at: Instant,
    /// The time spent waiting since the last input. Time spent on work, such as loading an RDB,
    /// does not count: the peer may be silent until that work is acknowledged.
    waited: Duration,
}

impl Link {
    /// `socket` is a second handle of the socket under `stream`, used to set timeouts.
    pub(crate) fn new(socket: TcpStream, stream: Box<dyn Stream>) -> io::Result<Link> {
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let (now, window) = (Instant::now(), Window::new(stream));
        Ok(Link { socket, window, received_at: now, sent_at: now, waited: Duration::ZERO })
    }

    /// A link whose bytes count as the replication traffic of `replica`.
    pub fn counted(
        socket: TcpStream,
        stream: Box<dyn Stream>,
        replica: &Arc<Replica>,
    ) -> io::Result<Link> {
        Link::new(socket, Box::new(Counted(stream, Arc::clone(replica))))
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sent_at = Instant::now();
        self.window.input.write_all(bytes)?;
        self.window.input.flush()
    }

    /// Sends bytes from the front of `bytes`. Returns false if the peer takes none for a second.
    /// After this, [`Link::send`] has the same short timeout.
    pub(crate) fn try_send(&mut self, bytes: &mut &[u8]) -> io::Result<bool> {
        self.socket.set_write_timeout(Some(HEARTBEAT))?;
        loop {
            let stream = &mut self.window.input;
            let sent = if bytes.is_empty() {
                stream.flush().map(|()| None)
            } else {
                stream.write(bytes).map(Some)
            };
            match sent {
                Ok(None) => return Ok(true),
                Ok(Some(0)) => return Err(ErrorKind::WriteZero.into()),
                Ok(Some(len)) => (*bytes, self.sent_at) = (&bytes[len..], Instant::now()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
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

    /// Waits up to `wait` for more input. Fails once such waits add up to `timeout`.
    pub(crate) fn receive(&mut self, wait: Duration, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(wait))?;
        let begun = Instant::now();
        match self.window.read() {
            Ok(true) => (self.received_at, self.waited) = (Instant::now(), Duration::ZERO),
            Ok(false) => return Err(io::Error::other("the connection was closed")),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) => self.waited += begun.elapsed(),
        }
        if self.waited < timeout { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_waiting_counts_towards_the_timeout() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(silent.local_addr().unwrap()).unwrap();
        let mut link = Link::new(socket.try_clone().unwrap(), Box::new(socket)).unwrap();
        let wait = Duration::from_millis(1);
        link.received_at -= 2 * TIMEOUT;
        link.receive(wait, TIMEOUT).unwrap();
        let error = (0..100).find_map(|_| link.receive(wait, 20 * wait).err());
        assert_eq!(error.unwrap().kind(), ErrorKind::TimedOut);
    }
}
