//! The thread that reads one slot's events and appends them to its stream.
//!
//! Invariants: entries and the checkpoint that covers them are one record, which is written only if
//! the previous checkpoint is still stored. The slot is acknowledged no further than a committed
//! checkpoint. After any error, reading continues from the last checkpoint.
//!
//! In leaderless mode, a failed replica's last write can appear after its successor has repeated
//! it. So a batch is first committed inside the checkpoint, with its ids, and only then appended.
//! A repeat then has the same ids and fields, so it is skipped or merges with the original.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_replica::change_slots::{Checkpoint, Cursor, Slot, Target};
use trefoil_replica::changes::Query;
use trefoil_store::stream::StreamId;

use super::client::{Appended, RequestLimits, SlotClient, TOO_BIG};
use super::entries;
use super::owner::{is_responsible, uses_quorums};
use crate::changes::logs::batch_bytes_max;
use crate::changes::reader::Reader;
use crate::clock::wall_ms;

const READ_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A batch that is too large is costly to build, and stays too large until a limit changes.
const RETRY_TOO_BIG_AFTER: Duration = Duration::from_secs(60);
/// A batch is read up to this fraction of a command's limit. Entries are larger than their events.
const BATCHES_PER_COMMAND: u64 = 8;
/// A batch is in memory as events, arguments, a command, entries and a log record.
const COPIES_PER_APPEND: u64 = 8;
/// Shorter failures, such as those of a failover, are not logged.
const LOG_AFTER: Duration = Duration::from_secs(1);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Without events, the checkpoint moves this often, because doing so adds records itself.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// It moves sooner once it lags by this many records.
const BUSY_RECORDS: u64 = 256;

const MALFORMED: &str = "its key trefoil:changes:... was overwritten; delete that key";

struct Appender<'a> {
    node: &'a Arc<Node>,
    slot: &'a Slot,
    target: &'a Target,
    is_stopping: &'a AtomicBool,
    role_generation: u64,
    client: SlotClient<'a>,
    reader: Option<Reader>,
    /// The version of the stored checkpoint, which is empty if there is none. `None` until loaded.
    version: Option<Vec<u8>>,
    /// The rest of that checkpoint.
    stored: Cursor,
    staged: Option<(StreamId, Vec<u8>)>,
    /// This thread wrote the checkpoint, so it is known to be committed.
    is_committed: bool,
    stored_at: Instant,
    /// There are no events between `stored` and this.
    cursor: Cursor,
    last_id: StreamId,
    needs_ack: bool,
    acked_at: Instant,
}

/// Runs until the slot is dropped, another node is responsible for it, or the node stops.
pub(super) fn run(node: &Arc<Node>, slot: &Slot, is_stopping: &AtomicBool) {
    let Some(target) = &slot.into else { return };
    let mut appender = Appender::new(node, slot, target, is_stopping);
    let (name, mut failing_since, mut logged) = (&slot.name, None, None);
    while appender.is_needed() {
        let (limits, headroom) = (RequestLimits::of(node), node.replica.keyspace.headroom());
        let result = catch_unwind(AssertUnwindSafe(|| appender.step()));
        let result = result.unwrap_or_else(|_| Err("internal error; see the server log".into()));
        node.slot_errors.set(slot.id, result.clone().err());
        let Err(error) = result else {
            failing_since = None;
            if logged.take().is_some() {
                tracing::info!("changes slot {name} appends to its stream again");
            }
            continue;
        };
        let code = error.split(' ').next().map(str::to_owned);
        let is_too_big = code.as_deref() == Some(TOO_BIG);
        let is_lasting = failing_since.get_or_insert_with(Instant::now).elapsed() >= LOG_AFTER;
        if (is_lasting || is_too_big) && logged != code {
            tracing::warn!("changes slot {name} cannot append to its stream, retrying: {error}");
            logged = code;
        }
        appender.cursor = appender.stored.clone();
        let retry_at = Instant::now() + if is_too_big { RETRY_TOO_BIG_AFTER } else { RETRY_AFTER };
        thread::sleep(RETRY_AFTER);
        while Instant::now() < retry_at
            && RequestLimits::of(node) == limits
            && node.replica.keyspace.headroom() / 2 <= headroom
            && appender.is_needed()
        {
            thread::sleep(RETRY_AFTER);
        }
    }
    node.slot_errors.set(slot.id, None);
    if appender.is_in_same_role()
        && appender.current_slot().is_none()
        && let Err(error) = appender.client.delete_checkpoint()
    {
        tracing::warn!("cannot delete the key trefoil:changes:... of dropped slot {name}: {error}");
    }
}

