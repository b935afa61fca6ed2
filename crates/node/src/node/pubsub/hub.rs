//! The pub/sub subscriptions of all workers.
//!
//! Invariants:
//!
//! * A publisher holds the channel's lock while it posts to all mailboxes, so all subscribers,
//!   including pattern subscribers, see a channel's messages in the same order.
//! * Lock order: shard, patterns, mailbox.
//! * A name without subscribers is removed.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};

use crossbeam_utils::CachePadded;
use hashbrown::{DefaultHashBuilder, HashMap};
use trefoil_clock::Lsn;
use trefoil_commands::glob_match;
use trefoil_replica::feed::outbox::Kind;
use trefoil_replica::host::Audience;
use trefoil_store::crdt::Basis;

use crate::mail::census::{Query, Tally};
use crate::mail::delivery::{Delivery, Source, Subject, encode};
use crate::mail::{Address, Mail, Post};
use crate::sync::{Mutex, MutexGuard, RwLock};

const SHARDS: usize = 64;

/// The node's registry of pub/sub subscriptions.
#[derive(Default)]
pub struct Hub {
    plain: Channels,
    shard: Channels,
    /// The subscribed patterns, in the order of their first subscription.
    patterns: RwLock<Vec<(Arc<[u8]>, Subscribers)>>,
    /// The subscriptions that can receive keyspace events.
    event_subscriptions: AtomicUsize,
}

struct Channels {
    hasher: DefaultHashBuilder,
    shards: Box<[Shard]>,
}

type Shard = CachePadded<Mutex<HashMap<Arc<[u8]>, Subscribers>>>;

/// The subscribers of one name, grouped by worker so that a publisher can share each list without
/// copying it.
#[derive(Default)]
struct Subscribers(Vec<(u32, Arc<Vec<Address>>)>);

/// The fields of a [`Delivery`] that say who gets a message, and when.
#[derive(Clone, Copy)]
struct Conditions {
    audience: Audience,
    depends_on: Option<Lsn>,
    basis: Basis,
}

impl Subscribers {
    fn add(&mut self, address: Address) {
        match self.0.iter_mut().find(|(worker, _)| *worker == address.worker) {
            Some((_, list)) => Arc::make_mut(list).push(address),
            None => self.0.push((address.worker, Arc::new(vec![address]))),
        }
    }

    fn remove(&mut self, address: Address) {
        self.0.retain_mut(|(worker, list)| {
            if *worker != address.worker {
                return true;
            }
            if let Some(at) = list.iter().position(|other| *other == address) {
                Arc::make_mut(list).remove(at);
            }
            !list.is_empty()
        });
    }

    fn len(&self) -> usize {
        self.0.iter().map(|(_, list)| list.len()).sum()
    }

    fn send(
        &self,
        post: &dyn Post,
        Conditions { audience, depends_on, basis }: Conditions,
        source: &Source,
        body: &Arc<Vec<u8>>,
        subject: Option<&Arc<Subject>>,
    ) {
        for (worker, to) in &self.0 {
            let (to, source, body) = (Arc::clone(to), source.clone(), Arc::clone(body));
            let subject = subject.cloned();
            let delivery = Delivery { to, audience, depends_on, basis, source, body, subject };
            post.post(*worker, Mail::Deliver(delivery));
        }
    }
}

impl Default for Channels {
    fn default() -> Channels {
        let shards = (0..SHARDS).map(|_| CachePadded::new(Mutex::new(HashMap::new()))).collect();
        Channels { hasher: DefaultHashBuilder::default(), shards }
    }
}

impl Channels {
    fn lock(&self, name: &[u8]) -> MutexGuard<'_, HashMap<Arc<[u8]>, Subscribers>> {
        let shard = self.hasher.hash_one(name) as usize % SHARDS;
        self.shards[shard].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn subscribe(&self, name: &[u8], address: Address) -> Arc<[u8]> {
        let mut shard = self.lock(name);
        let known: Arc<[u8]> = match shard.get_key_value(name) {
            Some((known, _)) => Arc::clone(known),
            None => name.into(),
        };
        shard.entry(Arc::clone(&known)).or_default().add(address);
        known
    }

