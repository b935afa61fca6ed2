//! Opens and drives a worker's message streams (docs/formats/forward.md).
//!
//! A follower or proxy dials its leader once it has had a subscriber or a publisher, and messages
//! flow both ways. A leader dials the peers that it sends to. Only the first worker dials.

mod exchange;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;

use super::bus::NO_CONNECTION;
use crate::event_loop::Environment;
use crate::event_loop::links::{Links, StreamRequest};
use crate::event_loop::stream::Stream;
use crate::event_loop::stream_header::Purpose;
use crate::mail::Mail;
use crate::node::Node;
use crate::node::pubsub::messages::Relation;
use crate::session::Login;
use crate::table::Names;
use exchange::{Exchange, Plan, Want};

/// How often the streams are compared with the topology.
const PLAN_INTERVAL_MS: i64 = 20;
/// The least time between two attempts to open the same stream.
const REOPEN_INTERVAL_MS: i64 = 200;
const WARNING_INTERVAL_MS: i64 = 10_000;

/// The message streams of one worker. Times are on the clock of messages.
#[derive(Default)]
pub(in crate::event_loop) struct MessageStreams {
    streams: Vec<Exchange>,
    plan_due_ms: i64,
    /// The streams were last planned for a node with subscribers.
    has_subscribers: bool,
    /// The recent attempts, and their times.
    opened: Vec<(Plan, i64)>,
    warning_due_ms: i64,
    /// Messages are waiting for a record to be committed or applied.
    pub(in crate::event_loop) is_waiting: bool,
}

impl MessageStreams {
    /// Takes over a stream that node `from` has opened. Without a `login`, that node only receives,
    /// as it could on a replication link.
    pub(in crate::event_loop) fn accept(
        &mut self,
        node: &Node,
        stream: Stream,
        from: NodeId,
        is_follower: bool,
        login: Option<Login>,
    ) {
        if !node.replica.replication.is_leading() {
            return stream.refuse("it is not the leader");
        }
        stream.accept(NO_CONNECTION);
        let relation = if is_follower { Relation::Follower } else { Relation::Peer };
        let want = if login.is_some() { Want::Direct } else { Want::Nothing };
        let plan = Plan { to: from, relation, want, only_repairs: false, is_dialed: false };
        self.streams.push(Exchange::new(node, stream, plan, login));
    }

    /// Receives and sends messages, and follows changes of the topology.
    pub(in crate::event_loop) fn step(
        &mut self,
        node: &Node,
        worker: u32,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        let has_subscribers = node.enrollment.is_wanted.load(Relaxed);
        // A region's followers acknowledge messages, so that publishers wait for no other region.
        let listens =
            has_subscribers || node.replica.settings.network.publish_across_regions.load(Relaxed);
        let dials = worker == 0 && (listens || node.messages.is_used.load(Relaxed));
        self.is_waiting = false;
        if !dials && self.streams.is_empty() {
            return;
        }
        let now_ms = node.message_time_ms();
        if dials && (now_ms >= self.plan_due_ms || has_subscribers != self.has_subscribers) {
            self.plan_due_ms = now_ms + PLAN_INTERVAL_MS;
            self.has_subscribers = has_subscribers;
            self.follow(node, &plans(node, listens), links, environment);
        }
        self.receive(node, now_ms);
        self.is_waiting = node.advance_messages(worker);
        self.streams.iter_mut().for_each(|stream| stream.send(node, now_ms));
        node.keep_unread_messages(worker, self.streams.iter().filter_map(Exchange::unread).min());
        if self.has_subscribers
            && !node.messages.is_enrolled.load(Relaxed)
            && !self.streams.iter().any(Exchange::is_catching_up)
        {
            node.messages.is_enrolled.store(true, Relaxed);
            (0..node.replica.workers as u32).for_each(|to| node.post.post(to, Mail::Wake));
        }
    }

    fn receive(&mut self, node: &Node, now_ms: i64) {
        self.streams.retain_mut(|stream| {
            let Err(error) = stream.receive(node, now_ms) else { return true };
            if stream.plan.is_dialed && now_ms >= self.warning_due_ms {
                self.warning_due_ms = now_ms + WARNING_INTERVAL_MS;
                let to = stream.plan.to;
                tracing::warn!("Published messages cannot be exchanged with node {to}: {error}");
            }
            stream.on_closed(node);
            false
        });
    }

    /// Closes the dialed streams that are not in `plans`, and opens the missing ones.
    fn follow(
        &mut self,
        node: &Node,
        plans: &[Plan],
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        let now_ms = node.message_time_ms();
        self.opened.retain(|(_, at_ms)| now_ms < at_ms + REOPEN_INTERVAL_MS);
        let is_unwanted = |it: &mut Exchange| it.plan.is_dialed && !plans.contains(&it.plan);
        self.streams.extract_if(.., is_unwanted).for_each(|stream| stream.on_closed(node));
        for &plan in plans {
            if self.streams.iter().any(|it| it.plan == plan)
                || self.opened.iter().any(|(it, _)| *it == plan)
            {
                continue;
            }
            let purpose = Purpose::Messages { is_follower: plan.relation == Relation::Leader };
            let (to, names, login) = (plan.to, Names::Verbatim, &Login::default());
            let request = StreamRequest { to, purpose, names, login, token: NO_CONNECTION };
            let stream = links.open(node, &request, environment);
            self.streams.push(Exchange::new(node, stream, plan, None));
            self.opened.push((plan, now_ms));
        }
    }
}

/// The streams that this process should have dialed.
fn plans(node: &Node, listens: bool) -> Vec<Plan> {
    let plan = |to, relation, want, only_repairs| Plan {
        to,
        relation,
        want,
        only_repairs,
        is_dialed: true,
    };
    if !node.streams_messages() {
        return Vec::new();
    }
    if node.replica.replication.is_leading() {
        let peers = node.message_peers().into_iter();
        return peers.map(|to| plan(to, Relation::Peer, Want::Nothing, false)).collect();
    }
    let leader = node.replica.replication.leader().and_then(|leader| leader.node);
    // Each shard's leader sends a proxy the messages that enter the cluster there.
    let mut leaders = Vec::from_iter(leader);
    if listens {
        leaders.extend(node.proxy.view().leaders.iter().filter(|it| Some(**it) != leader));
    }
    let want = match leaders.len() {
        _ if !listens => Want::Nothing,
        1 => Want::All,
        _ => Want::Direct,
    };
    leaders.into_iter().map(|to| plan(to, Relation::Leader, want, Some(to) != leader)).collect()
}
