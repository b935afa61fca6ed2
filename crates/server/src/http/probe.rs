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
use trefoil_replica::readiness::{no_leader, works_without_leader};
use trefoil_replica::regions::{Home, Regions};
use trefoil_wire::resp::client::Value;

use crate::node_client::NodeClient;

const TIMEOUT: Duration = Duration::from_millis(800);
/// A result is reused for this long, so that HTTP requests can't flood other nodes.
const REUSE: Duration = Duration::from_millis(100);

/// Runs one probe at a time and remembers the last result.
#[derive(Default)]
pub(super) struct ForwardingProbe {
    last: Mutex<Option<(Instant, Result<(), String>)>>,
}

impl ForwardingProbe {
    /// Blocks while it probes. The error is a sentence for the operator.
    pub(super) fn check(&self, node: &Node) -> Result<(), String> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < REUSE) {
            return result.clone();
        }
        let result =
            if node.replication.is_leading() { probe_replicas(node) } else { probe_leader(node) };
        let is_reachable =
            |why: &String| why.contains("NOAUTH") && node.forwards_client_passwords();
        let result = result.or_else(|why| if is_reachable(&why) { Ok(()) } else { Err(why) });
        *last = Some((Instant::now(), result.clone()));
        result
    }
}

fn probe_leader(node: &Node) -> Result<(), String> {
    if works_without_leader(node) {
        return Ok(());
    }
    let link = node.replication.leader();
    let leader = link.and_then(|it| Some(Home { node: it.node?, host: it.host, port: it.port }));
    let leader = leader.ok_or_else(|| no_leader().to_string())?;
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
        state => Err(format!("writes on the leader are {}", String::from_utf8_lossy(state))),
    }
}

/// With sharded data, some other node must accept this node's commands. Whether enough replicas
/// are up is already known from the replication links.
fn probe_replicas(node: &Node) -> Result<(), String> {
    let mut result = Ok(());
    for home in node.regions.iter().flat_map(Regions::forwarding_targets).take(3) {
        match NodeClient::connect(node, home.node, TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => result = Err(failure(&home, &error)),
        }
    }
    result
}

fn failure(to: &Home, error: &io::Error) -> String {
    format!(
        "commands can't be forwarded to {}:{}: {error} (check that node and its peer port)",
        to.host, to.port
    )
}

fn field<'v>(map: &'v Value, name: &[u8]) -> Option<&'v [u8]> {
    let Value::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| key.as_bytes() == Some(name))?.1.as_bytes()
}
