//! Write admission for commands that change the catalog ([`Flags::CATALOG`]).
//!
//! [`Flags::CATALOG`]: trefoil_commands::Flags::CATALOG

use trefoil_clock::Shards;
use trefoil_cluster::state::FIRST_SHARD;
use trefoil_commands::CommandError;
use trefoil_replica::slots::stored_holdings;
use trefoil_replica::wal::LogHealth;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::{Writer, change_catalog_with};
use trefoil_wire::resp::Reply;

use super::MISCONF;
use crate::journal::Recorded;
use crate::node::Node;
use crate::worker::{Flow, NodeCall};

/// The most bytes of names and values that one command may write.
const CHANGE_BYTES_MAX: usize = 64 << 20;

impl NodeCall<'_> {
    /// Runs `plan` while no other command runs, and logs the changes that it returns as one record.
    /// The reply waits until that record is committed.
    ///
    /// Returns false if nothing was done yet: the handler must then return `Flow::Retry`.
    ///
    /// # Errors
    /// `plan` failed, or the node refuses writes. Nothing was changed.
    pub fn change_catalog(
        &mut self,
        namespace: Namespace,
        plan: impl FnOnce(&Node) -> Result<Vec<Change>, CommandError>,
    ) -> Result<bool, CommandError> {
        Ok(self.change_catalog_and_reply(namespace, plan, |_, _| {})? != Flow::Retry)
    }

    /// Like [`NodeCall::change_catalog`], for a command that does nothing else. If it was
    /// forwarded, the record also holds what `reply` writes. Every command with the flag `CATALOG`
    /// must use this, because a forwarding node repeats one whose reply is not in the log.
    ///
    /// # Errors
    /// `plan` failed, or the node refuses writes. Nothing was changed.
    pub fn change_catalog_and_reply(
        &mut self,
        namespace: Namespace,
        plan: impl FnOnce(&Node) -> Result<Vec<Change>, CommandError>,
        reply: impl FnOnce(&[Change], &mut Reply<'_>),
    ) -> Result<Flow, CommandError> {
        let worker = &mut *self.worker;
        if worker.node.log.health() != LogHealth::Writing {
            return Err(CommandError::Other(MISCONF));
        }
        if worker.writer.following_ms.is_some() {
            return Err(CommandError::Other(
                "READONLY You can't write against a read only replica.",
            ));
        }
        if worker.node.replication.is_blocked() {
            return Err(CommandError::Other("NOREPLICAS Not enough good replicas to write."));
        }
        let is_new_shard = worker.node.sharding.shard() != FIRST_SHARD;
        if is_new_shard && stored_holdings(&worker.node.keyspace).is_none() {
            return Err(CommandError::Other(
                "LOADING this new shard has not received the cluster's users and functions yet",
            ));
        }
        let (client, protocol) = (self.session.address.id, self.session.protocol);
        let journal = self.session.journal.as_mut().filter(|_| !worker.is_in_exec());
        let (start, out) = (self.out.position(), &mut *self.out);
        let write = |node: &Node, writer: &mut Writer| {
            // A handover pauses writes, and may have begun while this worker waited for the gate.
            if node.held(writer.now_ms).is_some() {
                node.note_held(client);
                return Ok(false);
            }
            let changes = plan(node)?;
            check_size(&changes)?;
            reply(&changes, &mut Reply::new(out, protocol));
            change_catalog_with(&node.keyspace, writer, namespace, &changes, |txn| {
                if let Some(journal) = journal.filter(|_| out.position() > start) {
                    journal.record(txn, Recorded::Output(out, start));
                }
            });
            Ok::<bool, CommandError>(true)
        };
        let is_done = if worker.is_in_exec() {
            write(&worker.node, &mut worker.writer)?
        } else if worker.node.held(worker.writer.now_ms).is_some() {
            worker.node.note_held(client);
            false
        } else {
            worker.run_alone(write).unwrap_or(Ok(false))?
        };
        if is_done {
            self.depends_on = worker.node.keyspace.sequencer().last_lsn();
            if worker.node.keyspace.holdings().is_some() && !worker.is_in_exec() {
                self.session.freshness.get_or_insert_default().shards = Some(Shards::COMMON);
            }
        }
        Ok(if is_done { Flow::Continue } else { Flow::Retry })
    }
}

fn check_size(changes: &[Change]) -> Result<(), CommandError> {
    let len = |change: &Change| change.name.len() + change.value.as_ref().map_or(0, Vec::len);
    match changes.iter().map(len).sum::<usize>() {
        bytes if bytes > CHANGE_BYTES_MAX => Err(CommandError::Detailed(format!(
            "ERR the change has {bytes} bytes, but the limit is {CHANGE_BYTES_MAX}"
        ))),
        _ => Ok(()),
    }
}
