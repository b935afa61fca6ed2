//! Clients that race for a lock and for the jobs in a queue. Their history must be linearizable.
//!
//! Each command takes the steps of a worker: it finds the shard's primary, waits for a read barrier
//! or uses a read lease, runs, and replies once the write is confirmed.

use trefoil_check::linearizable::{Limits, check};
use trefoil_check::{Action, End, Operation, Reply};
use trefoil_clock::Lsn;
use trefoil_replica::WriteQuorum;
use trefoil_replication::leaderless::{PrimaryRoute, Term};

use super::region::{Region, steady_ms};
use super::sabotage::Defect;
use crate::data::{Line, Shown};
use crate::rng::Rng;

const DB: u8 = 0;
const LOCK: &str = "{race}lock";
const QUEUE: &str = "{race}queue";
/// Limits the concurrency on each node, and with it the checker's search.
const CLIENTS_MAX: usize = 2;

/// The history so far, and the commands in progress.
#[derive(Default)]
pub(super) struct Races {
    history: Vec<Operation>,
    pending: Vec<Pending>,
    /// A logical clock that orders requests and replies.
    events: u64,
}

struct Pending {
    /// The index in the history.
    operation: usize,
    node: usize,
    barrier: u64,
    ran: Option<Ran>,
}

struct Ran {
    term: Option<Term>,
    depends_on: Lsn,
    reply: Reply,
}

impl Races {
    /// A client sends a command to a node.
    pub(super) fn begin(&mut self, region: &Region, rng: &mut Rng) {
        let (node, operation) = (region.number() as usize, self.history.len());
        if self.pending.iter().filter(|it| it.node == node).count() >= CLIENTS_MAX {
            return;
        }
        // The checker tries every order of the concurrent pushes that are still in the queue.
        let is_push = |it: &&Pending| matches!(self.history[it.operation].action, Action::Push(_));
        let may_push =
            first(region, QUEUE).is_none() && self.pending.iter().filter(is_push).count() < 2;
        let token = format!("t{operation}");
        let (key, action) = match rng.below(6) {
            0 | 1 => (LOCK, Action::SetIfAbsent(token)),
            2 => (LOCK, Action::DeleteIfEqual(first(region, LOCK).unwrap_or(token))),
            3 if may_push => (QUEUE, Action::Push(token)),
            _ => (QUEUE, Action::Pop),
        };
        self.events += 1;
        self.history.push(Operation {
            client: operation as u32,
            node: region.number(),
            key: key.into(),
            action,
            invoked_us: self.events,
            end: End::Refused,
        });
        let (barrier, _) =
            region.regions().quorum.request_barrier(region.majority(), region.shard_of(key));
        self.pending.push(Pending { operation, node, barrier, ran: None });
    }

    pub(super) fn on_crash(&mut self, node: usize) {
        self.pending.retain(|pending| pending.node != node);
    }

    /// Advances every command.
    pub(super) fn advance(&mut self, regions: &mut [Region], defect: Defect, rng: &mut Rng) {
        self.pending.retain_mut(|pending| {
            let (region, operation) =
                (&mut regions[pending.node], &mut self.history[pending.operation]);
            let Some(Ran { term, depends_on, reply }) = &pending.ran else {
                return pending.try_run(region, operation, defect, rng);
            };
            let quorum =
                WriteQuorum { word: None, shards: Some(region.shard_of(LOCK)), term: *term };
            if region.node().released_by(Some(quorum)) < *depends_on {
                return !region.node().is_deposed(quorum);
            }
            self.events += 1;
            operation.end = End::Returned { at_us: self.events, reply: reply.clone() };
            false
        });
    }

    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Checks the history, and returns the number of commands that were answered.
    pub(super) fn check(&self) -> Result<u64, String> {
        let findings = check(&self.history, Limits { configurations_max: 200_000 });
        match findings.violations.first().map(|it| &it.text).or(findings.undecided.first()) {
            Some(text) => Err(text.clone()),
            None => Ok(self.history.iter().filter_map(Operation::reply).count() as u64),
        }
    }
}

impl Pending {
    /// Returns false if the command belongs on another node.
    fn try_run(
        &mut self,
        region: &mut Region,
        operation: &mut Operation,
        defect: Defect,
        rng: &mut Rng,
    ) -> bool {
        let (shards, size) = (region.shard_of(LOCK), usize::from(region.majority()));
        let is_plain = matches!(operation.action, Action::Push(_)) || defect == Defect::NoPrimary;
        let term = match region.regions().route_conditional(region.node(), shards) {
            _ if is_plain && region.has(LOCK) => None,
            PrimaryRoute::Local(term) => Some(term).filter(|_| defect != Defect::UnfencedPrimary),
            PrimaryRoute::Electing => return true,
            PrimaryRoute::Remote(_) | PrimaryRoute::Unreachable => return false,
        };
        let quorum = &region.regions().quorum;
        quorum.on_write(shards, steady_ms());
        let is_fresh = quorum.answered(size, shards) >= self.barrier
            || quorum.is_leased(size, shards, steady_ms());
        if !is_fresh || region.life().refuses() {
            return true;
        }
        let before = first(region, &operation.key);
        let (line, reply) = match &operation.action {
            Action::SetIfAbsent(token) => {
                (format!("SET {LOCK} {token} NX"), Reply::Number(before.is_none().into()))
            }
            Action::DeleteIfEqual(token) if before.as_ref() == Some(token) => {
                (format!("DEL {LOCK}"), Reply::Number(1))
            }
            Action::DeleteIfEqual(_) => (format!("GET {LOCK}"), Reply::Number(0)),
            Action::Push(job) => (format!("RPUSH {QUEUE} {job}"), Reply::Done),
            _ => (format!("LPOP {QUEUE}"), Reply::Value(before)),
        };
        let now_ms = region.now_ms();
        if region.life().run(now_ms, DB, &[Line::new(line)], rng).is_some() {
            operation.end = End::Unknown;
        }
        self.ran =
            Some(Ran { term, depends_on: region.node().keyspace.sequencer().last_lsn(), reply });
        true
    }
}

/// A string's value or a list's head.
fn first(region: &Region, key: &str) -> Option<String> {
    let shown = Shown::of(&region.node().keyspace, DB, key.as_bytes())?;
    Some(String::from_utf8_lossy(&shown.names()[0]).into())
}
