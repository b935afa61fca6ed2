//! Invalidation feeds, for client-side caching in a leaderless cluster with `n`, and for reads
//! that are forwarded to other shards or by a proxy.
//!
//! A node there doesn't receive writes to shards that it doesn't store. While it has tracking
//! clients, it subscribes to the names of changed keys on every other node (CLIENT TRACKING BCAST),
//! with one thread per feed.
//!
//! Invariant: when a feed starts or ends, everything read from other nodes is invalidated, so a gap
//! in a feed leaves no stale value.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use trefoil_clock::{NodeId, SortedMap};
use trefoil_node::node::Node;
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::threads;
use trefoil_wire::resp::client::Value;

use crate::node_client::NodeClient;

/// The interval between PINGs, and the time that the other node has to answer.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Feeds outlive the last tracking client by this long, because clients often reconnect.
const LINGER: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The feed threads of this node, by the node that each one reads from.
#[derive(Default)]
pub(super) struct Feeds(SortedMap<NodeId, JoinHandle<()>>);

impl Feeds {
    /// Starts the feeds that are needed and not running.
    pub(super) fn on_tick(&mut self, node: &Arc<Node>) {
        self.0.retain(|_, thread| !thread.is_finished());
        if node.tracking.clients() == 0 {
            return;
        }
        let mut missing = node.replica.merging.forwarding_targets();
        if node.replica.sharding.tracks_other_shards.load(Relaxed) {
            missing.extend(node.other_shard_leaders());
        }
        if node.topology().is_proxy() {
            // A feed reports only the keys that its node stores.
            let view = node.proxy.view();
            let members = view.members.iter().filter(|_| view.is_partitioned);
            missing.extend(members.filter_map(|&node| {
                let address = view.addresses.get(&node)?;
                Some(Arc::new(Endpoint { node, host: address.host(), port: address.port() }))
            }));
            drop(view);
            missing.extend(node.replica.replication.leader().and_then(|leader| {
                Some(Arc::new(Endpoint {
                    node: leader.node?,
                    host: leader.host,
                    port: leader.port,
                }))
            }));
        }
        missing.sort_by_key(|endpoint| endpoint.node);
        missing.dedup_by_key(|endpoint| endpoint.node);
        missing.retain(|endpoint| !self.0.contains_key(&endpoint.node));
        for endpoint in missing {
            let (id, shared) = (endpoint.node, Arc::clone(node));
            match threads::spawn("invalidations", move || run(&shared, &endpoint)) {
                Ok(thread) => drop(self.0.insert(id, thread)),
                Err(error) => {
                    tracing::warn!("Can't start a thread for an invalidation feed: {error}.");
                    node.tracking.on_remote_all_changed();
                }
            }
        }
    }
}

fn run(node: &Node, endpoint: &Endpoint) {
    let result = follow(node, endpoint);
    node.tracking.on_remote_all_changed();
    if let Err(error) = result {
        let Endpoint { host, port, .. } = endpoint;
        tracing::debug!("Invalidation feed from {host}:{port} is down: {error}.");
        thread::sleep(RETRY_AFTER);
    }
}

fn follow(node: &Node, endpoint: &Endpoint) -> io::Result<()> {
    let mut client = NodeClient::connect(node, endpoint.node, HEARTBEAT)?;
    // A feed writes nothing, so NOLOOP asks for the authors of the changes instead.
    client.call(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"NOLOOP"])?;
    node.tracking.on_remote_all_changed();
    let mut needed_at = Instant::now();
    while needed_at.elapsed() < LINGER {
        apply(node, &client.call(&[b"PING"])?);
        let pinged_at = Instant::now();
        while pinged_at.elapsed() < HEARTBEAT {
            match client.receive() {
                Err(error) if error.kind() == ErrorKind::TimedOut => break,
                message => apply(node, &message?),
            }
        }
        if node.tracking.clients() > 0 {
            needed_at = Instant::now();
        }
    }
    Ok(())
}

fn apply(node: &Node, message: &Value) {
    let Value::Push(parts) = message else { return };
    let Some(keys) = parts.get(1).and_then(Value::as_elements) else {
        return node.tracking.on_remote_all_changed();
    };
    for key in keys.iter().filter_map(Value::as_bytes) {
        let (key, author) = key.split_last_chunk().unwrap_or((key, &[0; 8]));
        node.tracking.on_remote_key_changed(key, u64::from_le_bytes(*author));
    }
}
