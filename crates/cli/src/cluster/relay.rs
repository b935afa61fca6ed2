//! A TCP relay in front of a node's peer port, which applies `--round-trip` and injected faults.
//!
//! A node announces one address to all others, so the relay carries every link that is dialed to
//! it. It recognizes the dialer by the node id in the peer handshake. Peer TLS hides the id, and
//! then all links count as distant.
//!
//! A held link behaves like one that loses all packets: neither end is told, and the bytes arrive
//! when the hold ends, unless their sender has closed the connection by then.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_replica::storage::identity;
use trefoil_transport::descriptors;
use trefoil_wire::peer::{Handshaker, LinkKind};

use super::forwarder::{self, Direction, Route};
use super::network::{Link, Network};

/// The dialer's hello is shorter than this, and is sent in one write.
const HELLO_BYTES_MAX: usize = 256;
/// The first bytes of a TLS handshake record.
const TLS_START: [u8; 2] = [0x16, 0x03];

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
        let name = format!("relay-{}", self.node);
        Ok(forwarder::start(name, listener, self.target_port, move |dialer| self.route(dialer))?)
    }

    fn route(&self, dialer: &TcpStream) -> io::Result<LinkRoute> {
        let mut hello = [0; HELLO_BYTES_MAX];
        let length = dialer.peek(&mut hello)?;
        Ok(LinkRoute { link: self.link(&hello[..length]), network: Arc::clone(&self.network) })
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

/// Applies the network's faults to one link.
struct LinkRoute {
    link: Link,
    network: Arc<Network>,
}

impl Route for LinkRoute {
    fn enter(&self, direction: Direction, len: usize) -> (usize, Instant) {
        let is_reply = direction == Direction::ToDialer;
        let (len, passed) = self.network.reserve(self.link, is_reply, len, Instant::now());
        thread::sleep(passed.saturating_duration_since(Instant::now()));
        (len, passed)
    }

    fn leave(&self, _: Direction, entered: Instant) {
        self.network.wait(self.link, entered);
    }

    fn is_down(&self) -> bool {
        self.network.holds(self.link)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::Ipv4Addr;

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
