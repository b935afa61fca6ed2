//! Recovers the replies to writes whose lane has failed, by asking the current leader (ADR 50).
//!
//! This takes a *recorded* stream, whose target logs each write's reply ([`crate::journal`]):
//!
//! 1. Both ends number the stream's commands from 0. An empty line from the dialer is no command.
//!    It says that the dialer has all replies so far.
//! 2. The target sends a [`Mark`](crate::journal::Mark) in postcard before its first credit, and a
//!    new one each second while its log grows. A leaderless node sends none, and logs no replies.
//! 3. Where a client would get `-UNKNOWN`, the target closes the stream without a reply.
//! 4. After a failure, the dialer sends `SESSION OUTCOME stream first token slot-map` on a new
//!    stream, with the number of its first unsettled command and the fields of a mark that covers
//!    it. The client's `CONSISTENCY W` comes first, so that the [`Answer`] waits for that quorum.
//!
//! The logged replies are then relayed as if the lane had delivered them, and the lane fails once
//! more, with the certainty that its remaining commands have not run. If no leader answers, its
//! writes end in `-UNKNOWN`. For a consumer, the inquiry lasts as long as the outage.
//!
//! Invariant: the client forwards nothing from the failure until its lane has been reset.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, NodeId, Position, RegionId, ShardId};
use trefoil_replication::single_leader::Token;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::{Value, decode, encode_command};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use super::super::connection::Connection;
use super::drive::known_leader;
use super::failure::{LaneFailure, Stage};
use super::scan::ReplyScan;
use super::{Expected, Lane, ReplyKind, Target, Upstream};
use crate::node::Node;
use crate::worker::Absence;

/// The pause before the same node is asked again. It grows during a long outage.
const RETRY_MS: u64 = 20;
const RETRY_MS_MAX: u64 = 100;
/// An unreachable region whose keys have another home gets this long to elect a leader.
const FORMER_HOME_MS_MAX: u64 = 2_000;

/// The attempts to learn the outcome of one lane's commands.
pub(super) struct Inquiry {
    /// The lane was given up after `forward-timeout`.
    has_timed_out: bool,
    /// The shard whose leader is asked, unless that is this follower's leader.
    shard: Option<ShardId>,
    /// The region whose leader is asked, unless that is this one.
    home: Option<RegionId>,
    /// The lane's cluster on a proxy, and the node that was last known to lead there.
    cluster: (u32, NodeId),
    /// The epoch in which the lane's target led.
    epoch: Epoch,
    request: Vec<u8>,
    pub(super) attempt: Option<Lane>,
    scan: ReplyScan,
    reply: Vec<u8>,
    /// A home's answer, while this region merges the writes that it covers.
    answer: Option<Answer>,
    /// When the lane and the last attempt failed, in Unix milliseconds.
    since_ms: u64,
    failed_ms: u64,
}

/// The reply to SESSION OUTCOME: an array of the token, `absence` and `next`, and then the number
/// and the reply of each logged command.
struct Answer {
    /// The end of the search. In a region it has the version vector, for a handoff.
    token: Vec<u8>,
    position: Position,
    absence: Absence,
    /// The number after the last command with a record. The commands before it have run.
    next: u64,
    /// Sorted by number.
    replies: Vec<(u64, Vec<u8>)>,
}

impl Upstream {
    /// The number of a lane's first command whose reply has not been released.
    fn first_unsettled(&self, at: usize) -> u64 {
        let mut unsettled = self.answered.iter().chain(&self.expected);
        unsettled.find(|it| it.lane == at).map_or(self.lanes[at].number, |it| it.number)
    }

    /// Takes in the marks that the targets have sent.
    pub(super) fn update_marks(&mut self) {
        for at in 0..self.lanes.len() {
            let unsettled = self.first_unsettled(at);
            self.lanes[at].update_mark(unsettled);
        }
    }

