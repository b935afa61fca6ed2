//! The interface between either end of a proxy link and the server or simulator that carries it.
//!
//! A proxy dials the link, and after the handshake both ends send RESP bulk strings. The proxy
//! sends the requests below. Its clients' commands use separate forwarding links.
//!
//! A poll is answered with one [`Report`](super::Report). A request for messages is answered until
//! the link closes, with pieces that join to PUBLISH and SPUBLISH commands:
//! * Only a leader sends them, and it closes the link when its role changes.
//! * An empty piece is a heartbeat. The first piece confirms that all later messages will be sent,
//!   unless more than 32 MiB are waiting.
//! * A message is sent once the writes before it are committed. The leader leaves out those that it
//!   got from another shard or from this proxy.
//! * They are only editors' presence and the nodes' own messages. Clients' messages and keyspace
//!   events travel on side streams.

/// The proxy's request for the next report.
pub(super) const POLL: &[u8] = b"poll";
/// Its request for the next report, with the node's figures.
pub(super) const FIGURES: &[u8] = b"figures";
/// Its request for all published messages from now on.
pub(super) const MESSAGES: &[u8] = b"messages";
/// The same, without those that were published on another leaderless node.
pub(super) const OWN_MESSAGES: &[u8] = b"own-messages";

/// The I/O that the carrier must complete before the next step.
pub enum Action {
    /// Sends this message.
    Send(Vec<u8>),
    /// Waits for a message, and fails the link if none arrives within the transport's timeout.
    Receive,
    /// Waits for up to this many milliseconds. An early step is harmless.
    Sleep(u64),
    /// Closes the link.
    Close,
}

/// The state machine at one end of an open proxy link.
pub trait LinkEnd {
    /// Decides the next action. `received` is the result of [`Action::Receive`], and `now_us` is
    /// the lease clock in microseconds.
    ///
    /// # Errors
    /// The peer has violated the protocol, and the link must be closed.
    fn step(&mut self, now_us: u64, received: Option<&[u8]>) -> Result<Action, String>;
}

/// Encodes a message as a RESP bulk string.
#[must_use]
pub fn frame(message: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", message.len()).as_bytes(), message, b"\r\n"].concat()
}
