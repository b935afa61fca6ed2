//! Queues events for the other nodes that listen to this one.
//!
//! Invariants:
//!
//! * A listener gets no message that this node's own flags already publish to it.
//! * A peer gets only the events that this node has raised, so an event is relayed at most once.
//! * Lock order: stripes, this module, the pub/sub hub.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use serde::{Deserialize, Serialize};
use trefoil_clock::{Lsn, ShardId, Shards};
use trefoil_config::event_classes::if_on;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::duplicates::Duplicates;
use super::{Event, Notice};
use crate::host::Host;
use crate::sync::lock;

/// Events for a listener are dropped while this many bytes wait for it.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// How a listener relates to the node that it listens to. It is part of the forwarding protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// A node of another shard, or another leaderless node.
    Peer,
    /// A follower or a proxy that also receives the messages that the node publishes.
    Follower,
    /// The proxy of a leaderless cluster. It receives no events as published messages.
    LeaderlessProxy,
}

/// The events that a listener asks for. It is part of the forwarding protocol.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Want {
    /// The bits of `notify-keyspace-events`.
    pub classes: u64,
    /// A bitmap of leaderless shards.
    pub shards: u64,
}

/// Identifies a listener on this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListenerId(u64);

/// Identifies a stream on which this node receives events. No number is used twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceId(pub u64);

impl SourceId {
    /// This node's own commands and merges.
    pub const LOCAL: SourceId = SourceId(0);
}

/// The demand for a node's events, and the queues of its listeners.
#[derive(Default)]
pub struct Notifier {
    /// The flags of this node and of all its listeners.
    classes: AtomicU64,
    /// The flags of its followers and proxies.
    downstream: AtomicU64,
    /// There is a listener or a duplicate filter. Spares other nodes the lock.
    is_in_use: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    own_flags: u64,
    listeners: BTreeMap<ListenerId, Listener>,
    next_id: u64,
    /// Set while this node may receive events from others.
    duplicates: Option<Duplicates>,
}

struct Listener {
    relation: Relation,
    /// The worker that sends its events.
    worker: usize,
    want: Want,
    /// Each event with the record that must be committed first.
    queue: VecDeque<(Lsn, Notice)>,
    /// The approximate size of `queue`.
    bytes: usize,
}

/// An event that is being delivered.
pub(crate) struct Delivery<'a> {
    pub(crate) notice: &'a Notice,
    pub(crate) source: SourceId,
    /// The record that must be committed first.
    pub(crate) after: Lsn,
    /// The kinds of channel on which followers get it as a published message.
    pub(crate) published: u64,
    /// Listeners other than peers get it.
    pub(crate) goes_downstream: bool,
}

impl Notifier {
    /// The flags for which this node must derive events; 0 if there are none.
    #[inline]
    #[must_use]
    pub fn classes(&self) -> u64 {
        self.classes.load(Relaxed)
    }

    /// The flags of the followers and proxies that listen.
    #[must_use]
    pub fn downstream_classes(&self) -> u64 {
        self.downstream.load(Relaxed)
    }

    /// The number of nodes and proxies that listen.
    #[must_use]
    pub fn listeners(&self) -> usize {
        lock(&self.state).listeners.len()
    }

    /// Adds a listener that wants nothing yet. `worker` is woken when it has events.
    pub fn add(&self, relation: Relation, worker: usize) -> ListenerId {
        self.change(|state| {
            let (id, want) = (ListenerId(state.next_id), Want::default());
            let listener = Listener { relation, worker, want, queue: VecDeque::new(), bytes: 0 };
            state.next_id += 1;
            state.listeners.insert(id, listener);
            id
        })
    }

    /// Changes the events that are queued for a listener.
    pub fn set_want(&self, id: ListenerId, want: Want) {
        self.change(|state| state.listeners.get_mut(&id).into_iter().for_each(|it| it.want = want));
    }

    /// Removes a listener and its queue.
    pub fn remove(&self, id: ListenerId) {
        self.change(|state| state.listeners.remove(&id));
    }

