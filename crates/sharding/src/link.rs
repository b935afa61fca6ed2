//! The messages between two shards' leaders (docs/formats/shard.md).
//!
//! A frame is a kind byte, a little-endian `u32` length, and that many bytes.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use trefoil_clock::ClusterId;
use trefoil_store::record::codec::{TABLES, Table};

/// How long either side waits for the other, unless a step has its own limit.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A socket, or TLS over one.
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A message. The dialer sends all but `Done`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Message<'a> {
    /// The first message: the sender's cluster, and its shared catalog as one effect or nothing.
    Catalog(ClusterId, &'a [u8]),
    /// Starts the migration with this id. The sender has each database in this table.
    Begin(u64, [Table; TABLES as usize]),
    /// Effects on keys of the moving slots, in order. It has no reply, and may be empty.
    Effects(&'a [u8]),
    /// Asks for a reply once all effects so far would survive a failover.
    Replicate,
    /// Like `Replicate`, and they must be on disk as well.
    Sync,
    /// Like `Replicate`, after the last effect.
    Seal,
    /// The reply.
    Done,
}

impl<'a> Message<'a> {
    fn write(self, out: &mut impl Write) -> io::Result<()> {
        let (kind, head, body): (u8, Vec<u8>, &[u8]) = match self {
            Message::Catalog(cluster, entries) => (1, cluster.0.to_le_bytes().into(), entries),
            Message::Begin(id, tables) => (2, [&id.to_le_bytes()[..], &tables].concat(), &[]),
            Message::Effects(effects) => (3, Vec::new(), effects),
            Message::Replicate => (4, Vec::new(), &[]),
            Message::Sync => (5, Vec::new(), &[]),
            Message::Seal => (6, Vec::new(), &[]),
            Message::Done => (7, Vec::new(), &[]),
        };
        let len = u32::try_from(head.len() + body.len())
            .map_err(|_| io::Error::other("a value is too long to be moved"))?;
        out.write_all(&[&[kind][..], &len.to_le_bytes(), &head].concat())?;
        out.write_all(body)?;
        out.flush()
    }

    /// The buffer grows only with the bytes that arrive, whatever length the frame announces.
    fn read(input: &mut impl Read, payload: &'a mut Vec<u8>) -> io::Result<Message<'a>> {
        let mut head = [0; 5];
        input.read_exact(&mut head)?;
        let [kind, len @ ..] = head;
        let len = u64::from(u32::from_le_bytes(len));
        payload.clear();
        if input.take(len).read_to_end(payload)? as u64 != len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Message::decode(kind, payload).ok_or_else(|| io::Error::other("malformed message"))
    }

    fn decode(kind: u8, payload: &'a [u8]) -> Option<Message<'a>> {
        match (kind, payload) {
            (1, _) => {
                let (cluster, entries) = payload.split_first_chunk()?;
                Some(Message::Catalog(ClusterId(u128::from_le_bytes(*cluster)), entries))
            }
            (2, _) => {
                let (id, tables) = payload.split_first_chunk()?;
                let tables: [Table; TABLES as usize] = tables.try_into().ok()?;
                let is_permutation = (0..TABLES).all(|table| tables.contains(&table));
                is_permutation.then_some(Message::Begin(u64::from_le_bytes(*id), tables))
            }
            (3, effects) => Some(Message::Effects(effects)),
            (4, []) => Some(Message::Replicate),
            (5, []) => Some(Message::Sync),
            (6, []) => Some(Message::Seal),
            (7, []) => Some(Message::Done),
            _ => None,
        }
    }
}

/// A blocking, authenticated connection to another shard's leader.
pub struct Link {
    socket: TcpStream,
    stream: Box<dyn Stream>,
}

impl Link {
    /// `socket` is a second handle of the socket under `stream`, used to set timeouts.
    ///
    /// # Errors
    /// The socket cannot be configured.
    pub fn new(socket: TcpStream, stream: Box<dyn Stream>) -> io::Result<Link> {
        socket.set_nonblocking(false)?;
        let link = Link { socket, stream };
        link.set_timeout(TIMEOUT)?;
        Ok(link)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))?;
        self.socket.set_write_timeout(Some(timeout))
    }

    pub(crate) fn send(&mut self, message: Message<'_>) -> io::Result<()> {
        message.write(&mut self.stream).map_err(explain)
    }

    pub(crate) fn receive<'a>(&mut self, payload: &'a mut Vec<u8>) -> io::Result<Message<'a>> {
        Message::read(&mut self.stream, payload).map_err(explain)
    }

    /// Sends a message and waits for its reply.
    pub(crate) fn call(&mut self, message: Message<'_>) -> io::Result<()> {
        self.send(message)?;
        match self.receive(&mut Vec::new())? {
            Message::Done => Ok(()),
            _ => Err(io::Error::other("unexpected reply")),
        }
    }
}

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("the other leader is not responding"),
        io::ErrorKind::UnexpectedEof => io::Error::other("the other leader closed the connection"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_096))]

        #[test]
        fn a_damaged_frame_is_refused_or_is_the_encoding_of_what_it_decodes_to(
            nth in 0..4_usize,
            changes in proptest::collection::vec((0..32_usize, 0..20_u8), 0..3),
        ) {
            let tables = std::array::from_fn(|table| table as u8);
            let sent = [
                Message::Catalog(ClusterId(7), b"users"),
                Message::Begin(9, tables),
                Message::Effects(b"effects"),
                Message::Seal,
            ][nth];
            let (mut frame, mut payload, mut again) = (Vec::new(), Vec::new(), Vec::new());
            sent.write(&mut frame)?;
            let len = frame.len();
            changes.iter().for_each(|(at, byte)| frame[at % len] = *byte);
            match Message::read(&mut &frame[..], &mut payload) {
                Ok(read) => {
                    read.write(&mut again)?;
                    prop_assert!(frame.starts_with(&again) && (read == sent || !changes.is_empty()));
                }
                Err(_) => prop_assert!(!changes.is_empty()),
            }
        }
    }
}
