//! The leader's side of the comparison: it schedules passes, sends marks and reports the results.

use std::collections::BTreeSet;
use std::ops::Range;

use trefoil_clock::{Epoch, NodeId, SortedMap};
use trefoil_log::Disk;
use trefoil_replication::single_leader::RowState;
use trefoil_store::sample::{HASH_VERSION, PARTS, Sample};
use trefoil_wire::peer::{Mark, MarkReply};

use super::pass::Pass;
use super::round::{Differences, Followers, Round};
use crate::peers::driver::{Part, Peers};
use crate::repair::follower_comparison::{Compared, Obstacle, PassResult, describe_part};
use crate::repair::scrub::state::Check::Followers as CHECK;

/// A mark covers about this much memory, and at least one part.
const MARK_BYTES: u64 = 4 << 20;
/// The longest pause between marks, unless this leader's last pass found all followers equal.
const UNSURE_PAUSE_MS: u64 = 60_000;
/// The time for followers to connect before a new leader looks for its predecessor's mismatch.
const INHERITED_PAUSE_MS: u64 = 5_000;

/// The numbers of the latest requests for a scrub, and for this comparison alone.
type Requests = (u64, u64);

/// The state that outlasts changes of role.
#[derive(Default)]
pub(super) struct LeaderSide {
    last_mark: u64,
    answered: Requests,
    /// The previous leader knew of a mismatch.
    inherits_mismatch: bool,
    /// The parts in which each follower differed when they were last compared.
    mismatches: SortedMap<NodeId, BTreeSet<u16>>,
    schedule: Option<Schedule>,
}

/// The state of a leader that has followers.
struct Schedule {
    epoch: Epoch,
    /// The pass, and the requests that it answers.
    pass: Option<(Pass, Requests)>,
    round: Option<Round>,
    /// The start and the number of parts of the last round, which decide when the next one is due.
    last_round: (u64, u64),
    was_equal: bool,
}

impl<D: Disk> Peers<D> {
    pub(super) fn advance_pass(&mut self) {
        let requests =
            (self.replica.scrub.requested(), self.replica.follower_comparison.requested());
        let followers = self.followers_to_compare();
        self.forget_departed(followers.as_ref());
        let has_followers = followers.as_ref().is_some_and(|it| !it.is_empty());
        self.replica
            .scrub
            .update(CHECK, |it| (it.applies, it.total) = (has_followers, PARTS.into()));
        let epoch = self.replica.replication.epoch();
        let schedule = self.comparison.leader.schedule.take().filter(|it| it.epoch == epoch);
        if !has_followers {
            self.replica.scrub.decline(CHECK, requests.0);
        }
        let mut followers = match followers {
            Some(followers) if has_followers => followers,
            Some(_) => return self.answer_requests(requests, PassResult::Ended(Vec::new())),
            None => return self.answer_requests(requests, PassResult::NotLeader),
        };
        let (last_round, was_equal) = ((self.now_ms, PARTS.into()), false);
        let mut schedule =
            schedule.unwrap_or(Schedule { epoch, pass: None, round: None, last_round, was_equal });
        let is_urgent = schedule.pass.as_ref().is_some_and(|(pass, _)| pass.is_urgent);
        if requests != self.comparison.leader.answered && !is_urgent {
            schedule.pass = Some((Pass::new(0, true, &followers), requests));
            schedule.round = None;
        }
        if schedule.round.is_none() && self.is_round_due(&schedule) {
            self.begin_round(&mut schedule, &followers);
        }
        schedule.pass.iter().for_each(|(pass, _)| pass.exclude_failed(&mut followers));
        self.advance_round(&mut schedule, &followers);
        self.comparison.leader.schedule = Some(schedule);
    }

