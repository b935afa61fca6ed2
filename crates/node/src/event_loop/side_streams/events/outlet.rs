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
use super::{Message, NOT_PERMITTED, SILENCE_MS_MAX};
use crate::event_loop::stream::Stream;
use crate::node::Node;

/// The events that are taken from the queue at a time.
const BATCH_EVENTS: usize = 256;
/// A listener can learn of a new leader before that node does. Its stream waits this long for the
/// role, because it would miss the first events if it had to try again.
const ROLE_WAIT_MS: u64 = 1_000;

/// Sends one listener its events.
pub(super) struct Outlet {
    stream: Framed,
    pub(super) listener: ListenerId,
    relation: Relation,
    /// It may ask for more than this node's flags select.
    may_choose: bool,
    /// The role in which this node serves the stream, or `None` until it leads.
    role_generation: Option<u64>,
    want: Option<Want>,
    /// This node's flags as last confirmed, or `None` while a confirmation is owed.
    confirmed_flags: Option<u64>,
    heard_ms: Option<u64>,
}

impl Outlet {
    pub(super) fn accept(
        stream: Stream,
        (relation, may_choose): (Relation, bool),
        node: &Node,
        worker: usize,
    ) -> Outlet {
        stream.accept(NO_CONNECTION);
        Outlet {
            stream: Framed::new(stream),
            listener: node.replica.notifier.add(relation, worker),
            relation,
            may_choose,
            role_generation: None,
            want: None,
            confirmed_flags: None,
            heard_ms: None,
        }
    }

    /// Returns whether the stream is waiting for a commit or for the leader's role. After an error,
    /// it must be closed.
    pub(super) fn step(&mut self, node: &Node, (now_ms, wall_ms): (u64, u64)) -> io::Result<bool> {
        let replica = &node.replica;
        if self.role_generation.is_none() && !replica.replication.is_leading() {
            let waited_ms = now_ms - *self.heard_ms.get_or_insert(now_ms);
            // A leaderless listener can choose another source instead.
            let may_wait = waited_ms < ROLE_WAIT_MS && !node.topology().is_leaderless();
            return if may_wait { Ok(true) } else { Err(ErrorKind::ConnectionAborted.into()) };
        }
        let generation =
            *self.role_generation.get_or_insert_with(|| replica.replication.role_generation());
        while let Some(want) = self.stream.take::<Want>(|| self.heard_ms = Some(now_ms))? {
            let ends_overlap = self.want.is_some_and(|it| it.shards & !want.shards != 0);
            if ends_overlap && replica.merging.lags_beyond_overlap(wall_ms) {
                return self.close_for_gap();
            }
            if self.want.replace(want) != Some(want) {
                let allowed =
                    if self.may_choose { u64::MAX } else { replica.settings.notify.load(Relaxed) };
                if want.classes & !allowed != 0 {
                    tracing::warn!(
                        "A follower gets only the events that this node's flags select: \
                         {NOT_PERMITTED}"
                    );
                }
                let classes = want.classes & allowed;
                replica.notifier.set_want(self.listener, Want { classes, ..want });
            }
            self.confirmed_flags = None;
        }
        if now_ms > *self.heard_ms.get_or_insert(now_ms) + SILENCE_MS_MAX {
            return Err(ErrorKind::TimedOut.into());
        }
        let committed = if replica.is_gated() { replica.released() } else { Lsn(u64::MAX) };
        // Checked afterwards: a later role's commit position says nothing about these events.
        if !replica.replication.is_leading() || replica.replication.role_generation() != generation
        {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        // The listener leaves at the confirmation of an empty request, so that one comes last.
        let is_ending = self.want.is_some_and(|it| it.shards == 0);
        if !is_ending {
            self.confirm(node);
        }
        while self.stream.flush() {
            let Some((events, has_more)) =
                replica.notifier.take(self.listener, &replica.keyspace, committed, BATCH_EVENTS)
            else {
                return self.close_for_gap();
            };
            if events.is_empty() {
                if is_ending && !has_more {
                    self.confirm(node);
                    self.stream.flush();
                }
                return Ok(has_more);
            }
            for (after, notice) in events {
                self.stream.put(&Message::Event { after, notice });
            }
        }
        Ok(false)
    }

    fn close_for_gap(&self) -> io::Result<bool> {
        self.stream.close("it has missed events, or this node has not kept up with them");
        Err(ErrorKind::ConnectionAborted.into())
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

#[cfg(test)]
mod tests {
    use trefoil_replica::single_leader::replication::Role;
    use trefoil_wire::mux::Mux;

    use super::*;
    use crate::event_loop::stream::SharedMux;
    use crate::testing::TestNode;

    #[test]
    fn a_stream_waits_briefly_for_its_source_to_lead() {
        let (node, dialer) = (TestNode::with_workers(1).node, SharedMux::new(Mux::dialer()));
        let (listener, replication) = (SharedMux::new(Mux::listener()), &node.replica.replication);
        replication.set_role(Role::Following);
        let ids = [(); 2].map(|()| dialer.lock().open(b"header", 0));
        listener.lock().receive(dialer.lock().unsent(), &mut Vec::new()).expect("valid frames");
        let [mut timely, mut late] =
            ids.map(|id| Outlet::accept(listener.stream(id), (Relation::Peer, true), &node, 0));
        assert!(timely.step(&node, (0, 0)).is_ok() && late.step(&node, (0, 0)).is_ok());
        assert!(late.step(&node, (ROLE_WAIT_MS, 0)).is_err());
        replication.set_role(Role::Leading);
        assert!(
            timely.step(&node, (10, 0)).is_ok()
                && timely.step(&node, (2 * ROLE_WAIT_MS, 0)).is_ok()
        );
        replication.set_role(Role::Following);
        assert!(timely.step(&node, (2 * ROLE_WAIT_MS, 0)).is_err());
    }
}
