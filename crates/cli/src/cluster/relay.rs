//! A TCP relay in front of a node's peer port, which applies `--round-trip` and injected faults.
//!
//! A node announces one address to all others, so the relay carries every link that is dialed to
//! it. It recognizes the dialer by the node id in the peer handshake. Peer TLS hides the id, and
//! then all links count as distant.
//!
//! A held link behaves like one that loses all packets: neither end is told, and the bytes arrive
//! when the hold ends, unless their sender has closed the connection by then.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_replica::storage::identity;
use trefoil_transport::descriptors;
use trefoil_wire::peer::{Handshaker, LinkKind};

use super::network::{Link, Network};

/// The most pieces in flight in one direction. Further ones block the sender.
const IN_FLIGHT_MAX: usize = 4_096;
const PIECE_BYTES: usize = 64 << 10;
/// The dialer's hello is shorter than this, and is sent in one write.
const HELLO_BYTES_MAX: usize = 256;
/// The first bytes of a TLS handshake record.
const TLS_START: [u8; 2] = [0x16, 0x03];
/// How often a new connection on a held link is checked.
const HELD_POLL_INTERVAL: Duration = Duration::from_millis(20);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A node that may dial the relay.
pub(super) struct Dialer {
    pub(super) node: u16,
    pub(super) dir: PathBuf,
    /// It is in the same region, so `--round-trip` does not apply.
    pub(super) is_nearby: bool,
}

pub(super) struct Relay {
    /// The node behind the relay.
    pub(super) node: u16,
    /// The node's own listener, on loopback.
    pub(super) target_port: u16,
    /// The one-way delay to other regions.
    pub(super) distance: Duration,
    pub(super) dialers: Vec<Dialer>,
    pub(super) network: Arc<Network>,
}

impl Relay {
    /// Forwards the listener's connections until the process ends.
    pub(super) fn start(self, listener: TcpListener) -> Result<()> {
        // Each link takes four descriptors, and asking for the limit raises it.
        let _ = descriptors::limit();
        let relay = Arc::new(self);
        thread::Builder::new().name(format!("relay-{}", relay.node)).spawn(move || {
            for dialer in listener.incoming() {
                let Ok(dialer) = dialer else {
                    thread::sleep(ACCEPT_RETRY_INTERVAL);
                    continue;
                };
                let relay = Arc::clone(&relay);
                // On an error, the dialer sees its connection close.
                thread::spawn(move || relay.serve(&dialer));
            }
        })?;
        Ok(())
    }

    fn serve(&self, dialer: &TcpStream) -> io::Result<()> {
        let mut hello = [0; HELLO_BYTES_MAX];
        let length = dialer.peek(&mut hello)?;
        let link = self.link(&hello[..length]);
        let requests = Pipe::read_from(dialer, link, false, &self.network)?;
        // Dialers time out and retry, so their attempts must not pile up during a long hold.
        while self.network.holds(link) && !requests.is_lost.load(SeqCst) {
            thread::sleep(HELD_POLL_INTERVAL);
        }
        let result = match requests.is_lost.load(SeqCst) {
            true => Ok(()),
            false => self.forward(dialer, requests),
        };
        let _ = dialer.shutdown(Shutdown::Both);
        result
    }

    /// Connects to the node, and returns when both directions have ended.
    fn forward(&self, dialer: &TcpStream, requests: Pipe) -> io::Result<()> {
        let target = TcpStream::connect((Ipv4Addr::LOCALHOST, self.target_port))?;
        let replies = Pipe::read_from(&target, requests.link, true, &self.network)?;
        thread::scope(|scope| {
            scope.spawn(|| requests.write_to(&target, &self.network));
            replies.write_to(dialer, &self.network);
        });
        Ok(())
    }

    fn link(&self, hello: &[u8]) -> Link {
        if hello.starts_with(&TLS_START) {
            self.network.note_tls();
        }
        let dialer = self.dialers.iter().find(|dialer| {
            let id = identity::of_dir(&dialer.dir).map(|it| it.node.0.to_le_bytes());
            id.is_some_and(|id| hello.windows(id.len()).any(|bytes| bytes == id))
        });
        let is_nearby = dialer.is_some_and(|it| it.is_nearby);
        Link {
            dialer: dialer.map(|it| it.node),
            listener: self.node,
            is_replication: Handshaker::requested_kind(hello) == Ok(Some(LinkKind::Replication)),
            distance: if is_nearby { Duration::ZERO } else { self.distance },
        }
    }
}

/// One direction of a link.
struct Pipe {
    link: Link,
    /// The bytes in flight, each piece with the time at which it was read.
    pieces: Receiver<(Instant, Vec<u8>)>,
    /// The sender closed the connection while the link was held.
    is_lost: Arc<AtomicBool>,
}

