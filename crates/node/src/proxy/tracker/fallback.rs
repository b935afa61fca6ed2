//! Moves a proxy between its own region and the one in `fallback`.
//!
//! The proxy polls both, and uses its own unless that is evacuated or lost. Leaving a region that
//! works costs its clients no guarantee: commands pause until none is in flight, and then until the
//! other region has merged all that the first one has. A lost region is left at once.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{ClusterId, NodeId, RegionId, SortedMap, SortedSet, VersionVector};
use trefoil_cluster::control::decode_state;
use trefoil_cluster::state::FAILOVER_TIMEOUT_MS;
use trefoil_wire::refusal::Refusal;

use super::{Contact, Fitness, LEADER_SILENCE_MS, Link, Poll, Report, Tracker, check_renames};
use crate::node::Node;

/// A region is lost once none of its nodes has answered for this long.
const LOST_MS: u64 = 2_000;
/// The other region must have worked for this long before the proxy moves there. A proxy that was
/// frozen thus hears from its own region first.
const STEADY_MS: u64 = 1_000;
/// The same for a return that nothing forces, so that a region in a crash loop gets no clients.
const RETURN_MS: u64 = 5_000;
/// A move does not begin while the other region lags by more than this.
const LAG_MS_MAX: u64 = 1_500;
/// The longest wait for the commands in flight, and the longest pause before a move is given up.
const SETTLE_MS_MAX: u64 = 1_500;
const PAUSE_MS_MAX: u64 = 3_500;
/// The time from a move that was given up to the next attempt.
const RETRY_MS: u64 = 10_000;

/// The region that the proxy is not using, and the progress of a move there.
#[derive(Default)]
pub(super) struct Fallback {
    /// Empty if the proxy has no second region.
    seeds: Vec<Contact>,
    /// The nodes in its control state, and the version of that.
    members: SortedSet<Contact>,
    members_version: Option<(u64, u64)>,
    pub(super) links: SortedMap<Contact, Link>,
    /// Since when it has had a working leader. All times are on the lease clock.
    works_since_ms: Option<u64>,
    /// The ids of the cluster, and of the region in use, once its leader has reported.
    cluster: Option<ClusterId>,
    region: Option<RegionId>,
    /// The ids in that region's session tokens.
    token_ids: Option<(ClusterId, RegionId)>,
    /// That leader's number of databases.
    databases: Option<u8>,
    /// The proxy's own region has reported, so `cluster` is not only the word of the fallback.
    knows_own_cluster: bool,
    /// When any node, and when the leader, of the region in use last answered.
    heard_ms: Option<u64>,
    led_ms: Option<u64>,
    /// The region in use is the one in `fallback`.
    is_away: bool,
    stage: Stage,
}

/// The steps of a move. Commands pause from `Settling` on, which began at `since_ms`.
#[derive(Default)]
enum Stage {
    #[default]
    Staying,
    /// The last attempt was given up.
    Resting { until_ms: u64 },
    /// Tests whether the other region merges this version vector soon.
    Measuring { clock: VersionVector, since_ms: u64 },
    /// Waits for the replies to the commands in flight.
    Settling { since_ms: u64 },
    /// Waits for a version vector that covers those commands.
    Sampling { since_ms: u64, settled_ms: u64 },
    /// Waits until the other region has merged it.
    Merging { since_ms: u64, clock: VersionVector },
    /// Has moved, and waits for the new leader's users and rules.
    Arriving { since_ms: u64 },
}

/// What a move depends on in a region's last report.
struct Leader {
    at_ms: u64,
    is_evacuated: bool,
    clock: VersionVector,
}

impl Leader {
    fn of(poll: &Poll) -> Option<Leader> {
        let region = poll.report.leading.as_ref().and(poll.report.region_state.as_ref())?;
        let mut clock = VersionVector::default();
        region.clock.iter().for_each(|dot| clock.advance(*dot));
        Some(Leader { at_ms: poll.at_ms, is_evacuated: region.is_evacuated, clock })
    }
}

impl Fallback {
    pub(super) fn new(seeds: Vec<Contact>) -> Fallback {
        Fallback { seeds, ..Fallback::default() }
    }

