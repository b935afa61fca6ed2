//! A transport that speaks memcached's protocols to the client and RESP to the event loop.
//!
//! Like a socket, it returns a short read only if nothing more is waiting, except during a login.
//! It blocks writes while the client does not read.

use std::io::{self, ErrorKind, IoSlice};

use trefoil_memcache::Gateway;

use super::Transport;

/// Socket reads for one call, so that a large value does not hold up other connections.
const READS_MAX: usize = 8;
/// Bytes of replies that are translated at once.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// A gateway on top of a plain or TLS transport.
pub struct Memcache {
    pub(super) inner: Transport,
    pub(super) gateway: Gateway,
}

impl Memcache {
    /// Fills `room` with commands. It also serves as the buffer for reading the socket.
    #[inline(never)]
    pub(super) fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let Memcache { inner, gateway } = self;
        if gateway.is_logging_in() && !gateway.responses().is_empty() {
            // The answer to its login would be held up for as long as the client likes.
            return Err(io::Error::other("the client logs in without reading its responses"));
        }
        for _ in 0..READS_MAX {
            let wanted = if gateway.is_logging_in() { 1 } else { room.len() };
            if gateway.commands().len() >= wanted {
                return Ok(gateway.take_commands(room));
            }
            match inner.read(room) {
                Ok(len @ 1..) => {
                    gateway.on_requests(&room[..len]);
                    if len < room.len() && !gateway.commands().is_empty() {
                        return Ok(gateway.take_commands(room));
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                ended if gateway.commands().is_empty() => return ended,
                _ => return Ok(gateway.take_commands(room)),
            }
        }
        Err(ErrorKind::Interrupted.into())
    }

    #[inline(never)]
    pub(super) fn write(&mut self, replies: &[IoSlice<'_>]) -> io::Result<usize> {
        self.push()?;
        if !self.gateway.responses().is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut taken = 0;
        for slice in replies {
            let len = slice.len().min(WRITE_BYTES_MAX - taken);
            self.gateway.on_replies(&slice[..len]);
            taken += len;
        }
        self.push()?;
        Ok(taken)
    }

    #[inline(never)]
    pub(super) fn has_buffered_output(&self) -> bool {
        !self.gateway.responses().is_empty() || self.inner.has_buffered_output()
    }

    /// Sends responses until the socket is full, which is not an error.
    pub(super) fn push(&mut self) -> io::Result<()> {
        self.inner.push()?;
        while !self.gateway.responses().is_empty() {
            match self.inner.write(self.gateway.responses()) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(len) => self.gateway.on_sent(len),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