    /// Starts remembering delivered events, because other nodes may send them too.
    pub fn start_filter(&self) {
        self.change(|state| _ = state.duplicates.get_or_insert_default());
    }

    /// Forgets the delivered events.
    pub fn stop_filter(&self) {
        self.change(|state| state.duplicates = None);
    }

    pub(crate) fn set_own_flags(&self, flags: u64) {
        self.change(|state| state.own_flags = flags);
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        let join = |all: u64, flags: u64| all | if_on(flags);
        let (listeners, own) = (state.listeners.values(), join(0, state.own_flags));
        self.classes.store(listeners.clone().map(|it| it.want.classes).fold(own, join), Relaxed);
        let downstream = listeners.filter(|it| it.relation != Relation::Peer);
        self.downstream.store(downstream.map(|it| it.want.classes).fold(0, join), Relaxed);
        self.is_in_use.store(!state.listeners.is_empty() || state.duplicates.is_some(), Relaxed);
        result
    }

    /// Takes a listener's oldest events, up to `count` and up to the record `committed`. Also
    /// returns whether any remain.
    pub fn take(&self, id: ListenerId, committed: Lsn, count: usize) -> (Vec<(Lsn, Notice)>, bool) {
        let mut state = lock(&self.state);
        let Some(Listener { queue, bytes, .. }) = state.listeners.get_mut(&id) else {
            return (Vec::new(), false);
        };
        let next = || queue.pop_front_if(|(after, _)| *after <= committed);
        let taken: Vec<_> = std::iter::from_fn(next).take(count).collect();
        *bytes -= taken.iter().map(|(_, notice)| queued_bytes(&notice.event)).sum::<usize>();
        (taken, !queue.is_empty())
    }

    /// Queues an event for the listeners, and calls `publish` unless it is a duplicate. Returns the
    /// number of listeners that had no room for it.
    pub(crate) fn deliver(
        &self,
        host: &dyn Host,
        delivery: &Delivery<'_>,
        publish: impl FnOnce(),
    ) -> u64 {
        if !self.is_in_use.load(Relaxed) {
            publish();
            return 0;
        }
        let Delivery { notice: Notice { event, write, .. }, source, .. } = *delivery;
        let (mut state, shard) = (lock(&self.state), shard_of_slot(slot_of(&event.key)));
        let is_new = (state.duplicates.as_mut().zip(*write))
            .is_none_or(|(duplicates, write)| duplicates.admit(source, shard, event, write));
        let mut dropped = 0;
        for listener in state.listeners.values_mut() {
            let allowed = match listener.relation {
                Relation::Peer if source == SourceId::LOCAL => u64::MAX,
                Relation::Peer => 0,
                _ if !is_new || !delivery.goes_downstream => 0,
                Relation::Follower => !delivery.published,
                Relation::LeaderlessProxy => u64::MAX,
            };
            dropped += u64::from(!listener.offer(host, delivery, shard, allowed));
        }
        // Under the lock, so that subscribers see the order in which events passed the filter.
        if is_new {
            publish();
        }
        dropped
    }
}

impl Listener {
    /// Queues an event on the `allowed` channels that it wants. Returns false if there is no room.
    fn offer(&mut self, host: &dyn Host, it: &Delivery<'_>, shard: ShardId, allowed: u64) -> bool {
        let channels = allowed & it.notice.channels & it.notice.event.channels(self.want.classes);
        if channels == 0 || !Shards::of_bits(self.want.shards).has(shard) {
            return true;
        }
        if self.bytes > QUEUE_BYTES_MAX {
            return false;
        }
        self.bytes += queued_bytes(&it.notice.event);
        self.queue.push_back((it.after, Notice { channels, ..it.notice.clone() }));
        if self.queue.len() == 1 {
            host.wake_worker(self.worker);
        }
        true
    }
}

fn queued_bytes(event: &Event) -> usize {
    size_of::<(Lsn, Notice)>() + event.name.len() + event.key.len()
}
