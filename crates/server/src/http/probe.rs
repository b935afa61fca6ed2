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
use trefoil_replica::health::readiness::{no_leader, readiness, works_without_leader};
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::single_leader::replication::Role;
use trefoil_wire::resp::client::Value;

use crate::node_client::NodeClient;

const TIMEOUT: Duration = Duration::from_millis(800);
/// A result is reused for this long, so that HTTP requests can't flood other nodes.
const REUSE: Duration = Duration::from_millis(100);
/// The time between two probes while forwarding is suspect.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A message of this size fills a packet even with jumbo frames.
const LARGE_BYTES: usize = 10_000;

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
        self.probe(node).map_err(|fault| match fault {
            Fault::Link(why) => {
                node.replica.vitals.suspect_forwarding();
                why
            }
            Fault::Leader(why) => why,
        })
    }

    /// Probes while forwarding is suspect, and makes two failures in a row a problem of the node.
    /// A sound cluster gets no probes from this.
    pub(super) fn watch(&self, node: &Node) -> ! {
        let mut has_failed = false;
        loop {
            std::thread::sleep(WATCH_INTERVAL);
            let is_suspect = node.replica.vitals.take_forwarding_suspicion() || has_failed;
            let probe = || {
                self.probe(node).and_then(|()| probe_shards(node)).and_then(|()| probe_large(node))
            };
            let error = match (is_suspect && readiness(&node.replica).is_ok()).then(probe) {
                Some(Err(Fault::Link(why))) => Some(why),
                _ => None,
            };
            let is_repeated = std::mem::replace(&mut has_failed, error.is_some());
            node.replica.vitals.set_forwarding_error(error.filter(|_| is_repeated));
        }
    }

    fn probe(&self, node: &Node) -> Result<(), Fault> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() >= REUSE) {
            let is_leading = node.replica.replication.is_leading();
            let result = if is_leading { probe_replicas(node) } else { probe_leader(node) };
            *last = Some((Instant::now(), unless_for_credentials(node, result)));
        }
        last.as_ref().map_or(Ok(()), |(_, result)| result.clone())
    }
}

fn probe_leader(node: &Node) -> Result<(), Fault> {
    if works_without_leader(&node.replica) {
        return Ok(());
    }
    // A proxy has no shard of its own, and needs them all.
    if let Some(table) = node.replica.sharding.table().filter(|_| node.topology().is_proxy()) {
        let mut leaders = table.data_shards().into_iter().filter_map(|it| table.leaders.get(&it));
        return leaders.try_for_each(|leader| probe_writes(node, &Endpoint::from(leader)));
    }
    probe_writes(node, &leader_of(node).ok_or_else(|| Fault::Leader(no_leader().to_string()))?)
}

fn leader_of(node: &Node) -> Option<Endpoint> {
    let link = node.replica.replication.leader()?;
    Some(Endpoint { node: link.node?, host: link.host, port: link.port })
}

/// Checks that the path to the leader carries large packets. Readiness does not depend on it,
/// because the fault may be the leader's, and small commands still work.
fn probe_large(node: &Node) -> Result<(), Fault> {
    let Some(leader) = leader_of(node).filter(|_| !node.replica.replication.is_leading()) else {
        return Ok(());
    };
    let Ok(mut client) = NodeClient::connect(node, leader.node, TIMEOUT) else { return Ok(()) };
    match client.call(&[b"PING", &vec![b'.'; LARGE_BYTES]]) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(Fault::Link(format!(
            "only small commands can be forwarded to {}:{} (check the MTU of that path)",
            leader.host, leader.port
        ))),
        // A refusal has also made the round trip.
        _ => Ok(()),
    }
}

fn probe_writes(node: &Node, leader: &Endpoint) -> Result<(), Fault> {
    let failed = |error| failure(leader, &error);
    let mut client = NodeClient::connect(node, leader.node, TIMEOUT).map_err(failed)?;
    if node.replica.settings.freshness.follower_writes() != FollowerWrites::Forward {
        return Ok(());
    }
    let promise = client.call(&[b"REPLICATION", b"PROMISE"]).map_err(failed)?;
    let is_leading = field(&promise, b"role") == Some(Role::Leading.name().as_bytes());
    let cause = field(&promise, b"cause").unwrap_or_default();
    // The target of a migration names no cause, and has to be reachable before its cutover. Without
    // memory, reads and deletions still work, on the leader and here.
    if is_leading && (cause.is_empty() || cause == Cause::OutOfMemory.name().as_bytes()) {
        return Ok(());
    }
    let state = field(&promise, b"writes").unwrap_or(b"in an unknown state");
    Err(Fault::Leader(format!("writes on the leader are {}", String::from_utf8_lossy(state))))
}

/// With sharded data, some other node must accept this node's commands. Whether enough replicas
/// are up is already known from the replication links.
fn probe_replicas(node: &Node) -> Result<(), Fault> {
    let mut result = Ok(());
    for endpoint in node.replica.merging.forwarding_targets().into_iter().take(3) {
        match NodeClient::connect(node, endpoint.node, TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => result = Err(failure(&endpoint, &error)),
        }
    }
    result
}

/// Checks the leaders of the other slot shards. Readiness does not depend on them.
fn probe_shards(node: &Node) -> Result<(), Fault> {
    let Some(view) = node.replica.control_plane.view() else { return Ok(()) };
    let state = &view.state;
    let others = state.shards.iter().filter(|(id, _)| **id != view.shard);
    others.filter_map(|(_, shard)| state.members.get(&shard.leader)).try_for_each(|leader| {
        let (host, port) = (leader.addresses.client_host.clone(), leader.addresses.client_port);
        let endpoint = Endpoint { node: leader.node, host, port };
        let client = NodeClient::connect(node, endpoint.node, TIMEOUT);
        unless_for_credentials(node, client.map(drop).map_err(|error| failure(&endpoint, &error)))
    })
}

/// Accepts a refused login if clients bring their own passwords, and this node has none for the
/// default user. With `masteruser`, `masterauth` is another user's password.
fn unless_for_credentials(node: &Node, result: Result<(), Fault>) -> Result<(), Fault> {
    let Err(Fault::Link(why)) = &result else { return result };
    let user =
        node.replica.settings.replication.masteruser.read().unwrap_or_else(PoisonError::into_inner);
    let is_other_user = !user.is_empty() && *user != b"default";
    let has_none = why.contains("NOAUTH") || is_other_user && why.contains("WRONGPASS");
    if has_none && node.forwards_client_passwords() { Ok(()) } else { result }
}

fn failure(to: &Endpoint, error: &io::Error) -> Fault {
    Fault::Link(format!(
        "commands can't be forwarded to {}:{}: {error} (check that node and its peer port)",
        to.host, to.port
    ))
}

fn field<'v>(map: &'v Value, name: &[u8]) -> Option<&'v [u8]> {
    let Value::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| key.as_bytes() == Some(name))?.1.as_bytes()
}
