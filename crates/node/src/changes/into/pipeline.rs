//! Reads one slot's events and appends them to its stream, one operation at a time.
//!
//! Invariants: entries and the checkpoint that covers them are one record, which is written only if
//! the previous checkpoint is still stored. The slot is acknowledged no further than a committed
//! checkpoint. After any error, reading continues from the last checkpoint.
//!
//! In leaderless mode, a failed replica's last write can appear after its successor has repeated
//! it. So a batch is first committed inside the checkpoint, with its ids, and only then appended.
//! A repeat then has the same ids and fields, so it is skipped or merges with the original.

use std::sync::Arc;
use std::time::Duration;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replica::feed::change_slots::{Checkpoint, Cursor, Slot, Target};
use trefoil_replica::feed::changes::{Encoded, Query};
use trefoil_store::stream::StreamId;

use super::entries;
use super::owner::is_responsible;
use crate::changes::client::{Appended, NO_VERSION, RequestLimits, SlotClient, TOO_BIG};
use crate::changes::read::{BatchRead, CUTOVER_INTERVAL};
use crate::changes::{FeedHost, Poll, Wait, batch_bytes_max, uses_quorums};
use crate::node::Node;
use crate::session::Login;

const READ_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause after another node has written the checkpoint.
const CONFLICT_PAUSE: Duration = Duration::from_millis(200);
/// A batch is read up to this fraction of a command's limit. Entries are larger than their events.
const BATCHES_PER_COMMAND: u64 = 8;
/// A batch is in memory as events, arguments, a command, entries and a log record.
const COPIES_PER_APPEND: u64 = 8;
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Without events, the checkpoint moves this often, because doing so adds records itself.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// It moves sooner once it lags by this many records.
const BUSY_RECORDS: u64 = 256;

const MALFORMED: &str = "its key trefoil:changes:... was overwritten; delete that key";

/// A slot's position, and the operation that is moving it.
pub(super) struct Pipeline {
    node: Arc<Node>,
    pub(super) slot: Slot,
    target: Target,
    role_generation: u64,
    pub(super) client: SlotClient,
    operation: Option<Operation>,
    /// The version of the stored checkpoint, which is empty if there is none. `None` until loaded.
    version: Option<Vec<u8>>,
    /// The rest of that checkpoint.
    stored: Cursor,
    staged: Option<(StreamId, Vec<u8>)>,
    /// This appender wrote the checkpoint, so it is known to be committed.
    is_committed: bool,
    stored_at: Duration,
    /// There are no events between `stored` and this, except those of a running `Store`.
    cursor: Cursor,
    last_id: StreamId,
    needs_ack: bool,
    acked_at: Duration,
}

enum Operation {
    Load,
    Acknowledge,
    Read(BatchRead),
    /// Loads the checkpoint after a read has failed with this final error. Another replica may have
    /// moved it while this one was cut off, and released the log before it.
    Reload(String),
    /// Writes this checkpoint, with the entries that it covers.
    Store(Checkpoint),
    /// Waits until this time.
    Pause(Duration),
}

impl Pipeline {
    pub(super) fn new(node: Arc<Node>, slot: Slot, target: Target, now: Duration) -> Pipeline {
        Pipeline {
            role_generation: node.replica.replication.role_generation(),
            client: SlotClient::new(Arc::clone(&node), slot.id, target.clone()),
            operation: None,
            version: None,
            stored: slot.cursor.clone(),
            staged: None,
            is_committed: false,
            stored_at: now,
            cursor: slot.cursor.clone(),
            last_id: StreamId::MIN,
            needs_ack: false,
            acked_at: now,
            node,
            slot,
            target,
        }
    }

    /// After a change of role, the checkpoints that it remembers may have been discarded.
    pub(super) fn is_in_same_role(&self, host: &dyn FeedHost) -> bool {
        !host.is_stopping()
            && self.node.replica.replication.role_generation() == self.role_generation
    }

    pub(super) fn current_slot(&self) -> Option<Slot> {
        self.node.replica.change_slots().iter().find(|slot| slot.id == self.slot.id).cloned()
    }

    pub(super) fn is_needed(&self, host: &dyn FeedHost) -> bool {
        let is_own = |slot: &Slot| slot.id == self.slot.id && is_responsible(&self.node, slot);
        self.is_in_same_role(host) && self.node.replica.change_slots().iter().any(is_own)
    }

    /// Returns to the last checkpoint after an error.
    pub(super) fn rewind(&mut self) {
        if !is_planted(Defect::FailedBatchSkipped) {
            self.cursor = self.stored.clone();
        }
    }

