//! The causal handoff around the commands that a client's node sends to a home (ADR 87).
//!
//! Before each batch, the home gets this region's version vector, and merges that far. After it,
//! the home sends its own, and the replies are held back until this region has merged that far. So
//! the next holder of a lock or a job sees all that the previous one wrote, on any key.
//!
//! Both steps ask this region's leader, which may be this node: only the leader has every write
//! that the region has acknowledged, to any client. They can be repeated, so a failure just asks
//! again.
//!
//! On the stream, a batch starts with `SESSION RESUME` and the token of this region's leader, for
//! which the home waits up to `leader-wait`. It ends with `SESSION TOKEN`. A lane has handoffs if
//! the cluster has a default home.
//!
//! A majority home can add its claim to its token, as `@timestamp@origin` in decimal. This region's
//! leader then confirms the replies, which spares the home a round trip of its own (ADR 88). If the
//! leader answers [`Refusal::HomeDeposed`] instead, an [inquiry](super::inquiry) asks the home for
//! the outcome.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replication::single_leader::Token;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::{Value, decode, encode_command};

use super::drive::known_leader;
use super::failure::LaneFailure;
use super::{Lane, ReplyKind, Target, Upstream};
use crate::node::Node;
use crate::session::Session;

/// The pause before the leader is asked again after a failure.
const RETRY_MS: u64 = 20;

/// A client's requests to its region's leader. At most one is in flight.
#[derive(Default)]
pub(super) struct Handoff {
    pub(super) lane: Option<Lane>,
    request: Option<Request>,
    /// The bytes of an incomplete reply.
    input: Vec<u8>,
    /// The last batch that needs the region's vector, and the last one that has got it.
    wanted: u64,
    supplied: u64,
    /// The home's token that the region has yet to merge.
    awaited: Option<Vec<u8>>,
    /// When the last request failed, in Unix milliseconds.
    failed_ms: u64,
}

/// A SESSION TOKEN, after a SESSION RESUME if the region has to merge something.
struct Request {
    /// The last batch that the client had sent by then.
    batch: u64,
    /// The token of that SESSION RESUME, until the leader has refused it.
    resumed: Option<Vec<u8>>,
    /// The leader has merged that token, but does not confirm the home's claim.
    is_deposed: bool,
    replies_left: u8,
}

impl Handoff {
    /// Whether it waits for the leader.
    pub(super) fn is_busy(&self) -> bool {
        self.wanted > self.supplied || self.awaited.is_some()
    }

    /// Queues a request if one is due.
    pub(super) fn ask(&mut self, node: &Node, now_ms: u64) {
        let leader = known_leader(node);
        if self.lane.as_ref().is_some_and(|lane| Some(lane.to) != leader) {
            self.reset();
        }
        let is_due = self.is_busy() && now_ms.abs_diff(self.failed_ms) >= RETRY_MS;
        let Some(leader) = leader.filter(|_| is_due && self.request.is_none()) else { return };
        let lane = self.lane.get_or_insert_with(|| Lane::new(leader, Target::Handoff));
        lane.answered = lane.end();
        lane.compact();
        if let Some(token) = &self.awaited {
            encode_command(&mut lane.output, &[b"SESSION", b"RESUME", token]);
        }
        encode_command(&mut lane.output, &[b"SESSION", b"TOKEN"]);
        let replies_left = 1 + u8::from(self.awaited.is_some());
        let resumed = self.awaited.clone();
        self.request =
            Some(Request { batch: self.wanted, resumed, is_deposed: false, replies_left });
    }

    fn reset(&mut self) {
        self.lane = None;
        self.request = None;
        self.input.clear();
    }

