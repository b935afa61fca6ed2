//! Compares this member's data with a peer's over the link from that peer, while writes continue.
//!
//! [`crate::merging::state::passes`] or a [`RequestedPass`] hands out tasks, [`narrowing`] turns
//! each into queries, and an [`Inspection`] on each member answers them. A link has at most one
//! open query. All samples of a task come from one connection, so a restart or a failover cannot
//! mix two histories.

mod inspection;
mod narrowing;
mod query;
mod suspect;

use std::ops::Range;
use std::sync::{Arc, Weak};

use trefoil_clock::{RegionId, Shards};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::TABLES;

use crate::merging::state::passes::{Outcome, Task};
use crate::merging::state::{Merging, RequestedPass};
use crate::peers::link::Now;
use crate::replica::Replica;
use crate::sync::lock;
pub(crate) use inspection::Inspection;
use narrowing::{Narrowing, Step, UNSUPPORTED};
use query::{Answer, BUCKETS_MAX, Scope};

/// The amount of data in one task, if keys are spread evenly over the stripes.
const TASK_BYTES: u64 = 4 << 20;
/// A pass that lists its findings has at most this many tasks, so that they are still recent.
const LISTING_TASKS: u16 = 16;
const KEYS_PER_BUCKET: u64 = 4;
const BUCKETS_MIN: u64 = 64;

/// The asking side of one connection.
pub(super) struct Comparer {
    peer: RegionId,
    task: Option<Box<Exchange>>,
}

/// A running task and its open queries.
struct Exchange {
    narrowing: Narrowing,
    /// The step that has not been taken yet.
    step: Option<Step>,
    local: Option<Inspection>,
    awaits_peer: bool,
    /// The peer was told to answer its open query without a limit on bandwidth.
    has_lifted_limit: bool,
    answers: [Option<Answer>; 2],
    /// The task's pass and stripes, unless the schedule has started it.
    requested: Option<(Weak<RequestedPass>, Range<u16>)>,
}

impl Comparer {
    pub(super) fn new(peer: RegionId) -> Comparer {
        Comparer { peer, task: None }
    }

    /// Starts the next task if one is due. Called while no received records wait to be merged.
    pub(super) fn on_tick(&mut self, replica: &Replica, merging: &Merging, now_ms: u64) {
        if !lock(&merging.links).get(&self.peer).is_some_and(|link| link.is_up) {
            return;
        }
        let mut passes = lock(&merging.passes);
        passes.on_link_ready(self.peer, now_ms);
        if self.task.is_some() {
            return;
        }
        let width = || task_width(replica);
        for pass in passes.requested.iter().filter_map(Weak::upgrade) {
            if let Some((stripes, shards)) = pass.next_task(self.peer, width()) {
                let mut task =
                    Exchange::new(replica, Task::Stripes(stripes.clone()), shards, now_ms);
                task.narrowing.is_exhaustive = true;
                task.requested = Some((Arc::downgrade(&pass), stripes));
                self.task = Some(Box::new(task));
                return;
            }
        }
        let task = passes.next_task(&replica.scrub, self.peer, width, now_ms);
        let shards = merging.shared_with(self.peer);
        self.task = task.map(|task| Box::new(Exchange::new(replica, task, shards, now_ms)));
    }

    /// Lifts `scrub-bandwidth` while a command waits, also for a scheduled task that it waits
    /// behind. Returns whether to send [`Inspection::LIFT_LIMIT`].
    pub(super) fn lift_limits(&mut self, merging: &Merging) -> bool {
        let Some(task) = &mut self.task else { return false };
        if lock(&merging.passes).requested.is_empty() {
            return false;
        }
        task.local.iter_mut().for_each(Inspection::lift_limit);
        task.awaits_peer && !std::mem::replace(&mut task.has_lifted_limit, true)
    }