    fn is_configured(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// The nodes to poll in the other region.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.seeds.iter().chain(&self.members)
    }

    pub(super) fn has(&self, contact: &Contact) -> bool {
        self.contacts().any(|it| it == contact)
    }

    /// Whether a node is in the other region, and no move needs its reports soon.
    pub(super) fn is_idle(&self, node: NodeId) -> bool {
        matches!(self.stage, Stage::Staying)
            && self
                .links
                .values()
                .any(|link| matches!(link, Link::Up(poll) if poll.report.node == node))
    }

    fn on_report(&mut self, contact: &Contact, poll: Poll) {
        if let Some(update) = &poll.report.control
            && self.members_version.replace(update.version) != Some(update.version)
            && let Some(state) = decode_state(&update.state)
        {
            let peers = state.members.values().map(|it| it.addresses.peers.clone());
            self.members = peers.map(Contact::Peer).collect();
        }
        let was_unfit = matches!(self.links.get(contact), Some(Link::Foreign));
        let link = match self.objection(&poll.report) {
            Some(_) if was_unfit => Link::Foreign,
            Some(reason) => {
                tracing::warn!("the node at {contact} cannot be a fallback: {reason}");
                Link::Foreign
            }
            None => Link::Up(Box::new(poll)),
        };
        self.links.insert(contact.clone(), link);
    }

    /// Why a leader is not that of another region of this cluster.
    fn objection(&self, report: &Report) -> Option<&'static str> {
        report.leading.as_ref()?;
        let Some(member) = report.member().filter(|it| !it.is_leaderless) else {
            return Some("it is not in a multi-leader cluster");
        };
        match self.cluster {
            // A joining region has no ids yet.
            _ if member.fitness == Fitness::Unfit => None,
            Some(cluster) if cluster != member.cluster && self.knows_own_cluster => {
                Some("it is in another cluster")
            }
            _ if check_renames(report).is_err() => {
                Some("it renames commands, and this proxy does not")
            }
            _ if self.databases.is_some_and(|it| it != report.databases) => {
                Some("it has another number of databases")
            }
            _ if self.cluster != Some(member.cluster) => None,
            _ if self.region == Some(report.region) => Some("it is in the same region"),
            _ => None,
        }
    }

    /// The other region's leader, if it could take the proxy's commands.
    fn leader(&self, now_ms: u64) -> Option<&Poll> {
        let works = |report: &Report| {
            report.leading.is_some()
                && report.region_state.is_some()
                && report.migration.fence.is_none()
                && report.member().is_some_and(|it| it.fitness <= Fitness::Draining)
                && self.objection(report).is_none()
        };
        let recent = self.links.values().filter_map(|it| it.within(LEADER_SILENCE_MS, now_ms));
        recent.filter(|it| works(&it.report)).max_by_key(|it| it.at_ms)
    }

    /// Whether the start should wait to hear from the other region.
    pub(super) fn is_unheard(&self) -> bool {
        self.contacts().any(|it| !self.links.contains_key(it))
    }

    /// Checks the other region against the `leader` of the one in use.
    pub(super) fn check(&self, leader: &Report) -> Result<(), String> {
        if self.is_configured() && leader.member().is_none_or(|it| it.is_leaderless) {
            return Err("--fallback needs a multi-leader cluster; remove it".into());
        }
        let is_wrong = |link: &Link| match link {
            Link::Up(poll) => {
                self.objection(&poll.report).is_some()
                    || (poll.report.cluster, poll.report.region) == (leader.cluster, leader.region)
            }
            Link::Foreign => true,
            Link::Down(_) => false,
        };
        match self.links.iter().find(|(_, link)| is_wrong(link)) {
            Some((contact, _)) => Err(format!(
                "--fallback must list the nodes of another region of the same cluster, but leads \
                 to {contact}"
            )),
            None => Ok(()),
        }
    }

    /// Gives up any move, because a migration has paused the commands.
    pub(super) fn cancel(&mut self, node: &Node) {
        node.proxy.end_settling();
        self.stage = Stage::Staying;
    }
}