impl<'a> Appender<'a> {
    fn new(
        node: &'a Arc<Node>,
        slot: &'a Slot,
        target: &'a Target,
        is_stopping: &'a AtomicBool,
    ) -> Appender<'a> {
        Appender {
            node,
            slot,
            target,
            is_stopping,
            role_generation: node.replica.replication.role_generation(),
            client: SlotClient::new(node, slot.id, target, is_stopping),
            reader: None,
            version: None,
            stored: slot.cursor.clone(),
            staged: None,
            is_committed: false,
            stored_at: Instant::now(),
            cursor: slot.cursor.clone(),
            last_id: StreamId::MIN,
            needs_ack: false,
            acked_at: Instant::now(),
        }
    }

    /// After a change of role, the checkpoints that this thread remembers may have been discarded.
    fn is_in_same_role(&self) -> bool {
        !self.is_stopping.load(Relaxed)
            && self.node.replica.replication.role_generation() == self.role_generation
    }

    fn current_slot(&self) -> Option<Slot> {
        self.node.replica.change_slots().iter().find(|slot| slot.id == self.slot.id).cloned()
    }

    fn is_needed(&self) -> bool {
        let is_own = |slot: &Slot| slot.id == self.slot.id && is_responsible(self.node, slot);
        self.is_in_same_role() && self.node.replica.change_slots().iter().any(is_own)
    }

    fn step(&mut self) -> Result<(), String> {
        self.log_in()?;
        if self.version.is_none() {
            let stored = self.client.load()?;
            return self.adopt(&stored);
        }
        if !self.is_committed {
            return self.store(self.staged.clone(), &[]);
        }
        if let Some((first_id, events)) = &self.staged {
            let entries = entries::arguments(events, Some(*first_id)).ok_or(MALFORMED)?;
            return self.store(None, &entries);
        }
        if self.needs_ack && self.acked_at.elapsed() >= ACK_INTERVAL {
            let (name, cursor) = (self.slot.name.as_bytes(), self.stored.encode());
            self.acked_at = Instant::now();
            self.client.call(&[b"CHANGES", b"SLOT", b"ACK", name, cursor.as_bytes()])?;
            self.needs_ack = false;
        }
        let events = self.read()?;
        if !self.is_needed() {
            return Ok(());
        }
        let interval = match self.cursor.records_after(&self.stored) {
            _ if !events.is_empty() => Duration::ZERO,
            _ if self.cursor.is_in_snapshot() != self.stored.is_in_snapshot() => Duration::ZERO,
            0 => Duration::MAX,
            1..BUSY_RECORDS => IDLE_INTERVAL,
            _ => ACK_INTERVAL,
        };
        if self.stored_at.elapsed() < interval {
            Ok(())
        } else if !events.is_empty() && uses_quorums(self.node) {
            self.store(Some((entries::first_id(self.last_id, wall_ms()), events)), &[])
        } else {
            self.store(None, &entries::arguments(&events, None).ok_or("an event is malformed")?)
        }
    }

    /// Gives the reader the current permissions of the slot's user.
    fn log_in(&mut self) -> Result<(), String> {
        let Target { user, key, .. } = self.target;
        let denied = |cause| format!("NOPERM user {} {cause}", user.escape_ascii());
        let login = Login::named(self.node, user).ok_or_else(|| denied("has been deleted"))?;
        if !login.may_feed_stream(key) {
            return Err(denied("needs CHANGES READ, and XADD on the stream"));
        }
        let reader = self.reader.take().map_or_else(|| Reader::new(self.node), Ok);
        self.reader.insert(reader.map_err(|error| error.to_string())?).log_in(&login);
        Ok(())
    }

    /// Advances `cursor`, and returns the events that it has passed, in RESP2.
    fn read(&mut self) -> Result<Vec<u8>, String> {
        let (pattern, appending_slot) = (self.slot.pattern.clone(), Some(self.slot.id));
        let mut query = Query { pattern, is_resp3: false, appending_slot, ..Query::default() };
        let share = RequestLimits::of(self.node).command / BATCHES_PER_COMMAND;
        query.bytes = query.bytes.min(share as usize);
        let Some(reader) = &mut self.reader else { return Ok(Vec::new()) };
        let is_cancelled = || self.is_stopping.load(Relaxed);
        let batch = reader.read(&mut self.cursor, &query, Some(READ_TIMEOUT), is_cancelled);
        let events = batch.map_err(|error| error.to_string())?.events;
        if events.size() > batch_bytes_max(self.node, COPIES_PER_APPEND) {
            return Err(format!(
                "{TOO_BIG} a batch of {} bytes does not fit in memory; raise the node's memory limit",
                events.size()
            ));
        }
        Ok(events.into_bytes())
    }

    /// Appends entries and stores `cursor`, or else continues from the checkpoint that is there.
    fn store(
        &mut self,
        staged: Option<(StreamId, Vec<u8>)>,
        entries: &[Vec<u8>],
    ) -> Result<(), String> {
        let new = Checkpoint { version: rand::random(), cursor: self.cursor.clone(), staged };
        let expected = self.version.as_deref().unwrap_or_default();
        match self.client.append(expected, &new.encode(), entries)? {
            Appended::Done(last_id) => {
                self.needs_ack = true;
                (self.version, self.stored, self.staged) =
                    (Some(new.version.into()), new.cursor, new.staged);
                (self.last_id, self.is_committed, self.stored_at) = (last_id, true, Instant::now());
                Ok(())
            }
            Appended::Differs(stored) => {
                // Another node may be at work. Pausing lets the two agree on the owner.
                if !stored.is_empty() && uses_quorums(self.node) {
                    thread::sleep(RETRY_AFTER);
                    self.version = None;
                    return Ok(());
                }
                self.adopt(&stored)
            }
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
            let is_older = self.node.replica.regions.is_none()
                && (self.version.is_some() || self.node.replica.sharding.table().is_none())
                && cursor.is_covered_by(&self.stored);
            if !is_older {
                (self.stored, self.staged) = (cursor, staged);
            }
            self.version = Some(version.into());
        }
        (self.cursor, self.is_committed) = (self.stored.clone(), false);
        Ok(())
    }
}