    pub(super) fn on_answer(&mut self, payload: &[u8]) {
        if let Some(task) = self.task.as_mut().filter(|task| task.awaits_peer) {
            task.awaits_peer = false;
            task.answers[1] = Some(query::decode(payload).unwrap_or(Answer::Unsupported));
        }
    }

    /// Does a bounded part of the running task, and returns a query to send.
    pub(super) fn step(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        now_ms: u64,
    ) -> Option<Vec<u8>> {
        let task = self.task.as_mut()?;
        task.inspect(replica, merging, now_ms);
        if task.local.is_some() || task.awaits_peer {
            return None;
        }
        let on_answers = || task.narrowing.on_answers(std::mem::take(&mut task.answers), now_ms);
        let step = task.step.take().or_else(on_answers);
        task.report_findings(replica, merging, self.peer);
        match step.unwrap_or(Step::Done(Outcome::Failed(UNSUPPORTED))) {
            Step::Ask { queries: [own, peer], at_ms } if at_ms <= now_ms => {
                task.local = own.map(|query| Inspection::new(&replica.keyspace, Some(query)));
                task.awaits_peer = peer.is_some();
                task.has_lifted_limit = false;
                // A busy key agrees only if it is sampled before more records are merged.
                task.inspect(replica, merging, now_ms);
                return peer.map(|query| query::encode(&query));
            }
            step @ Step::Ask { .. } => task.step = Some(step),
            Step::Done(outcome) => {
                self.task.take()?.finish(replica, merging, self.peer, outcome, now_ms);
                let is_awaited = !lock(&merging.passes).requested.is_empty();
                if is_awaited {
                    self.on_tick(replica, merging, now_ms);
                }
            }
        }
        None
    }

    /// When the next step is due, or `None` if that depends on a tick or an answer.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let task = self.task.as_ref()?;
        match task.step {
            Some(Step::Ask { at_ms, .. }) => Some(at_ms),
            _ => task
                .local
                .as_ref()
                .map(Inspection::deadline_ms)
                .or((!task.awaits_peer).then_some(0)),
        }
    }
}

/// The number of stripes in one task.
fn task_width(replica: &Replica) -> u16 {
    let all = STRIPES as u64;
    (all * TASK_BYTES / replica.keyspace.memory().max(1)).clamp(1, all) as u16
}

impl Exchange {
    fn new(replica: &Replica, task: Task, shards: Shards, now_ms: u64) -> Exchange {
        let keyspace = &replica.keyspace;
        let mut narrowing = Narrowing::default();
        let step = match task {
            Task::Key(key) if shards.has(keyspace.shard_of(keyspace.key(&key.1).stripe())) => {
                narrowing.start_keys(vec![key], now_ms)
            }
            // The key's shard has moved away from one of the two members.
            Task::Key(_) => Step::Done(Outcome::Same),
            Task::Stripes(stripes) => {
                let keys: u64 = (0..TABLES).map(|db| keyspace.len(db)).sum();
                let buckets = keys * stripes.len() as u64 / STRIPES as u64 / KEYS_PER_BUCKET;
                let buckets = buckets.clamp(BUCKETS_MIN, BUCKETS_MAX.into()) as u32;
                narrowing.start_scope(Scope { stripes, shards: shards.bits(), buckets }, now_ms)
            }
        };
        Exchange {
            narrowing,
            step: Some(step),
            local: None,
            awaits_peer: false,
            has_lifted_limit: false,
            answers: [None, None],
            requested: None,
        }
    }

    fn inspect(&mut self, replica: &Replica, merging: &Merging, now_ms: u64) {
        if let Some(answer) = self.local.as_mut().and_then(|it| it.step(replica, merging, now_ms)) {
            self.local = None;
            self.answers[0] = Some(answer);
        }
    }

