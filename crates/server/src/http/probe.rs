//! Checks that forwarded commands would work, by connecting the way they do.
//!
//! A healthy replication link doesn't prove it: the target may refuse new connections, this
//! node's users, or writes.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use trefoil_config::settings::FollowerWrites;
use trefoil_node::node::Node;
use trefoil_replica::health::Cause;
use trefoil_replica::readiness::{no_leader, readiness, works_without_leader};
use trefoil_replica::regions::{Home, Regions};
use trefoil_wire::resp::client::Value;

use crate::node_client::NodeClient;

const TIMEOUT: Duration = Duration::from_millis(800);
/// A result is reused for this long, so that HTTP requests can't flood other nodes.
const REUSE: Duration = Duration::from_millis(100);
/// The time between two probes while forwarding is suspect.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Why forwarded commands would fail, as a sentence for the operator.
#[derive(Clone)]
enum Fault {
    /// The other node takes no commands from this one.
    Link(String),
    /// There is no leader, or it refuses writes. Other causes report that.
    Leader(String),
}

/// Runs one probe at a time and remembers the last result.
#[derive(Default)]
pub(super) struct ForwardingProbe {
    last: Mutex<Option<(Instant, Result<(), Fault>)>>,
}

impl ForwardingProbe {
    /// Blocks while it probes. The error is a sentence for the operator.
    pub(super) fn check(&self, node: &Node) -> Result<(), String> {
        self.probe(node).map_err(|(Fault::Link(why) | Fault::Leader(why))| why)
    }

    /// Probes while forwarding is suspect, and makes two failures in a row a problem of the node.
    /// A sound cluster gets no probes from this.
    pub(super) fn watch(&self, node: &Node) -> ! {
        let mut has_failed = false;
        loop {
            std::thread::sleep(WATCH_INTERVAL);
            let is_due = node.vitals.take_forwarding_suspicion() && readiness(node).is_ok();
            let error = match is_due.then(|| self.probe(node)) {
                Some(Err(Fault::Link(why))) => Some(why),
                _ => None,
            };
            let is_repeated = std::mem::replace(&mut has_failed, error.is_some());
            node.vitals.set_forwarding_error(error.filter(|_| is_repeated));
        }
    }

    fn probe(&self, node: &Node) -> Result<(), Fault> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= REUSE) {
            let is_leading = node.replication.is_leading();
            let result = match if is_leading { probe_replicas(node) } else { probe_leader(node) } {
                Err(Fault::Link(why))
                    if why.contains("NOAUTH") && node.forwards_client_passwords() =>
                {
                    Ok(())
                }
                result => result,
            };
            *last = Some((Instant::now(), result));
        }
        let result = last.as_ref().map_or(Ok(()), |(_, result)| result.clone());
        if let Err(Fault::Link(_)) = result {
            node.vitals.suspect_forwarding();
        }
        result
    }
}

fn probe_leader(node: &Node) -> Result<(), Fault> {
    if works_without_leader(node) {
        return Ok(());
    }
    let link = node.replication.leader();
    let leader = link.and_then(|it| Some(Home { node: it.node?, host: it.host, port: it.port }));
    let leader = leader.ok_or_else(|| Fault::Leader(no_leader().to_string()))?;
    let failed = |error| failure(&leader, &error);
    let mut client = NodeClient::connect(node, leader.node, TIMEOUT).map_err(failed)?;
    if node.settings.freshness.follower_writes() != FollowerWrites::Forward {
        return Ok(());
    }
    let promise = client.call(&[b"REPLICATION", b"PROMISE"]).map_err(failed)?;
    match field(&promise, b"writes").unwrap_or(b"in an unknown state") {
        b"accepted" => Ok(()),
        // Reads and deletions still work, on the leader and here.
        _ if field(&promise, b"cause") == Some(Cause::OutOfMemory.name().as_bytes()) => Ok(()),
        state => Err(Fault::Leader(format!(
            "writes on the leader are {}",
            String::from_utf8_lossy(state)
        ))),
    }
}

/// With sharded data, some other node must accept this node's commands. Whether enough replicas
/// are up is already known from the replication links.
fn probe_replicas(node: &Node) -> Result<(), Fault> {
    let mut result = Ok(());
    for home in node.regions.iter().flat_map(Regions::forwarding_targets).take(3) {
        match NodeClient::connect(node, home.node, TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => result = Err(failure(&home, &error)),
        }
    }
    result
}

fn failure(to: &Home, error: &io::Error) -> Fault {
    Fault::Link(format!(
        "commands can't be forwarded to {}:{}: {error} (check that node and its peer port)",
        to.host, to.port
    ))
}

fn field<'v>(map: &'v Value, name: &[u8]) -> Option<&'v [u8]> {
    let Value::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| key.as_bytes() == Some(name))?.1.as_bytes()
}
