//! The causal handoff around the ordered commands of a session with zone-local quorums (ADR 90).
//!
//! Before each batch, the replicas of this zone pass their writes on to a majority, which the
//! primary reads. After it, the replies are held back until they have caught up with a majority. So
//! the next holder of a lock, in any zone, sees all that the previous one wrote, on any key.
//!
//! All reachable replicas are asked, and a round ends once [enough](ZoneGroup) have answered. Both
//! steps can be repeated, so a failure just asks again.
//!
//! The steps are `SESSION SYNC SEND` and `SESSION SYNC RECEIVE`, on plain command streams. The
//! batch itself starts with `CONSISTENCY QUORUM` and ends with `SESSION TOKEN`.

use trefoil_clock::NodeId;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replica::merging::leaderless::ZoneGroup;
use trefoil_wire::resp::client::{Value, decode, encode_command};

use super::failure::LaneFailure;
use super::{Lane, ReplyKind, Target, Upstream};
use crate::node::Node;
use crate::session::ForwardedRequest;
use crate::worker::ZoneStep;

/// The pause before a replica is asked again after a failure.
const RETRY_MS: u64 = 50;

/// A client's requests to the replicas of its zone. They take one round at a time.
#[derive(Default)]
pub(super) struct ZoneSync {
    replicas: Vec<Replica>,
    round: Option<Round>,
    /// The number of rounds so far.
    rounds: u64,
    /// The last batch that needs the zone's writes to be sent, and the last one for which they are.
    wanted: u64,
    supplied: u64,
    /// Replies wait for a round that receives.
    is_receiving: bool,
}

#[derive(Clone, Copy)]
struct Round {
    step: ZoneStep,
    /// The last batch that the client had sent when it began.
    batch: u64,
}

struct Replica {
    lane: Lane,
    /// The bytes of an incomplete reply.
    input: Vec<u8>,
    /// The round of the request in flight. It may have ended without this replica.
    asked: Option<u64>,
    /// The last round that it has completed.
    answered: u64,
    /// When its last request failed, in Unix milliseconds, and in which round and why.
    failed_ms: u64,
    failure: Option<(u64, LaneFailure)>,
}

impl Replica {
    fn new(node: NodeId) -> Replica {
        let lane = Lane::new(node, Target::Handoff);
        Replica { lane, input: Vec::new(), asked: None, answered: 0, failed_ms: 0, failure: None }
    }

    fn ask(&mut self, round: u64, step: ZoneStep) {
        let word: &[u8] = match step {
            ZoneStep::Send => b"SEND",
            ZoneStep::Receive => b"RECEIVE",
        };
        self.lane.answered = self.lane.end();
        self.lane.compact();
        encode_command(&mut self.lane.output, &[b"SESSION", b"SYNC", word]);
        self.asked = Some(round);
    }

    /// Takes in the answer, if it has arrived.
    fn read(&mut self) -> Result<(), LaneFailure> {
        while let Some(bytes) = self.lane.take_input()? {
            self.input.extend_from_slice(&bytes);
            let malformed = |_| LaneFailure::Fatal("a replica's reply is malformed".into());
            let Some((value, _)) = decode(&self.input).map_err(malformed)? else { continue };
            if let Value::Error(text) = value {
                return Err(LaneFailure::of_close(String::from_utf8_lossy(&text).into()));
            }
            self.input.clear();
            self.answered = self.asked.take().unwrap_or(self.answered);
        }
        Ok(())
    }
}

impl ZoneSync {
    /// Whether it waits for replicas.
    pub(super) fn is_busy(&self) -> bool {
        self.wanted > self.supplied || self.is_receiving
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.is_receiving
    }

    /// Holds the replies of a batch back until the zone has caught up.
    pub(super) fn receive(&mut self) {
        self.is_receiving = !is_planted(Defect::ReplySkipsHandoff);
    }

    /// Ends the waits of a lane that has failed.
    pub(super) fn abandon(&mut self) {
        self.round = None;
        self.supplied = self.wanted;
        self.is_receiving = false;
    }

    pub(super) fn lanes(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.replicas.iter_mut().map(|replica| &mut replica.lane)
    }