impl Pipe {
    /// Starts a thread that reads the stream to its end, as fast as any throttle allows.
    fn read_from(
        stream: &TcpStream,
        link: Link,
        is_reply: bool,
        network: &Arc<Network>,
    ) -> io::Result<Pipe> {
        stream.set_nodelay(true)?;
        let (mut stream, network) = (stream.try_clone()?, Arc::clone(network));
        let (sender, pieces) = sync_channel(IN_FLIGHT_MAX);
        let pipe = Pipe { link, pieces, is_lost: Arc::default() };
        let is_lost = Arc::clone(&pipe.is_lost);
        thread::Builder::new().spawn(move || {
            let mut buffer = vec![0; PIECE_BYTES];
            while let Ok(count @ 1..) = stream.read(&mut buffer) {
                let mut rest = &buffer[..count];
                while !rest.is_empty() {
                    let (len, passed) = network.reserve(link, is_reply, rest.len(), Instant::now());
                    thread::sleep(passed.saturating_duration_since(Instant::now()));
                    if sender.send((passed, rest[..len].to_vec())).is_err() {
                        return;
                    }
                    rest = &rest[len..];
                }
            }
            is_lost.store(network.holds(link), SeqCst);
            // The end of the stream is delayed and held like its bytes.
            let _ = sender.send((Instant::now(), Vec::new()));
        })?;
        Ok(pipe)
    }

    /// Delivers each piece when it is due, and then closes the stream.
    fn write_to(self, mut stream: &TcpStream, network: &Network) {
        for (sent, bytes) in &self.pieces {
            network.wait(self.link, sent);
            if self.is_lost.load(SeqCst) || stream.write_all(&bytes).is_err() {
                break;
            }
        }
        // The other end may be gone already.
        let _ = stream.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::super::network::Faults;
    use super::*;

    fn relay(target_port: u16, distance: Duration) -> Relay {
        Relay { node: 0, target_port, distance, dialers: Vec::new(), network: Arc::default() }
    }

    /// Both ends of a connection through a relay, after the first byte has passed.
    fn connection(distance: Duration) -> (TcpStream, TcpStream, Arc<Network>) {
        let target = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let relay = relay(target.local_addr().expect("bound").port(), distance);
        let network = Arc::clone(&relay.network);
        relay.start(listener).expect("a thread");
        let mut here = TcpStream::connect(address).expect("it listens");
        here.write_all(b"!").expect("room");
        let (mut there, _) = target.accept().expect("the relay connects");
        there.read_exact(&mut [0]).expect("the first byte");
        (here, there, network)
    }

    #[test]
    fn a_node_of_the_same_region_is_not_delayed() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::write(dir.path().join("node.id"), "node 7\ncluster 9\n").expect("a file");
        let distance = Duration::from_millis(30);
        let dialers = vec![Dialer { node: 2, dir: dir.path().into(), is_nearby: true }];
        let relay = Relay { dialers, ..relay(0, distance) };
        let hello = |node: u128| [&b"TREFOILP"[..], &node.to_le_bytes(), &[1; 16]].concat();
        let links = [7, 8].map(|node| relay.link(&hello(node))).map(|it| (it.dialer, it.distance));
        assert_eq!(links, [(Some(2), Duration::ZERO), (None, distance)]);
    }

    #[test]
    fn bytes_arrive_late_and_in_order() {
        let distance = Duration::from_millis(30);
        let (mut here, mut there, _) = connection(distance);
        let begun = Instant::now();
        here.write_all(b"ping").expect("room");
        let mut received = [0; 4];
        there.read_exact(&mut received).expect("the request");
        there.write_all(b"pong").expect("room");
        here.read_exact(&mut received).expect("the reply");
        assert_eq!(&received, b"pong");
        assert!(begun.elapsed() >= 2 * distance, "the delay applies in both directions");
        drop(here);
        assert_eq!(there.read(&mut received).expect("the end of the stream"), 0);
    }

    #[test]
    fn held_bytes_arrive_when_the_partition_heals() {
        let (mut here, mut there, network) = connection(Duration::ZERO);
        network.change(|faults| faults.partition(&[0].into()));
        here.write_all(b"ping").expect("room");
        let mut received = [0; 4];
        there.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
        there.read(&mut received).expect_err("nothing arrives");
        network.change(|faults| *faults = Faults::default());
        there.set_read_timeout(None).expect("no timeout");
        there.read_exact(&mut received).expect("the request");
        assert_eq!(&received, b"ping");
    }
}
