//! A connection that runs the calls of the mixed workload, and reports them to the checker.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use trefoil_check::{End, Reply};
use trefoil_clock::ShardId;
use trefoil_node::node::Node;
use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use super::workload::{Call, Cell, Form, Write, lease_key, lock_key, number_in};
use crate::invariants::is_refusal;
use crate::invariants::mixed::{GUARANTEE, amount_of};
use crate::scenario::Topology;
use crate::scenario::cluster::Cluster;
use crate::world::{Connection, Host, Micros, words};

/// What a reply will answer.
#[derive(Clone, Copy, Debug)]
enum Request {
    /// The later commands depend on it, so an error ends the connection.
    Prepare,
    /// EXEC reports its error.
    Queued,
    /// The call, with the index of a write among those of its cell.
    Run(Call, usize),
}

/// A client for the life of one connection, with the default settings.
pub(in crate::scenario) struct Client {
    owner: usize,
    pub(super) host: Host,
    connection: Option<Connection>,
    process: Weak<Node>,
    pending: VecDeque<Request>,
    sent_at: Micros,
    /// The call that follows from the last reply.
    pub(in crate::scenario) next: Option<Call>,
    /// The last error reply, or the loss of the connection.
    pub(in crate::scenario) error: Option<String>,
}

impl Client {
    pub(in crate::scenario) fn connect(cluster: &Cluster, host: Host, owner: usize) -> Client {
        Client {
            owner,
            host,
            connection: Some(Connection::open(&cluster.world.network, host, owner)),
            process: cluster.world.node_at(host).map(Arc::downgrade).unwrap_or_default(),
            pending: VecDeque::new(),
            sent_at: 0,
            next: None,
            error: None,
        }
    }

    pub(in crate::scenario) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Sends calls as one pipeline.
    pub(in crate::scenario) fn send(&mut self, cluster: &mut Cluster, calls: &[Call]) {
        let (region, mut commands) = (region_of(cluster, self.host), Vec::new());
        if cluster.plan.local_zones > 0 && self.sent_at == 0 {
            commands.push(words("CONSISTENCY LOCAL_QUORUM"));
            self.pending.push_back(Request::Prepare);
        }
        let Cluster { world, checker, .. } = cluster;
        for &call in calls {
            let mut index = 0;
            match call {
                Call::Write(cell, write) => {
                    index = checker.mixed.count(&cell.key());
                    let (place, action) = ((self.host, region), write.action(index));
                    checker.mixed.begin(world.now, self.owner, place, &cell.key(), action);
                }
                Call::Unlock(lock) | Call::UnlockInScript(lock) => {
                    checker.on_release_sent(&lock_key(lock));
                }
                _ => {}
            }
            let lines = call.commands(self.owner, index);
            world.trace(format_args!("c{} asks n{}: {lines}", self.owner, self.host));
            commands.extend(lines.split(';').map(words));
            let earlier = match call {
                Call::Watch(_) => Request::Prepare,
                _ => Request::Queued,
            };
            self.pending.extend(lines.matches(';').map(|_| earlier));
            self.pending.push_back(Request::Run(call, index));
        }
        self.connection.as_ref().expect("the client is connected").send(&commands);
        self.sent_at = world.now;
    }

    /// Takes the replies that have arrived. Like TCP keepalive, it notices a process that is gone.
    pub(in crate::scenario) fn poll(&mut self, cluster: &mut Cluster) {
        while let Some(connection) = &mut self.connection {
            let process = cluster.world.node_at(self.host).map(Arc::as_ptr);
            match connection.receive() {
                Ok(Some(value)) => self.on_reply(cluster, &value),
                Ok(None) if process == Some(self.process.as_ptr()) => return,
                _ => self.disconnect(format!("n{} closes the connection", self.host)),
            }
        }
    }

    fn disconnect(&mut self, error: String) {
        self.error = Some(error);
        self.connection = None;
        self.next = None;
        self.pending.clear();
    }

    fn on_reply(&mut self, cluster: &mut Cluster, value: &Value) {
        let request = self.pending.pop_front().expect("a node answers only requests");
        let text = value.as_bytes().map(String::from_utf8_lossy);
        let shown = text.map_or_else(|| format!("{value:?}"), String::from);
        cluster.world.trace(format_args!("c{} gets for {request:?}: {shown}", self.owner));
        let description = format!("n{} answers {request:?}: {shown}", self.host);
        let is_allowed = match request {
            Request::Prepare if value.is_error() => return self.disconnect(description),
            Request::Prepare | Request::Queued => true,
            // The connection still watches the key, which would order its next transaction.
            Request::Run(Call::Watch(_), _) if value.is_error() => {
                return self.disconnect(description);
            }
            Request::Run(call, index) if value.is_error() => {
                self.error = Some(description.clone());
                self.on_error(cluster, call, index, &shown)
            }
            Request::Run(Call::Write(cell, write), index) => {
                self.on_written(cluster, cell, write, index, value).is_some()
            }
            Request::Run(call, _) => self.on_result(cluster, call, value).is_some(),
        };
        if !is_allowed {
            cluster.checker.fail(GUARANTEE, description);
        }
    }

