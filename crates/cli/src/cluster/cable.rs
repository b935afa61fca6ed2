//! A TCP proxy in front of a node's peer port that simulates the distance between regions.
//!
//! A node announces one address to all others, so the proxy also carries the traffic within its
//! region. It recognizes that by the node id in the peer handshake. Peer TLS hides the id, and then
//! all traffic is delayed.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_replica::identity;

/// The most pieces in flight in one direction. Further ones block the sender.
const UNDER_WAY_MAX: usize = 4_096;
const PIECE_BYTES: usize = 64 << 10;
/// The dialer's hello is shorter than this, and is sent in one write.
const HELLO_BYTES_MAX: usize = 256;

pub(super) struct Cable {
    /// The node's own listener, on loopback.
    pub(super) target_port: u16,
    /// The delay in each direction.
    pub(super) delay: Duration,
    /// The data directories of the nodes whose connections are not delayed.
    pub(super) nearby_dirs: Vec<PathBuf>,
}

impl Cable {
    /// Forwards the listener's connections until the process ends.
    pub(super) fn lay(self, listener: TcpListener) -> Result<()> {
        let cable = Arc::new(self);
        thread::Builder::new().name(format!("cable-{}", cable.target_port)).spawn(move || {
            for dialer in listener.incoming().flatten() {
                let cable = Arc::clone(&cable);
                // On an error, the dialer sees its connection close.
                thread::spawn(move || cable.connect(dialer));
            }
        })?;
        Ok(())
    }

    fn connect(&self, dialer: TcpStream) -> std::io::Result<()> {
        let target = TcpStream::connect((Ipv4Addr::LOCALHOST, self.target_port))?;
        dialer.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let mut hello = [0; HELLO_BYTES_MAX];
        let length = dialer.peek(&mut hello)?;
        let delay = self.delay_for(&hello[..length]);
        carry(dialer.try_clone()?, target.try_clone()?, delay);
        carry(target, dialer, delay);
        Ok(())
    }

    fn delay_for(&self, hello: &[u8]) -> Duration {
        let nearby = self.nearby_dirs.iter().filter_map(|dir| identity::of_dir(dir));
        let mut ids = nearby.map(|identity| identity.node.0.to_le_bytes());
        let is_nearby = ids.any(|id| hello.windows(id.len()).any(|bytes| bytes == id));
        if is_nearby { Duration::ZERO } else { self.delay }
    }
}

/// Carries bytes one way, with a thread at each end.
fn carry(from: TcpStream, to: TcpStream, delay: Duration) {
    let (sender, receiver) = sync_channel(UNDER_WAY_MAX);
    thread::spawn(move || take_in(from, &sender, delay));
    thread::spawn(move || let_out(to, &receiver));
}

type Piece = (Instant, Vec<u8>);

fn take_in(mut from: TcpStream, sender: &SyncSender<Piece>, delay: Duration) {
    let mut room = vec![0; PIECE_BYTES];
    while let Ok(count @ 1..) = from.read(&mut room) {
        if sender.send((Instant::now() + delay, room[..count].to_vec())).is_err() {
            break;
        }
    }
    // Either end may be gone already.
    let _ = from.shutdown(Shutdown::Read);
}

fn let_out(mut to: TcpStream, receiver: &Receiver<Piece>) {
    for (due, bytes) in receiver {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_the_same_region_is_not_delayed() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::write(dir.path().join("node.id"), "node 7\ncluster 9\n").expect("a file");
        let delay = Duration::from_millis(30);
        let cable = Cable { target_port: 0, delay, nearby_dirs: vec![dir.path().into()] };
        let hello = |node: u128| [&b"TREFOILP"[..], &node.to_le_bytes(), &[1; 16]].concat();
        assert_eq!([7, 8].map(|node| cable.delay_for(&hello(node))), [Duration::ZERO, delay]);
    }

    #[test]
    fn what_goes_in_comes_out_later_and_in_order() {
        let target = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let delay = Duration::from_millis(30);
        let target_port = target.local_addr().expect("bound").port();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        Cable { target_port, delay, nearby_dirs: Vec::new() }.lay(listener).expect("a cable");
        let mut here = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("it listens");
        let (mut there, _) = target.accept().expect("it goes on");
        let begun = Instant::now();
        here.write_all(b"ping").expect("room");
        let mut heard = [0; 4];
        there.read_exact(&mut heard).expect("it comes");
        there.write_all(b"pong").expect("room");
        here.read_exact(&mut heard).expect("it comes");
        assert_eq!(&heard, b"pong");
        assert!(begun.elapsed() >= 2 * delay, "each way takes its time");
        drop(here);
        assert_eq!(there.read(&mut heard).expect("the end comes as well"), 0);
    }
}
