//! The pub/sub subscriptions of one session.
//!
//! Invariants: a name is listed here exactly if the hub lists the session as its subscriber. A
//! session with any subscription has `Restrictions::SUBSCRIBED`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashSet;
use trefoil_cluster::state::SlotSet;
use trefoil_replica::feed::outbox::Kind;
use trefoil_store::slot::slot_of;
use trefoil_wire::resp::{Reply, ReplyBuf};

use crate::clients::Mark;
use crate::mail::delivery::{Delivery, Source};
use crate::node::pubsub::Hub;
use crate::session::{Restrictions, Session};

/// The channels and patterns that a connection subscribes to.
#[derive(Default)]
pub struct Subscriptions {
    channels: HashSet<Arc<[u8]>>,
    patterns: HashSet<Arc<[u8]>>,
    shard_channels: HashSet<Arc<[u8]>>,
    /// The approximate memory of all of them, here and in the hub.
    pub(super) bytes: usize,
    /// When the first of them began, on the clock of messages.
    since_ms: i64,
    /// The number of them that can receive keyspace events, and the node's gaps before the first.
    of_events: (usize, u64),
}

/// The memory of a subscription besides its name.
const OVERHEAD_BYTES: usize = 128;

/// The kind of a subscription: SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    /// Channels.
    Channel,
    /// Patterns.
    Pattern,
    /// Shard channels.
    ShardChannel,
}

impl Topic {
    /// Whether a subscription to `name` can receive keyspace events. A pattern is judged by its
    /// start.
    #[must_use]
    pub fn may_receive_events(self, name: &[u8]) -> bool {
        let wildcard = name.iter().position(|byte| b"*?[\\".contains(byte));
        [b"__keyspace@", b"__keyevent@"].iter().any(|prefix| match (self, wildcard) {
            (Topic::ShardChannel, _) => false,
            (Topic::Pattern, Some(at)) if at < prefix.len() => prefix.starts_with(&name[..at]),
            (Topic::Channel | Topic::Pattern, _) => name.starts_with(*prefix),
        })
    }
}

impl Subscriptions {
    fn of(&mut self, topic: Topic) -> &mut HashSet<Arc<[u8]>> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::ShardChannel => &mut self.shard_channels,
        }
    }
}

impl Session {
    /// Appends a message to the output. Returns false if the session has unsubscribed since, or
    /// may not see it.
    pub fn deliver(&self, delivery: &Delivery, out: &mut ReplyBuf) -> bool {
        let is_included = |since_ms| delivery.audience.includes(&self.record.local, since_ms);
        let is_addressed = self.subscribed_ms().is_some_and(is_included)
            && self.listens_to(&delivery.source)
            && delivery.subject.as_ref().is_none_or(|it| it.is_seen_by(&self.login.reader()));
        is_addressed.then(|| delivery.write(self.protocol, out)).is_some()
    }

    /// Since when the session has had a subscription, on the clock of messages.
    pub(crate) fn subscribed_ms(&self) -> Option<i64> {
        self.subscriptions.as_ref().map(|all| all.since_ms)
    }

    /// Whether it has subscribed to keyspace events before the last of this many gaps in them.
    pub(crate) fn has_missed_events(&self, gaps: u64) -> bool {
        let of_events = self.subscriptions.as_ref().map(|all| all.of_events);
        of_events.is_some_and(|(count, before)| count > 0 && before < gaps) && !self.is_sentinel()
    }