    fn unsubscribe(&self, name: &[u8], address: Address) {
        let mut shard = self.lock(name);
        if let Some(subscribers) = shard.get_mut(name) {
            subscribers.remove(address);
            if subscribers.0.is_empty() {
                shard.remove(name);
            }
        }
    }

    fn names(&self, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let mut names = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            let wanted = shard.keys().filter(|name| pattern.is_none_or(|p| glob_match(p, name)));
            names.extend(wanted.cloned());
        }
        names.sort_unstable();
        names
    }
}

impl Hub {
    /// Whether any subscription can receive keyspace events.
    #[must_use]
    pub fn has_event_subscribers(&self) -> bool {
        self.event_subscriptions.load(Relaxed) > 0
    }

    /// Counts a new subscription that can receive keyspace events.
    pub(crate) fn add_event_subscription(&self) {
        self.event_subscriptions.fetch_add(1, Relaxed);
    }

    /// Reverses [`Hub::add_event_subscription`].
    pub(crate) fn remove_event_subscription(&self) {
        self.event_subscriptions.fetch_sub(1, Relaxed);
    }

    fn of(&self, kind: Kind) -> &Channels {
        match kind {
            Kind::Plain => &self.plain,
            Kind::Shard => &self.shard,
        }
    }

    /// Adds a subscriber, which must not already subscribe to this channel. Returns the hub's
    /// shared copy of the channel's name.
    pub fn subscribe(&self, kind: Kind, channel: &[u8], address: Address) -> Arc<[u8]> {
        self.of(kind).subscribe(channel, address)
    }

    /// Removes a subscriber.
    pub fn unsubscribe(&self, kind: Kind, channel: &[u8], address: Address) {
        self.of(kind).unsubscribe(channel, address);
    }