    /// Starts an inquiry if the failure leaves a write in doubt. Otherwise returns the failure.
    pub(super) fn inquire(
        &mut self,
        failure: LaneFailure,
        node: &Node,
        now_ms: u64,
    ) -> Option<LaneFailure> {
        let Some(at) = self.expected.front().map(|first| first.lane) else { return Some(failure) };
        let writes = |it: &Expected| it.lane == at && self.request(it).is_some_and(|it| it.writes);
        let is_in_doubt = match failure {
            LaneFailure::Gone(_) | LaneFailure::TimedOut | LaneFailure::Refused(None) => {
                let may_have_run = |it: &&Expected| self.stage(it, &failure) != Stage::NotRun;
                self.answered.iter().chain(self.expected.iter().filter(may_have_run)).any(writes)
            }
            // The home's position does not tell this region what it has to merge.
            LaneFailure::Refused(_) | LaneFailure::Cutover(..) | LaneFailure::Rejected(_) => {
                self.lanes[at].hands_off && self.answered.iter().any(writes)
            }
            _ => false,
        };
        self.abandon_merge();
        self.update_marks();
        let (first, lane) = (self.first_unsettled(at), &mut self.lanes[at]);
        let home = if let Target::Home(home) = lane.target { Some(home) } else { None };
        let is_possible = !lane.has_failed
            && (lane.target == Target::Leader
                || home.is_some()
                || node.topology().is_sharded()
                || self.moves != node.proxy_moves());
        let mark = lane.mark.as_ref().filter(|_| is_in_doubt && is_possible);
        let Some((mark, Ok(token))) = mark.map(|it| (it, Token::decode(it.token.as_bytes())))
        else {
            return Some(failure);
        };
        assert!(self.inquiry.is_none(), "a client has one inquiry at a time");
        let (mut request, numbers) =
            (Vec::new(), [mark.stream, first, mark.slot_map].map(|it| it.to_string()));
        if let [_, Some(writes)] = lane.context.quorums {
            // A recovered reply needs its write quorum too.
            encode_command(&mut request, &[b"CONSISTENCY", b"W", writes.as_bytes()]);
        }
        let words = ["SESSION", "OUTCOME", &numbers[0], &numbers[1], &mark.token, &numbers[2]];
        encode_command(&mut request, &words.map(str::as_bytes));
        (lane.has_failed, lane.stream) = (true, None);
        node.replica.vitals.suspect_forwarding();
        let mut inquiry = Inquiry {
            has_timed_out: matches!(failure, LaneFailure::TimedOut),
            // A proxy's leader is that of slot 0, which may move to another shard.
            shard: (lane.target != Target::Leader || node.topology().is_proxy())
                .then_some(token.shard),
            home,
            cluster: (self.moves, lane.to),
            epoch: token.position.epoch,
            request,
            attempt: None,
            scan: ReplyScan::default(),
            reply: Vec::new(),
            answer: None,
            since_ms: now_ms,
            failed_ms: 0,
        };
        inquiry.follow_leader(node, now_ms);
        self.inquiry = Some(Box::new(inquiry));
        None
    }

    /// Continues the inquiry. Returns true once the recovered replies are in the failed lane's
    /// input.
    ///
    /// # Errors
    /// The inquiry was given up, and the lane's writes stay in doubt.
    pub(super) fn receive_outcome(
        &mut self,
        client: &mut Connection,
        node: &Node,
        now_ms: u64,
    ) -> Result<bool, LaneFailure> {
        let Some(mut inquiry) = self.inquiry.take() else { return Ok(true) };
        let wait_ms = node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        let answer = self.read_answer(&mut inquiry);
        // After a takeover or a forced move, a former home may never answer.
        let mut may_answer = true;
        let mut is_given_up = false;
        if let Some((home, table)) = inquiry.home.zip(node.replica.home_table()) {
            may_answer = table.is_any_home(home);
            // Only an election moves a home while the rules stay the same.
            is_given_up = !may_answer
                && table.generation() == self.lanes[self.expected[0].lane].rules
                && table.reachable_leader(home).is_none()
                && now_ms.abs_diff(inquiry.since_ms) >= FORMER_HOME_MS_MAX;
        }
        let is_endless = may_answer
            && !self.is_in_former_cluster(node)
            && client.session.waits_out_outages(node)
            && answer.as_ref().err().is_none_or(LaneFailure::is_outage)
            && !(client.closing || client.peer_ended || self.cancelled().is_some());
        match answer {
            Ok(Some(answer)) => {
                self.replay(&inquiry, &answer, client, node);
                return Ok(true);
            }
            Ok(None) => {}
            // Without automatic failover, no other leader is about to appear.
            Err(LaneFailure::Gone(_))
                if is_endless || inquiry.home.is_some() || node.topology().is_managed() =>
            {
                (inquiry.attempt, inquiry.failed_ms) = (None, now_ms);
            }
            Err(cause) => {
                return Err(LaneFailure::Gone(cause.reason().trim_start_matches("ERR ").into()));
            }
        }
        if is_given_up && inquiry.answer.is_none() {
            return Err(LaneFailure::Gone("its home was deposed, and does not answer".into()));
        }
        if (now_ms.abs_diff(inquiry.since_ms) >= wait_ms && !is_endless) || client.aborted {
            return Err(LaneFailure::Gone("no leader has answered within leader-wait".into()));
        }
        if inquiry.answer.is_none() {
            inquiry.follow_leader(node, now_ms);
        }
        self.inquiry = Some(inquiry);
        Ok(false)
    }