    /// Begins or continues an attempt, which ends after at most one write of the checkpoint.
    pub(super) fn poll(&mut self, host: &mut dyn FeedHost) -> Result<Poll<()>, String> {
        let Some(mut operation) = self.operation.take() else {
            self.operation = Some(self.begin(host)?);
            return Ok(Poll::Pending(Wait::NONE));
        };
        self.operation = match self.advance(host, &mut operation)? {
            Poll::Ready(None) => return Ok(Poll::Ready(())),
            Poll::Ready(next) => next,
            Poll::Pending(wait) => {
                self.operation = Some(operation);
                return Ok(Poll::Pending(wait));
            }
        };
        Ok(Poll::Pending(Wait::NONE))
    }

    /// Chooses the first operation of an attempt.
    fn begin(&mut self, host: &mut dyn FeedHost) -> Result<Operation, String> {
        self.log_in(host)?;
        if self.version.is_none() {
            return self.client.send_load().map(|()| Operation::Load);
        }
        if !self.is_committed {
            return self.store(host, self.staged.clone(), &[]);
        }
        if let Some((first_id, events)) = &self.staged {
            let entries = entries::arguments(events, Some(*first_id)).ok_or(MALFORMED)?;
            return self.store(host, None, &entries);
        }
        if self.needs_ack && host.now() - self.acked_at >= self.shortened(ACK_INTERVAL) {
            let (name, cursor) = (self.slot.name.as_bytes(), self.stored.encode());
            self.acked_at = host.now();
            self.client.send(&[b"CHANGES", b"SLOT", b"ACK", name, cursor.as_bytes()]);
            return Ok(Operation::Acknowledge);
        }
        Ok(self.read(host.now()))
    }

    /// Continues an operation. When it ends, returns the next one of the attempt, if any.
    fn advance(
        &mut self,
        host: &mut dyn FeedHost,
        operation: &mut Operation,
    ) -> Result<Poll<Option<Operation>>, String> {
        match operation {
            Operation::Load => self.client.poll_append(host)?.and_then(|reply| {
                match reply {
                    Appended::Differs(stored) => self.adopt(&stored)?,
                    Appended::Done(_) => self.adopt(NO_VERSION)?,
                }
                Ok(None)
            }),
            Operation::Acknowledge => self.client.poll(host)?.and_then(|_| {
                self.needs_ack = false;
                Ok(Some(self.read(host.now())))
            }),
            Operation::Read(read) => {
                match read.poll(&self.node, host, &mut self.cursor, || false) {
                    Ok(poll) => poll.and_then(|batch| self.on_events(host, batch.events)),
                    Err(error) if error.is_transient() || !uses_quorums(&self.node) => {
                        Err(error.to_string())
                    }
                    Err(error) => {
                        self.client.send_load()?;
                        Ok(Poll::Ready(Some(Operation::Reload(error.to_string()))))
                    }
                }
            }
            Operation::Reload(error) => {
                self.client.poll_append(host)?.and_then(|reply| match reply {
                    Appended::Differs(stored) if self.is_other_checkpoint(&stored) => {
                        self.adopt(&stored).map(|()| None)
                    }
                    _ => Err(std::mem::take(error)),
                })
            }
            Operation::Store(new) => {
                self.client.poll_append(host)?.and_then(|it| self.on_stored(host.now(), new, it))
            }
            Operation::Pause(until) if host.now() < *until => {
                Ok(Poll::Pending(Wait::Until(*until)))
            }
            Operation::Pause(_) => Ok(Poll::Ready(None)),
        }
    }

    fn shortened(&self, interval: Duration) -> Duration {
        if self.node.replica.is_held_for_cutover() { CUTOVER_INTERVAL } else { interval }
    }

    fn is_other_checkpoint(&self, bytes: &[u8]) -> bool {
        Checkpoint::decode(bytes).is_some_and(|it| self.version.as_deref() != Some(&it.version[..]))
    }

    /// Gives the logs the current permissions of the slot's user.
    fn log_in(&self, host: &mut dyn FeedHost) -> Result<(), String> {
        let Target { db, user, key, .. } = &self.target;
        let denied = |cause| format!("NOPERM user {} {cause}", user.escape_ascii());
        let login = Login::named(&self.node, user).ok_or_else(|| denied("has been deleted"))?;
        if !login.may_feed_stream(key) {
            return Err(denied("needs CHANGES READ, and XADD on the stream"));
        }
        if !login.may_select(*db) {
            return Err(denied("needs SELECT for the stream's database"));
        }
        host.logs().map_err(|error| error.to_string())?.log_in(&login);
        Ok(())
    }

