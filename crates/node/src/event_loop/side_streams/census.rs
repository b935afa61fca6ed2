//! Carries the questions and answers of a census between nodes.
//!
//! A leader cannot always dial its followers, so each follower opens a stream on which both ends
//! ask. Leaders open streams to their peers on demand.
//!
//! A follower answers for itself, and a peer also for its followers. A leader that its follower
//! asks answers for itself, its other followers, and its peers with their followers.
//!
//! Invariants: answers have the order of their questions. A question never returns to the node that
//! asked it, so each node is counted once.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use super::keeper::Keeper;
use super::side_stream::SideStream;
use crate::event_loop::Purpose;
use crate::mail::census::{Census, Outcome, Query, Scope, Tally};
use crate::node::Node;
use crate::node::pubsub::Neighbor;

#[derive(Serialize, Deserialize)]
enum Message {
    /// The listener's first message. It includes the stream in each census from now on.
    Accepted,
    Question(Query),
    Answer(Tally),
}

/// The census streams of one worker.
#[derive(Default)]
pub(in crate::event_loop) struct CensusStreams {
    pub(super) keeper: Keeper<Questions>,
    /// Censuses whose questions have not been sent.
    pub(in crate::event_loop) queue: Vec<Arc<Census>>,
}

/// The open questions of one stream.
#[derive(Default)]
pub(super) struct Questions {
    /// This end has dialed, and has received [`Message::Accepted`].
    is_accepted: bool,
    /// The censuses that wait for the other end's answers.
    asked: VecDeque<Arc<Census>>,
    /// The answers that the other end waits for.
    owed: VecDeque<Outcome>,
}

impl CensusStreams {
    pub(super) fn accept(&mut self, mut stream: SideStream) {
        stream.put(&Message::Accepted);
        self.keeper.streams.push((stream, Questions::default()));
    }

    /// Sends the queued questions, and handles those of other nodes and their answers.
    pub(super) fn step(&mut self, node: &Node, worker: u32, now_ms: u64) {
        let failed =
            self.keeper.poll(now_ms, |stream, it| it.exchange(stream, node, worker, now_ms));
        let is_enrolling = worker == 0 && node.is_enrolling();
        if worker == 0 && (self.keeper.take_plan(now_ms) || is_enrolling || !self.queue.is_empty())
        {
            self.plan(node, now_ms);
        }
        if is_enrolling {
            let accepted = self.keeper.streams.iter().filter(|(_, it)| it.is_accepted);
            if accepted.chain(&failed).any(|(stream, _)| stream.neighbor() == Neighbor::Leader) {
                node.enrollment.was_tried.store(true, Relaxed);
                node.wake_workers();
            }
        }
        for census in std::mem::take(&mut self.queue) {
            let asks_peers = worker == 0 && matches!(census.scope, Scope::Cluster { .. });
            let peers = if asks_peers { node.message_peers() } else { Vec::new() };
            for &to in &peers {
                self.dial(to, Purpose::Census { is_follower: false }, now_ms);
            }
            self.ask(&census, &peers, node.replica.replication.is_leading(), now_ms);
        }
    }

    /// Closes the streams to former leaders and peers, and keeps one to the current leader.
    fn plan(&mut self, node: &Node, now_ms: u64) {
        let is_needed = node.enrollment.is_wanted.load(Relaxed) || !self.queue.is_empty();
        if !is_needed && self.keeper.streams.is_empty() {
            return;
        }
        let leader = node.streaming_leader();
        let peers = node.message_peers();
        self.keeper.streams.retain(|(stream, _)| match stream.neighbor() {
            Neighbor::Leader => Some(stream.to) == leader,
            Neighbor::Peer if stream.is_dialed => {
                stream.unanswered > 0 || peers.contains(&stream.to)
            }
            Neighbor::Peer | Neighbor::Follower => true,
        });
        if is_needed && let Some(leader) = leader {
            self.dial(leader, Purpose::Census { is_follower: true }, now_ms);
        }
    }

    fn dial(&mut self, to: NodeId, purpose: Purpose, now_ms: u64) {
        self.keeper.dial(to, purpose, now_ms, |stream| {
            // The listener answers with `Accepted`.
            stream.on_request(now_ms);
            Questions::default()
        });
    }

    fn ask(&mut self, census: &Arc<Census>, peers: &[NodeId], is_leading: bool, now_ms: u64) {
        for (stream, questions) in &mut self.keeper.streams {
            let is_included = match (stream.neighbor(), census.scope) {
                (Neighbor::Follower, Scope::Followers) => is_leading,
                (Neighbor::Follower, Scope::Cluster { except }) => {
                    is_leading && except != Some(stream.to)
                }
                (Neighbor::Peer, _) => stream.is_dialed && peers.contains(&stream.to),
                (Neighbor::Leader, scope) => scope == Scope::Cluster { except: None },
                (Neighbor::Follower, Scope::Node) => false,
            };
            if is_included {
                stream.put(&Message::Question(census.query.clone()));
                stream.on_request(now_ms);
                stream.skip_pause(now_ms);
                questions.asked.push_back(Arc::clone(census));
            }
        }
    }
}

impl Questions {
    fn exchange(
        &mut self,
        stream: &mut SideStream,
        node: &Node,
        worker: u32,
        now_ms: u64,
    ) -> io::Result<()> {
        while let Some(message) = stream.take(now_ms)? {
            match message {
                Message::Accepted => {
                    stream.on_answer()?;
                    self.is_accepted = true;
                }
                Message::Answer(tally) => {
                    stream.on_answer()?;
                    self.asked.pop_front().ok_or(ErrorKind::InvalidData)?.add(tally);
                }
                Message::Question(query) => {
                    let scope = match stream.neighbor() {
                        Neighbor::Follower => Scope::Cluster { except: Some(stream.to) },
                        Neighbor::Peer => Scope::Followers,
                        Neighbor::Leader => Scope::Node,
                    };
                    self.owed.push_back(node.start_census(query, scope, worker));
                }
            }
        }
        while let Some(tally) = self.owed.front().and_then(|outcome| outcome.get()).cloned() {
            self.owed.pop_front();
            stream.put(&Message::Answer(tally));
        }
        // There is no heartbeat, and a follower's stream must stay open for its leader's questions.
        if stream.unanswered == 0 {
            stream.heard_ms = now_ms;
        }
        Ok(())
    }
}
