//! Agreement on the feature level, in the same way for every kind of cluster (ADR 44).
//!
//! Nodes exchange [`Report`]s, and each raises its own [`Levels`] in two steps:
//!
//! 1. A leader that finds all members running a release that supports a level *requires* it.
//! 2. A leader that finds all members requiring the level puts it in force.
//!
//! Other nodes copy both steps from any member. A member that is not heard from blocks both.
//!
//! Invariant: once a level is in force anywhere, every member has durably required it. No member
//! can then restart with an older release, or pass data on to a node that runs one. A new cluster
//! skips both steps ([`Founding`]), so there it covers only the members that have linked up.

mod founding;
mod report;
mod settling;
#[cfg(test)]
mod tests;

use std::fmt;

use trefoil_clock::{FeatureLevel, NodeId, SortedMap};

pub use founding::{Founding, PollFailure};
pub use report::{GroupMember, Levels, Report, Sighting};
pub use settling::{Outlook, Settling};

/// A report counts for this long, unless a poll of its sender fails. Its age runs from the start of
/// its poll, so this must cover two of the slowest polls that the transport's timeouts allow.
const FRESH_MS: u64 = 60_000;
/// All members must report again this long after they first all looked new. Otherwise a member
/// that has been rolled back since its last report would count as upgraded.
const CONFIRM_MS: u64 = 500;

/// Something that has to support a level before the cluster can use it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Member {
    /// A node.
    Node(NodeId),
    /// An entry of a static member list. Its leader reports which nodes it has.
    Region(String),
}

/// How a node is related to a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    /// A member of the same Raft group, or this node's REPLICAOF leader.
    Group,
    /// An attached REPLICAOF follower. Its levels may stem from another cluster, so they are never
    /// copied.
    Follower,
    /// A REPLICAOF follower that is disconnected.
    DetachedFollower,
    /// Another region or leaderless node.
    Remote,
}

/// A node's role in the agreement.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Role {
    /// It leads its group, so it knows all members and may raise the level.
    Leader,
    /// It follows this node because of REPLICAOF.
    ManualFollower(NodeId),
    /// Any other role.
    #[default]
    Other,
}

/// The members that a node knows of by itself.
#[derive(Clone, Default, Debug)]
pub struct Roster {
    /// The node's role.
    pub role: Role,
    /// See [`Report::region`].
    pub region: String,
    /// The other members and their client addresses, which may be empty.
    pub members: SortedMap<Member, (Relation, String)>,
}

/// A member that keeps the cluster from reaching a level.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holdout {
    /// The member.
    pub member: Member,
    /// Its client address, or empty if that is unknown.
    pub address: String,
    /// The newest level that it supports. `None` if it has not been heard from lately.
    pub supported: Option<FeatureLevel>,
}

impl Holdout {
    /// Whether it is known to run an older release, and is not just silent.
    #[must_use]
    pub fn is_older(&self) -> bool {
        self.supported.is_some()
    }

    /// Why it holds the level back.
    #[must_use]
    pub fn reason(&self) -> String {
        match self.supported.map(|level| (level, level.release())) {
            Some((_, Some(release))) => format!("runs release {release}"),
            Some((level, None)) => format!("supports only level {level}"),
            None => "has not reported its release".into(),
        }
    }
}

impl fmt::Display for Holdout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.member {
            Member::Node(node) => write!(f, "node {node}")?,
            Member::Region(name) => write!(f, "member \"{name}\"")?,
        }
        if !self.address.is_empty() {
            write!(f, " ({})", self.address)?;
        }
        write!(f, " {}", self.reason())
    }
}

struct Received {
    report: Report,
    at_ms: u64,
    /// The peer address at which this node last reached the sender.
    dialed: Option<String>,
}

/// One node's knowledge of the levels that the members support.
pub struct Survey {
    node: NodeId,
    supported: FeatureLevel,
    roster: Roster,
    /// The REPLICAOF group that this node followed. A promoted follower starts without followers,
    /// but the nodes of that group are about to follow it.
    former: SortedMap<NodeId, String>,
    reports: SortedMap<NodeId, Received>,
    /// A level that all members have seemed to support since the given time.
    candidate: Option<(FeatureLevel, u64)>,
    /// The stored level says nothing about the cluster's, as on a new node.
    is_joining: bool,
    now_ms: u64,
}

impl Survey {
    /// Starts with no knowledge of other nodes, except for the stored [`Survey::former`].
    #[must_use]
    pub fn new(node: NodeId, supported: FeatureLevel, former: SortedMap<NodeId, String>) -> Survey {
        let (roster, reports) = (Roster::default(), SortedMap::new());
        Survey {
            node,
            supported,
            roster,
            former,
            reports,
            candidate: None,
            is_joining: false,
            now_ms: 0,
        }
    }

    /// The REPLICAOF group that this node would wait for if it led. The caller stores it.
    #[must_use]
    pub fn former(&self) -> &SortedMap<NodeId, String> {
        &self.former
    }

