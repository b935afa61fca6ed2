//! Runs a driver of the changes feed on the current thread, with real clocks, logs and sockets.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use trefoil_node::changes::{FeedHost, SlotSocket, UserLogs, Wait};
use trefoil_node::event_loop::{Mailboxes, Message};
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::Target;
use trefoil_replica::feed::changes::FeedError;
use trefoil_transport::socket::Transport;

use super::logs::ClusterLogs;

/// A slot's socket blocks for at most this long, so that its driver notices when the node stops.
const SOCKET_TIMEOUT: Duration = Duration::from_millis(100);

static MAILBOXES: OnceLock<Arc<Mailboxes>> = OnceLock::new();

/// Sets the workers that serve the connections of slots, before the node serves clients.
pub(crate) fn install_mailboxes(mailboxes: &Arc<Mailboxes>) {
    MAILBOXES.get_or_init(|| Arc::clone(mailboxes));
}

/// The surroundings of the drivers on one thread.
pub(super) struct ThreadHost {
    node: Arc<Node>,
    /// The origin of the monotonic clock.
    started: Instant,
    is_stopping: Arc<AtomicBool>,
    /// Opened on first use.
    logs: Option<ClusterLogs>,
}

impl ThreadHost {
    pub(super) fn new(node: &Arc<Node>, is_stopping: Arc<AtomicBool>) -> ThreadHost {
        ThreadHost { node: Arc::clone(node), started: Instant::now(), is_stopping, logs: None }
    }

    /// Repeats a driver's step until it has ended.
    pub(super) fn run(&mut self, mut step: impl FnMut(&mut dyn FeedHost) -> Option<Wait>) {
        while let Some(wait) = step(self) {
            match wait {
                Wait::Until(time) => thread::sleep(time.saturating_sub(self.now())),
                // The next step blocks in the socket.
                Wait::Socket(_) => {}
            }
        }
    }
}

impl FeedHost for ThreadHost {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        crate::clock::wall_ms()
    }

    fn random(&mut self) -> u64 {
        rand::random()
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    fn can_connect_as(&self, user: &[u8]) -> bool {
        crate::node_client::can_connect_as(&self.node, user)
    }

    fn logs(&mut self) -> Result<&mut dyn UserLogs, FeedError> {
        match &mut self.logs {
            Some(logs) => Ok(logs),
            logs => Ok(logs.insert(ClusterLogs::new(&self.node)?)),
        }
    }

    fn connect(&mut self, slot_id: u64, target: &Target) -> io::Result<Box<dyn SlotSocket>> {
        let mailboxes = MAILBOXES.get().ok_or(ErrorKind::NotConnected)?;
        let (socket, served) = UnixStream::pair()?;
        socket.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        socket.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        served.set_nonblocking(true)?;
        let served = Box::new(Transport::Plain(TcpStream::from_std(OwnedFd::from(served).into())));
        let message = Message::SlotConnected(served, slot_id, Box::new(target.clone()));
        mailboxes.of(slot_id as usize % self.node.replica.workers).send(message);
        Ok(Box::new(socket))
    }
}
