//! Plain writes in the partitions of the accounts. A transfer that follows them depends on records
//! of several replicas.
//!
//! Each batch creates keys of its own, so a reader that finds only some of them has seen a part of
//! an MSET.

use trefoil_node::node::Node;
use trefoil_wire::resp::client::Value;

use super::{Group, KeySpread, Transactions, numbers_in, read_numbers};
use crate::invariants::Checker;

/// Counts the batches from 0.
pub(crate) type BatchId = usize;

impl Transactions {
    /// Registers an MSET or a script that is about to be sent.
    pub(crate) fn begin_batch(&mut self) -> BatchId {
        self.batches += 1;
        self.batches - 1
    }

    pub(crate) fn last_batch(&self) -> Option<BatchId> {
        self.batches.checked_sub(1)
    }

    /// One key in the slot of each key of the accounts.
    pub(crate) fn batch_keys(&self, id: BatchId) -> Vec<String> {
        self.keys(Group::Accounts).iter().map(|key| format!("{{{key}}}.batch.{id}")).collect()
    }
}

impl Checker {
    /// Takes the reply to an MGET of a batch. Returns `None` if it has the wrong form.
    pub(crate) fn on_batch_read(&mut self, id: BatchId, reply: &Value) -> Option<()> {
        self.check_batch(id, &numbers_in(reply)?);
        self.coverage.note("transactions: quorum reads of an MSET");
        Some(())
    }

    pub(super) fn check_batches(&mut self, leaders: &[&Node]) {
        for id in 0..self.transactions.batches {
            let keys = self.transactions.batch_keys(id);
            let values = keys.iter().flat_map(|key| read_numbers(leaders, format!("GET {key}")));
            self.check_batch(id, &Vec::from_iter(values));
        }
    }

    fn check_batch(&mut self, id: BatchId, values: &[i64]) {
        // A partitioned cluster splits an MSET.
        let is_atomic = self.transactions.spread == Some(KeySpread::AnyShards);
        if is_atomic && values.iter().any(|value| *value != values[0]) {
            self.fail("atomicity", format!("only a part of batch {id} is visible: {values:?}"));
        }
    }
}
