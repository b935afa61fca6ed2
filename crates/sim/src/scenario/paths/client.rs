//! A client of one of these workloads. It reports the outcome of each operation to the checker.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use trefoil_node::node::Node;
use trefoil_wire::refusal::{Code, Refusal};
use trefoil_wire::resp::client::Value;

use super::workload::{Request, Role};
use crate::invariants::is_refusal;
use crate::invariants::paths::{Action, End, HEAD, OperationId, UPDATES, parse_id};
use crate::invariants::serializable::KeySpread;
use crate::rng::Rng;
use crate::scenario::cluster::Cluster;
use crate::world::{Connection, Host, MS, Micros, NEVER, SECOND, words};

/// Where and how a client connects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    pub(super) has_quorums: bool,
    /// It uses only the first region, directly or through the proxy.
    pub(super) stays_in_region: bool,
}

/// The value of the watched key, which may be missing.
#[derive(Clone, Copy)]
struct Watched(Option<OperationId>);

/// One client with at most one connection.
pub(super) struct Client {
    /// Its number among the owners of connections.
    pub(super) owner: usize,
    pub(super) role: Role,
    access: Access,
    rng: Rng,
    /// The connection, and the process that it leads to.
    connection: Option<(Connection, Weak<Node>)>,
    pending: VecDeque<Request>,
    /// The value that it has read under WATCH, and has yet to replace.
    watched: Option<Watched>,
    /// The node's count of resumed pops when the last request was sent.
    resumed_pops: u64,
    /// When to send the next request, or to give up on the outstanding ones.
    pub(super) due: Micros,
    /// How many more operations it starts.
    pub(super) operations_left: u64,
    /// As a consumer, it waits without a timeout and does not give up. As a transactor, it outwaits
    /// a primary's isolation, while the others move on to the successor.
    pub(super) is_patient: bool,
}