    /// Queues the requests that are due.
    pub(super) fn ask(&mut self, node: &Node, now_ms: u64) {
        if !self.is_busy() {
            return;
        }
        let Round { step, .. } = *self.round.get_or_insert_with(|| {
            self.rounds += 1;
            let step = if self.is_receiving { ZoneStep::Receive } else { ZoneStep::Send };
            Round { step, batch: self.wanted }
        });
        let groups = node.replica.merging.zone_groups();
        let nodes = || groups.iter().flat_map(|group| &group.nodes).copied();
        self.replicas.retain(|replica| nodes().any(|it| it == replica.lane.to));
        for node in nodes() {
            if self.replicas.iter().all(|replica| replica.lane.to != node) {
                self.replicas.push(Replica::new(node));
            }
        }
        for replica in &mut self.replicas {
            let is_due = replica.asked.is_none() && replica.answered < self.rounds;
            if is_due && now_ms.abs_diff(replica.failed_ms) >= RETRY_MS {
                replica.ask(self.rounds, step);
            }
        }
    }

    fn read(&mut self, now_ms: u64) {
        for replica in &mut self.replicas {
            let Err(failure) = replica.read() else { continue };
            let failure = replica.asked.map(|round| (round, failure));
            let failed_ms = if failure.is_some() { now_ms } else { 0 };
            let answered = replica.answered;
            *replica = Replica { answered, failed_ms, failure, ..Replica::new(replica.lane.to) };
        }
    }

    /// The number of a group's replicas that meet a condition.
    fn count(&self, group: &ZoneGroup, holds: impl Fn(&Replica) -> bool) -> usize {
        self.replicas.iter().filter(|it| group.nodes.contains(&it.lane.to) && holds(it)).count()
    }

    /// Takes a failure of this round, if too few replicas of a group have had none.
    fn take_failure(&mut self, groups: &[ZoneGroup]) -> Option<LaneFailure> {
        let round = self.rounds;
        let has_failed = |it: &Replica| {
            it.answered < round && it.failure.as_ref().is_some_and(|(of, _)| *of == round)
        };
        let group =
            groups.iter().find(|it| it.nodes.len() - self.count(it, has_failed) < it.needed)?;
        let mut replicas = self.replicas.iter_mut();
        let failed = replicas.find(|it| group.nodes.contains(&it.lane.to) && has_failed(it))?;
        failed.failure.take().map(|(_, failure)| failure)
    }
}

impl Upstream {
    /// Starts a batch for a primary. The last word of its first command, and so all others, are
    /// withheld until the zone's writes have been sent.
    pub(super) fn begin_zone_sync(&mut self, lane: usize) {
        self.zone_sync.wanted += 1;
        self.lanes[lane].hands_off = true;
        self.put(lane, ReplyKind::Own, |out| {
            out.extend_from_slice(b"*2\r\n$11\r\nCONSISTENCY\r\n");
        });
        self.lanes[lane].leave_gap(self.zone_sync.wanted);
        if is_planted(Defect::HomeSkipsHandoff) {
            self.release_batches(self.zone_sync.wanted);
        }
    }

    /// Whether a blocked pop has its job, and only waits for the zone to catch up. Giving it up
    /// would lose the job, because no log has its reply.
    pub(super) fn holds_job_for_zone(&self) -> bool {
        let mut answered = self.answered.iter().filter_map(|it| self.request(it));
        self.zone_sync.is_receiving && answered.any(ForwardedRequest::is_blocking_pop)
    }

    fn release_batches(&mut self, last: u64) {
        self.zone_sync.supplied = last;
        let lanes = self.lanes.iter_mut().filter(|lane| lane.target == Target::Primary);
        lanes.for_each(|lane| lane.fill_gaps(last, b"QUORUM"));
    }

    /// Takes in the replicas' answers.
    ///
    /// # Errors
    /// The zone's writes cannot be sent, and no command that waits for a reply has been.
    pub(super) fn receive_zone_sync(
        &mut self,
        node: &Node,
        now_ms: u64,
    ) -> Result<(), LaneFailure> {
        let sync = &mut self.zone_sync;
        sync.read(now_ms);
        let Some(Round { step, batch }) = sync.round else { return Ok(()) };
        let groups = node.replica.merging.zone_groups();
        let has_answered = |it: &Replica| it.answered == sync.rounds;
        if groups.iter().all(|group| sync.count(group, has_answered) >= group.needed) {
            sync.round = None;
            match step {
                ZoneStep::Send => self.release_batches(batch),
                ZoneStep::Receive => sync.is_receiving = false,
            }
            return Ok(());
        }
        // A command that has run keeps its chance of a reply until `forward-timeout`.
        let is_unsent = |it: &super::Expected| it.range.end >= self.lanes[it.lane].written;
        let is_withheld = step == ZoneStep::Send
            && self.answered.is_empty()
            && self
                .expected
                .front()
                .is_some_and(|it| matches!(it.kind, ReplyKind::Own) && is_unsent(it));
        is_withheld.then(|| sync.take_failure(&groups)).flatten().map_or(Ok(()), Err)
    }
}
