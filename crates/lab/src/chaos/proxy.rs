//! A TCP proxy between two nodes, which lets the harness cut, slow down or stall their link.
//!
//! The follower connects to the proxy, and the proxy connects to the leader. A cut closes the open
//! connections and refuses new ones. A stall keeps connections open but forwards nothing, in one or
//! both directions. As in a real network, the data sent during a stall arrives when it ends.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// How often an idle forwarding thread checks the link's condition.
const PACE: Duration = Duration::from_millis(10);

/// The network condition of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    /// Data is forwarded normally.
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToLeader,
    ToFollower,
}

/// A proxy for one link. Its threads run until this process exits.
pub(super) struct Link {
    port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    target: u16,
    condition: Mutex<Condition>,
    /// Incremented by each cut. A connection closes if this has changed since it was accepted.
    cuts: AtomicU64,
}

impl Shared {
    fn condition(&self) -> Condition {
        *self.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Link {
    /// Listens on a free port, and forwards its connections to the port `target`.
    pub(super) fn open(target: u16) -> io::Result<Link> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let condition = Mutex::new(Condition::Clear);
        let shared = Arc::new(Shared { target, condition, cuts: AtomicU64::new(0) });
        let for_acceptor = Arc::clone(&shared);
        thread::Builder::new()
            .name("link".into())
            .spawn(move || accept(&listener, &for_acceptor))?;
        Ok(Link { port, shared })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn set(&self, condition: Condition) {
        *self.shared.condition.lock().unwrap_or_else(PoisonError::into_inner) = condition;
        if condition == Condition::Cut {
            self.shared.cuts.fetch_add(1, Ordering::SeqCst);
        }
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    for stream in listener.incoming() {
        let Ok(near) = stream else { continue };
        let cuts = shared.cuts.load(Ordering::SeqCst);
        if shared.condition() == Condition::Cut {
            continue;
        }
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, shared.target));
        // If the target is unreachable, close the connection as if the leader had refused it.
        let Ok(far) = TcpStream::connect_timeout(&target, Duration::from_secs(1)) else { continue };
        let _ = join_up(near, far, shared, cuts);
    }
}

/// Starts a forwarding thread for each direction of a connection.
fn join_up(near: TcpStream, far: TcpStream, shared: &Arc<Shared>, cuts: u64) -> io::Result<()> {
    let backwards = (far.try_clone()?, near.try_clone()?);
    for (from, to, direction) in
        [(near, far, Direction::ToLeader), (backwards.0, backwards.1, Direction::ToFollower)]
    {
        from.set_nodelay(true)?;
        from.set_read_timeout(Some(PACE))?;
        let shared = Arc::clone(shared);
        thread::Builder::new().name("pump".into()).spawn(move || {
            // When either direction ends, for any reason, close the whole connection.
            let _ = pump(&from, &to, direction, &shared, cuts);
            let _ = from.shutdown(Shutdown::Both);
            let _ = to.shutdown(Shutdown::Both);
        })?;
    }
    Ok(())
}

fn pump(
    mut from: &TcpStream,
    mut to: &TcpStream,
    direction: Direction,
    shared: &Shared,
    cuts: u64,
) -> io::Result<()> {
    let mut piece = vec![0; 64 << 10];
    let is_cut = || shared.cuts.load(Ordering::SeqCst) != cuts;
    while !is_cut() {
        if holds(shared.condition(), direction) {
            thread::sleep(PACE);
            continue;
        }
        let count = match from.read(&mut piece) {
            Ok(0) => return Ok(()),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                continue;
            }
            Err(error) => return Err(error),
        };
        if let Condition::Slow { delay_ms } = shared.condition() {
            thread::sleep(Duration::from_millis(delay_ms));
        }
        while holds(shared.condition(), direction) && !is_cut() {
            thread::sleep(PACE);
        }
        if !is_cut() {
            to.write_all(&piece[..count])?;
        }
    }
    Ok(())
}

fn holds(condition: Condition, direction: Direction) -> bool {
    match condition {
        Condition::Stalled => true,
        Condition::StalledToLeader => direction == Direction::ToLeader,
        Condition::StalledToFollower => direction == Direction::ToFollower,
        Condition::Clear | Condition::Cut | Condition::Slow { .. } => false,
    }
}

#[cfg(test)]
mod tests {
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
            stream.set_read_timeout(Some(PACE * 4)).expect("a timeout");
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