    /// Whether the session has this subscription.
    #[must_use]
    pub fn listens_to(&self, source: &Source) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| match source {
            Source::Channel(name) => subscriptions.channels.contains(name),
            Source::Pattern(name) => subscriptions.patterns.contains(name),
            Source::ShardChannel(name) => subscriptions.shard_channels.contains(name),
        })
    }

    /// Adds a subscription, unless the session already has it. `event_gaps` is the number of gaps
    /// in the node's keyspace events so far.
    pub fn subscribe(
        &mut self,
        hub: &Hub,
        topic: Topic,
        name: &[u8],
        now_ms: i64,
        event_gaps: u64,
    ) {
        let address = self.address;
        let first = || Box::new(Subscriptions { since_ms: now_ms, ..Subscriptions::default() });
        let subscriptions = self.subscriptions.get_or_insert_with(first);
        if !subscriptions.of(topic).contains(name) {
            subscriptions.bytes += name.len() + OVERHEAD_BYTES;
            if topic.may_receive_events(name) {
                hub.add_event_subscription();
                let (count, before) = subscriptions.of_events;
                subscriptions.of_events = (count + 1, if count == 0 { event_gaps } else { before });
            }
            subscriptions.of(topic).insert(match topic {
                Topic::Channel => hub.subscribe(Kind::Plain, name, address),
                Topic::Pattern => hub.subscribe_pattern(name, address),
                Topic::ShardChannel => hub.subscribe(Kind::Shard, name, address),
            });
        }
        self.on_subscriptions_changed();
    }

    /// Removes a subscription, if the session has it.
    pub fn unsubscribe(&mut self, hub: &Hub, topic: Topic, name: &[u8]) {
        let address = self.address;
        let Some(subscriptions) = &mut self.subscriptions else { return };
        if subscriptions.of(topic).remove(name) {
            subscriptions.bytes -= name.len() + OVERHEAD_BYTES;
            if topic.may_receive_events(name) {
                hub.remove_event_subscription();
                subscriptions.of_events.0 -= 1;
            }
            match topic {
                Topic::Channel => hub.unsubscribe(Kind::Plain, name, address),
                Topic::Pattern => hub.unsubscribe_pattern(name, address),
                Topic::ShardChannel => hub.unsubscribe(Kind::Shard, name, address),
            }
        }
        self.on_subscriptions_changed();
    }

    /// Removes all subscriptions, for RESET or when the connection closes.
    pub fn unsubscribe_all(&mut self, hub: &Hub) {
        for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
            for name in self.subscribed_to(topic) {
                self.unsubscribe(hub, topic, &name);
            }
        }
    }

    /// Ends the subscriptions to shard channels whose slots this node's shard no longer owns, and
    /// tells the client so that it subscribes at the new owner. Returns whether there were any.
    pub fn leave_moved_channels(&mut self, hub: &Hub, owned: &SlotSet, out: &mut ReplyBuf) -> bool {
        let mut moved = self.subscribed_to(Topic::ShardChannel);
        moved.retain(|name| !owned.has_slot(slot_of(name)));
        for name in &moved {
            self.unsubscribe(hub, Topic::ShardChannel, name);
            let mut reply = Reply::new(out, self.protocol);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(name);
            reply.integer(self.subscription_count(Topic::ShardChannel) as i64);
        }
        !moved.is_empty()
    }

    /// The sorted names that it subscribes to.
    pub fn subscribed_to(&self, topic: Topic) -> Vec<Arc<[u8]>> {
        let mut names: Vec<Arc<[u8]>> = match (&self.subscriptions, topic) {
            (None, _) => Vec::new(),
            (Some(all), Topic::Channel) => all.channels.iter().cloned().collect(),
            (Some(all), Topic::Pattern) => all.patterns.iter().cloned().collect(),
            (Some(all), Topic::ShardChannel) => all.shard_channels.iter().cloned().collect(),
        };
        names.sort_unstable();
        names
    }

    /// The count in the reply to a subscribe or unsubscribe command of this kind.
    pub fn subscription_count(&self, topic: Topic) -> usize {
        self.subscriptions.as_ref().map_or(0, |all| match topic {
            Topic::Channel | Topic::Pattern => all.channels.len() + all.patterns.len(),
            Topic::ShardChannel => all.shard_channels.len(),
        })
    }

    fn on_subscriptions_changed(&mut self) {
        let counts = self.subscriptions.as_ref().map_or([0; 3], |all| {
            [all.channels.len(), all.patterns.len(), all.shard_channels.len()]
        });
        self.record.channels.store(counts[0] as u32, Relaxed);
        self.record.patterns.store(counts[1] as u32, Relaxed);
        self.record.shard_channels.store(counts[2] as u32, Relaxed);
        if counts == [0; 3] {
            self.subscriptions = None;
            self.restrictions.clear(Restrictions::SUBSCRIBED);
            self.record.unmark(Mark::PUBSUB);
        } else {
            self.restrictions.set(Restrictions::SUBSCRIBED);
            self.record.mark(Mark::PUBSUB);
        }
    }
}
