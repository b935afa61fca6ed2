//! A source's end of an event stream.
//!
//! Invariant: an event is sent once its record is committed, in the role in which it was raised.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_config::event_classes::if_on;
use trefoil_replica::feed::notify::{ListenerId, Relation, Want};

use super::super::keeper::Keeper;
use super::super::side_stream::SideStream;
use super::{Message, NOT_PERMITTED};
use crate::node::Node;

/// The events that are taken from the queue at a time.
const BATCH_EVENTS: usize = 256;
/// A listener can learn of a new leader before that node does. Its stream waits this long for the
/// role, because it would miss the first events if it had to try again.
const ROLE_WAIT_MS: u64 = 1_000;
const GAP: &str = "it has missed events, or this node has not kept up with them";

/// Sends one listener its events.
pub(in super::super) struct Outlet {
    listener: ListenerId,
    relation: Relation,
    /// It may ask for more than this node's flags select.
    may_choose: bool,
    /// The role in which this node serves the stream, or `None` until it leads.
    role_generation: Option<u64>,
    want: Option<Want>,
    /// This node's flags as last confirmed, or `None` while a confirmation is owed.
    confirmed_flags: Option<u64>,
}

impl Keeper<Outlet> {
    /// Unless the listener `may_choose`, it gets only the events that this node's flags select.
    pub(in super::super) fn accept(
        &mut self,
        stream: SideStream,
        relation: Relation,
        may_choose: bool,
        node: &Node,
        worker: usize,
    ) {
        let outlet = Outlet {
            listener: node.replica.notifier.add(relation, worker),
            relation,
            may_choose,
            role_generation: None,
            want: None,
            confirmed_flags: None,
        };
        self.streams.push((stream, outlet));
    }

    /// Returns whether a stream is waiting for a commit or for the leader's role.
    pub(in super::super) fn step(
        &mut self,
        node: &Node,
        now_ms: u64,
        wall_ms: &dyn Fn() -> u64,
    ) -> bool {
        let mut is_waiting = false;
        let failed = self.poll(now_ms, |stream, outlet| {
            is_waiting |= outlet.step(stream, node, now_ms, wall_ms)?;
            Ok(())
        });
        failed.iter().for_each(|(_, outlet)| node.replica.notifier.remove(outlet.listener));
        is_waiting
    }
}

impl Outlet {
    fn step(
        &mut self,
        stream: &mut SideStream,
        node: &Node,
        now_ms: u64,
        wall_ms: &dyn Fn() -> u64,
    ) -> io::Result<bool> {
        let replica = &node.replica;
        if self.role_generation.is_none() && !replica.replication.is_leading() {
            // A leaderless listener can choose another source instead.
            let may_wait =
                now_ms < stream.opened_ms + ROLE_WAIT_MS && !node.topology().is_leaderless();
            return if may_wait { Ok(true) } else { Err(ErrorKind::ConnectionAborted.into()) };
        }
        let generation =
            *self.role_generation.get_or_insert_with(|| replica.replication.role_generation());
        while let Some(want) = stream.take::<Want>(now_ms)? {
            let ends_overlap = self.want.is_some_and(|it| it.shards & !want.shards != 0);
            if ends_overlap && replica.merging.lags_beyond_overlap(wall_ms()) {
                return Err(stream.close(GAP));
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
        let committed = if replica.is_gated() { replica.released() } else { Lsn(u64::MAX) };
        // Checked afterwards: a later role's commit position says nothing about these events.
        if !replica.replication.is_leading() || replica.replication.role_generation() != generation
        {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        // The listener leaves at the confirmation of an empty request, so that one comes last.
        let is_ending = self.want.is_some_and(|it| it.shards == 0);
        if !is_ending {
            self.confirm(stream, node);
        }
        while stream.flush() {
            let Some((events, has_more)) =
                replica.notifier.take(self.listener, &replica.keyspace, committed, BATCH_EVENTS)
            else {
                return Err(stream.close(GAP));
            };
            if events.is_empty() {
                if is_ending && !has_more {
                    self.confirm(stream, node);
                    stream.flush();
                }
                return Ok(has_more);
            }
            for (after, notice) in events {
                stream.put(&Message::Event { after, notice });
            }
        }
        Ok(false)
    }

    /// Answers the latest [`Want`], and reports a change of this node's flags.
    fn confirm(&mut self, stream: &mut SideStream, node: &Node) {
        let flags = node.replica.settings.notify.load(Relaxed);
        let Some(want) = self.want else { return };
        if self.confirmed_flags == Some(flags) {
            return;
        }
        // A leaderless node passes on the events of other nodes, which must be sending them first.
        let relays = self.relation != Relation::Peer && node.topology().merges();
        if !relays || node.request_events(if_on(want.classes)) {
            stream.put(&Message::Confirmed { want, flags });
            self.confirmed_flags = Some(flags);
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_replica::single_leader::replication::Role;
    use trefoil_wire::mux::Mux;

    use super::*;
    use crate::event_loop::Purpose;
    use crate::event_loop::stream::SharedMux;
    use crate::testing::TestNode;

    #[test]
    fn a_stream_waits_briefly_for_its_source_to_lead() {
        crate::worker::install_commands(std::iter::empty(), &[]);
        let (node, dialer) = (TestNode::with_workers(1).node, SharedMux::new(Mux::dialer()));
        let (listener, replication) = (SharedMux::new(Mux::listener()), &node.replica.replication);
        replication.set_role(Role::Following);
        let ids = [(); 2].map(|()| dialer.lock().open(b"header", 0));
        listener.lock().receive(dialer.lock().unsent(), &mut Vec::new()).expect("valid frames");
        let [mut timely, mut late] = ids.map(|id| {
            let purpose = Purpose::Events(Relation::Peer);
            let stream = SideStream::new(Some(listener.stream(id)), node.id, purpose, 0);
            let mut outlets = Keeper::<Outlet>::default();
            outlets.accept(stream, Relation::Peer, true, &node, 0);
            outlets
        });
        let survives = |outlets: &mut Keeper<Outlet>, now_ms| {
            outlets.step(&node, now_ms, &|| 0);
            !outlets.streams.is_empty()
        };
        assert!(survives(&mut timely, 0) && survives(&mut late, 0));
        assert!(!survives(&mut late, ROLE_WAIT_MS));
        replication.set_role(Role::Leading);
        assert!(survives(&mut timely, 10) && survives(&mut timely, 2 * ROLE_WAIT_MS));
        replication.set_role(Role::Following);
        assert!(!survives(&mut timely, 2 * ROLE_WAIT_MS));
    }
}
