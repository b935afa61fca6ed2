//! Delivers each published message once on every process, or closes the subscribers (ADR 80).
//!
//! A process numbers its clients' messages and keeps all recent ones. A message stream starts with
//! the messages that its other end lacks. Times are on the lease clock, and can be negative.
//!
//! Lock order: stripes, [`State`], hub, mailbox.

mod confirmations;
mod history;
mod message;
mod publish;
mod receive;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use trefoil_clock::{Lsn, NodeId, SortedMap};
use trefoil_replica::feed::outbox::Kind;
use trefoil_replica::sync::lock;
use trefoil_store::crdt::Validity;

use crate::mail::Mail;
use crate::node::Node;
use confirmations::Confirmations;
pub(crate) use confirmations::Hold;
pub(crate) use history::{Cursor, Dated, RETENTION_MS, Skips};
use history::{Gate, History};
pub(crate) use message::{Body, Content, Id, Message};
pub(crate) use publish::Publisher;

/// How long the last message of a recorded stream is remembered.
const COMMAND_RETENTION_MS: i64 = 10 * RETENTION_MS;

/// The state that the workers' message streams share.
#[derive(Default)]
pub(crate) struct Messages {
    state: Mutex<State>,
    /// The history has had an entry.
    pub(crate) is_used: AtomicBool,
    /// A message has been published here for a client of another region.
    pub(crate) has_remote_publishers: AtomicBool,
    /// No other process has been in touch for the retention time, so no message is kept.
    is_alone: AtomicBool,
    /// A message has not been kept since the last tick.
    has_skipped: AtomicBool,
    /// A proxy has polled since the last tick.
    pub(crate) is_polled: AtomicBool,
    /// The first streams for this node's subscribers have caught up or failed.
    pub(crate) is_enrolled: AtomicBool,
    /// The accepted streams of followers and proxies that want messages.
    pub(crate) listeners: AtomicU64,
    /// The number of ended streams on which relayed messages have arrived.
    pub(crate) broken_paths: AtomicU64,
    /// The newest ticket whose reply may be sent.
    pub(crate) released: AtomicU64,
    /// A connection that has subscribed before this time has missed a message.
    pub(crate) lost_before_ms: AtomicI64,
}

#[derive(Default)]
struct State {
    history: History,
    confirmations: Confirmations,
    /// The numbers of this process's last messages, by kind.
    published: [u64; 2],
    /// For each recorded stream, the last delivered message and when it arrived.
    commands: BTreeMap<u64, (u64, i64)>,
    commands_trimmed_ms: i64,
    /// On a follower, the messages that wait until a record is applied.
    undelivered: VecDeque<(Lsn, Dated)>,
    undelivered_bytes: usize,
    /// Identifies the cluster of the messages, and says when this process has moved there.
    cluster: Option<u128>,
    moved_ms: Option<i64>,
    /// The workers to wake at the next entry.
    readers: Vec<u32>,
    /// Other shards or leaderless nodes can acknowledge messages. Regions are too far away.
    has_near_peers: bool,
    /// When this process last had a leader, follower, proxy or peer.
    linked_ms: Option<i64>,
    /// When this follower or proxy last heard from a leader, unless that outage has been handled.
    led_ms: Option<i64>,
    /// The peers that answer publishers before any other process has the message: the origin of
    /// each, and when it was last heard.
    sole_holders: SortedMap<NodeId, (u64, i64)>,
}

