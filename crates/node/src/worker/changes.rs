//! Parks a CHANGES command while its connection's thread reads the feed.

use std::sync::{Arc, OnceLock};

use trefoil_clock::Lsn;
use trefoil_commands::CommandError;
use trefoil_replica::Fence;
use trefoil_replica::feed::change_slots::{Cursor, Target};
use trefoil_replica::feed::changes::FeedError;
use trefoil_replica::feed::changes::feed::Start;
use trefoil_wire::refusal::Refusal;

use super::{Flow, NodeCall};
use crate::acl::random_bytes;
use crate::clients::Wait;
use crate::mail::Address;
use crate::node::Node;
use crate::session::change_reads::{Done, Job, JobQueue, Work};
use crate::session::{Restrictions, Session, Waiting};

/// Starts a thread that does the jobs in a queue, and wakes the connection's worker after each.
pub type StartReader = fn(&Arc<Node>, &Arc<JobQueue>, Address) -> Result<(), FeedError>;

static START_READER: OnceLock<StartReader> = OnceLock::new();

const NO_THREADS: &str = "ERR this process does not serve the changes feed";
/// An older kept cursor is from a command that was refused meanwhile.
const KEPT_MS_MAX: u64 = 1_000;

/// Enables CHANGES. Only the first call has an effect.
pub fn install_change_readers(start: StartReader) {
    START_READER.get_or_init(|| start);
}

impl NodeCall<'_> {
    /// The id of a new slot. It is random, except on a worker whose runs must replay exactly.
    #[must_use]
    pub fn new_slot_id(&self) -> u64 {
        if !self.worker.executor.is_deterministic() {
            return u64::from_le_bytes(random_bytes());
        }
        // Two connections can create slots in the same millisecond.
        let node = self.worker.replica.replication.identity().node.0 as u64;
        node ^ self.worker.now_ms() ^ (self.session.address.id << 44)
    }

    /// Creates a cursor and passes it to `store`, which returns false to be called again later.
    /// Returns `None` until both are done: the handler must then return `Flow::Retry`.
    ///
    /// # Errors
    /// As [`NodeCall::read_changes`], or `store` failed.
    pub fn store_new_cursor(
        &mut self,
        start: Start,
        into: Option<&Target>,
        store: impl FnOnce(&mut Self, &Cursor) -> Result<bool, CommandError>,
    ) -> Result<Option<Cursor>, CommandError> {
        let now_ms = self.worker.now_ms();
        let kept = self.session.change_reads.as_mut().and_then(|reads| reads.kept.take());
        let is_usable = |(cursor, since_ms): &(Cursor, u64)| {
            cursor.is_in_snapshot() == (start == Start::Snapshot) && now_ms < since_ms + KEPT_MS_MAX
        };
        let work = into.map_or(Work::Start(start), |it| Work::StartInto(start, it.clone()));
        let cursor = match kept.filter(is_usable) {
            Some((cursor, _)) => cursor,
            None => match self.read_changes(|_| Ok(work))? {
                Some(Done::Read(cursor, _)) => cursor,
                _ => return Ok(None),
            },
        };
        if store(self, &cursor)? {
            return Ok(Some(cursor));
        }
        self.session.change_reads.get_or_insert_default().kept = Some((cursor, now_ms));
        Ok(None)
    }

    /// Has the connection's thread do the work that `plan` returns. Returns `None` until it is
    /// done: the handler must then return `Flow::Retry`, and will be called again without
    /// admission.
    ///
    /// # Errors
    /// `plan` or the work failed, or the node has too many readers.
    pub fn read_changes(
        &mut self,
        plan: impl FnOnce(&NodeCall<'_>) -> Result<Work, CommandError>,
    ) -> Result<Option<Done>, CommandError> {
        let Some(job) = self.session.pending_change_read().cloned() else {
            return self.submit(plan(self)?).map(|()| None);
        };
        if self.session.record.is_unblocked() || (job.is_blocked() && self.worker.node.has_moved())
        {
            job.cancel();
        }
        let Some(result) = job.take_result() else {
            self.note_blocked();
            return Ok(None);
        };
        let how = self.session.record.end_waiting();
        self.session.waiting = None;
        self.session.restrictions.clear(Restrictions::WAITS);
        self.session.change_reads.iter_mut().for_each(|reads| reads.pending = None);
        match how {
            Wait::Refused => Err(Refusal::UnblockedByClient.into()),
            _ => result.map(Some).map_err(failed),
        }
    }

    /// Ends a read that has reached the end of a migrated cluster's feed. A proxy gets the command
    /// back, and sends it to the target.
    ///
    /// # Errors
    /// `-MIGRATED`, for any other reader.
    pub fn end_feed(&mut self, fence: &Fence) -> Result<Flow, CommandError> {
        // A follower would only send the read here again.
        let followers = self.worker.replica.replication.followers();
        let is_follower = |sender| followers.iter().any(|it| it.node == sender);
        let sender = self.session.freshness.as_ref().and_then(|it| it.sender);
        if sender.is_none_or(is_follower) {
            return Err(fence.error().into());
        }
        Ok(self.worker.send_peer_to_owner(self.session, self.out))
    }

    fn submit(&mut self, work: Work) -> Result<(), CommandError> {
        let (node, session) = (&self.worker.node, &mut *self.session);
        let job = Arc::new(Job::new(work, session.login.duplicate()));
        let reads = session.change_reads.get_or_insert_default();
        if !reads.queue.as_ref().is_some_and(|queue| queue.push(&job)) {
            let queue = Arc::new(JobQueue::default());
            queue.push(&job);
            let start = START_READER.get().ok_or(CommandError::Other(NO_THREADS))?;
            start(node, &queue, session.address).map_err(failed)?;
            reads.queue = Some(queue);
        }
        reads.pending = Some(job);
        session.restrictions.set(Restrictions::WAITS);
        self.note_blocked();
        Ok(())
    }

    fn note_blocked(&mut self) {
        let (node, session) = (&self.worker.node, &mut *self.session);
        if session.waiting.is_none()
            && session.pending_change_read().is_some_and(|job| job.is_blocked())
        {
            let waiting = Waiting::new(u64::MAX, Lsn::ZERO, &node.counters.waiting);
            session.waiting = Some(Box::new(waiting.unblockable_through(&session.record)));
        }
    }
}

impl Session {
    /// The id of the slot with INTO whose thread uses this connection.
    #[must_use]
    pub fn appending_slot(&self) -> Option<u64> {
        self.change_reads.as_ref()?.appending_slot
    }

    pub(super) fn pending_change_read(&self) -> Option<&Arc<Job>> {
        self.change_reads.as_ref()?.pending.as_ref()
    }
}

fn failed(error: FeedError) -> CommandError {
    CommandError::Detailed(error.to_string())
}
