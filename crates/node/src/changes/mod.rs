//! The drivers of the changes feed: one for each CHANGES command, and one for each slot with work.
//!
//! They decide what to read, append and retry. Their caller is a [`FeedHost`], which supplies time,
//! randomness, logs and a socket. It repeats a driver's step, and waits as each step asks.

mod client;
mod into;
mod job;
mod read;
mod slot_driver;

use std::io::{self, Read, Write};
use std::time::Duration;

use trefoil_replica::feed::change_slots::Target;
use trefoil_replica::feed::changes::FeedError;
use trefoil_replica::feed::changes::feed::Logs;

use crate::node::Node;
use crate::session::Login;
pub use into::is_responsible;
pub use job::JobDriver;
pub use slot_driver::SlotDriver;

/// A batch up to this size is never refused for lack of memory.
const ORDINARY_BATCH_BYTES: u64 = 4 << 20;
const PANICKED: &str = "internal error; see the server log";

/// The surroundings of one driver, or of the successive jobs of one connection.
pub trait FeedHost {
    /// The time on a monotonic clock. It can advance during a step, because a fetch may block.
    fn now(&self) -> Duration;

    /// The node's time, in Unix milliseconds.
    fn wall_ms(&self) -> u64;

    /// A random number.
    fn random(&mut self) -> u64;

    /// Whether the driver should end without waiting for anything.
    fn is_stopping(&self) -> bool;

    /// Whether this node can open sessions on other nodes for a user, without the password.
    fn can_connect_as(&self, user: &[u8]) -> bool;

    /// The logs of the cluster. Each call returns the same ones.
    ///
    /// # Errors
    /// This node's log cannot be opened.
    fn logs(&mut self) -> Result<&mut dyn UserLogs, FeedError>;

    /// Opens a connection to this node, whose other end a worker gets as
    /// [`Message::SlotConnected`](crate::event_loop::Message::SlotConnected).
    ///
    /// # Errors
    /// The socket cannot be created.
    fn connect(&mut self, slot_id: u64, target: &Target) -> io::Result<Box<dyn SlotSocket>>;
}

/// One user's access to the logs of the cluster.
pub trait UserLogs: Logs {
    /// Sets the user of the next fetches.
    fn log_in(&mut self, login: &Login);

    /// That user.
    fn login(&mut self) -> &mut Login;
}

/// A slot's end of its connection. It reports `WouldBlock` instead of waiting for long.
pub trait SlotSocket: Read + Write {}

impl<T: Read + Write> SlotSocket for T {}

/// When a driver needs its next step, in the time of [`FeedHost::now`]. An earlier one is harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// At this time, which may have passed.
    Until(Duration),
    /// When its socket is ready, or at this time.
    Socket(Duration),
}

impl Wait {
    const NONE: Wait = Wait::Until(Duration::ZERO);
}

/// The state of an operation that takes several steps.
enum Poll<T> {
    Ready(T),
    Pending(Wait),
}

impl<T> Poll<T> {
    /// Passes the result to `next`, if there is one yet.
    fn and_then<U, E>(self, next: impl FnOnce(T) -> Result<U, E>) -> Result<Poll<U>, E> {
        match self {
            Poll::Ready(result) => next(result).map(Poll::Ready),
            Poll::Pending(wait) => Ok(Poll::Pending(wait)),
        }
    }
}

/// The largest batch of which this many copies fit below the memory limit.
#[must_use]
pub fn batch_bytes_max(node: &Node, copies: u64) -> usize {
    let bytes = (node.replica.keyspace.headroom() / copies).max(ORDINARY_BATCH_BYTES);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Whether several nodes can take over a slot, so that its writes need majorities.
fn uses_quorums(node: &Node) -> bool {
    node.topology().is_leaderless()
}
