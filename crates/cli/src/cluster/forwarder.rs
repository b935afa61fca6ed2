//! Forwards TCP connections to a loopback port, at the pace that each connection's [`Route`] sets.
//!
//! `trefoil-lab` includes this file for the proxies of its chaos tests, so it may use only `std`.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// The most pieces in flight in one direction. Further ones block the sender.
const IN_FLIGHT_MAX: usize = 4_096;
const PIECE_BYTES: usize = 64 << 10;
/// How often a new connection on a route that is down is checked.
const DOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    ToTarget,
    ToDialer,
}

/// The simulated network between the two ends of one connection.
pub(super) trait Route: Send + Sync + 'static {
    /// Blocks until some of `len` bytes may enter the route, which slows their sender down. Returns
    /// their number and the time of their entry.
    fn enter(&self, direction: Direction, len: usize) -> (usize, Instant);

    /// Blocks until bytes that entered the route at `entered` may leave it.
    fn leave(&self, direction: Direction, entered: Instant);

    /// Whether the route loses all packets. A new connection then waits, and a sender that closes
    /// its connection loses its bytes in flight.
    fn is_down(&self) -> bool;
}

/// Forwards the listener's connections until the process ends. If `route_of` fails for a new
/// connection, or the target refuses it, the dialer sees it close.
pub(super) fn start<R: Route>(
    thread_name: String,
    listener: TcpListener,
    target_port: u16,
    route_of: impl Fn(&TcpStream) -> io::Result<R> + Send + Sync + 'static,
) -> io::Result<()> {
    let route_of = Arc::new(route_of);
    thread::Builder::new().name(thread_name).spawn(move || {
        for dialer in listener.incoming() {
            let Ok(dialer) = dialer else {
                thread::sleep(ACCEPT_RETRY_INTERVAL);
                continue;
            };
            let route_of = Arc::clone(&route_of);
            thread::spawn(move || {
                let _ =
                    route_of(&dialer).and_then(|it| forward(&dialer, target_port, Arc::new(it)));
                let _ = dialer.shutdown(Shutdown::Both);
            });
        }
    })?;
    Ok(())
}

/// Connects to the target, and returns when both directions have ended.
fn forward(dialer: &TcpStream, target_port: u16, route: Arc<dyn Route>) -> io::Result<()> {
    let requests = Pipe::read_from(dialer, Direction::ToTarget, Arc::clone(&route))?;
    // Dialers time out and retry, so their attempts must not pile up while the route is down.
    while route.is_down() && !requests.is_lost.load(SeqCst) {
        thread::sleep(DOWN_POLL_INTERVAL);
    }
    if requests.is_lost.load(SeqCst) {
        return Ok(());
    }
    let target = TcpStream::connect((Ipv4Addr::LOCALHOST, target_port))?;
    let replies = Pipe::read_from(&target, Direction::ToDialer, route)?;
    thread::scope(|scope| {
        scope.spawn(|| requests.write_to(&target));
        replies.write_to(dialer);
    });
    Ok(())
}

/// One direction of a connection.
struct Pipe {
    route: Arc<dyn Route>,
    direction: Direction,
    /// The bytes in flight, each piece with the time at which it entered the route.
    pieces: Receiver<(Instant, Vec<u8>)>,
    /// The sender closed the connection while the route was down.
    is_lost: Arc<AtomicBool>,
}

impl Pipe {
    /// Starts a thread that reads the stream to its end, as fast as the route allows.
    fn read_from(
        stream: &TcpStream,
        direction: Direction,
        route: Arc<dyn Route>,
    ) -> io::Result<Pipe> {
        stream.set_nodelay(true)?;
        let mut stream = stream.try_clone()?;
        let (sender, pieces) = sync_channel(IN_FLIGHT_MAX);
        let pipe = Pipe { route: Arc::clone(&route), direction, pieces, is_lost: Arc::default() };
        let is_lost = Arc::clone(&pipe.is_lost);
        thread::Builder::new().spawn(move || {
            let mut buffer = vec![0; PIECE_BYTES];
            while let Ok(count @ 1..) = stream.read(&mut buffer) {
                let mut rest = &buffer[..count];
                while !rest.is_empty() {
                    let (len, entered) = route.enter(direction, rest.len());
                    if sender.send((entered, rest[..len].to_vec())).is_err() {
                        return;
                    }
                    rest = &rest[len..];
                }
            }
            is_lost.store(route.is_down(), SeqCst);
            // The end of the stream is delayed and held like its bytes.
            let _ = sender.send((Instant::now(), Vec::new()));
        })?;
        Ok(pipe)
    }

    /// Delivers each piece when it is due, and then closes the stream.
    fn write_to(self, mut stream: &TcpStream) {
        for (entered, bytes) in &self.pieces {
            self.route.leave(self.direction, entered);
            if self.is_lost.load(SeqCst) || stream.write_all(&bytes).is_err() {
                break;
            }
        }
        // The other end may be gone already.
        let _ = stream.shutdown(Shutdown::Both);
    }
}