    /// All nodes that should have this leader's data. `None` if this node does not lead.
    fn followers_to_compare(&self) -> Option<Followers> {
        let (Part::Leading(leading), None) = (&self.part, &self.change) else { return None };
        let rows = leading.core.rows(self.now_ms);
        let offline = |state| {
            let is_online = matches!(state, RowState::CatchingUp | RowState::Streaming);
            (!is_online).then_some(Obstacle::Offline)
        };
        let mut followers: Followers = rows.iter().map(|it| (it.node, offline(it.state))).collect();
        if let Some(view) = self.replica.control_plane.view().filter(|_| self.is_managed()) {
            let direct = |node| rows.iter().find(|row| row.node == node && row.link.is_some());
            let state_of = |node| direct(node).map_or(RowState::Gone, |row| row.state);
            let nodes = view.state.nodes_of(view.shard).filter(|node| *node != view.own);
            followers = nodes.map(|node| (node, offline(state_of(node)))).collect();
            for node in view.state.read_replicas_of(view.shard).map(|it| it.node) {
                let may_be_relayed =
                    direct(node).is_none() && !view.state.sources_of(node, view.own).is_empty();
                followers.insert(node, offline(state_of(node)).filter(|_| !may_be_relayed));
            }
        }
        Some(followers)
    }

    fn is_round_due(&self, schedule: &Schedule) -> bool {
        let pass = schedule.pass.as_ref().map(|(pass, _)| pass);
        let pause_max = match schedule.was_equal && pass.is_none_or(|pass| pass.repeats == 0) {
            _ if self.comparison.leader.inherits_mismatch => INHERITED_PAUSE_MS,
            true => u64::MAX,
            false => UNSURE_PAUSE_MS,
        };
        let (interval_ms, (begun_ms, parts)) =
            (self.replica.settings.scrub.interval_ms(), schedule.last_round);
        let pause_ms = pause_max.min(interval_ms.saturating_mul(parts) / u64::from(PARTS));
        pass.is_some_and(|pass| pass.is_urgent)
            || (interval_ms > 0 && self.now_ms >= begun_ms + pause_ms)
    }

    fn begin_round(&mut self, schedule: &mut Schedule, followers: &Followers) {
        let side = &mut self.comparison.leader;
        let is_urgent = std::mem::take(&mut side.inherits_mismatch);
        let (pass, _) = schedule.pass.get_or_insert_with(|| {
            let position = self.replica.scrub.update(CHECK, |status| status.position);
            let first = u16::try_from(position).ok().filter(|it| *it < PARTS && !is_urgent);
            (Pass::new(first.unwrap_or(0), is_urgent, followers), side.answered)
        });
        let count = MARK_BYTES * u64::from(PARTS) / self.replica.keyspace.memory().max(MARK_BYTES);
        let parts = pass.next..PARTS.min(pass.next + count.max(1) as u16);
        side.last_mark += 1;
        schedule.round = Some(Round::new(side.last_mark, parts, followers, self.now_ms));
        schedule.last_round.0 = self.now_ms;
    }

    fn advance_round(&mut self, schedule: &mut Schedule, followers: &Followers) {
        let (Some((pass, requests)), Some(round)) = (&mut schedule.pass, &mut schedule.round)
        else {
            return;
        };
        if round.sample.is_none() && followers.values().any(Option::is_none) {
            self.sample_and_mark(round, pass.resume_at);
        }
        round.step(&self.replica.keyspace, followers, self.now_ms);
        // A round that makes no progress times out, so a running one counts as activity.
        self.replica.scrub.update(CHECK, |status| status.activity += 1);
        if !round.is_hashed || (round.is_finished() && pass.is_urgent) {
            self.compare_again_soon();
        }
        if !round.is_finished() {
            return;
        }
        let (parts, results) = (round.parts.clone(), round.results());
        for (node, result) in &results {
            result.iter().for_each(|differences| self.update_mismatch(*node, &parts, differences));
        }
        (schedule.round, schedule.last_round.1) = (None, parts.len() as u64);
        pass.on_round(parts, &results);
        if pass.next < PARTS {
            return self.replica.scrub.update(CHECK, |it| it.position = pass.resume_at.into());
        }
        schedule.was_equal = pass.resume_at == PARTS;
        self.end_pass(pass.rows(followers), *requests);
        schedule.pass = None;
    }

