//! Queues events for the other nodes that listen to this one.
//!
//! Invariants:
//!
//! * A listener gets every event that it wants, or its stream ends.
//! * A peer gets only the events that this node has raised, so an event is relayed at most once.
//! * Lock order: stripes, this module, the pub/sub hub.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use serde::{Deserialize, Serialize};
use trefoil_clock::{Lsn, Shards};
use trefoil_config::event_classes::if_on;
use trefoil_store::Keyspace;
use trefoil_store::crdt::{Basis, Validity};
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::duplicates::Duplicates;
use super::{Event, Notice, SELECTED_SHIFT};
use crate::host::Host;
use crate::sync::lock;

/// A replaced leaderless source is still heard for this long, so that the change leaves no gap.
pub const OVERLAP_MS: u64 = 5_000;

/// A listener's stream ends when this many bytes wait for it.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// How a listener relates to the node that it listens to. It is part of the forwarding protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Relation {
    /// A node of another shard, or another leaderless node.
    Peer,
    /// A follower or a proxy. It also gets the events that the node's own flags select.
    Follower,
    /// The proxy of a leaderless cluster. It gets only what it asks for.
    LeaderlessProxy,
}

/// The kind of events that a node has missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gap {
    /// Its own: it has stored writes without raising their events.
    Raised,
    /// Another node's, which it passes on. Peers are not affected, so a gap never returns to its
    /// source.
    Relayed,
    /// Another node's, which only its own subscribers get.
    Local,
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
    /// The number of gaps so far.
    gaps: AtomicU64,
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
    queue: VecDeque<(Lsn, Basis, Notice)>,
    /// The approximate size of `queue`.
    bytes: usize,
    /// It has missed an event, so it gets no more.
    has_gap: bool,
}

/// An event that is being delivered.
pub(crate) struct Delivery<'a> {
    pub(crate) notice: &'a Notice,
    pub(crate) source: SourceId,
    /// The record that must be committed first.
    pub(crate) after: Lsn,
    pub(crate) basis: Basis,
    /// The kinds of channel that this node's flags select for its followers.
    pub(crate) selected: u64,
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
            let queue = VecDeque::new();
            let listener = Listener { relation, worker, want, queue, bytes: 0, has_gap: false };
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

    /// Has the workers close the current subscribers of events, and the streams of the listeners
    /// that are affected. Those then close their own subscribers.
    pub fn report_gap(&self, gap: Gap) {
        for listener in lock(&self.state).listeners.values_mut() {
            let is_downstream = listener.relation != Relation::Peer;
            listener.has_gap |= gap == Gap::Raised || (gap == Gap::Relayed && is_downstream);
        }
        self.gaps.fetch_add(1, SeqCst);
    }

    /// The number of gaps so far. A subscription is complete only while this stays the same.
    #[inline]
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.gaps.load(SeqCst)
    }

    /// Starts remembering delivered events, because other nodes may send them too.
    pub fn start_filter(&self) {
        self.change(|state| _ = state.duplicates.get_or_insert_default());
    }

    /// A source has not sent the events of these shards for a while, or stops sending them now.
    pub fn renew_source(&self, source: SourceId, shards: Shards) {
        if let Some(duplicates) = &mut lock(&self.state).duplicates {
            shards.iter().for_each(|shard| duplicates.retire(source, shard));
        }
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

    /// Takes a listener's oldest events, up to `count` and up to the record `committed`. It
    /// drops the void ones. Also returns whether any remain. Returns `None` if the listener has
    /// missed an event.
    pub fn take(
        &self,
        id: ListenerId,
        keyspace: &Keyspace,
        committed: Lsn,
        count: usize,
    ) -> Option<(Vec<(Lsn, Notice)>, bool)> {
        let mut state = lock(&self.state);
        let Listener { queue, bytes, .. } =
            state.listeners.get_mut(&id).filter(|it| !it.has_gap)?;
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some(&(after, basis, _)) = queue.front()
        {
            let validity = keyspace.validity(basis);
            if after > committed || validity == Validity::Pending {
                break;
            }
            let (.., notice) = queue.pop_front().expect("it has a front");
            *bytes -= queued_bytes(&notice.event);
            if validity == Validity::Valid {
                taken.push((after, notice));
            }
        }
        Some((taken, !queue.is_empty()))
    }

    /// Queues an event for the listeners, and calls `publish` unless it is a duplicate.
    pub(crate) fn deliver(&self, host: &dyn Host, delivery: &Delivery<'_>, publish: impl FnOnce()) {
        if !self.is_in_use.load(Relaxed) {
            return publish();
        }
        let Delivery { notice: Notice { event, write, .. }, source, .. } = *delivery;
        let (mut state, shard) = (lock(&self.state), shard_of_slot(slot_of(&event.key)));
        let is_new = (state.duplicates.as_mut().zip(*write))
            .is_none_or(|(duplicates, write)| duplicates.admit(source, shard, event, write));
        for listener in state.listeners.values_mut() {
            let is_addressed = match listener.relation {
                Relation::Peer => source == SourceId::LOCAL,
                _ => is_new && delivery.goes_downstream,
            };
            if is_addressed && Shards::of_bits(listener.want.shards).has(shard) {
                listener.offer(host, delivery);
            }
        }
        // Under the lock, so that subscribers see the order in which events passed the filter.
        if is_new {
            publish();
        }
    }
}

impl Listener {
    /// Queues an event, if the listener gets it on any kind of channel.
    fn offer(&mut self, host: &dyn Host, it: &Delivery<'_>) {
        let selected = if self.relation == Relation::Follower { it.selected } else { 0 };
        let wanted = it.notice.channels & it.notice.event.channels(self.want.classes);
        let channels = wanted | selected | (selected << SELECTED_SHIFT);
        if channels == 0 || self.has_gap {
            return;
        }
        self.bytes += queued_bytes(&it.notice.event);
        self.has_gap = self.bytes > QUEUE_BYTES_MAX;
        self.queue.push_back((it.after, it.basis, Notice { channels, ..it.notice.clone() }));
        if self.queue.len() == 1 {
            host.wake_worker(self.worker);
        }
    }
}

fn queued_bytes(event: &Event) -> usize {
    size_of::<(Lsn, Basis, Notice)>() + event.name.len() + event.key.len()
}