    /// Returns the answered request with the leader's token, once both have arrived.
    fn read(&mut self) -> Result<Option<(Request, Vec<u8>)>, LaneFailure> {
        while let Some(bytes) = self.lane.as_mut().map(Lane::take_input).transpose()?.flatten() {
            self.input.extend_from_slice(&bytes);
        }
        let malformed = || LaneFailure::Fatal("this region's leader has sent no token".into());
        while let Some((value, used)) = decode(&self.input).map_err(|_| malformed())? {
            self.input.drain(..used);
            let request = self.request.as_mut();
            let request = request.ok_or_else(|| LaneFailure::Gone("it has refused".into()))?;
            request.replies_left -= 1;
            match (request.replies_left, value) {
                (0, Value::Bulk(token)) => return Ok(self.request.take().zip(Some(token))),
                (0, Value::Error(text)) => {
                    return Err(LaneFailure::of_close(String::from_utf8_lossy(&text).into()));
                }
                (0, _) => return Err(malformed()),
                (_, Value::Error(text)) if text == Refusal::HomeDeposed.text().as_bytes() => {
                    request.is_deposed = true;
                }
                // The region is still behind after `region-wait`.
                (_, Value::Error(_)) => request.resumed = None,
                _ => {}
            }
        }
        Ok(None)
    }
}

impl Upstream {
    /// Starts a batch for a home, whose commands are sent once this region's vector precedes them.
    pub(super) fn begin_handoff(&mut self, lane: usize, node: &Node) {
        self.lanes[lane].rules = node.replica.home_table().map_or(0, |it| it.generation());
        self.handoff.wanted += 1;
        node.replica.on_handoff();
        self.lanes[lane].hands_off = true;
        let prefix = b"*3\r\n$7\r\nSESSION\r\n$6\r\nRESUME\r\n";
        self.put(lane, ReplyKind::Own, |out| out.extend_from_slice(prefix));
        self.lanes[lane].leave_gap(self.handoff.wanted);
    }

    /// Has [`Upstream::is_merged`] wait until this region has the writes that a home's token
    /// covers.
    pub(super) fn await_merge(&mut self, token: &[u8]) {
        self.handoff.awaited = (!is_planted(Defect::ReplySkipsHandoff)).then(|| token.to_vec());
    }

    pub(super) fn is_merged(&self) -> bool {
        self.handoff.awaited.is_none() && !self.zone_sync.is_receiving()
    }

    /// Stops waiting for a home's writes, because its lane has failed.
    pub(super) fn abandon_merge(&mut self) {
        self.handoff.awaited = None;
        self.zone_sync.abandon();
        for expected in self.expected.iter_mut().filter(|it| matches!(it.kind, ReplyKind::Merge)) {
            expected.kind = ReplyKind::Token;
        }
    }

    /// Takes in the leader's answer, if it has arrived.
    ///
    /// # Errors
    /// Asking again would fail in the same way, or only the home can tell if its replies stand.
    pub(super) fn receive_handoff(
        &mut self,
        session: &mut Session,
        node: &Node,
        now_ms: u64,
    ) -> Result<(), LaneFailure> {
        let handoff = &mut self.handoff;
        let (request, token) = match handoff.read() {
            Ok(Some(answer)) => answer,
            Ok(None) => return Ok(()),
            Err(failure) => {
                let was_asking = handoff.request.is_some();
                handoff.reset();
                handoff.failed_ms = if was_asking { now_ms } else { 0 };
                let is_final = was_asking && matches!(failure, LaneFailure::Fatal(_));
                return if is_final { Err(failure) } else { Ok(()) };
            }
        };
        handoff.supplied = request.batch;
        self.lanes.iter_mut().for_each(|lane| lane.fill_gaps(request.batch, &token));
        if request.resumed.is_some()
            && request.resumed == handoff.awaited
            && let Ok(Token { position, .. }) = Token::decode(&token)
        {
            if request.is_deposed {
                return Err(LaneFailure::Gone("its home was deposed".into()));
            }
            // The leader has committed this position, so the session's next read waits for it.
            session.on_leader_position(node, position);
            handoff.awaited = None;
        }
        Ok(())
    }
}
