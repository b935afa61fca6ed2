//! The byte stream of a client or of a forwarding link, as the event loop sees it.

use std::any::Any;
use std::io::{self, ErrorKind, IoSlice};

/// A nonblocking byte stream with edge-triggered readiness. Dropping it closes it.
///
/// Only `read` and `write` are required. The other methods serve layers that buffer, such as TLS.
pub trait Socket: Any + Send {
    /// Reads available bytes, or returns 0 at the end of the stream. After `WouldBlock` or a short
    /// read, the loop waits until the socket is reported readable.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes some bytes. After `WouldBlock`, the loop waits until the socket is reported writable.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// Like [`Socket::write`], for several slices.
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let first = slices.iter().find(|slice| !slice.is_empty());
        first.map_or(Ok(0), |slice| self.write(slice))
    }

    /// Whether [`Socket::read_into_spare`] is implemented.
    fn can_read_into_spare(&self) -> bool {
        false
    }

    /// Appends to `buffer` within its capacity, which saves copying a large frame.
    fn read_into_spare(&mut self, _buffer: &mut Vec<u8>) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Whether more bytes may be available after a short read.
    fn reads_in_pieces(&self) -> bool {
        false
    }

    /// Whether the TLS handshake is incomplete.
    fn is_handshaking(&self) -> bool {
        false
    }

    /// Whether written bytes are still buffered in a layer above the network.
    fn has_unsent(&self) -> bool {
        false
    }

    /// Sends buffered bytes until the network would block, which is not an error.
    fn send_unsent(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Sends a mark beside the data, if this is a stream of a forwarding link.
    fn mark(&mut self, _bytes: &[u8]) {}

    /// The bytes that a gateway holds for this client outside the event loop.
    fn memory(&self) -> usize {
        0
    }

    /// Frees the buffers that an idle connection does not need.
    fn release_buffers(&mut self) {}
}

/// Writes until the socket would block, and returns the number of bytes written.
pub fn write_some(socket: &mut dyn Socket, bytes: &[u8]) -> io::Result<usize> {
    // Frees room in the TLS buffer, which otherwise refuses bytes although the socket is writable.
    socket.send_unsent()?;
    let mut written = 0;
    while written < bytes.len() {
        match socket.write(&bytes[written..]) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => written += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(written)
}