    /// Adds a subscriber, which must not already subscribe to this pattern.
    pub fn subscribe_pattern(&self, pattern: &[u8], address: Address) -> Arc<[u8]> {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, subscribers)) = patterns.iter_mut().find(|(p, _)| **p == *pattern) {
            subscribers.add(address);
            return Arc::clone(known);
        }
        let known: Arc<[u8]> = pattern.into();
        let mut subscribers = Subscribers::default();
        subscribers.add(address);
        patterns.push((Arc::clone(&known), subscribers));
        known
    }

    /// Removes a subscriber of a pattern.
    pub fn unsubscribe_pattern(&self, pattern: &[u8], address: Address) {
        let mut patterns = self.patterns.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = patterns.iter().position(|(known, _)| **known == *pattern) {
            patterns[at].1.remove(address);
            if patterns[at].1.0.is_empty() {
                patterns.remove(at);
            }
        }
    }

    /// Sends a message to all subscribers and returns their number.
    pub fn publish(
        &self,
        post: &dyn Post,
        kind: Kind,
        message: (&[u8], &[u8]),
        depends_on: Lsn,
    ) -> usize {
        self.publish_if_valid(post, kind, message, depends_on, Basis::Final)
    }

    /// Like [`Hub::publish`], for a message that a change of primary may void.
    pub(crate) fn publish_if_valid(
        &self,
        post: &dyn Post,
        kind: Kind,
        message: (&[u8], &[u8]),
        depends_on: Lsn,
        basis: Basis,
    ) -> usize {
        let conditions =
            Conditions { audience: Audience::All, depends_on: Some(depends_on), basis };
        self.send(post, kind, message, conditions)
    }

    /// Like [`Hub::publish`], but subscribers outside `audience` are only counted.
    pub fn publish_to(
        &self,
        post: &dyn Post,
        audience: Audience,
        kind: Kind,
        message: (&[u8], &[u8]),
        depends_on: Option<Lsn>,
    ) -> usize {
        self.send(post, kind, message, Conditions { audience, depends_on, basis: Basis::Final })
    }

    fn send(
        &self,
        post: &dyn Post,
        kind: Kind,
        (channel, payload): (&[u8], &[u8]),
        conditions: Conditions,
    ) -> usize {
        let subject = Subject::of(channel, payload).map(Arc::new);
        // Held to the end, because the lock order determines the message order.
        let shard = self.of(kind).lock(channel);
        let mut receivers = 0;
        if let Some((name, subscribers)) = shard.get_key_value(channel) {
            let (source, word) = match kind {
                Kind::Plain => (Source::Channel(Arc::clone(name)), &b"message"[..]),
                Kind::Shard => (Source::ShardChannel(Arc::clone(name)), &b"smessage"[..]),
            };
            let body = encode(&[word, channel, payload]);
            subscribers.send(post, conditions, &source, &body, subject.as_ref());
            receivers += subscribers.len();
        }
        if kind == Kind::Plain {
            let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
            for (pattern, subscribers) in patterns.iter().filter(|(p, _)| glob_match(p, channel)) {
                let body = encode(&[b"pmessage", pattern, channel, payload]);
                let source = Source::Pattern(Arc::clone(pattern));
                subscribers.send(post, conditions, &source, &body, subject.as_ref());
                receivers += subscribers.len();
            }
        }
        drop(shard);
        receivers
    }

    /// The number of clients that would receive a message.
    #[must_use]
    pub fn receivers(&self, kind: Kind, channel: &[u8]) -> usize {
        let direct = self.subscribers(kind, channel);
        if kind == Kind::Shard {
            return direct;
        }
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        let matching = patterns.iter().filter(|(pattern, _)| glob_match(pattern, channel));
        direct + matching.map(|(_, subscribers)| subscribers.len()).sum::<usize>()
    }

    /// The number of a channel's subscribers, not counting patterns.
    #[must_use]
    pub fn subscribers(&self, kind: Kind, channel: &[u8]) -> usize {
        self.of(kind).lock(channel).get(channel).map_or(0, Subscribers::len)
    }

    /// The sorted names of the channels with subscribers, optionally filtered by a pattern.
    #[must_use]
    pub fn channels(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        self.of(kind).names(pattern)
    }

    /// This node's answer to a census.
    #[must_use]
    pub fn tally(&self, query: &Query) -> Tally {
        let kind = |is_sharded| if is_sharded { Kind::Shard } else { Kind::Plain };
        let count = |is_sharded, name: &[u8]| {
            let count = self.subscribers(kind(is_sharded), name) as u64;
            (count > 0).then(|| (name.to_vec(), count))
        };
        match query {
            Query::Subscribers { is_sharded, names } => {
                names.iter().filter_map(|name| count(*is_sharded, name)).collect()
            }
            Query::Channels { is_sharded, pattern } => {
                let names = self.channels(kind(*is_sharded), pattern.as_deref());
                names.iter().filter_map(|name| count(*is_sharded, name)).collect()
            }
            Query::Patterns => {
                let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
                patterns.iter().map(|(name, all)| (name.to_vec(), all.len() as u64)).collect()
            }
        }
    }

    /// The number of patterns that have subscribers.
    #[must_use]
    pub fn patterns(&self) -> usize {
        self.patterns.read().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// The subscribers of the patterns that `is_wanted` selects.
    pub(crate) fn pattern_subscribers(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<Address> {
        let patterns = self.patterns.read().unwrap_or_else(PoisonError::into_inner);
        let lists = patterns.iter().filter(|(it, _)| is_wanted(it)).flat_map(|(_, it)| &it.0);
        lists.flat_map(|(_, list)| list.iter().copied()).collect()
    }
}
