//! The interface between an event loop and its caller: the events that go in, and the services
//! that the loop calls. The server implements it with epoll and threads, the simulator in memory.

use std::io;

use trefoil_clock::NodeId;

use super::socket::Socket;
use crate::auth::Trust;
use crate::session::Session;

/// Identifies a registered socket. It is reused after the socket has been closed, and its highest
/// bit is never set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub usize);

/// Identifies a forwarding link within one event loop. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkId(pub(super) usize);

/// A change in the state of a socket. Each change is reported once (edge-triggered).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Readiness {
    /// Bytes have arrived.
    pub readable: bool,
    /// The send buffer has room again.
    pub writable: bool,
    /// The peer has closed its sending side, or the connection has failed.
    pub closed: bool,
}

/// A reason for an event loop to take a turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The waker of the loop's mailbox was called.
    Wake,
    /// Another [`TICK`](super::TICK) has passed.
    Tick,
    /// A registered socket has changed state.
    Ready(Token, Readiness),
}

/// What the caller of [`EventLoop::begin_step`](super::EventLoop::begin_step) must do itself, or
/// else leave to the threads that own that work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogWrite {
    /// Write the queued log batches.
    Write,
    /// Also send them to other nodes.
    Ship,
    /// Also wake the replication driver, or take its turn, for a read barrier.
    ShipWithBarrier,
}

/// The clocks, the network and the process, for one event loop. Only `exit` may block.
pub trait Environment: Send {
    /// The node's time, in Unix milliseconds.
    fn wall_ms(&self) -> u64;

    /// Milliseconds on a clock that never goes back.
    fn monotonic_ms(&self) -> u64;

    /// Starts reporting events for a socket, beginning with its current readiness.
    fn register(&mut self, token: Token, socket: &mut dyn Socket) -> io::Result<()>;

    /// Starts opening a forwarding link. Its outcome must arrive in the loop's mailbox as
    /// [`Message::Dialed`](super::Message::Dialed).
    fn dial(&mut self, to: NodeId, link: LinkId);

    /// How far the handshake of a dialed link authenticates this node.
    fn trust(&self) -> Trust {
        Trust::Member
    }

    /// Sends a follower's due probe on this thread. Returns false if the replication driver has to
    /// be woken instead.
    fn try_send_probe(&mut self) -> bool {
        false
    }

    /// Takes the socket of a client that the loop has finished with. `replica` is the client's
    /// session if it has sent SYNC or PSYNC, and expects a replication stream on this socket. The
    /// client leaves the registry unless this calls [`crate::clients::Clients::detach`].
    fn on_close(&mut self, _socket: Box<dyn Socket>, _replica: Option<Session>) {}

    /// Runs periodic work on the loop's thread.
    fn on_tick(&mut self) {}

    /// Returns the pending events. The loop calls it while a busy script keeps a turn from ending.
    fn poll(&mut self) -> Vec<Event> {
        Vec::new()
    }

    /// Ends the process in the middle of a busy script.
    fn exit(&mut self) -> ! {
        panic!("this environment cannot stop a node while a script is running")
    }
}
