//! Compares this member's data with a peer's over the link from that peer, while writes continue.
//!
//! [`crate::merging::state::passes`] hands out tasks, [`narrowing`] turns each into queries, and an
//! [`Inspection`] on each member answers them. A link has at most one open query. All samples of a
//! task come from one connection, so a restart or a failover cannot mix two histories.

mod inspection;
mod narrowing;
mod query;
mod suspect;

use trefoil_clock::{RegionId, Shards};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::TABLES;

use crate::merging::state::Merging;
use crate::merging::state::passes::{Outcome, Task};
use crate::peers::link::Now;
use crate::replica::Replica;
use crate::sync::lock;
pub(crate) use inspection::Inspection;
use narrowing::{Narrowing, Step, UNSUPPORTED};
use query::{Answer, BUCKETS_MAX, Scope};

/// The amount of data in one task, if keys are spread evenly over the stripes.
const TASK_BYTES: u64 = 4 << 20;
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
    answers: [Option<Answer>; 2],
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
        if self.task.is_none() {
            let all = STRIPES as u64;
            let width =
                || (all * TASK_BYTES / replica.keyspace.memory().max(1)).clamp(1, all) as u16;
            let task = passes.next_task(&replica.scrub, self.peer, width, now_ms);
            let shards = merging.shared_with(self.peer);
            self.task = task.map(|task| Box::new(Exchange::new(replica, task, shards, now_ms)));
        }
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
        match step.unwrap_or(Step::Done(Outcome::Failed(UNSUPPORTED))) {
            Step::Ask { queries: [own, peer], at_ms } if at_ms <= now_ms => {
                task.local = own.map(|query| Inspection::new(&replica.keyspace, Some(query)));
                task.awaits_peer = peer.is_some();
                // A busy key agrees only if it is sampled before more records are merged.
                task.inspect(replica, merging, now_ms);
                return peer.map(|query| query::encode(&query));
            }
            step @ Step::Ask { .. } => task.step = Some(step),
            Step::Done(outcome) => {
                self.task = None;
                lock(&merging.passes).on_outcome(&replica.scrub, self.peer, outcome, now_ms);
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

impl Exchange {
    fn new(replica: &Replica, task: Task, shards: Shards, now_ms: u64) -> Exchange {
        let (keyspace, mut narrowing) = (&replica.keyspace, Narrowing::default());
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
            answers: [None, None],
        }
    }

    fn inspect(&mut self, replica: &Replica, merging: &Merging, now_ms: u64) {
        if let Some(answer) = self.local.as_mut().and_then(|it| it.step(replica, merging, now_ms)) {
            self.local = None;
            self.answers[0] = Some(answer);
        }
    }
}

impl Merging {
    /// Runs the timers of the comparison's schedule, on leaders and followers.
    pub(super) fn tick_passes(&self, replica: &Replica, now: Now) {
        let (mut passes, now_ms) = (lock(&self.passes), now.uptime_us / 1_000);
        let map = self.map();
        let leads = replica.replication.is_leading();
        let peers = map.others().filter(|peer| leads && !self.shared_with(*peer).is_empty());
        let peers: Vec<_> = peers.map(|peer| (peer, map.name(peer))).collect();
        passes.set_peers(&replica.scrub, &peers, now_ms);
        passes.tick(&replica.scrub, replica.settings.scrub.interval_ms(), now_ms, now.wall_ms);
    }

    /// The shards that this member serves and that are assigned to the peer.
    fn shared_with(&self, peer: RegionId) -> Shards {
        let map = self.map();
        let shared = |_| self.served_by(map.own()).among(map.shards_of(peer));
        map.copies().map_or(Shards::COMMON, shared)
    }
}
