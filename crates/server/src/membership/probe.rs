//! Finds out whether a new node's seeds have live membership.

use std::io::ErrorKind;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use trefoil_cluster::state::PeerAddress;
use trefoil_replica::threads;
use trefoil_transport::{Connector, LinkKind, PeerStream, locate};

const REDIAL_AFTER: Duration = Duration::from_millis(150);
/// How long a node without `--mode` tries to learn its seeds' mode before it assumes single-leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the seeds in parallel whether they have live membership. The first answer counts.
pub(super) fn has_live_membership(connector: &Connector, seeds: &[PeerAddress]) -> bool {
    let (answers, first) = mpsc::channel();
    let deadline = Instant::now() + PROBE_TIMEOUT;
    for seed in seeds {
        let (connector, answers) = (connector.clone(), answers.clone());
        let (host, port) = (seed.host(), seed.port());
        // A seed that cannot be asked counts as one that does not answer.
        let _ = threads::spawn("mode-probe", move || {
            while Instant::now() < deadline {
                let mut addresses = locate(&host, port).into_iter().flatten();
                let dial = |at| connector.dial(&host, at, LinkKind::Membership).ok();
                if let Some(stream) = addresses.find_map(dial) {
                    let _ = answers.send(is_greeted(stream, deadline));
                    return;
                }
                thread::sleep(REDIAL_AFTER);
            }
        });
    }
    drop(answers);
    first.recv_timeout(PROBE_TIMEOUT).unwrap_or(false)
}

/// A node with live membership introduces itself, and any other closes the connection.
fn is_greeted(mut stream: PeerStream, deadline: Instant) -> bool {
    while stream.unread.is_empty() && Instant::now() < deadline {
        match stream.transport.read(&mut [0]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                thread::sleep(Duration::from_millis(2));
            }
            result => return result.is_ok_and(|count| count > 0),
        }
    }
    !stream.unread.is_empty()
}
