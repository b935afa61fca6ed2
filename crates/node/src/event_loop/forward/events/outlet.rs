//! A source's end of an event stream.
//!
//! Invariant: an event is sent once its record is committed, in the role in which it was raised.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_config::event_classes::if_on;
use trefoil_replica::feed::notify::{ListenerId, Relation, Want};

use super::super::bus::NO_CONNECTION;
use super::super::framed::Framed;
use super::super::stream::Stream;
use super::{Message, SILENCE_MS_MAX};
use crate::node::Node;

/// The events that are taken from the queue at a time.
const BATCH_EVENTS: usize = 256;

/// Sends one listener its events.
pub(super) struct Outlet {
    stream: Framed,
    pub(super) listener: ListenerId,
    relation: Relation,
    role_generation: u64,
    want: Option<Want>,
    /// This node's flags as last confirmed, or `None` while a confirmation is owed.
    confirmed_flags: Option<u64>,
    heard_ms: Option<u64>,
}

impl Outlet {
    pub(super) fn accept(stream: Stream, relation: Relation, node: &Node, worker: usize) -> Outlet {
        stream.accept(NO_CONNECTION);
        Outlet {
            stream: Framed::new(stream),
            listener: node.replica.notifier.add(relation, worker),
            relation,
            role_generation: node.replica.replication.role_generation(),
            want: None,
            confirmed_flags: None,
            heard_ms: None,
        }
    }

    /// Returns whether events are waiting for a commit. After an error, the stream must be closed.
    pub(super) fn step(&mut self, node: &Node, now_ms: u64) -> io::Result<bool> {
        let replica = &node.replica;
        while let Some(want) = self.stream.take::<Want>(|| self.heard_ms = Some(now_ms))? {
            if self.want.replace(want) != Some(want) {
                replica.notifier.set_want(self.listener, want);
            }
            self.confirmed_flags = None;
        }
        if now_ms > *self.heard_ms.get_or_insert(now_ms) + SILENCE_MS_MAX {
            return Err(ErrorKind::TimedOut.into());
        }
        let committed = if replica.is_gated() { replica.released() } else { Lsn(u64::MAX) };
        // Checked afterwards: a later role's commit position says nothing about these events.
        if !replica.replication.is_leading()
            || replica.replication.role_generation() != self.role_generation
        {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        self.confirm(node);
        while self.stream.flush() {
            let (events, has_more) = replica.notifier.take(self.listener, committed, BATCH_EVENTS);
            if events.is_empty() {
                return Ok(has_more);
            }
            for (after, notice) in events {
                self.stream.put(&Message::Event { after, notice });
            }
        }
        Ok(false)
    }

    /// Answers the latest [`Want`], and reports a change of this node's flags.
    fn confirm(&mut self, node: &Node) {
        let flags = node.replica.settings.notify.load(Relaxed);
        let Some(want) = self.want.filter(|_| self.confirmed_flags != Some(flags)) else { return };
        // A leaderless node passes on the events of other nodes, which must be sending them first.
        let relays = self.relation != Relation::Peer && node.topology().merges();
        if !relays || node.request_events(if_on(want.classes)) {
            self.stream.put(&Message::Confirmed { want, flags });
            self.confirmed_flags = Some(flags);
        }
    }
}