    /// Returns the answer once it has arrived, and this region has the writes of a home's.
    fn read_answer(&mut self, inquiry: &mut Inquiry) -> Result<Option<Answer>, LaneFailure> {
        if inquiry.answer.is_none() {
            inquiry.answer = inquiry.read()?;
            let hands_off = self.lanes[self.expected[0].lane].hands_off;
            if let Some(answer) = inquiry.answer.as_ref().filter(|it| hands_off && it.has_replies())
            {
                self.await_merge(&answer.token);
            }
        }
        Ok(inquiry.answer.take_if(|_| self.is_merged()))
    }

    /// Replaces the failed lane's input with a reply for each command that has run.
    fn replay(&mut self, inquiry: &Inquiry, answer: &Answer, client: &mut Connection, node: &Node) {
        let at = self.expected[0].lane;
        assert!(self.lanes[at].has_failed, "an inquiry is about the lane of the oldest reply");
        // The new leader may lack a write whose reply has arrived but was not released.
        client.take_back_replies(self);
        while let Some(answered) = self.answered.pop_back() {
            self.lanes[at].answered = answered.range.start;
            self.expected.push_front(answered);
        }
        let mut input = ReplyBuf::new();
        for expected in self.expected.iter().filter(|it| it.lane == at && it.number < answer.next) {
            let mut out = Reply::new(&mut input, Protocol::Resp2);
            match (&expected.kind, self.request(expected), answer.reply_to(expected.number)) {
                (ReplyKind::Token, ..) => out.bulk(&answer.token),
                // The keys are unknown, so the client's whole cache is invalidated.
                (ReplyKind::Reads(_), ..) => out.null_array(),
                (_, None, _) => out.ok(),
                (_, Some(_), Some(reply)) => {
                    node.replica.replication.recovered.fetch_add(1, Relaxed);
                    input.extend(reply);
                }
                (_, Some(request), None) => {
                    node.replica.replication.unknown.fetch_add(request.writes.into(), Relaxed);
                    let error = match request.writes {
                        true => Refusal::WriteReplyLost.with(&[&"it was too long to log"]),
                        false => Refusal::ReadReplyLost.into(),
                    };
                    out.error(error.text());
                }
            }
        }
        let is_same_node = inquiry.attempt.as_ref().is_some_and(|it| it.to == self.lanes[at].to);
        // Under REPLICAOF, two leaders can have the same epoch.
        let is_split_brain = !is_same_node && answer.position.epoch == inquiry.epoch;
        if answer.absence == Absence::OnThisBranch || is_split_brain {
            self.doubt_missing_writes(at, answer.next);
        }
        let lane = &mut self.lanes[at];
        let is_late = inquiry.has_timed_out && is_same_node;
        let (position, is_complete) = (answer.position, answer.absence != Absence::Inconclusive);
        (lane.input, lane.consumed) = (input.into_bytes(), 0);
        lane.verdict = Some(LaneFailure::Resolved { position, is_complete, is_late });
    }