    /// Returns false if the call must never get this error.
    fn on_error(&self, cluster: &mut Cluster, call: Call, index: usize, error: &str) -> bool {
        let Cluster { world, checker, .. } = cluster;
        if !is_refusal(error) {
            checker.check_unknown(world, self.host, self.sent_at, error);
            return Code::Unknown.begins(error);
        }
        checker.check_proxy_error(world, self.host, error);
        world.coverage.note("mixed: refusals");
        if let Call::Write(cell, _) = call {
            checker.mixed.end(&cell.key(), index, End::Refused);
        }
        !Code::CrossSlot.is_cause_of(error)
    }

    /// Returns `None` if the reply has the wrong form.
    fn on_written(
        &self,
        cluster: &mut Cluster,
        cell: Cell,
        write: Write,
        index: usize,
        value: &Value,
    ) -> Option<()> {
        let (reply, counter) = match (write, value) {
            (Write::Create, Value::Integer(0)) | (Write::Replace(_), Value::Null) => {
                cluster.checker.mixed.end(&cell.key(), index, End::Refused);
                return Some(());
            }
            (Write::Set | Write::Delete | Write::Remove, _) => (Reply::Done, "mixed: plain writes"),
            (Write::Create, _) => (Reply::Number(amount_of(index)), "mixed: SETNX"),
            (Write::Replace(old), _) => (Reply::Number(old + amount_of(index)), "mixed: WATCH"),
            (Write::AddInScript, _) => (Reply::Number(number_in(value)?), "mixed: scripts"),
            (Write::Add, _) if cell.form == Form::Text => {
                (Reply::Number(number_in(value)?), "mixed: appends")
            }
            (Write::Add, _) => (Reply::Number(number_in(value)?), "mixed: increments"),
        };
        if reply != Reply::Done {
            let entry_point = entry_point(cluster, self.host);
            entry_point.into_iter().for_each(|name| cluster.world.coverage.note(name));
        }
        cluster.world.coverage.note(counter);
        let end = End::Returned { at_us: cluster.world.now, reply };
        cluster.checker.mixed.end(&cell.key(), index, end);
        Some(())
    }

    /// Returns `None` if the call must not get this result.
    fn on_result(&mut self, cluster: &mut Cluster, call: Call, value: &Value) -> Option<()> {
        let Cluster { world, checker, plan, .. } = cluster;
        match call {
            Call::Write(..) => unreachable!("writes to cells are recorded in their history"),
            Call::Watch(cell) => {
                self.next = Some(Call::Write(cell, Write::Replace(number_in(value)?)));
            }
            Call::Check(cell) => checker.check_serial_order(&cell.key(), number_in(value)?),
            Call::Lock(_) | Call::Lease(_) if *value == Value::Null => {}
            Call::Lock(lock) => {
                checker.on_lock_taken(&lock_key(lock), self.owner);
                self.next = Some(Call::Read(lock));
            }
            Call::Read(lock) => {
                let count = number_in(value)?;
                checker.on_guarded_read(&lock_key(lock), count);
                self.next = Some(Call::Update(lock, count + 1));
            }
            Call::Update(lock, _) => {
                world.coverage.note("mixed: updates under a lock");
                if plan.local_zones > 0 {
                    world.coverage.note("mixed: updates under a lock with local_quorum");
                }
                self.next =
                    Some(world.rng.one_of([Call::Unlock(lock), Call::UnlockInScript(lock)]));
            }
            // The holder's region has the lock that it was granted.
            Call::Unlock(_) | Call::UnlockInScript(_) if *value != Value::Integer(1) => {
                return None;
            }
            Call::Unlock(_) | Call::UnlockInScript(_) => {}
            // A late renewal may have extended the lease of a successor.
            Call::Renew(lease)
                if !checker.holds_lease(world.now, &lease_key(lease), self.owner) => {}
            Call::Renew(_) if *value != Value::Integer(1) => return None,
            Call::Lease(lease) | Call::Renew(lease) => {
                if call == Call::Renew(lease) {
                    world.coverage.note("mixed: leases renewed");
                }
                checker.on_leased(world.now, &lease_key(lease), self.owner, self.sent_at);
                self.next = Some(Call::Renew(lease));
            }
        }
        Some(())
    }
}

/// The region of a node or proxy. Leaderless nodes behave as one region, or with `local_quorum` as
/// one for each zone.
pub(super) fn region_of(cluster: &Cluster, host: Host) -> ShardId {
    match cluster.plan.topology {
        Topology::Leaderless => {
            ShardId(host.checked_rem(cluster.plan.local_zones).unwrap_or(0) as u32)
        }
        _ => cluster.region_of(host),
    }
}

/// The coverage counter for an ordered write through this node.
fn entry_point(cluster: &Cluster, host: Host) -> Option<&'static str> {
    let node = cluster.world.node_at(host)?;
    let table = node.replica.home_table()?;
    let [inside, outside] = if node.topology().is_proxy() {
        ["mixed: through a proxy of the home", "mixed: through a proxy elsewhere"]
    } else if node.replica.replication.is_leading() {
        ["mixed: on the leader of the home", "mixed: through a leader elsewhere"]
    } else {
        ["mixed: through a follower of the home", "mixed: through a follower elsewhere"]
    };
    Some(if table.default_home()?.home? == table.directory().own { inside } else { outside })
}
