//! Fetches from this node's log, or from another node's over a forwarding link.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::NodeId;
use trefoil_log::FsDisk;
use trefoil_node::changes::{UserLogs, batch_bytes_max};
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_replica::feed::changes::feed::Logs;
use trefoil_replica::feed::changes::{FeedError, Fetched, LogReader, Reading, Request};
use trefoil_wire::resp::client::Value;

use crate::clock::wall_ms;
use crate::node_client::NodeClient;

/// The longest wait of one fetch for commits and the exclusive gate.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
const WAIT_POLL: Duration = Duration::from_micros(200);
/// A fetch stops reading after this long. With its waits, it must end within `LINK_TIMEOUT`.
const BATCH_TIMEOUT: Duration = Duration::from_millis(500);
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that failed is left alone for ten times as long as the failure took, within these limits.
/// The other nodes' changes then flow most of the time.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Another node's reply is received into a buffer that doubles, and is then decoded.
const COPIES_PER_RELAY: u64 = 3;

/// One user's access to the logs of the cluster.
pub(super) struct ClusterLogs {
    node: Arc<Node>,
    login: Login,
    local: LogReader<FsDisk>,
    links: BTreeMap<NodeId, NodeClient>,
    /// The last failure of each unreachable node, and when to try it again.
    failures: BTreeMap<NodeId, (FeedError, Instant)>,
}

impl ClusterLogs {
    pub(super) fn new(node: &Arc<Node>) -> Result<ClusterLogs, FeedError> {
        let disk = trefoil_replica::single_leader::diverged::disk(&node.replica.settings);
        let disk =
            disk.map_err(|error| FeedError::Unavailable(format!("cannot open the log: {error}")))?;
        let (login, links, failures) = Default::default();
        Ok(ClusterLogs {
            node: Arc::clone(node),
            login,
            local: LogReader::new(disk),
            links,
            failures,
        })
    }

    fn fetch_here(&mut self, request: &Request) -> Result<Fetched, FeedError> {
        let (begun, mut waited) = (Instant::now(), Duration::ZERO);
        let is_late = &|| begun.elapsed() >= BATCH_TIMEOUT;
        let wait = &mut || {
            // On a busy machine, a sleep takes much longer than requested.
            let before = Instant::now();
            thread::sleep(WAIT_POLL);
            waited += before.elapsed();
            waited < WAIT_TIMEOUT
        };
        let may_read = &self.login.readable_by("changes|read");
        let databases = self.login.databases();
        let reading = &mut Reading { may_read, databases, wait, is_late, now_ms: wall_ms() };
        self.local.fetch(&self.node.replica, request, reading)
    }

    fn call(&mut self, to: NodeId, request: &Request) -> io::Result<Value> {
        let client = match self.links.entry(to) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (node, login) = (&self.node, &self.login);
                let followers = node.replica.replication.followers();
                entry.insert(match followers.iter().find(|it| it.node == to) {
                    Some(row) => NodeClient::connect_to_follower(node, login, row, LINK_TIMEOUT)?,
                    None => NodeClient::connect_as(node, login, to, LINK_TIMEOUT)?,
                })
            }
        };
        // A batch has at least one transaction, however large.
        client.reply_bytes_max = batch_bytes_max(&self.node, COPIES_PER_RELAY);
        client.call(&[b"CHANGES", b"READ", b"PART", &request.encode()])
    }
}

impl UserLogs for ClusterLogs {
    fn log_in(&mut self, login: &Login) {
        if !self.login.identity().matches(login) {
            self.links.clear();
            self.failures.clear();
        }
        self.login = login.duplicate();
    }

    fn login(&mut self) -> &mut Login {
        &mut self.login
    }
}

impl Logs for ClusterLogs {
    fn fetch(&mut self, node: Option<NodeId>, request: &Request) -> Result<Fetched, FeedError> {
        let Some(to) = node else { return self.fetch_here(request) };
        let begun = Instant::now();
        if let Some((error, _)) = self.failures.get(&to).filter(|(_, until)| begun < *until) {
            return Err(error.clone());
        }
        let error = match self.call(to, request).map(decode) {
            Ok(Some(fetched)) => return Ok(fetched),
            Ok(None) => FeedError::Unavailable(format!("node {to} sent a malformed reply")),
            Err(error) => FeedError::of_reply(to, &error.to_string()),
        };
        if error.is_transient() {
            self.links.remove(&to);
            let backoff = (10 * begun.elapsed()).clamp(BACKOFF_MIN, BACKOFF_MAX);
            self.failures.insert(to, (error.clone(), Instant::now() + backoff));
        }
        Err(error)
    }
}

fn decode(reply: Value) -> Option<Fetched> {
    let Value::Array(fields) = reply else { return None };
    let [Value::Bulk(head), Value::Bulk(events)] = <[Value; 2]>::try_from(fields).ok()? else {
        return None;
    };
    Fetched::decode(&head, events)
}
