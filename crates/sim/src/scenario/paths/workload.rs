//! The commands of each role.

use super::{repeats, transactions};
use crate::invariants::paths::{
    Action, DOCUMENT, HEAD, MOVED, OperationId, Queue, SORTED, ballast_key,
};
use crate::invariants::repeats::RepeatId;
use crate::invariants::serializable::{BatchId, TransactionId};
use crate::rng::Rng;
use crate::scenario::cluster::Cluster;
use crate::world::{Host, MS, Micros};

/// The size of a value that may be evicted.
pub(super) const BALLAST_BYTES: u64 = 500;
/// No key expires during a run, so one that is missing has been evicted.
const BALLAST_TTL_S: u64 = 100_000;

/// What a client does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Pushes jobs to either queue.
    Producer([Queue; 2]),
    Consumer(Queue),
    /// Reads a key under WATCH, waits, and replaces its value.
    Updater,
    /// Creates the JSON document.
    Creator,
    /// Appends to a list and a document, rewrites the list, and pauses writes.
    Appender,
    /// Creates keys, most of which have a deadline.
    Filler,
    /// Transfers money, takes and releases locks, and reads them with quorums.
    Transactor,
    /// Sends plain writes and reads to the partitions of the accounts.
    Neighbor,
    /// Sends writes with ONCE or IDMP, mostly those that have no reply yet.
    Repeater,
}

/// What a reply will answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// A command whose result is not needed. After an error, the client reconnects.
    Prepare,
    /// A command whose errors do not matter, or are reported by EXEC.
    Unchecked,
    /// The read of the watched key.
    Read,
    Run(OperationId),
    Transact(TransactionId),
    ReadBatch(BatchId),
    /// ONCE or XADD IDMP, or the EXEC of a transaction that starts with it.
    Repeat(RepeatId),
}

impl Role {
    /// The mean time between a reply and the next request.
    pub(super) fn gap(self) -> Micros {
        match self {
            Role::Creator => MS,
            Role::Consumer(_) | Role::Filler | Role::Neighbor => 50 * MS,
            Role::Producer(_) | Role::Updater | Role::Appender => 80 * MS,
            Role::Transactor | Role::Repeater => 100 * MS,
        }
    }

    /// The requests of one operation.
    pub(super) fn draw(
        self,
        cluster: &mut Cluster,
        host: Host,
        rng: &mut Rng,
        is_patient: bool,
    ) -> Vec<(Request, String)> {
        let (now, is_merging) = (cluster.world.now, cluster.plan.is_merging());
        let actions = match self {
            Role::Producer(queues) => {
                vec![Action::Push(rng.one_of(queues)); rng.one_of([1, 1, 1, 2, 3])]
            }
            Role::Consumer(queue) => vec![Action::Pop(queue)],
            Role::Updater => {
                let read = (Request::Read, format!("GET {HEAD}"));
                return vec![(Request::Prepare, format!("WATCH {HEAD}")), read];
            }
            Role::Creator => return vec![(Request::Prepare, format!("JSON.SET {DOCUMENT} $ []"))],
            Role::Appender if rng.one_in(10) => {
                return vec![(Request::Unchecked, "CLIENT PAUSE 60 WRITE".to_owned())];
            }
            // In the merging modes, only the writes of JSON commands run on detached keys.
            Role::Appender if is_merging || rng.one_in(3) => vec![Action::Append(DOCUMENT)],
            Role::Appender if rng.one_in(2) => vec![Action::Append(SORTED)],
            Role::Appender => {
                return vec![(Request::Prepare, format!("SORT {SORTED} STORE {SORTED}"))];
            }
            Role::Transactor => {
                return transactions::draw(&mut cluster.checker.transactions, now, host, rng);
            }
            Role::Neighbor => {
                return vec![transactions::draw_plain(&mut cluster.checker.transactions, rng)];
            }
            Role::Repeater => return repeats::draw(&mut cluster.checker, rng),
            Role::Filler => vec![Action::Set { has_deadline: !rng.one_in(4) }],
        };
        let timeout = if is_patient { "0" } else { rng.one_of(["0", "0", "0.05", "1"]) };
        let request = |action| {
            let id = cluster.checker.operations.begin(now, action);
            (Request::Run(id), command(action, id, timeout))
        };
        actions.into_iter().map(request).collect()
    }
}

fn command(action: Action, id: OperationId, timeout: &str) -> String {
    match action {
        Action::Push(queue @ Queue::Ranked) => format!("ZADD {} {id} {id}", queue.key()),
        Action::Push(queue) => format!("RPUSH {} {id}", queue.key()),
        Action::Pop(queue @ Queue::Popped) => format!("BLPOP {} {timeout}", queue.key()),
        Action::Pop(queue @ Queue::Ranked) => format!("BZPOPMIN {} {timeout}", queue.key()),
        Action::Pop(queue) => format!("BLMOVE {} {MOVED} LEFT RIGHT {timeout}", queue.key()),
        Action::Append(DOCUMENT) => format!("JSON.ARRAPPEND {DOCUMENT} $ {id}"),
        Action::Append(key) => format!("RPUSH {key} {id}"),
        Action::Set { has_deadline: false } => format!("SET {} kept", ballast_key(id)),
        Action::Set { has_deadline: true } => {
            let value = "-".repeat(BALLAST_BYTES as usize);
            format!("SET {} {value} EX {BALLAST_TTL_S}", ballast_key(id))
        }
        Action::Update { .. } => unreachable!("an update follows the reply to its read"),
    }
}
