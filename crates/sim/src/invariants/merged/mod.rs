//! The results of the merge workload: P10 to P14, P18 and P20.
//!
//! Each write adds its id to a *witness* set in the same transaction. The final sets therefore show
//! exactly which writes have survived, including those that got no reply.

mod documents;
mod expiry;
mod state;
mod strings;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Hlc, Lsn, ShardId};
use trefoil_node::node::Node;
use trefoil_wire::resp::client::Value;

use super::convergence::stores;
use super::observe::{EpochId, group_of};
use super::{Checker, Survivor};
use crate::data::Shown;
use crate::world::{Host, Micros, World};
pub(crate) use expiry::{RENEWED_MS, SET_MEMBERS};
pub(crate) use state::merged_state;
pub(crate) use strings::handler_source;

/// An operation on one key. A key gets only the operations of one data type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Act {
    Count,
    Set,
    Get,
    /// Creates a set that expires. Each key is created once.
    Create {
        deadline_ms: u64,
    },
    Extend,
    Persist,
    /// Increments a rate limiter, and gives a new one its deadline.
    Request,
    /// Deletes a rate limiter.
    Reset,
    /// The operations on documents read the text first.
    Append,
    Compact,
    SaveVersion,
    Delete,
}

/// The workload's operations. An id is an index.
#[derive(Default)]
pub(super) struct Ledger {
    operations: Vec<Operation>,
    /// The SETs without a reply, which may still run.
    open_sets: BTreeSet<usize>,
    /// The SET that each leader last showed in a key.
    shown: BTreeMap<(Host, String), usize>,
}

struct Operation {
    id: usize,
    key: String,
    act: Act,
    has_quorums: bool,
    sent_at: Micros,
    /// The region in which it runs. A leaderless node can forward it to any other.
    region: Option<ShardId>,
    /// Until the reply, the end of each epoch when it was sent. Then the ends of the epochs that
    /// have grown since, one of which includes its record.
    ends: BTreeMap<EpochId, Lsn>,
    /// When it succeeded, and the reply to its first command.
    reply: Option<(Micros, Value)>,
    /// Bounds on the timestamp of a SET, if it was seen running.
    stamps: Option<(Hlc, Hlc)>,
    /// Set at the end of the run: the witness set has it, and no fault has lost its record.
    has_survived: bool,
    is_record_kept: bool,
}