    /// Samples as many of the round's parts as are not locked, and sends the mark.
    fn sample_and_mark(&mut self, round: &mut Round, position: u16) {
        if self.pass.is_claiming() {
            return;
        }
        let replica = &self.replica;
        self.pass.begin(&replica.exclusive);
        let sample = || Sample::of_leader(&replica.keyspace, round.parts.clone());
        let sampled = self.pass.is_inside().then(sample);
        replica.wake(self.pass.end(&replica.exclusive));
        let Some((sample, runs)) = sampled.filter(|(_, runs)| !runs.is_empty()) else { return };
        let first = round.parts.start;
        round.parts.end = first + runs.iter().map(|(count, _)| count).sum::<u16>();
        round.sample = Some(sample);
        self.send_mark(Mark {
            id: round.id,
            hash_version: HASH_VERSION,
            position,
            verified_ms: replica.scrub.update(CHECK, |status| status.verified_ms),
            has_mismatch: !self.comparison.leader.mismatches.is_empty(),
            first,
            runs,
        });
    }

    pub(super) fn on_mark_reply(&mut self, reply: &MarkReply) {
        if let Some(Schedule { round: Some(round), .. }) = &mut self.comparison.leader.schedule {
            round.on_reply(reply, self.now_ms);
            self.comparison.due_ms.get_or_insert(self.now_ms);
        }
    }

    /// Keeps the leader's progress on a follower, which may have to continue it.
    pub(super) fn inherit_progress(&mut self, mark: &Mark) {
        self.comparison.leader.inherits_mismatch = mark.has_mismatch;
        self.replica.scrub.update(CHECK, |status| {
            (status.position, status.verified_ms) = (mark.position.into(), mark.verified_ms);
            status.unverified = None;
        });
    }

    fn update_mismatch(&mut self, node: NodeId, parts: &Range<u16>, differences: &Differences) {
        let mismatches = &mut self.comparison.leader.mismatches;
        let known = mismatches.remove(&node).into_iter().flatten();
        let found = differences.iter().map(|(part, _)| *part);
        let all: BTreeSet<u16> = known.filter(|part| !parts.contains(part)).chain(found).collect();
        let Some(first) = all.first() else {
            return self.replica.scrub.on_repaired(CHECK, &node.to_string());
        };
        let text = format!(
            "follower {node} has applied the same writes as its leader, but differs in {}{}",
            describe_part(*first),
            if all.len() > 1 { " and elsewhere" } else { "" },
        );
        if self.replica.scrub.on_fault(CHECK, &node.to_string(), text.clone()) {
            tracing::error!("data mismatch: {text}. Run `trefoil repair`");
        }
        mismatches.insert(node, all);
    }

    /// Drops the faults of nodes that this one does not lead any more.
    fn forget_departed(&mut self, followers: Option<&Followers>) {
        let side = &mut self.comparison.leader;
        side.inherits_mismatch |= followers.is_none() && !side.mismatches.is_empty();
        side.mismatches.retain(|node, _| {
            let stays = followers.is_some_and(|followers| followers.contains_key(node));
            if !stays {
                self.replica.scrub.update(CHECK, |it| it.faults.remove(&node.to_string()));
            }
            stays
        });
    }

    fn end_pass(&mut self, rows: Vec<(NodeId, Compared)>, requests: Requests) {
        let reasons = rows.iter().filter_map(|(node, compared)| {
            Some(format!("follower {node} was not compared: {}", compared.obstacle?.text()))
        });
        let reasons = Vec::from_iter(reasons);
        self.replica.scrub.update(CHECK, |status| {
            status.position = 0;
            status.unverified = (!reasons.is_empty()).then(|| reasons.join("; "));
            if reasons.is_empty() {
                status.verified_ms = (self.options.wall_ms)();
            }
        });
        self.answer_requests(requests, PassResult::Ended(rows));
    }

    fn answer_requests(&mut self, requests: Requests, result: PassResult) {
        if std::mem::replace(&mut self.comparison.leader.answered, requests) != requests {
            self.replica.scrub.update(CHECK, |status| status.answered = requests.0);
            self.replica.follower_comparison.answer(requests.1, result);
            self.replica.replication.note_change();
        }
    }
}
