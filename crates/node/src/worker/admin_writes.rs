//! Writes by server commands. They need a [`Permit`] as data commands do.

use trefoil_clock::Shards;
use trefoil_cluster::state::FIRST_SHARD;
use trefoil_commands::{CommandError, Events};
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_store::catalog::{Change, Deletion, Namespace};
use trefoil_store::txn::{Txn, Writer, change_catalog_with};
use trefoil_store::{Key, Keyspace};
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::Reply;

use super::executor::{Denial, Intent, Locks, Memory, Obstacle, Progress, Scope, Writes};
use super::{Flow, NodeCall, Permit};
use crate::journal::Recorded;
use crate::node::Node;

/// The most bytes of names and values that one command may write.
const CHANGE_BYTES_MAX: usize = 64 << 20;

impl NodeCall<'_> {
    /// Admits a write to keys, which locks their stripes itself. Returns `None` while writes
    /// are delayed. Not for commands that can run inside EXEC.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn admit_write(&mut self) -> Result<Option<Permit>, CommandError> {
        let executor = &self.worker.executor;
        // An operator should learn of a failing log at once, not after its backlog.
        executor.check_log().map_err(|refusal| executor.error(refusal))?;
        self.admit(Writes::Keys, Locks::Stripes, None)
    }

    /// Admits a change of replicated settings, during which no other command runs. Returns `None`
    /// if it has to wait.
    ///
    /// # Errors
    /// This node does not lead, or lacks the log or the followers to commit the change.
    pub fn admit_exclusive_write(&mut self) -> Result<Option<Permit>, CommandError> {
        self.admit(Writes::Catalog, Locks::Gate, Some(self.session.address.id))
    }

    fn admit(
        &mut self,
        writes: Writes,
        locks: Locks,
        client: Option<u64>,
    ) -> Result<Option<Permit>, CommandError> {
        let executor = &mut self.worker.executor;
        let admission = executor.admit(Intent { writes, memory: Memory::Ignored, client });
        match admission.and_then(|admission| executor.lock(admission, locks)) {
            Ok(permit) => Ok(Some(permit)),
            Err(Denial::Wait) => Ok(None),
            Err(Denial::Refused(refusal)) => Err(executor.error(refusal)),
        }
    }

    /// Runs an admitted write. The reply waits until its records are committed.
    pub fn write<T>(
        &mut self,
        permit: Permit,
        body: impl FnOnce(&Keyspace, &mut Writer) -> T,
    ) -> T {
        self.worker.executor.write(permit, body)
    }

    /// Changes one key and replies as a data command does, so a forwarded call runs exactly once.
    /// Not for commands that can run inside EXEC.
    ///
    /// # Errors
    /// `body` failed, or the log cannot be written.
    pub fn write_key(
        &mut self,
        key: &Key<'_>,
        body: impl FnOnce(&mut Txn<'_>, &mut Reply<'_>) -> Result<(), CommandError>,
    ) -> Result<Flow, CommandError> {
        let client = Some(self.session.address.id);
        let Some(permit) = self.admit(Writes::Keys, Locks::Key, client)? else {
            return Ok(Flow::Retry);
        };
        let scope = Scope { session: self.session, out: self.out };
        self.worker.executor.transact(
            permit,
            Some(key),
            scope,
            Events::default,
            |txn, scope| {
                body(txn, &mut Reply::new(scope.out, scope.session.protocol))?;
                Ok(Progress::<()>::Replied)
            },
        )?;
        Ok(Flow::Continue)
    }

    /// Call it before writing a file in the data directory, which blocks this worker.
    ///
    /// # Errors
    /// The disk is known to hang.
    pub fn check_disk(&self) -> Result<(), CommandError> {
        let is_stalled = self.worker.replica.log.is_stalled();
        if is_stalled { Err(self.worker.executor.error(Obstacle::LogStalled)) } else { Ok(()) }
    }

    /// Fails if `maxmemory` is exceeded and nothing can be evicted.
    pub fn check_memory(&mut self) -> Result<(), CommandError> {
        let executor = &mut self.worker.executor;
        executor.check_memory().map_err(|refusal| executor.error(refusal))
    }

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
        self.write_catalog(Writes::Catalog, namespace, plan, reply)
    }

    /// Like [`NodeCall::change_catalog_and_reply`], for a change of feed slots that lets log be
    /// deleted. It also runs on a full disk, in the room that the log has kept.
    ///
    /// # Errors
    /// `plan` failed, or the node cannot replicate. Nothing was changed.
    pub fn release_log_and_reply(
        &mut self,
        plan: impl FnOnce(&Node) -> Result<Vec<Change>, CommandError>,
        reply: impl FnOnce(&[Change], &mut Reply<'_>),
    ) -> Result<Flow, CommandError> {
        self.write_catalog(Writes::Release, Namespace::Changes, plan, reply)
    }

    fn write_catalog(
        &mut self,
        writes: Writes,
        namespace: Namespace,
        plan: impl FnOnce(&Node) -> Result<Vec<Change>, CommandError>,
        reply: impl FnOnce(&[Change], &mut Reply<'_>),
    ) -> Result<Flow, CommandError> {
        let client = Some(self.session.address.id);
        let Some(permit) = self.admit(writes, Locks::Gate, client)? else { return Ok(Flow::Retry) };
        let (worker, protocol) = (&mut *self.worker, self.session.protocol);
        let is_in_exec = worker.is_in_exec();
        let journal = self.session.journal.as_mut().filter(|_| !is_in_exec);
        let (node, start, out) = (&*worker.node, self.out.position(), &mut *self.out);
        worker.executor.write(permit, |keyspace, writer| {
            if node.replica.sharding.shard() != FIRST_SHARD && stored_holdings(keyspace).is_none() {
                return Err(CommandError::Refused(Refusal::ShardLacksCatalog));
            }
            let changes = plan(node)?;
            check_size(&changes)?;
            reply(&changes, &mut Reply::new(out, protocol));
            let deletion = deletion_in(namespace);
            change_catalog_with(keyspace, writer, namespace, &changes, deletion, |txn| {
                if let Some(journal) = journal.filter(|_| out.position() > start) {
                    journal.record(txn, Recorded::Output(out, start));
                }
            });
            Ok(())
        })?;
        // A plan without changes has read the catalog.
        worker.executor.depend_on(worker.replica.keyspace.sequencer().last_lsn());
        if worker.replica.keyspace.holdings().is_some() && !is_in_exec {
            self.session.freshness.get_or_insert_default().shards = Some(Shards::COMMON);
        }
        Ok(Flow::Continue)
    }
}

/// A concurrent edit must not bring a deleted user back with its passwords.
fn deletion_in(namespace: Namespace) -> Deletion {
    if namespace == Namespace::Users { Deletion::Final } else { Deletion::LastWriterWins }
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
