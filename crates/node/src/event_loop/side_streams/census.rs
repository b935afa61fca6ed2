//! Carries the questions and answers of a census between nodes (docs/formats/forward.md).
//!
//! A leader cannot always dial its followers, so each follower opens a stream on which both ends
//! ask. Leaders open streams to their peers on demand. Only the first worker opens streams.
//!
//! Invariants: answers have the order of their questions. A question never returns to the node that
//! asked it, so each node is counted once.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use super::bus::NO_CONNECTION;
use super::framed::Framed;
use crate::event_loop::Environment;
use crate::event_loop::links::{Links, StreamRequest};
use crate::event_loop::stream::Stream;
use crate::event_loop::stream_header::Purpose;
use crate::mail::Mail;
use crate::mail::census::{Census, Outcome, Query, Scope, Tally};
use crate::node::Node;
use crate::session::Login;
use crate::table::Names;

/// How often a follower checks that its stream leads to the current leader.
const CHECK_INTERVAL_MS: u64 = 50;
/// The least time between two attempts to open a stream to the same leader.
const REOPEN_INTERVAL_MS: u64 = 1_000;
const WARNING_INTERVAL_MS: u64 = 10_000;

#[derive(Serialize, Deserialize)]
enum Message {
    /// The listener has accepted the stream, and includes it in each census from now on.
    Accepted,
    Question(Query),
    Answer(Tally),
}

/// The role of the node at the other end of a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    Follower,
    Peer,
    Leader,
}

impl Relation {
    /// The silence after which a node is left out. Each allows for the nodes that it has to ask in
    /// turn.
    fn timeout_ms(self) -> u64 {
        match self {
            Relation::Follower => 1_000,
            Relation::Peer => 2_000,
            Relation::Leader => 3_000,
        }
    }
}

/// The census streams of one worker. Times are on the monotonic clock.
#[derive(Default)]
pub(in crate::event_loop) struct CensusStreams {
    streams: Vec<CensusStream>,
    /// Censuses whose questions have not been sent.
    pub(in crate::event_loop) queue: Vec<Arc<Census>>,
    check_due_ms: u64,
    /// The last leader that a stream was opened to, and when.
    opened: Option<(NodeId, u64)>,
    warning_due_ms: u64,
}

struct CensusStream {
    stream: Framed,
    to: NodeId,
    relation: Relation,
    is_dialed: bool,
    is_accepted: bool,
    /// The censuses that wait for the other end's answers.
    asked: VecDeque<Arc<Census>>,
    /// The answers that the other end waits for.
    owed: VecDeque<Outcome>,
    /// Since when this end has waited without receiving anything.
    silent_since_ms: Option<u64>,
}

impl CensusStreams {
    /// Takes over a stream that node `from` has opened.
    pub(in crate::event_loop) fn accept(
        &mut self,
        stream: Stream,
        from: NodeId,
        is_follower: bool,
    ) {
        stream.accept(NO_CONNECTION);
        let relation = if is_follower { Relation::Follower } else { Relation::Peer };
        let mut stream = CensusStream::new(stream, from, relation, false);
        stream.stream.put(&Message::Accepted);
        self.streams.push(stream);
    }

    /// Sends the queued questions, and handles those of other nodes and their answers.
    pub(in crate::event_loop) fn step(
        &mut self,
        (node, worker): (&Node, u32),
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        let enrolls = worker == 0 && node.enrollment.is_wanted.load(Relaxed);
        if !enrolls && self.streams.is_empty() && self.queue.is_empty() {
            return;
        }
        // Broken streams go first, so that new questions get new ones.
        let now_ms = environment.monotonic_ms();
        self.exchange((node, worker), now_ms);
        let has_questions = !self.queue.is_empty();
        let is_awaited = enrolls && !node.enrollment.was_tried.load(Relaxed);
        let is_due = now_ms >= self.check_due_ms || is_awaited && self.opened.is_none();
        if worker == 0 && (has_questions || enrolls && is_due) {
            self.check_due_ms = now_ms + CHECK_INTERVAL_MS;
            self.follow_leader(node, links, environment);
        }
        if is_awaited && !self.streams.iter().any(CensusStream::is_enrolling) {
            node.enrollment.was_tried.store(self.opened.is_some(), Relaxed);
            let waiting = if self.opened.is_some() { node.replica.workers as u32 } else { 0 };
            (0..waiting).for_each(|worker| node.post.post(worker, Mail::Wake));
        }
        for census in std::mem::take(&mut self.queue) {
            let asks_peers = worker == 0 && matches!(census.scope, Scope::Cluster { .. });
            let peers = if asks_peers { node.message_peers() } else { Vec::new() };
            for &to in &peers {
                self.open(node, (to, Relation::Peer), links, environment);
            }
            self.ask(&census, &peers, node.replica.replication.is_leading());
        }
        if has_questions {
            self.exchange((node, worker), now_ms);
        }
    }

