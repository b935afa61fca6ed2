//! P12 and P13: the latest write wins, or the sibling that the handler chooses. P14: with quorums,
//! reads and writes follow every write that was acknowledged or read before they began.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::Hlc;
use trefoil_node::node::Node;
use trefoil_store::txn::{Txn, Writer};

use super::{Act, Operation, Violation, id_in, value_of};
use crate::invariants::Checker;
use crate::world::{Coverage, Host, Micros};

/// A handler that picks the first sibling with the greatest length modulo `modulus`, which must
/// also be its name.
pub(crate) fn handler_source(modulus: usize) -> String {
    format!(
        "local best for _, it in ipairs(siblings) do if not best or #it.value % {modulus} > \
         #best % {modulus} then best = it.value end end return best"
    )
}

impl Checker {
    /// Notes the timestamps of the SETs that a leader has run in its last step. The time stands
    /// still during a step.
    pub(in crate::invariants) fn observe_stamps(
        &mut self,
        host: Host,
        node: &Node,
        has_run_commands: bool,
    ) {
        let ledger = &mut self.merged;
        let keys: BTreeSet<_> =
            ledger.open_sets.iter().map(|id| ledger.operations[*id].key.clone()).collect();
        for key in keys {
            let Some(id) = value_of(node, &key).map(|it| id_in(&it.names()[0])) else { continue };
            let is_new = ledger.shown.insert((host, key), id) != Some(id);
            if is_new && has_run_commands && ledger.open_sets.contains(&id) {
                // A forwarded write runs again if its first record was lost.
                let last = node.replica.keyspace.sequencer().last().hlc;
                let stamps = &mut ledger.operations[id].stamps;
                let (least, most) = stamps.unwrap_or((last, last));
                *stamps = Some((least.min(Hlc::from_millis(last.millis())), most.max(last)));
            }
        }
    }
}

pub(super) fn check(
    node: &Node,
    operations: &[Operation],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let key = &operations[0].key;
    let by_id: BTreeMap<_, _> = operations.iter().map(|it| (it.id, it)).collect();
    let value = value_of(node, key).map(|it| it.names().remove(0));
    let (winner, siblings) = (value.as_deref().map(|it| by_id[&id_in(it)]), siblings(node, key));
    if let Some(handler) = node.replica.keyspace.handler().filter(|it| !it.source.is_empty())
        && siblings.len() > 1
    {
        coverage.note("merges: values chosen by a handler");
        let chosen = siblings.iter().rev().max_by_key(|it| it.len() % id_in(&handler.name));
        return match chosen == value.as_ref() {
            true => Ok(()),
            false => Err(("P13", format!("the handler picks {chosen:?}, but it is {value:?}"))),
        };
    }
    if siblings.len() > 1 {
        coverage.note("merges: values chosen by timestamp");
    }
    if let Some(later) = operations.iter().find(|it| it.has_survived && is_older(winner, it)) {
        let winner = winner.map(|it| it.id);
        return Err(("P12", format!("write {winner:?} has won over the later write {}", later.id)));
    }
    if operations.iter().any(|it| it.act == Act::Get) {
        check_register(operations, &by_id, coverage)?;
    }
    Ok(())
}

/// Whether `write` certainly has an earlier timestamp than `other`. `None` is the missing key.
fn is_older(write: Option<&Operation>, other: &Operation) -> bool {
    write.is_none_or(|write| write.stamps.zip(other.stamps).is_some_and(|(own, its)| own.1 < its.0))
}

/// A key's concurrent values, oldest first.
fn siblings(node: &Node, key: &str) -> Vec<Vec<u8>> {
    let (keyspace, mut writer) = (&node.replica.keyspace, Writer::new(0, 1));
    let key = keyspace.key(key.as_bytes());
    let groups = Txn::single(keyspace, &mut writer, 0, &key).siblings(&key);
    groups.into_iter().flat_map(|(_, writes)| writes).map(|write| write.value.to_vec()).collect()
}

fn check_register(
    operations: &[Operation],
    by_id: &BTreeMap<usize, &Operation>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    // Each successful operation, when it ended, and the write that it made or read.
    let mut outcomes: Vec<(&Operation, Micros, Option<&Operation>)> = Vec::new();
    for operation in operations.iter().filter(|it| it.has_quorums) {
        let Some((at, reply)) = &operation.reply else { continue };
        let write = match operation.act {
            Act::Get => reply.as_bytes().map(|value| by_id[&id_in(value)]),
            _ => Some(operation),
        };
        outcomes.push((operation, *at, write));
    }
    for (operation, _, write) in &outcomes {
        coverage.note("merges: quorum operations on the register");
        let earlier = outcomes.iter().filter(|(_, at, _)| *at < operation.sent_at);
        let mut earlier = earlier.filter_map(|(_, _, write)| *write);
        if let Some(missed) = earlier.find(|it| it.has_survived && is_older(*write, it)) {
            let Operation { act, id, .. } = operation;
            return Err(("P14", format!("operation {id} ({act:?}) misses write {}", missed.id)));
        }
    }
    Ok(())
}
