//! The queue of pub/sub messages for subscribers on other nodes.
//!
//! Messages are not logged, so a detached follower misses them, as a disconnected client does. The
//! queue is bounded: messages that don't fit are dropped and counted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_clock::{Lsn, NodeId};

/// The channel on which a node publishes each conflict, with its key at the end of the message.
pub const CONFLICTS_CHANNEL: &[u8] = b"__trefoil__:conflicts";

/// The maximum bytes of queued messages.
const BYTES_MAX: usize = 32 << 20;

/// A published message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Posted {
    /// The kind of channel.
    pub kind: Kind,
    /// The channel.
    pub channel: Box<[u8]>,
    /// The message.
    pub payload: Box<[u8]>,
    /// The message must not be delivered before this record is visible.
    pub after: Lsn,
}

impl Posted {
    fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len() + size_of::<Posted>()
    }
}

/// A message, and the follower on which it was published, which must not receive it again.
pub type Queued = (Posted, Option<NodeId>);

/// Published messages waiting to be sent to other nodes.
#[derive(Default)]
pub struct Outbox {
    /// Whether the queue has a consumer.
    wanted: AtomicBool,
    waiting: Mutex<Waiting>,
    /// The number of messages dropped because the queue was full.
    pub dropped: AtomicU64,
}

#[derive(Default)]
struct Waiting {
    messages: VecDeque<Queued>,
    /// The total size of `messages`.
    bytes: usize,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether there is any node to send messages to.
    #[inline]
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Enables the queue, or disables and clears it. Called by the peer thread.
    pub fn set_wanted(&self, wanted: bool) {
        self.wanted.store(wanted, Ordering::Relaxed);
        if !wanted {
            *self.lock() = Waiting::default();
        }
    }

    /// Whether no message is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().messages.is_empty()
    }

    /// Queues a message, or drops it if the queue is full.
    pub fn put(&self, posted: Posted) {
        self.put_from(posted, None);
    }

    /// Like [`Outbox::put`], for a message that may have come from a follower.
    pub fn put_from(&self, posted: Posted, origin: Option<NodeId>) {
        let mut waiting = self.lock();
        if waiting.bytes + posted.bytes() > BYTES_MAX {
            drop(waiting);
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        waiting.bytes += posted.bytes();
        waiting.messages.push_back((posted, origin));
    }

    /// Takes the oldest message if the record that it waits for is at most `applied`.
    pub fn take(&self, applied: Lsn) -> Option<Posted> {
        self.take_with_origin(applied).map(|(posted, _)| posted)
    }

    /// Like [`Outbox::take`], and also returns the follower that the message came from.
    pub fn take_with_origin(&self, applied: Lsn) -> Option<Queued> {
        let mut waiting = self.lock();
        let (posted, origin) =
            waiting.messages.pop_front_if(|(posted, _)| posted.after <= applied)?;
        waiting.bytes -= posted.bytes();
        debug_assert_eq!(
            waiting.messages.is_empty(),
            waiting.bytes == 0,
            "the byte count matches the queued messages"
        );
        Some((posted, origin))
    }
}

/// The two kinds of channels, which have separate namespaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// SUBSCRIBE and PUBLISH. Patterns match only these.
    Plain,
    /// SSUBSCRIBE and SPUBLISH.
    Shard,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn posted(after: u64, len: usize) -> Posted {
        let (channel, payload) = (b"c"[..].into(), vec![7; len].into());
        Posted { kind: Kind::Plain, channel, payload, after: Lsn(after) }
    }

    #[test]
    fn messages_leave_in_order_and_not_before_their_record() {
        let outbox = Outbox::default();
        outbox.put(posted(5, 1));
        outbox.put(posted(3, 1));
        assert_eq!(outbox.take(Lsn(4)), None, "the later one does not overtake");
        assert_eq!(outbox.take(Lsn(5)), Some(posted(5, 1)));
        assert_eq!(outbox.take(Lsn(5)), Some(posted(3, 1)));
        assert_eq!(outbox.take(Lsn(5)), None);
    }

    #[test]
    fn messages_that_do_not_fit_are_dropped_and_counted() {
        let outbox = Outbox::default();
        outbox.put(posted(0, BYTES_MAX / 2));
        outbox.put(posted(0, BYTES_MAX / 2));
        assert_eq!(outbox.dropped.load(Ordering::Relaxed), 1);
        assert!(outbox.take(Lsn(0)).is_some() && outbox.take(Lsn(0)).is_none());
        outbox.put(posted(0, BYTES_MAX / 2));
        outbox.set_wanted(false);
        assert_eq!(outbox.take(Lsn(0)), None);
    }
}