    /// Records that this node follows `leader` because of REPLICAOF.
    pub fn on_follow(&mut self, leader: NodeId) {
        if leader != self.node {
            self.former.entry(leader).or_default();
        }
    }

    /// Stops waiting for a node of the former group. Returns whether it was one.
    pub fn forget(&mut self, node: NodeId) -> bool {
        self.former.remove(&node).is_some()
    }

    /// Forgets all members, because this node is leaving its cluster for another.
    pub fn reset(&mut self) {
        *self = Survey::new(self.node, self.supported, SortedMap::new());
        self.mark_joining();
    }

    /// Notes that this node has yet to learn its cluster's level. That ends when it has its own
    /// release's level, or has met a member of an older release.
    pub fn mark_joining(&mut self) {
        self.is_joining = true;
    }

    /// Takes a report that was current at `at_ms` or later. `dialed` is the sender's peer address
    /// if this node asked for the report. Reports from strangers are ignored.
    pub fn on_report(&mut self, at_ms: u64, dialed: Option<&str>, report: Report) {
        let before = self.reports.get(&report.node);
        let is_member = self.relation(&report).is_some();
        if is_member && before.is_none_or(|before| before.at_ms <= at_ms) {
            let dialed = dialed.map(str::to_owned).or_else(|| before?.dialed.clone());
            self.reports.insert(report.node, Received { report, at_ms, dialed });
        }
    }

    /// Discards the report of the node at a peer address, which no longer responds.
    pub fn on_unreachable(&mut self, address: &str) {
        self.reports.retain(|_, received| received.dialed.as_deref() != Some(address));
    }

    /// Returns the levels that this node must store, given those that it has. They never fall.
    pub fn step(&mut self, now_ms: u64, roster: Roster, stored: Levels) -> Levels {
        (self.now_ms, self.roster) = (now_ms, roster);
        let mut reports = std::mem::take(&mut self.reports);
        reports.retain(|_, received| match self.relation(&received.report) {
            None | Some(Relation::DetachedFollower) => false,
            Some(Relation::Follower) => self.is_current(&self.sighting_of(received)),
            Some(_) => now_ms.saturating_sub(received.at_ms) <= FRESH_MS,
        });
        self.reports = reports;
        let mut levels = self.copy_levels(stored);
        if self.is_joining {
            let has_older_member = self.holdouts(self.supported).iter().any(Holdout::is_older);
            self.is_joining = levels.agreed < self.supported && !has_older_member;
        }
        self.update_former(levels);
        if self.roster.role != Role::Leader {
            self.candidate = None;
            return levels;
        }
        let sightings: Option<Vec<Sighting>> = self.members().values().map(|it| it.1).collect();
        let Some(sightings) = sightings else {
            self.candidate = None;
            return levels;
        };
        levels.required = levels.required.max(self.confirmed_level(&sightings));
        let required_by_all =
            sightings.iter().map(|it| it.required).fold(levels.required, Ord::min);
        Levels { agreed: levels.agreed.max(required_by_all), ..levels }
    }

    /// This node's report. `stored` must be durable.
    #[must_use]
    pub fn report(&self, stored: Levels) -> Report {
        let in_group = |(member, relation, address): (Member, Relation, &str)| match member {
            Member::Node(node) if relation != Relation::Remote => {
                let sighting = self.reports.get(&node).map(|it| self.sighting_of(it));
                Some(GroupMember { node, address: address.to_owned(), sighting })
            }
            _ => None,
        };
        Report {
            node: self.node,
            supported: self.supported,
            levels: stored,
            region: self.roster.region.clone(),
            leads: self.roster.role == Role::Leader,
            group: self.own_members().filter_map(in_group).collect(),
            is_new: false,
        }
    }

    /// The level in force on a member, by its latest report.
    #[must_use]
    pub fn agreed_on(&self, node: NodeId) -> Option<FeatureLevel> {
        self.reports.get(&node).map(|received| received.report.levels.agreed)
    }

    /// The members that are not known to support `level`.
    #[must_use]
    pub fn holdouts(&self, level: FeatureLevel) -> Vec<Holdout> {
        let holdout = |(member, (address, sighting)): (Member, (String, Option<Sighting>))| {
            Holdout { member, address, supported: sighting.map(|it| it.supported) }
        };
        let mut all: Vec<Holdout> = self.members().into_iter().map(holdout).collect();
        // A region that has answered is represented by its nodes.
        all.retain(|it| match (&it.member, it.supported) {
            (_, None) => true,
            (Member::Node(_), Some(supported)) => supported < level,
            (Member::Region(_), Some(_)) => false,
        });
        all
    }

    /// A member that this node could cut off by taking `level` from a node that has wrongly founded
    /// it. A silent member counts too, unless this node is joining and so has no level to keep.
    #[must_use]
    pub fn blocker(&self, level: FeatureLevel, stored: Levels) -> Option<Holdout> {
        if level <= stored.required {
            return None;
        }
        let counts = |it: &Holdout| it.is_older() || !self.is_joining;
        self.holdouts(level).into_iter().find(counts)
    }