impl Node {
    fn message_state(&self) -> MutexGuard<'_, State> {
        lock(&self.messages.state)
    }

    /// The clock of messages and subscriptions.
    #[must_use]
    pub fn message_time_ms(&self) -> i64 {
        self.replica.control_plane.lease.now_ms().cast_signed()
    }

    /// Whether this process uses message streams.
    pub(crate) fn streams_messages(&self) -> bool {
        !self.replica.topology().is_witness()
    }

    /// The origin of this process's messages of a kind.
    pub(crate) fn message_origin(&self, kind: Kind) -> u64 {
        Id::origin_of(self.nonce, kind, self.replica.sharding.shard())
    }

    /// The newest message of each of `origins`, or of all origins.
    pub(crate) fn last_messages(&self, origins: Option<&[u64]>) -> Vec<Id> {
        let history = &self.message_state().history;
        match origins {
            Some(origins) => origins.iter().map(|origin| history.last(*origin)).collect(),
            None => history.version_vector(),
        }
    }

    /// Keeps the entries from this position on for `worker`'s streams.
    pub(crate) fn keep_unread_messages(&self, worker: u32, position: Option<u64>) {
        self.message_state().history.unread.insert(worker, position.unwrap_or(u64::MAX));
    }

    /// The next batch for a stream.
    pub(crate) fn read_messages(&self, cursor: &mut Cursor) -> Vec<Dated> {
        self.message_state().history.read(cursor)
    }

    /// Releases the messages whose records are committed or applied, and has `worker` woken at the
    /// next message. Returns whether any still waits for a record.
    pub(crate) fn advance_messages(&self, worker: u32) -> bool {
        let mut state = self.message_state();
        let replica = &self.replica;
        if !state.readers.contains(&worker) {
            state.readers.push(worker);
        }
        self.deliver_applied(&mut state);
        let is_waiting = state.history.decide(&mut |gate| {
            let Gate::Waits { role_generation, lsn, is_transactional, basis } = gate else {
                return gate;
            };
            let is_lost = || lsn > replica.replication.final_commit(role_generation);
            match replica.released_in(role_generation, None) {
                Some(released) if released < lsn => gate,
                None if is_transactional && is_lost() => Gate::Withdrawn,
                _ => match replica.keyspace.validity(basis) {
                    Validity::Pending => gate,
                    Validity::Valid => Gate::Open,
                    Validity::Void => Gate::Withdrawn,
                },
            }
        });
        is_waiting || !state.undelivered.is_empty()
    }

    fn wake_readers(&self, state: &mut State) {
        if !self.messages.is_used.load(Relaxed) {
            self.messages.is_used.store(true, Relaxed);
            self.post.post(0, Mail::Wake);
        }
        state.readers.drain(..).for_each(|worker| self.post.post(worker, Mail::Wake));
    }

    /// Whether another process nearby receives this one's messages of a kind.
    fn has_receiver(&self, state: &State, kind: Kind) -> bool {
        !self.replica.replication.is_leading()
            || self.messages.listeners.load(Relaxed) > 0
            || (state.has_near_peers && self.sends_to_peers(kind))
    }

    fn release_publishers(&self, state: &mut State) {
        let has_receiver = [Kind::Plain, Kind::Shard].map(|kind| self.has_receiver(state, kind));
        let released = state.confirmations.release(has_receiver, self.message_time_ms());
        if self.messages.released.swap(released, SeqCst) != released {
            self.post.wake_waiting();
        }
    }

    /// Applies the timeouts. The first worker calls it at each tick.
    pub(crate) fn on_message_tick(&self) {
        let messages = &self.messages;
        let replica = &self.replica;
        let now_ms = self.message_time_ms();
        let has_near_peers =
            self.topology().is_leaderless() || !self.other_shard_leaders().is_empty();
        let is_linked = messages.is_polled.swap(false, Relaxed)
            || !replica.replication.is_leading()
            || replica.outbox.is_wanted()
            || self.sends_to_peers(Kind::Plain);
        let state = &mut *self.message_state();
        state.has_near_peers = has_near_peers;
        self.notice_move(state);
        if messages.has_skipped.swap(false, Relaxed) {
            self.report_loss(state, now_ms);
        }
        let linked_ms = if is_linked { now_ms } else { state.linked_ms.unwrap_or(now_ms) };
        state.linked_ms = Some(linked_ms);
        messages.is_alone.store(now_ms > linked_ms + RETENTION_MS, Relaxed);
        state.history.trim(now_ms);
        if now_ms > state.commands_trimmed_ms + RETENTION_MS {
            state.commands_trimmed_ms = now_ms;
            state.commands.retain(|_, (_, at_ms)| now_ms < *at_ms + COMMAND_RETENTION_MS);
        }
        self.give_up_absent(state, now_ms);
        self.release_publishers(state);
    }
}

impl State {
    /// Notes the delivery of a message. Returns false if another leader has published it before.
    fn is_first_delivery(&mut self, message: &Message, now_ms: i64) -> bool {
        let Some(Id { origin, number }) = message.command else { return true };
        let last = self.commands.entry(origin).or_default();
        let is_first = number > last.0;
        *last = (number.max(last.0), now_ms);
        is_first
    }
}