impl Client {
    pub(super) fn new(owner: usize, role: Role, access: Access, rng: Rng) -> Client {
        Client {
            owner,
            role,
            access,
            rng,
            connection: None,
            pending: VecDeque::new(),
            watched: None,
            resumed_pops: 0,
            due: NEVER,
            operations_left: u64::MAX,
            is_patient: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_idle() && self.watched.is_none() && self.operations_left == 0
    }

    /// Makes a finished client start more operations.
    pub(super) fn resume(&mut self, now: Micros, operations: u64) {
        (self.operations_left, self.due) = (operations, now);
    }

    /// Drops a connection whose process has ended, as TCP keepalive would after a power failure.
    pub(super) fn probe(&mut self, cluster: &mut Cluster) {
        self.report_resumptions(cluster);
        let Some((connection, process)) = &self.connection else { return };
        let node = cluster.world.node_at(connection.host);
        if node.is_none_or(|node| Arc::as_ptr(node) != process.as_ptr()) {
            self.disconnect(cluster.world.now);
        }
    }

    /// Starts the next operation, or gives up on one whose reply is overdue.
    pub(super) fn on_due(&mut self, cluster: &mut Cluster) {
        if !self.is_idle() {
            self.report_resumptions(cluster);
            if matches!(self.role, Role::Consumer(_)) {
                cluster.world.coverage.note("blocking: disconnects");
            }
            cluster.world.trace(format_args!("c{} gives up", self.owner));
            return self.disconnect(cluster.world.now);
        }
        if let Some(Watched(read)) = self.watched.take() {
            self.update(cluster, read);
        } else if self.operations_left == 0 {
            self.due = NEVER;
        } else if self.connection.is_none() || self.rng.one_in(8) {
            self.connect(cluster);
        } else {
            self.operations_left -= 1;
            let host = self.connection.as_ref().expect("the client is connected").0.host;
            let requests = self.role.draw(cluster, host, &mut self.rng, self.is_patient);
            self.send(cluster, requests);
        }
    }

    fn connect(&mut self, cluster: &mut Cluster) {
        let world = &cluster.world;
        let is_allowed = |host: &Host| {
            !self.access.stays_in_region
                || *host < cluster.plan.shard_size
                || world.proxy_at(*host).is_some()
        };
        let hosts = world.endpoints().filter(is_allowed);
        let running: Vec<_> = hosts.filter_map(|it| Some((it, world.node_at(it)?))).collect();
        let Some(&(host, node)) = self.rng.pick(&running) else {
            return self.disconnect(world.now);
        };
        let connection = Connection::open(&world.network, host, self.owner);
        self.connection = Some((connection, Arc::downgrade(node)));
        let level = if self.access.has_quorums { "QUORUM" } else { "EVENTUAL" };
        let lines = [format!("CLIENT SETNAME c{}", self.owner), format!("CONSISTENCY {level}")];
        self.send(cluster, lines.map(|line| (Request::Prepare, line)).into());
    }

    fn send(&mut self, cluster: &mut Cluster, requests: Vec<(Request, String)>) {
        self.resumed_pops = self.resumed_pops_of_node();
        let (connection, _) = self.connection.as_ref().expect("the client is connected");
        connection.send(&requests.iter().map(|(_, line)| words(line)).collect::<Vec<_>>());
        for (request, line) in requests {
            let (owner, host) = (self.owner, connection.host);
            let line = line.replace('\n', " ");
            let width = if matches!(request, Request::Transact(_)) { line.len() } else { 60 };
            cluster.world.trace(format_args!("c{owner} asks n{host} {request:?}: {line:.width$}"));
            self.pending.push_back(request);
        }
        let is_pop = matches!((self.role, &self.pending[0]), (Role::Consumer(_), Request::Run(_)));
        let timeout = match self.role {
            Role::Transactor if self.is_patient => 7 * SECOND,
            Role::Transactor | Role::Neighbor | Role::Repeater => {
                self.rng.one_of([300 * MS, SECOND])
            }
            _ if !is_pop => self.rng.one_of([SECOND, 7 * SECOND]),
            _ if self.is_patient || !self.rng.one_in(6) => NEVER,
            _ => self.rng.below(200 * MS),
        };
        self.due = cluster.world.now.saturating_add(timeout);
    }

    fn resumed_pops_of_node(&self) -> u64 {
        let node = self.connection.as_ref().and_then(|(_, node)| node.upgrade());
        node.map_or(0, |node| node.replica.replication.resumed_pops.load(Relaxed))
    }

    /// Reports how often the node may have sent the outstanding pop to another primary.
    fn report_resumptions(&mut self, cluster: &mut Cluster) {
        if let (Role::Consumer(_), Some(Request::Run(id))) = (self.role, self.pending.front()) {
            let count = self.resumed_pops_of_node().saturating_sub(self.resumed_pops);
            if cluster.checker.operations.note_resumptions(*id, count as usize) {
                cluster.world.coverage.note("blocking: pops resumed on another primary");
            }
        }
    }

    fn disconnect(&mut self, now: Micros) {
        (self.connection, self.watched) = (None, None);
        self.pending.clear();
        self.due = now + self.rng.within(MS..150 * MS);
    }

    /// Takes the replies that have arrived.
    pub(super) fn on_readable(&mut self, cluster: &mut Cluster) {
        self.report_resumptions(cluster);
        while let Some((connection, _)) = &mut self.connection {
            let (host, now) = (connection.host, cluster.world.now);
            let reply = match connection.receive() {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(_) => return self.disconnect(now),
            };
            let request = self.pending.pop_front();
            let text = reply.as_bytes().map(String::from_utf8_lossy);
            let shown = text.map_or_else(|| format!("{reply:?}"), Into::into);
            cluster.world.trace(format_args!("c{} gets for {request:?}: {shown}", self.owner));
            if self.is_idle() {
                self.due = now + self.rng.below(2 * self.role.gap());
            }
            let is_valid = request.and_then(|request| match reply {
                Value::Error(_) => self.on_error(cluster, request, &shown),
                _ => self.on_reply(cluster, host, request, &reply),
            });
            if is_valid.is_none() {
                cluster.checker.fail("protocol", format!("n{host} answers {request:?}: {shown}"));
            }
        }
    }

    /// Returns `None` if the error is not documented.
    fn on_error(&mut self, cluster: &mut Cluster, request: Request, error: &str) -> Option<()> {
        let now = cluster.world.now;
        // A failover may have lost the document's creation.
        let is_missing = error.contains("a key that doesn't exist");
        let is_outgrown = cluster.checker.transactions.spread == Some(KeySpread::Outgrown)
            && Code::CrossSlot.is_cause_of(error);
        if is_outgrown {
            cluster.world.coverage.note("transactions: refused beyond n nodes");
        }
        let is_refused = is_refusal(error) || is_missing || is_outgrown;
        match request {
            Request::Unchecked => return Some(()),
            Request::Run(id) if matches!(self.role, Role::Consumer(_)) && is_outage(error) => {
                cluster.checker.fail("blocking", format!("pop {id} gets an error: {error}"));
            }
            Request::Run(id) if is_refused => {
                cluster.checker.operations.end(now, id, End::NotExecuted(error.to_owned()));
                if Code::OutOfMemory.begins(error) {
                    cluster.world.coverage.note("eviction: writes refused with OOM");
                }
            }
            Request::Transact(id) if is_refused => cluster.checker.transactions.on_refused(id),
            Request::Repeat(_) if Refusal::EarlierAttemptInDoubt.is_cause_of(error) => {
                cluster.world.coverage.note("repeats: refused for a reservation");
            }
            _ if is_refused || Code::Unknown.begins(error) => {}
            _ => return None,
        }
        if !matches!(request, Request::Run(_)) || (self.is_idle() && self.rng.one_in(2)) {
            self.disconnect(now);
        }
        Some(())
    }

    /// Returns `None` if the reply has the wrong form.
    fn on_reply(
        &mut self,
        cluster: &mut Cluster,
        host: Host,
        request: Request,
        reply: &Value,
    ) -> Option<()> {
        match request {
            Request::Prepare | Request::Unchecked => {}
            Request::Read if *reply == Value::Null => self.watched = Some(Watched(None)),
            Request::Read => self.watched = Some(Watched(Some(parse_id(reply.as_bytes()?)?))),
            Request::Transact(id) => {
                cluster.checker.transactions.on_reply(cluster.world.now, id, reply)?;
            }
            Request::ReadBatch(id) => cluster.checker.on_batch_read(id, reply)?,
            Request::Repeat(id) => match reply.as_elements().map_or(Some(reply), <[_]>::first)? {
                Value::Error(text) => is_refusal(&String::from_utf8_lossy(text)).then_some(())?,
                reply => cluster.checker.on_repeat_answered(id, reply),
            },
            Request::Run(id) => {
                let action = cluster.checker.operations.action(id);
                let end = outcome(action, reply)?;
                note_outcome(cluster, host, action, &end);
                cluster.checker.operations.end(cluster.world.now, id, end);
            }
        }
        Some(())
    }

    /// Sends the transaction that replaces the value that the client has read.
    fn update(&mut self, cluster: &mut Cluster, read: Option<OperationId>) {
        let id = cluster.checker.operations.begin(cluster.world.now, Action::Update { read });
        let queued = ["MULTI".into(), format!("SET {HEAD} {id}"), format!("RPUSH {UPDATES} {id}")];
        let mut requests = Vec::from(queued.map(|line| (Request::Unchecked, line)));
        requests.push((Request::Run(id), "EXEC".into()));
        self.send(cluster, requests);
    }
}

/// Whether an error would end a job queue's worker, although its command could wait.
fn is_outage(error: &str) -> bool {
    use Code::{Loading, MasterDown, NoQuorum, NoReplicas, TryAgain, Unknown};
    // By its code, so that a refusal which is wrongly defined as no outage fails the run.
    matches!(
        Code::of(error),
        Some(Unknown | MasterDown | NoQuorum | NoReplicas | Loading | TryAgain)
    )
}

fn outcome(action: Action, reply: &Value) -> Option<End> {
    let elements = reply.as_elements().unwrap_or(std::slice::from_ref(reply));
    match action {
        Action::Pop(_) | Action::Update { .. } if *reply == Value::Null => {
            Some(End::NotExecuted("nil".to_owned()))
        }
        // BLMOVE replies with the job alone. The other commands put the key first.
        Action::Pop(_) => {
            parse_id(elements.get(1).unwrap_or(reply).as_bytes()?).map(End::Delivered)
        }
        _ => elements.iter().all(|it| !it.is_error() && *it != Value::Null).then_some(End::Done),
    }
}

fn note_outcome(cluster: &mut Cluster, host: Host, action: Action, end: &End) {
    let [through_proxy, to_leader, through_follower] = match (action, end) {
        (Action::Pop(_), End::Delivered(_)) => [
            "blocking: jobs through a proxy",
            "blocking: jobs from leaders",
            "blocking: jobs through followers",
        ],
        (Action::Pop(_), _) => ["blocking: timeouts"; 3],
        (Action::Update { .. }, End::Done) => [
            "WATCH: commits through a proxy",
            "WATCH: commits on leaders",
            "WATCH: commits through followers",
        ],
        (Action::Update { .. }, _) => ["WATCH: aborts"; 3],
        _ => return,
    };
    let world = &mut cluster.world;
    let is_leader = world.node_at(host).is_some_and(|it| it.replica.replication.is_leading());
    world.coverage.note(match world.proxy_at(host) {
        Some(_) => through_proxy,
        None if is_leader => to_leader,
        None => through_follower,
    });
}
