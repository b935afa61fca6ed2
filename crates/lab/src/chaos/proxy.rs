//! A TCP proxy between two nodes, which lets the harness cut, slow down or stall their link.
//!
//! The follower connects to the proxy, and the proxy connects to the leader. A cut closes the open
//! connections and refuses new ones. A stall keeps connections open but forwards nothing, in one or
//! both directions. As in a real network, the data sent during a stall arrives when it ends.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::forwarder::{self, Direction, Route};

/// The network condition of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Condition {
    /// Data is forwarded normally.
    #[default]
    Clear,
    /// All connections are closed, including new ones.
    Cut,
    /// Every chunk of data is delayed.
    Slow { delay_ms: u64 },
    /// Data is held in both directions, but connections stay open.
    Stalled,
    /// Data from the follower is held.
    StalledToLeader,
    /// Data from the leader is held.
    StalledToFollower,
}

impl Condition {
    fn holds(self, direction: Direction) -> bool {
        match self {
            Condition::Stalled => true,
            Condition::StalledToLeader => direction == Direction::ToTarget,
            Condition::StalledToFollower => direction == Direction::ToDialer,
            Condition::Clear | Condition::Cut | Condition::Slow { .. } => false,
        }
    }
}

/// A proxy for one link. Its threads run until this process exits.
pub(super) struct Link {
    port: u16,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    condition: Condition,
    /// The connections that a cut must close.
    open: Vec<Weak<TcpStream>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks while a direction is stalled, and returns the condition after that.
    fn wait_while_stalled(&self, direction: Direction) -> Condition {
        let state = self.changed.wait_while(self.lock(), |it| it.condition.holds(direction));
        state.unwrap_or_else(PoisonError::into_inner).condition
    }
}

impl Link {
    /// Listens on a free port, and forwards its connections to the port `target`.
    pub(super) fn open(target: u16) -> io::Result<Link> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let link = Link { port: listener.local_addr()?.port(), shared: Arc::default() };
        let shared = Arc::clone(&link.shared);
        let accept = move |follower: &TcpStream| Connection::accept(follower, &shared);
        forwarder::start("link".to_owned(), listener, target, accept)?;
        Ok(link)
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn set(&self, condition: Condition) {
        let mut state = self.shared.lock();
        state.condition = condition;
        if condition == Condition::Cut {
            for stream in state.open.iter().filter_map(Weak::upgrade) {
                // The follower may be gone already.
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
        self.shared.changed.notify_all();
    }
}

/// One connection of a link.
struct Connection {
    shared: Arc<Shared>,
    /// Keeps the entry in [`State::open`] alive.
    _follower: Arc<TcpStream>,
}

impl Connection {
    fn accept(follower: &TcpStream, shared: &Arc<Shared>) -> io::Result<Connection> {
        let mut state = shared.lock();
        if state.condition == Condition::Cut {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let follower = Arc::new(follower.try_clone()?);
        state.open.retain(|stream| stream.strong_count() > 0);
        state.open.push(Arc::downgrade(&follower));
        Ok(Connection { shared: Arc::clone(shared), _follower: follower })
    }
}

impl Route for Connection {
    /// Stalls and delays apply on entry, so that the sender's socket buffer fills up.
    fn enter(&self, direction: Direction, len: usize) -> (usize, Instant) {
        if let Condition::Slow { delay_ms } = self.shared.wait_while_stalled(direction) {
            thread::sleep(Duration::from_millis(delay_ms));
        }
        (len, Instant::now())
    }

    fn leave(&self, direction: Direction, _: Instant) {
        self.shared.wait_while_stalled(direction);
    }

    /// A stall loses nothing, so a sender's last bytes can arrive long after it has given up.
    fn is_down(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    /// Opens a link to a server that echoes each byte.
    fn echo() -> Link {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let link = Link::open(listener.local_addr().expect("bound").port()).expect("a free port");
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.expect("a connection");
                thread::spawn(move || {
                    let mut byte = [0];
                    while stream.read_exact(&mut byte).is_ok() && stream.write_all(&byte).is_ok() {}
                });
            }
        });
        link
    }

    fn connect(link: &Link) -> TcpStream {
        TcpStream::connect((Ipv4Addr::LOCALHOST, link.port())).expect("the proxy listens")
    }

    fn ask(mut stream: &TcpStream, byte: u8) -> io::Result<u8> {
        let mut answer = [0];
        stream.write_all(&[byte])?;
        stream.read_exact(&mut answer)?;
        Ok(answer[0])
    }

    #[test]
    fn a_cut_closes_open_connections_and_refuses_new_ones() {
        let link = echo();
        let stream = connect(&link);
        assert_eq!(ask(&stream, 7).ok(), Some(7));
        link.set(Condition::Cut);
        assert!(ask(&stream, 8).is_err());
        assert!(ask(&connect(&link), 9).is_err());
        link.set(Condition::Clear);
        assert_eq!(ask(&connect(&link), 9).ok(), Some(9));
    }

    #[test]
    fn what_was_sent_during_a_stall_arrives_when_it_ends() {
        let link = echo();
        for condition in
            [Condition::Stalled, Condition::StalledToLeader, Condition::StalledToFollower]
        {
            let stream = connect(&link);
            assert_eq!(ask(&stream, 1).ok(), Some(1));
            link.set(condition);
            stream.set_read_timeout(Some(Duration::from_millis(40))).expect("a timeout");
            let error = ask(&stream, 2).expect_err("nothing arrives");
            assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}");
            link.set(Condition::Clear);
            stream.set_read_timeout(None).expect("no timeout");
            let mut answer = [0];
            (&stream).read_exact(&mut answer).expect("it arrives now");
            assert_eq!(answer[0], 2);
        }
    }
}