/// A guarantee's name, and how it is violated.
type Violation = (&'static str, String);

pub(crate) fn witness_key(key: &str) -> String {
    format!("{key}:done")
}

/// The id at the start of a value or an element.
fn id_in(bytes: &[u8]) -> usize {
    let digits = String::from_utf8_lossy(bytes);
    digits.trim_end_matches('-').parse().expect("a client wrote it")
}

impl Checker {
    /// Registers an operation that is about to be sent to `host`, and returns its id.
    pub(crate) fn begin_merged(
        &mut self,
        world: &World,
        host: Host,
        key: &str,
        act: Act,
        has_quorums: bool,
    ) -> usize {
        let (id, node) = (self.merged.operations.len(), world.machines[host].node());
        if act == Act::Set {
            self.merged.open_sets.insert(id);
        }
        if node.is_some_and(|node| act == Act::Get && is_leased(world, host, node, key)) {
            self.coverage.note("merges: reads under a lease");
        }
        self.merged.operations.push(Operation {
            id,
            key: key.to_owned(),
            act,
            has_quorums,
            sent_at: world.now,
            region: node.filter(|_| !self.promises.has_quorums).map(|node| group_of(node)),
            ends: self.epochs.iter().map(|(epoch, it)| (*epoch, it.written)).collect(),
            reply: None,
            stamps: None,
            has_survived: false,
            is_record_kept: false,
        });
        id
    }

    /// An operation has succeeded.
    pub(crate) fn on_merged_reply(&mut self, now: Micros, id: usize, reply: &Value) {
        let operation = &mut self.merged.operations[id];
        let first = reply.as_elements().and_then(<[Value]>::first).unwrap_or(reply);
        operation.reply = Some((now, first.clone()));
        let grown = self.epochs.iter().filter(|(epoch, progress)| {
            operation.region.is_none_or(|region| progress.shard == Some(region))
                && operation.ends.get(epoch) != Some(&progress.written)
        });
        operation.ends = grown.map(|(epoch, progress)| (*epoch, progress.written)).collect();
        self.merged.open_sets.remove(&id);
    }

    /// Checks every key of the workload. The nodes have converged.
    pub(super) fn check_merged(&mut self, leaders: &[&Node], survivors: &[Survivor]) {
        let mut by_key: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
        for operation in std::mem::take(&mut self.merged).operations {
            by_key.entry(operation.key.clone()).or_default().push(operation);
        }
        for (key, mut operations) in by_key {
            let replicas: Vec<_> = leaders.iter().copied().filter(|it| stores(it, &key)).collect();
            let node = replicas[0];
            let result = self.find_survivors(node, &mut operations, survivors).and_then(|()| {
                let (operations, coverage) = (&operations[..], &mut self.coverage);
                match operations[0].act {
                    Act::Count => check_counter(node, operations),
                    Act::Set | Act::Get => strings::check(node, operations, coverage),
                    Act::Create { .. } | Act::Extend | Act::Persist => {
                        expiry::check(node, operations, coverage)
                    }
                    Act::Request | Act::Reset => expiry::check_limiter(node, operations, coverage),
                    _ => documents::check(&replicas, operations, coverage),
                }
            });
            if let Err((guarantee, text)) = result {
                return self.fail(guarantee, format!("{key}: {text}"));
            }
        }
    }

    /// P11: an acknowledged write is lost only together with its record, and never with quorums.
    fn find_survivors(
        &mut self,
        node: &Node,
        operations: &mut [Operation],
        survivors: &[Survivor],
    ) -> Result<(), Violation> {
        let witnesses = value_of(node, &witness_key(&operations[0].key)).map(|set| set.names());
        let ids: BTreeSet<_> = witnesses.iter().flatten().map(|name| id_in(name)).collect();
        for operation in operations.iter_mut().filter(|it| it.act != Act::Get) {
            operation.has_survived = ids.contains(&operation.id);
            if operation.reply.is_none() {
                continue;
            }
            operation.is_record_kept = operation.ends.iter().all(|(epoch, end)| {
                let has_handed_over = self.promises.departed.contains(&epoch.1)
                    && self.epochs[epoch].lost_after.is_none();
                has_handed_over || *end <= Survivor::last_of(survivors, *epoch)
            });
            self.coverage.note("merged writes: checked");
            if operation.has_survived {
                continue;
            }
            if operation.is_record_kept || (operation.has_quorums && self.promises.has_quorums) {
                return Err((
                    "P11",
                    format!("write {} was acknowledged and is lost", operation.id),
                ));
            }
            self.coverage.note("merged writes: excused, the record was lost");
        }
        Ok(())
    }
}

fn value_of(node: &Node, key: &str) -> Option<Shown> {
    Shown::of(&node.replica.keyspace, 0, key.as_bytes())
}

fn is_leased(world: &World, host: Host, node: &Node, key: &str) -> bool {
    let keyspace = &node.replica.keyspace;
    let shard = keyspace.shard_of(keyspace.key(key.as_bytes()).stripe());
    let now_ms = world.machines[host].clock.uptime_ms(world.now);
    node.topology().merges()
        && node.replica.merging.quorum_marks().is_leased(2, shard.into(), now_ms)
}

/// P11: every surviving increment counts exactly once.
fn check_counter(node: &Node, operations: &[Operation]) -> Result<(), Violation> {
    let number = value_of(node, &operations[0].key).map_or(0, |it| id_in(&it.names()[0]));
    let expected = operations.iter().filter(|it| it.has_survived).count();
    match number == expected {
        true => Ok(()),
        false => Err(("P11", format!("{expected} increments add up to {number}"))),
    }
}