    /// Keeps one stream, to the current leader.
    fn follow_leader(&mut self, node: &Node, links: &mut Links, environment: &mut dyn Environment) {
        let (leader, now_ms) = (node.census_leader(), environment.monotonic_ms());
        self.streams.retain(|it| it.relation != Relation::Leader || Some(it.to) == leader);
        let Some(leader) = leader else { return };
        let has_just_tried =
            self.opened.is_some_and(|(to, at)| to == leader && now_ms < at + REOPEN_INTERVAL_MS);
        if (!has_just_tried || !self.queue.is_empty())
            && self.open(node, (leader, Relation::Leader), links, environment)
        {
            self.opened = Some((leader, now_ms));
        }
    }

    /// Opens a stream. Returns false if there is one already.
    fn open(
        &mut self,
        node: &Node,
        (to, relation): (NodeId, Relation),
        links: &mut Links,
        environment: &mut dyn Environment,
    ) -> bool {
        if self.streams.iter().any(|it| it.is_dialed && (it.to, it.relation) == (to, relation)) {
            return false;
        }
        let purpose = Purpose::Census { is_follower: relation == Relation::Leader };
        let (names, login) = (Names::Verbatim, &Login::default());
        let request = StreamRequest { to, purpose, names, login, token: NO_CONNECTION };
        let stream = links.open(node, &request, environment);
        self.streams.push(CensusStream::new(stream, to, relation, true));
        true
    }

    fn ask(&mut self, census: &Arc<Census>, peers: &[NodeId], is_leading: bool) {
        for stream in &mut self.streams {
            let is_included = match (stream.relation, census.scope) {
                (Relation::Follower, Scope::Followers) => is_leading,
                (Relation::Follower, Scope::Cluster { except }) => {
                    is_leading && except != Some(stream.to)
                }
                (Relation::Peer, _) => stream.is_dialed && peers.contains(&stream.to),
                (Relation::Leader, scope) => scope == Scope::Cluster { except: None },
                (Relation::Follower, Scope::Node) => false,
            };
            if is_included {
                stream.stream.put(&Message::Question(census.query.clone()));
                stream.asked.push_back(Arc::clone(census));
            }
        }
    }

    /// Reads and writes all streams, and drops those that have failed.
    fn exchange(&mut self, context: (&Node, u32), now_ms: u64) {
        self.streams.retain_mut(|stream| {
            let Err(error) = stream.exchange(context, now_ms) else { return true };
            let is_missed = !stream.asked.is_empty() || !stream.is_accepted;
            if is_missed && now_ms >= self.warning_due_ms {
                self.warning_due_ms = now_ms + WARNING_INTERVAL_MS;
                tracing::warn!("PUBSUB cannot count subscribers with node {}: {error}", stream.to);
            }
            false
        });
    }
}

impl CensusStream {
    fn new(stream: Stream, to: NodeId, relation: Relation, is_dialed: bool) -> CensusStream {
        let (asked, owed, silent_since_ms) = Default::default();
        let (stream, is_accepted) = (Framed::new(stream), !is_dialed);
        CensusStream { stream, to, relation, is_dialed, is_accepted, asked, owed, silent_since_ms }
    }

    fn is_enrolling(&self) -> bool {
        self.relation == Relation::Leader && !self.is_accepted
    }

    fn exchange(&mut self, context: (&Node, u32), now_ms: u64) -> io::Result<()> {
        while let Some(message) = self.stream.take(|| self.silent_since_ms = None)? {
            self.on_message(message, context)?;
        }
        while let Some(tally) = self.owed.front().and_then(|outcome| outcome.get()).cloned() {
            self.owed.pop_front();
            self.stream.put(&Message::Answer(tally));
        }
        self.stream.flush();
        let is_waiting = !self.asked.is_empty() || !self.is_accepted;
        self.silent_since_ms = is_waiting.then(|| self.silent_since_ms.unwrap_or(now_ms));
        let timeout_ms = self.relation.timeout_ms();
        if self.silent_since_ms.is_some_and(|since_ms| now_ms > since_ms + timeout_ms) {
            return Err(io::Error::other(format!("it has not answered for {timeout_ms} ms")));
        }
        Ok(())
    }

    fn on_message(&mut self, message: Message, (node, worker): (&Node, u32)) -> io::Result<()> {
        match message {
            Message::Accepted => self.is_accepted = true,
            Message::Answer(tally) => {
                self.asked.pop_front().ok_or(ErrorKind::InvalidData)?.add(tally);
            }
            Message::Question(query) => {
                let scope = match self.relation {
                    Relation::Follower => Scope::Cluster { except: Some(self.to) },
                    Relation::Peer => Scope::Followers,
                    Relation::Leader => Scope::Node,
                };
                self.owed.push_back(node.start_census(query, scope, worker));
            }
        }
        Ok(())
    }
}
