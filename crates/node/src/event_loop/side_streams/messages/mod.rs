//! Opens and drives a worker's message streams, whose frames are in [`exchange`].
//!
//! A follower or proxy dials its leader once it has had a subscriber or a publisher, and messages
//! flow both ways. A leader dials the peers that it sends to.

mod causal;
mod exchange;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;

use super::keeper::Keeper;
use super::side_stream::SideStream;
use crate::event_loop::Purpose;
use crate::node::Node;
use crate::node::pubsub::Neighbor;
use crate::session::Login;
use exchange::{Exchange, Interest, Terms};

/// The message streams of one worker.
#[derive(Default)]
pub(super) struct MessageStreams {
    pub(super) keeper: Keeper<Exchange>,
    /// The streams were last planned for a node with subscribers.
    has_subscribers: bool,
}

impl MessageStreams {
    /// Without a `login`, the other node only receives, as it could on a replication link.
    pub(super) fn accept(&mut self, mut stream: SideStream, node: &Node, login: Option<Login>) {
        let interest = if login.is_some() { Interest::Direct } else { Interest::Nothing };
        let terms = Terms { neighbor: stream.neighbor(), interest, only_repairs: false };
        let exchange = Exchange::new(&mut stream, node, terms, login);
        self.keeper.streams.push((stream, exchange));
    }

    /// Receives and sends messages, and follows changes of the topology. Returns whether messages
    /// are waiting for a record to be merged, committed or applied.
    pub(super) fn step(&mut self, node: &Node, worker: u32, now_ms: u64) -> bool {
        let has_subscribers = node.enrollment.is_wanted.load(Relaxed);
        // A region's followers acknowledge messages, so that publishers wait for no other region.
        let listens = has_subscribers
            || (node.publishes_across_regions() && !node.replica.replication.is_leading());
        let dials = worker == 0 && (listens || node.messages.is_used.load(Relaxed));
        if !dials && self.keeper.streams.is_empty() {
            return false;
        }
        // Before the poll, so that a stream that fails ends the wait of the first subscribers.
        if dials && (self.keeper.take_plan(now_ms) || has_subscribers != self.has_subscribers) {
            self.has_subscribers = has_subscribers;
            self.plan(node, listens, now_ms);
        }
        let failed = self.keeper.poll(now_ms, |stream, it| it.receive(stream, node, now_ms));
        failed.iter().for_each(|(_, exchange)| exchange.on_closed(node));
        let is_waiting = node.advance_messages(worker);
        let streams = &mut self.keeper.streams;
        streams.iter_mut().for_each(|(stream, exchange)| exchange.send(stream, node, now_ms));
        node.keep_unread_messages(worker, streams.iter().filter_map(|(_, it)| it.unread()).min());
        if self.has_subscribers
            && !node.messages.is_enrolled.load(Relaxed)
            && !streams.iter().any(|(stream, exchange)| exchange.is_catching_up(stream))
        {
            node.messages.is_enrolled.store(true, Relaxed);
            node.wake_workers();
        }
        is_waiting || streams.iter().any(|(_, exchange)| exchange.is_holding())
    }

    /// Closes the dialed streams that are no longer wanted, and opens the missing ones.
    fn plan(&mut self, node: &Node, listens: bool, now_ms: u64) {
        let wanted = wanted_streams(node, listens);
        let is_unwanted = |(stream, exchange): &mut (SideStream, Exchange)| {
            stream.is_dialed && !wanted.contains(&(stream.to, exchange.terms))
        };
        self.keeper.streams.extract_if(.., is_unwanted).for_each(|(_, it)| it.on_closed(node));
        for (to, terms) in wanted {
            let purpose = Purpose::Messages { is_follower: terms.neighbor == Neighbor::Leader };
            let start = |stream: &mut _| Exchange::new(stream, node, terms, None);
            self.keeper.dial(to, purpose, now_ms, start).is_needed = true;
        }
    }
}

/// The streams that this process should have dialed.
fn wanted_streams(node: &Node, listens: bool) -> Vec<(NodeId, Terms)> {
    if !node.streams_messages() {
        return Vec::new();
    }
    if node.replica.replication.is_leading() {
        let terms =
            Terms { neighbor: Neighbor::Peer, interest: Interest::Nothing, only_repairs: false };
        let mut peers = node.message_peers();
        if node.messages.has_remote_publishers.load(Relaxed) {
            peers.extend(node.excluded_regions());
        }
        return peers.into_iter().map(|to| (to, terms)).collect();
    }
    let leader = node.replica.replication.leader().and_then(|leader| leader.node);
    // Each shard's leader sends a proxy the messages that enter the cluster there.
    let mut leaders = Vec::from_iter(leader);
    if listens {
        leaders.extend(node.proxy.view().leaders.iter().filter(|it| Some(**it) != leader));
    }
    let interest = match leaders.len() {
        _ if !listens => Interest::Nothing,
        1 => Interest::All,
        _ => Interest::Direct,
    };
    let terms =
        |to| Terms { neighbor: Neighbor::Leader, interest, only_repairs: Some(to) != leader };
    leaders.into_iter().map(|to| (to, terms(to))).collect()
}