impl Tracker {
    pub(in crate::proxy) fn has_fallback(&self) -> bool {
        self.fallback.is_configured()
    }

    /// Whether a contact is in the region that the proxy is not using. A mistaken `fallback` must
    /// not hide a node of the one in use.
    pub(in crate::proxy) fn is_on_standby(&self, contact: &Contact) -> bool {
        self.fallback.has(contact) && !self.members_to_watch().contains(contact)
    }

    pub(in crate::proxy) fn on_standby_report(&mut self, contact: &Contact, poll: Poll) {
        self.fallback.on_report(contact, poll);
    }

    /// Advances a move. Returns whether commands pause for it.
    pub(super) fn step_fallback(&mut self, node: &Node, now_ms: u64) -> bool {
        if !self.fallback.is_configured() {
            return false;
        }
        let current = self.observe_region(now_ms);
        let poll = self.fallback.leader(now_ms);
        // Its tokens stay valid while it is away.
        if let Some(poll) = poll {
            node.proxy.view().other_region = Some((poll.report.cluster, poll.report.region));
        }
        let cluster = poll.and_then(|it| Some(it.report.member()?.cluster));
        let is_mistaken = self.fallback.is_away
            && cluster.zip(self.fallback.cluster).is_some_and(|it| it.0 != it.1);
        let other = poll.and_then(Leader::of);
        let works_since_ms = &mut self.fallback.works_since_ms;
        *works_since_ms = other.as_ref().map(|_| works_since_ms.unwrap_or(now_ms));
        let steady_ms = works_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        let stage = std::mem::take(&mut self.fallback.stage);
        self.fallback.stage = match (stage, current.zip(other)) {
            // The proxy has started while its own region was down, and could not check that then.
            _ if is_mistaken => self.change_region(node, "is in another cluster", now_ms),
            _ if steady_ms >= STEADY_MS && self.is_region_lost(now_ms) => {
                let stage = self.change_region(node, "does not respond, or has no leader", now_ms);
                node.proxy.former_until_ms.store(now_ms, Relaxed);
                stage
            }
            (stage @ Stage::Arriving { since_ms }, _)
                if self.position.is_none() && now_ms < since_ms + PAUSE_MS_MAX =>
            {
                stage
            }
            (stage @ Stage::Resting { until_ms }, _) if now_ms < until_ms => stage,
            (stage, Some((current, other))) if self.prefers(&other, &current, steady_ms) => {
                self.advance_move(node, stage, (current, &other), now_ms)
            }
            _ => Stage::Staying,
        };
        if !matches!(self.fallback.stage, Stage::Settling { .. }) {
            node.proxy.end_settling();
        }
        !matches!(
            self.fallback.stage,
            Stage::Staying | Stage::Resting { .. } | Stage::Measuring { .. }
        )
    }

    /// Notes the signs of life of the region in use, and returns its leader if that responds.
    fn observe_region(&mut self, now_ms: u64) -> Option<Leader> {
        let polls = || self.links.values().filter_map(|it| it.within(LEADER_SILENCE_MS, now_ms));
        let leads = |poll: &&Poll| {
            self.leader == Some(poll.report.node)
                && poll.report.leading.is_some()
                && poll.report.member().is_none_or(|it| it.fitness != Fitness::Unfit)
        };
        let (leader, fallback) =
            (polls().filter(leads).max_by_key(|it| it.at_ms), &mut self.fallback);
        fallback.heard_ms =
            fallback.heard_ms.max(polls().map(|it| it.at_ms).max()).or(Some(now_ms));
        fallback.led_ms = fallback.led_ms.max(leader.map(|it| it.at_ms)).or(Some(now_ms));
        let report = &leader?.report;
        fallback.cluster = report.member().map(|it| it.cluster);
        fallback.region = Some(report.region);
        fallback.databases = Some(report.databases);
        fallback.knows_own_cluster |= !fallback.is_away;
        fallback.token_ids = Some((report.cluster, report.region));
        Leader::of(leader?)
    }