    /// The roster and the former group.
    fn own_members(&self) -> impl Iterator<Item = (Member, Relation, &str)> {
        let members = &self.roster.members;
        let former = self
            .former
            .iter()
            .map(|(node, address)| (Member::Node(*node), Relation::Follower, address.as_str()));
        let listed = members
            .iter()
            .map(|(member, (relation, address))| (member.clone(), *relation, address.as_str()));
        listed.chain(former.filter(|(member, ..)| !members.contains_key(member)))
    }

    fn relation(&self, report: &Report) -> Option<Relation> {
        let names = [Member::Node(report.node), Member::Region(report.region.clone())];
        let listed = names.iter().find_map(|name| Some(self.roster.members.get(name)?.0));
        let former = self.former.contains_key(&report.node).then_some(Relation::Follower);
        listed.or(former).filter(|_| report.node != self.node)
    }

    /// An older follower stops reporting once it is at its own level. Its last report stays true
    /// until it is upgraded, because it can no longer be rolled back.
    fn is_current(&self, sighting: &Sighting) -> bool {
        let Sighting { supported, required, age_ms } = *sighting;
        age_ms <= FRESH_MS || (supported < self.supported && required == supported)
    }

    fn sighting_of(&self, Received { report, at_ms, .. }: &Received) -> Sighting {
        let age_ms = self.now_ms.saturating_sub(*at_ms);
        Sighting { supported: report.supported, required: report.levels.required, age_ms }
    }

    /// All members, including those that other members name, each with its client address and its
    /// latest sighting.
    fn members(&self) -> SortedMap<Member, (String, Option<Sighting>)> {
        let mut all = SortedMap::<Member, (String, Option<Sighting>)>::new();
        let mut add = |member: Member, address: &str, sighting: Option<Sighting>| {
            let (known_address, latest) = all.entry(member).or_default();
            if known_address.is_empty() {
                address.clone_into(known_address);
            }
            *latest = latest.iter().copied().chain(sighting).min_by_key(|it| it.age_ms);
        };
        self.own_members().for_each(|(member, _, address)| add(member, address, None));
        for received in self.reports.values() {
            let (report, sighting) = (&received.report, self.sighting_of(received));
            add(Member::Node(report.node), "", Some(sighting));
            let region = Member::Region(report.region.clone());
            if report.leads && self.roster.members.contains_key(&region) {
                add(region, "", Some(sighting));
            }
            for member in report.group.iter().filter(|member| member.node != self.node) {
                let aged = |it: Sighting| Sighting {
                    age_ms: it.age_ms.saturating_add(sighting.age_ms),
                    ..it
                };
                let relayed = member.sighting.map(aged).filter(|it| self.is_current(it));
                add(Member::Node(member.node), &member.address, relayed);
            }
        }
        all
    }

    /// Raises `stored` to the levels that other members have reached.
    fn copy_levels(&self, stored: Levels) -> Levels {
        // A leader with an empty disk can overlook members, so its first step alone cuts off none.
        let sightings = self.members().into_values().filter_map(|(_, sighting)| sighting);
        let limit = sightings.map(|it| it.supported).fold(self.supported, Ord::min);
        let reports = self.reports.values().map(|received| &received.report);
        let trusted = reports.filter(|report| {
            matches!(self.relation(report), Some(Relation::Group | Relation::Remote))
                && report.levels.required <= self.supported
                && self.blocker(report.levels.agreed, stored).is_none()
        });
        trusted.fold(stored, |own, Report { levels, .. }| Levels {
            required: own.required.max(levels.agreed).max(levels.required.min(limit)),
            agreed: own.agreed.max(levels.agreed),
        })
    }

    fn update_former(&mut self, levels: Levels) {
        if levels.required >= self.supported {
            // This node refuses older ones already, and newer ones take the level when they follow.
            self.former.clear();
        } else if let Role::ManualFollower(leader) = self.roster.role
            && let Some(received) = self.reports.get(&leader).filter(|it| it.report.leads)
        {
            let address = self.roster.members.get(&Member::Node(leader)).map(|it| it.1.clone());
            let group = received.report.group.iter().map(|it| (it.node, it.address.clone()));
            self.former = group.chain([(leader, address.unwrap_or_default())]).collect();
            self.former.remove(&self.node);
        }
    }

    /// The level that all members have reported twice, [`CONFIRM_MS`] apart.
    fn confirmed_level(&mut self, sightings: &[Sighting]) -> FeatureLevel {
        let level = sightings.iter().map(|it| it.supported).fold(self.supported, Ord::min);
        let since_ms = self.candidate.filter(|it| it.0 == level).map_or(self.now_ms, |it| it.1);
        self.candidate = Some((level, since_ms));
        let confirms = |it: &Sighting| self.now_ms >= since_ms + CONFIRM_MS + it.age_ms;
        if sightings.iter().all(confirms) { level } else { FeatureLevel::PREVIOUS }
    }
}