    /// Begins to read the events after `cursor`, in RESP2.
    fn read(&self, now: Duration) -> Operation {
        let (pattern, appending_slot) = (self.slot.pattern.clone(), Some(self.slot.id));
        let mut query = Query { pattern, is_resp3: false, appending_slot, ..Query::default() };
        let share = RequestLimits::of(&self.node).command / BATCHES_PER_COMMAND;
        query.bytes = query.bytes.min(share as usize);
        Operation::Read(BatchRead::new(now, &self.cursor, query, READ_TIMEOUT))
    }

    /// Decides whether and how to store the events that `cursor` has just passed.
    fn on_events(
        &mut self,
        host: &mut dyn FeedHost,
        events: Encoded,
    ) -> Result<Option<Operation>, String> {
        if events.size() > batch_bytes_max(&self.node, COPIES_PER_APPEND) {
            return Err(format!(
                "{TOO_BIG} a batch of {} bytes does not fit in memory; raise the node's memory limit",
                events.size()
            ));
        }
        let events = events.into_bytes();
        if !self.is_needed(host) {
            return Ok(None);
        }
        let interval = match self.cursor.records_after(&self.stored) {
            _ if !events.is_empty() => Duration::ZERO,
            _ if self.cursor.is_in_snapshot() != self.stored.is_in_snapshot() => Duration::ZERO,
            0 => Duration::MAX,
            1..BUSY_RECORDS if self.node.replica.delaying_slot().is_none() => {
                self.shortened(IDLE_INTERVAL)
            }
            _ => self.shortened(ACK_INTERVAL),
        };
        if host.now() - self.stored_at < interval {
            Ok(None)
        } else if !events.is_empty() && uses_quorums(&self.node) {
            let first_id = entries::first_id(self.last_id, host.wall_ms(), host.random());
            self.store(host, Some((first_id, events)), &[]).map(Some)
        } else {
            let entries = entries::arguments(&events, None).ok_or("an event is malformed")?;
            self.store(host, None, &entries).map(Some)
        }
    }

    /// Begins to append entries and to store `cursor`.
    fn store(
        &mut self,
        host: &mut dyn FeedHost,
        staged: Option<(StreamId, Vec<u8>)>,
        entries: &[Vec<u8>],
    ) -> Result<Operation, String> {
        let version = host.random().to_le_bytes();
        let new = Checkpoint { version, cursor: self.cursor.clone(), staged };
        let expected = self.version.as_deref().unwrap_or_default();
        self.client.send_append(expected, &new.encode(), entries)?;
        Ok(Operation::Store(new))
    }

    /// Continues from the new checkpoint, or else from the one that is there.
    fn on_stored(
        &mut self,
        now: Duration,
        new: &mut Checkpoint,
        reply: Appended,
    ) -> Result<Option<Operation>, String> {
        match reply {
            Appended::Done(last_id) => {
                self.needs_ack = true;
                (self.version, self.stored, self.staged) =
                    (Some(new.version.into()), new.cursor.clone(), new.staged.take());
                (self.last_id, self.is_committed, self.stored_at) = (last_id, true, now);
                Ok(None)
            }
            // Another node may be at work. Pausing lets the two agree on the owner.
            Appended::Differs(stored) if !stored.is_empty() && uses_quorums(&self.node) => {
                self.version = None;
                Ok(Some(Operation::Pause(now + CONFLICT_PAUSE)))
            }
            Appended::Differs(stored) => self.adopt(&stored).map(|()| None),
        }
    }

    /// Continues from a checkpoint that was read, or from the latest known position if it is empty.
    fn adopt(&mut self, bytes: &[u8]) -> Result<(), String> {
        if bytes.is_empty() {
            let acked = self.current_slot().map(|slot| slot.cursor);
            if let Some(acked) = acked.filter(|acked| self.stored.is_covered_by(acked)) {
                self.stored = acked;
            }
            self.version = Some(Vec::new());
        } else {
            let Checkpoint { version, cursor, staged } =
                Checkpoint::decode(bytes).ok_or(MALFORMED)?;
            // SWAPDB can bring back an older checkpoint. At first, `stored` is the acknowledged
            // cursor. With shards, that can be ahead of entries which an asynchronous failover
            // has discarded, and these must be appended again.
            let is_older = !self.node.topology().merges()
                && (self.version.is_some() || self.node.replica.sharding.table().is_none())
                && cursor.is_covered_by(&self.stored);
            let is_ignored = is_planted(Defect::CheckpointIgnored) && self.version.is_none();
            if !is_older && !is_ignored {
                (self.stored, self.staged) = (cursor, staged);
            }
            self.version = Some(version.into());
        }
        (self.cursor, self.is_committed) = (self.stored.clone(), false);
        Ok(())
    }
}
