//! Carries either end of a proxy link over a simulated socket, as the server's threads do.

use std::io::{self, ErrorKind};

use trefoil_node::proxy::{Action, LinkEnd, frame};
use trefoil_wire::resp::client::decode;

use super::{MS, Socket, Thread};

/// The transport's timeouts.
const READ_TIMEOUT_MS: u64 = 5_000;
const WRITE_TIMEOUT_MS: u64 = 1_000;

/// One end of a link, and its unfinished I/O.
pub(super) struct ProxyLink<E> {
    end: E,
    socket: Socket,
    unsent: Vec<u8>,
    input: Vec<u8>,
    is_receiving: bool,
    timeout_at_ms: u64,
}

impl<E: LinkEnd> ProxyLink<E> {
    pub(super) fn new(end: E, socket: Socket) -> ProxyLink<E> {
        socket.watch(Thread::ProxyLinks, 0);
        let (unsent, input) = (Vec::new(), Vec::new());
        ProxyLink { end, socket, unsent, input, is_receiving: false, timeout_at_ms: 0 }
    }

    /// Runs each link until it has to wait, and drops those that have ended. Returns the time of
    /// the next step.
    pub(super) fn step_all(
        links: &mut Vec<ProxyLink<E>>,
        now_ms: u64,
        on_failure: impl Fn(&mut E, String),
    ) -> Option<u64> {
        let mut deadlines = Vec::new();
        links.retain_mut(|link| {
            let next_ms = link.step(now_ms).unwrap_or_else(|error| {
                on_failure(&mut link.end, error);
                None
            });
            deadlines.extend(next_ms);
            next_ms.is_some()
        });
        deadlines.into_iter().min()
    }

    /// Returns `None` once the link is closed.
    fn step(&mut self, now_ms: u64) -> Result<Option<u64>, String> {
        loop {
            let received = match self.finish_io() {
                Ok(received) => received,
                Err(error) if error.kind() != ErrorKind::WouldBlock => {
                    return Err(error.to_string());
                }
                Err(_) if now_ms >= self.timeout_at_ms => return Err("timed out".into()),
                Err(_) => return Ok(Some(self.timeout_at_ms)),
            };
            match self.end.step(now_ms * MS, received.as_deref())? {
                Action::Send(message) => {
                    (self.unsent, self.timeout_at_ms) =
                        (frame(&message), now_ms + WRITE_TIMEOUT_MS);
                }
                Action::Receive => {
                    (self.is_receiving, self.timeout_at_ms) = (true, now_ms + READ_TIMEOUT_MS);
                }
                Action::Sleep(ms) => return Ok(Some(now_ms + ms)),
                Action::Close => return Ok(None),
            }
        }
    }

    /// Completes the last action, and returns the message that it has received.
    fn finish_io(&mut self) -> io::Result<Option<Vec<u8>>> {
        while !self.unsent.is_empty() {
            let count = self.socket.write(&self.unsent)?;
            self.unsent.drain(..count);
        }
        if !self.is_receiving {
            return Ok(None);
        }
        let mut room = [0; 1_024];
        loop {
            if let Some((message, length)) = decode(&self.input).expect("the peer sends RESP") {
                self.input.drain(..length);
                self.is_receiving = false;
                return Ok(message.as_bytes().map(<[u8]>::to_vec));
            }
            match self.socket.read(&mut room)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&room[..count]),
            }
        }
    }
}