    /// A region whose nodes answer gets the time for a failover.
    fn is_region_lost(&self, now_ms: u64) -> bool {
        let timers = self.control.as_ref().map(|it| it.state.timers);
        let failover_ms = 2 * timers.map_or(FAILOVER_TIMEOUT_MS, |it| it.timeout_ms) + STEADY_MS;
        let has_passed = |at_ms: Option<u64>, ms| at_ms.is_some_and(|at_ms| now_ms >= at_ms + ms);
        has_passed(self.fallback.heard_ms, LOST_MS) || has_passed(self.fallback.led_ms, failover_ms)
    }

    fn prefers(&self, other: &Leader, current: &Leader, steady_ms: u64) -> bool {
        match (current.is_evacuated, other.is_evacuated) {
            (true, false) => steady_ms >= STEADY_MS,
            (false, true) => false,
            _ => self.fallback.is_away && steady_ms >= RETURN_MS,
        }
    }

    fn advance_move(
        &mut self,
        node: &Node,
        stage: Stage,
        (current, other): (Leader, &Leader),
        now_ms: u64,
    ) -> Stage {
        match stage {
            Stage::Measuring { clock, .. } if other.clock.includes(&clock) => {
                pause(node, now_ms);
                node.proxy.begin_settling();
                node.wake_workers();
                Stage::Settling { since_ms: now_ms }
            }
            Stage::Measuring { since_ms, .. } if now_ms < since_ms + LAG_MS_MAX => stage,
            Stage::Settling { since_ms } => {
                // A command that hangs, as for an unreachable home, must not prevent the move.
                let is_settled = node.proxy.view().settled.len() == node.replica.workers
                    || now_ms >= since_ms + SETTLE_MS_MAX;
                if is_settled { Stage::Sampling { since_ms, settled_ms: now_ms } } else { stage }
            }
            Stage::Merging { clock, .. } if other.clock.includes(&clock) => {
                let reason =
                    if current.is_evacuated { "is evacuated" } else { "is only its fallback" };
                self.change_region(node, reason, now_ms)
            }
            Stage::Sampling { since_ms, .. } | Stage::Merging { since_ms, .. }
                if now_ms >= since_ms + PAUSE_MS_MAX =>
            {
                tracing::warn!("staying in this region for now, because the other one lags");
                Stage::Resting { until_ms: now_ms + RETRY_MS }
            }
            // The report was asked for after the last reply, so it covers every released write.
            Stage::Sampling { since_ms, settled_ms } if current.at_ms > settled_ms => {
                Stage::Merging { since_ms, clock: current.clock }
            }
            Stage::Sampling { .. } | Stage::Merging { .. } => stage,
            _ => Stage::Measuring { clock: current.clock, since_ms: now_ms },
        }
    }

    /// Swaps the roles of the two regions.
    fn change_region(&mut self, node: &Node, reason: &str, now_ms: u64) -> Stage {
        let is_away = !self.fallback.is_away;
        let target = if is_away { "the fallback region" } else { "its own region" };
        tracing::warn!("the proxy moves to {target}, because the one in use {reason}");
        let leader = self.fallback.leader(now_ms).map(|it| it.report.cluster_ids());
        let left = Fallback {
            seeds: self.seeds.clone(),
            members: self.members_to_watch(),
            cluster: self.fallback.cluster.filter(|_| self.fallback.knows_own_cluster),
            knows_own_cluster: self.fallback.knows_own_cluster,
            is_away,
            ..Fallback::default()
        };
        let next = std::mem::replace(&mut self.fallback, left);
        pause(node, now_ms);
        self.forget_cluster(node, now_ms);
        self.clusters = leader.unwrap_or_default();
        // The seeds may all be down, so the next step must keep polling the other members.
        self.arrival_contacts = next.members;
        self.seeds = next.seeds;
        let mut view = node.proxy.view();
        view.is_on_fallback = is_away;
        view.other_region = next.token_ids;
        Stage::Arriving { since_ms: now_ms }
    }
}

/// The pause is bounded, so `leader-wait` counts only from its latest end.
fn pause(node: &Node, now_ms: u64) {
    let error = Refusal::CannotForward.with(&[&"leader", &"the proxy is moving to another region"]);
    node.proxy.pause(now_ms + PAUSE_MS_MAX, error);
}
