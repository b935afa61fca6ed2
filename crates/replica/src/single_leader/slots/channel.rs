//! Messages, replies and timeouts on a shard link.

use super::catalog::Draft;
use super::message::{Message, frame_len};
use super::wait::{Halt, IDLE_POLL_US, SECOND_US, failed};
use crate::peers::link::{Disconnect, IdleTimer, Link};

/// How long either side waits for the other, unless a step has its own limit.
pub(super) const TIMEOUT_US: u64 = 30 * SECOND_US;

/// One end of a link between two shards' leaders.
pub(super) struct Channel {
    pub(super) link: Link,
    /// A wait for the peer fails once no byte has moved for this long.
    pub(super) timeout_us: u64,
    /// The catalog with which the link will begin.
    pub(super) draft: Option<Draft>,
    awaits_reply: bool,
    idle: IdleTimer,
}

impl Channel {
    pub(super) fn new(link: Link) -> Channel {
        let idle = IdleTimer::default();
        Channel { link, timeout_us: TIMEOUT_US, draft: None, awaits_reply: false, idle }
    }

    pub(super) fn close(&mut self) {
        *self = Channel::new(Link::default());
    }

    /// Queues a message.
    pub(super) fn send(&mut self, message: Message<'_>) -> Result<(), Halt> {
        message
            .encode(&mut self.link.output)
            .ok_or_else(|| failed("a value is too long to be moved"))
    }

    /// Queues a message whose reply [`Channel::ready`] waits for.
    pub(super) fn call(&mut self, message: Message<'_>) -> Result<(), Halt> {
        assert!(!self.awaits_reply, "a shard link has one call at a time");
        self.awaits_reply = true;
        self.send(message)
    }

    /// Succeeds once all output has been sent and any call has been answered.
    pub(super) fn ready(&mut self, now_us: u64) -> Result<(), Halt> {
        if self.link.is_dialing() {
            return Err(Halt::Until(now_us + IDLE_POLL_US));
        }
        if !self.link.output.is_empty() {
            return Err(self.wait_for_peer(now_us));
        }
        if self.awaits_reply {
            if self.peek(now_us)? != Message::Done {
                return Err(failed("unexpected reply"));
            }
            self.consume();
            self.awaits_reply = false;
        }
        Ok(())
    }

    /// Returns the next message, which stays in the buffer until [`Channel::consume`].
    pub(super) fn peek(&mut self, now_us: u64) -> Result<Message<'_>, Halt> {
        let Some(len) = frame_len(self.link.input.unread()) else {
            let halt = self.wait_for_peer(now_us);
            self.link.is_starved = matches!(halt, Halt::Until(_));
            return Err(halt);
        };
        Message::decode(&self.link.input.unread()[..len]).ok_or_else(|| failed("malformed message"))
    }

    /// Drops the message that [`Channel::peek`] has returned.
    pub(super) fn consume(&mut self) {
        let len = frame_len(self.link.input.unread()).expect("a whole frame was peeked at");
        self.link.input.consume(len);
    }

    fn wait_for_peer(&mut self, now_us: u64) -> Halt {
        match self.link.disconnect() {
            Some(Disconnect::Eof) => failed("the other leader closed the connection"),
            Some(Disconnect::Failed(reason)) => failed(reason),
            None if self.idle.idle_us(self.link.events, now_us) >= self.timeout_us => {
                failed("the other leader is not responding")
            }
            None => Halt::Until(now_us + IDLE_POLL_US),
        }
    }
}