    fn report_findings(&mut self, replica: &Replica, merging: &Merging, peer: RegionId) {
        let findings = std::mem::take(&mut self.narrowing.findings);
        let Some((pass, stripes)) = &self.requested else { return };
        // The fault is raised first, so that no command reports a difference without the alert.
        if let Some(finding) = findings.iter().find(|finding| finding.tokens.is_some()) {
            let outcome = Outcome::Differs(finding.key.clone());
            let mut passes = lock(&merging.passes);
            passes.on_requested_outcome(&replica.scrub, peer, stripes.clone(), outcome);
        }
        let Some(pass) = pass.upgrade() else { return };
        for finding in findings {
            pass.on_finding(peer, replica.keyspace.key(&finding.key.1).stripe() as u16, finding);
        }
    }

    fn finish(
        self,
        replica: &Replica,
        merging: &Merging,
        peer: RegionId,
        outcome: Outcome,
        now_ms: u64,
    ) {
        let mut passes = lock(&merging.passes);
        let Some((pass, stripes)) = self.requested else {
            return passes.on_outcome(&replica.scrub, peer, outcome, now_ms);
        };
        let has_failed = matches!(outcome, Outcome::Failed(_));
        passes.on_requested_outcome(&replica.scrub, peer, stripes.clone(), outcome);
        drop(passes);
        match pass.upgrade() {
            Some(pass) if has_failed => pass.give_up(|id| id == peer),
            Some(pass) => pass.on_compared(peer, stripes.end),
            None => {}
        }
        merging.end_requested_passes(replica, now_ms);
    }
}

impl Merging {
    /// Starts to compare `stripes` with all other members, or only the first of them if it lists
    /// its findings. Waiting commands are woken when the pass ends, and dropping it cancels it.
    pub fn request_pass(
        &self,
        replica: &Replica,
        mut stripes: Range<u16>,
        lists_findings: bool,
    ) -> Arc<RequestedPass> {
        if lists_findings {
            stripes.end = stripes.end.min(stripes.start + LISTING_TASKS * task_width(replica));
        }
        let peers = self.map().others().map(|peer| (peer, self.shared_with(peer)));
        let pass = Arc::new(RequestedPass::new(stripes, peers, lists_findings));
        lock(&self.passes).requested.push(Arc::downgrade(&pass));
        self.wake_receivers.call();
        pass
    }

    /// Gives up on unavailable peers, and wakes the commands whose passes have ended.
    fn end_requested_passes(&self, replica: &Replica, now_ms: u64) {
        let mut passes = lock(&self.passes);
        for pass in passes.requested.iter().filter_map(Weak::upgrade) {
            pass.give_up(|peer| !passes.is_available(peer, now_ms) || !self.link(peer).is_up);
        }
        let before = passes.requested.len();
        passes.requested.retain(|pass| pass.upgrade().is_some_and(|pass| !pass.has_ended()));
        let has_ended = passes.requested.len() < before;
        drop(passes);
        if has_ended {
            replica.replication.note_change();
            replica.host.wake_waiting();
        }
    }

    /// Runs the timers of the comparison's schedule, on leaders and followers.
    pub(super) fn tick_passes(&self, replica: &Replica, now: Now) {
        let now_ms = now.uptime_us / 1_000;
        let mut passes = lock(&self.passes);
        let map = self.map();
        let leads = replica.replication.is_leading();
        let peers = map.others().filter(|peer| leads && !self.shared_with(*peer).is_empty());
        let peers: Vec<_> = peers.map(|peer| (peer, map.name(peer))).collect();
        passes.set_peers(&replica.scrub, &peers, now_ms);
        passes.tick(&replica.scrub, replica.settings.scrub.interval_ms(), now_ms, now.wall_ms);
        drop(passes);
        self.end_requested_passes(replica, now_ms);
    }

    /// The shards that this member serves and that are assigned to the peer.
    fn shared_with(&self, peer: RegionId) -> Shards {
        let map = self.map();
        let shared = |_| self.served_by(map.own()).among(map.shards_of(peer));
        map.copies().map_or(Shards::COMMON, shared)
    }
}