    /// Marks the writes from number `next` on that the lane's target may have received.
    fn doubt_missing_writes(&mut self, at: usize, next: u64) {
        let written = self.lanes[at].written;
        for expected in &mut self.expected {
            let forwarded = match (&mut expected.kind, &mut self.split) {
                (ReplyKind::Reply(forwarded), _) => forwarded,
                (ReplyKind::Part, Some(split)) => &mut split.forwarded,
                _ => continue,
            };
            let is_missing =
                expected.lane == at && expected.number >= next && expected.range.end <= written;
            forwarded.may_have_run |= is_missing && forwarded.writes;
        }
    }
}

impl Inquiry {
    /// Directs the attempt at the current leader.
    fn follow_leader(&mut self, node: &Node, now_ms: u64) {
        let leader: Option<NodeId> =
            match (self.home, self.shard.zip(node.replica.sharding.table())) {
                (Some(home), _) => node
                    .replica
                    .home_table()
                    .and_then(|it| Some(it.directory().leaders.get(&home)?.node)),
                (None, None) => known_leader(node),
                (None, Some((shard, table))) => table.leaders.get(&shard).map(|leader| leader.node),
            };
        // A proxy's new cluster knows nothing of the commands.
        let (moves, last) = &mut self.cluster;
        let leader = if *moves == node.proxy_moves() { leader } else { Some(*last) };
        *last = leader.unwrap_or(*last);
        let is_current = self.attempt.as_ref().map(|attempt| attempt.to) == leader;
        let pause_ms = (now_ms.abs_diff(self.since_ms) / 50).clamp(RETRY_MS, RETRY_MS_MAX);
        let Some(leader) =
            leader.filter(|_| !is_current && now_ms.abs_diff(self.failed_ms) >= pause_ms)
        else {
            return;
        };
        let mut attempt = Lane::new(leader, Target::Replica);
        attempt.output.clone_from(&self.request);
        (self.attempt, self.scan, self.reply) = (Some(attempt), ReplyScan::default(), Vec::new());
    }

    /// Reads the answer, if all of it has arrived.
    fn read(&mut self) -> Result<Option<Answer>, LaneFailure> {
        let malformed = || LaneFailure::Fatal("the answer is malformed".into());
        while let Some(bytes) = self.attempt.as_mut().map(Lane::take_input).transpose()?.flatten() {
            let (used, end) = self.scan.feed(&bytes).map_err(|_| malformed())?;
            self.reply.extend_from_slice(&bytes[..used]);
            if end.is_none() {
                continue;
            }
            if let (b"+OK\r\n", Some(attempt)) = (&self.reply[..], &mut self.attempt) {
                // The reply to CONSISTENCY.
                attempt.input = bytes[used..].to_vec();
                (self.scan, self.reply) = (ReplyScan::default(), Vec::new());
                continue;
            }
            return match decode(&self.reply).ok().flatten().ok_or_else(malformed)?.0 {
                Value::Error(text) => {
                    Err(LaneFailure::of_close(String::from_utf8_lossy(&text).into()))
                }
                value => Answer::parse(value).map(Some).ok_or_else(malformed),
            };
        }
        Ok(None)
    }
}

impl Answer {
    fn parse(value: Value) -> Option<Answer> {
        let Value::Array(values) = value else { return None };
        let mut values = values.into_iter();
        let number = |value: Value| u64::try_from(value.as_integer()?).ok();
        let bytes = |value: Value| if let Value::Bulk(bytes) = value { Some(bytes) } else { None };
        let token = bytes(values.next()?)?;
        let position = Token::decode(&token).ok()?.position;
        let absence = Absence::decode(number(values.next()?)?);
        let next = number(values.next()?)?;
        let mut replies = Vec::new();
        while let Some(value) = values.next() {
            replies.push((number(value)?, bytes(values.next()?)?));
        }
        Some(Answer { token, position, absence, next, replies })
    }

    fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    fn reply_to(&self, number: u64) -> Option<&[u8]> {
        let at = self.replies.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(&self.replies[at].1)
    }
}
