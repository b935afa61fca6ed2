//! A connection that runs calls on homed keys, and records them for the checker.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use trefoil_check::{End, Operation};
use trefoil_node::node::Node;
use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use super::workload::{Call, text};
use crate::invariants::is_refusal;
use crate::scenario::cluster::Cluster;
use crate::world::{Connection, Host, words};

/// What a reply will answer.
#[derive(Clone, Copy, Debug)]
enum Request {
    /// The later commands depend on it, so an error ends the connection.
    Prepare,
    /// EXEC reports its error.
    Queued,
    /// The call, with its index in the history.
    Run(&'static str, Call, usize),
}

/// A client for the life of one connection. Calls without a reply keep an unknown outcome.
pub(in crate::scenario) struct Client {
    owner: usize,
    connection: Option<Connection>,
    process: Weak<Node>,
    pending: VecDeque<Request>,
    /// The transaction that must follow its WATCH.
    pub(super) next: Option<(&'static str, Call)>,
    /// The last error reply, or the loss of the connection.
    pub(in crate::scenario) error: Option<String>,
}

impl Client {
    pub(in crate::scenario) fn connect(
        cluster: &mut Cluster,
        host: Host,
        owner: usize,
        is_linearizable: bool,
    ) -> Client {
        let mut client = Client {
            owner,
            connection: Some(Connection::open(&cluster.world.network, host, owner)),
            process: cluster.world.node_at(host).map(Arc::downgrade).unwrap_or_default(),
            pending: VecDeque::new(),
            next: None,
            error: None,
        };
        if is_linearizable {
            client.write(cluster, &[(Request::Prepare, "CONSISTENCY LINEARIZABLE".into())]);
        }
        client
    }

    pub(in crate::scenario) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// The prefix of the queue on which it waits for a job.
    pub(super) fn blocked_on(&self) -> Option<&'static str> {
        match self.pending.front()? {
            Request::Run(prefix, Call::BlockingPop(_), _) => Some(prefix),
            _ => None,
        }
    }

    /// Sends calls as one pipeline.
    pub(in crate::scenario) fn send(
        &mut self,
        cluster: &mut Cluster,
        calls: &[(&'static str, Call)],
    ) {
        let node = self.connection.as_ref().expect("the client is connected").host as u32;
        let (client, invoked_us) = (self.owner as u32, cluster.world.now);
        let (history, mut requests) = (&mut cluster.checker.homed, Vec::new());
        for &(prefix, call) in calls {
            let (key, end) = (call.key(prefix), End::Unknown);
            let (action, lines) = call.commands(&key, history);
            let earlier = if call == Call::Watch { Request::Prepare } else { Request::Queued };
            requests.extend(lines.split(';').map(|line| (earlier, line.to_owned())));
            requests.last_mut().expect("a call has a command").0 =
                Request::Run(prefix, call, history.operations.len());
            history.operations.push(Operation { client, node, key, action, invoked_us, end });
        }
        self.write(cluster, &requests);
    }

    fn write(&mut self, cluster: &mut Cluster, requests: &[(Request, String)]) {
        let connection = self.connection.as_ref().expect("the client is connected");
        connection.send(&requests.iter().map(|(_, line)| words(line)).collect::<Vec<_>>());
        for (request, line) in requests {
            cluster.world.trace(format_args!("c{} asks n{}: {line}", self.owner, connection.host));
            self.pending.push_back(*request);
        }
    }

    /// Takes the replies that have arrived. Like TCP keepalive, it notices a process that is gone.
    pub(in crate::scenario) fn poll(&mut self, cluster: &mut Cluster) {
        while let Some(connection) = &mut self.connection {
            let (host, process) = (connection.host, self.process.as_ptr());
            match connection.receive() {
                Ok(Some(value)) => self.on_reply(cluster, host, &value),
                Ok(None) if cluster.world.node_at(host).map(Arc::as_ptr) == Some(process) => return,
                _ => {
                    self.error = Some(format!("n{host} closes the connection"));
                    self.disconnect();
                }
            }
        }
    }

    fn disconnect(&mut self) {
        (self.connection, self.next) = (None, None);
        self.pending.clear();
    }

    fn on_reply(&mut self, cluster: &mut Cluster, host: Host, value: &Value) {
        let request = self.pending.pop_front().expect("a node answers only requests");
        let shown = text(value).unwrap_or_else(|| format!("{value:?}"));
        cluster.world.trace(format_args!("c{} gets for {request:?}: {shown}", self.owner));
        let description = || format!("n{host} answers {request:?}: {shown}");
        if value.is_error() {
            self.error = Some(description());
        }
        match request {
            Request::Run(prefix, call, id) => {
                if !record(cluster, host, (call, id), value) {
                    cluster.checker.fail("P24", description());
                }
                if call == Call::Watch {
                    match cluster.checker.homed.operations[id].number() {
                        Some(sum) => self.next = Some((prefix, Call::Replace(sum as i64 + 1))),
                        None => self.disconnect(),
                    }
                }
            }
            Request::Prepare if value.is_error() => self.disconnect(),
            Request::Prepare | Request::Queued => {}
        }
    }
}

/// Records the outcome of a call. Returns false if the call must never get this result.
fn record(cluster: &mut Cluster, host: Host, (call, id): (Call, usize), value: &Value) -> bool {
    let Cluster { world, checker, .. } = cluster;
    let Operation { key, invoked_us, .. } = checker.homed.operations[id].clone();
    let is_guaranteed = checker.homed.is_guaranteed(&key);
    match text(value).filter(|_| value.is_error()) {
        Some(error) if is_refusal(&error) => {
            checker.check_proxy_error(world, host, &error);
            checker.homed.operations[id].end = End::Refused;
            world.coverage.note("homes: refusals");
            !Code::CrossSlot.is_cause_of(&error)
        }
        Some(error) => {
            checker.check_unknown(world, host, invoked_us, &error);
            Code::Unknown.begins(&error)
        }
        // A pop can also time out during an outage, so this says nothing about the queue.
        None if *value == Value::Null
            && matches!(call, Call::BlockingPop(_) | Call::Replace(_)) =>
        {
            checker.homed.operations[id].end = End::Refused;
            call != Call::BlockingPop("0")
        }
        None => {
            let Some(reply) = call.reply(value) else { return false };
            checker.on_homed_reply(world.now, id, reply);
            world.coverage.note(call.counter());
            if let Some(name) = world.node_at(host).and_then(|node| entry_point(node, &key)) {
                world.coverage.note(name);
            }
            !(is_guaranteed && call.is_torn(value))
        }
    }
}

/// The coverage counter for a reply of this node about a key.
fn entry_point(node: &Node, key: &str) -> Option<&'static str> {
    let table = node.replica.home_table()?;
    let [inside, outside] = if node.topology().is_proxy() {
        ["homes: through a proxy of the home", "homes: through a proxy elsewhere"]
    } else if node.replica.replication.is_leading() {
        ["homes: on the leader of the home", "homes: through a leader elsewhere"]
    } else {
        ["homes: through a follower of the home", "homes: through a follower elsewhere"]
    };
    let home = table.lookup(0, key.as_bytes()).home?;
    Some(if home == table.directory().own { inside } else { outside })
}
