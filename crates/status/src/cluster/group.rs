//! One replication group: a leader and its followers, as their reports show them.

use serde::Serialize;

use super::full_nodes::count_full_nodes_as_running;
use super::members::{absent, members, regions};
use crate::answer::Answer;
use crate::load::Load;
use crate::report::{
    Backup, Capacity, Clock, ClusterView, ControlPlane, KeyspaceInfo, Problem, Promise,
    RedisSource, Release, Scrub,
};
use crate::text::{bytes, span};

/// A member counts as unreachable once the control plane has received nothing from it for this many
/// milliseconds.
pub(super) const SILENT_MS: u64 = 1_000;

/// The nodes that share one log.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    /// The name of the region, leaderless node or shard. It is empty for an unsharded
    /// single-leader cluster.
    #[serde(skip)]
    pub name: String,
    /// The shard's number in a sharded single-leader cluster.
    #[serde(skip)]
    pub shard: Option<u64>,
    /// Why no node gave a report. Then only some of the members are known.
    #[serde(skip)]
    pub trouble: Option<String>,
    /// The client address of a node that answered: the leader, if it did.
    #[serde(skip)]
    pub address: String,
    /// The leader's id.
    #[serde(skip)]
    pub leader: Option<String>,
    /// The id of the node that the control plane made the leader last, even if it leads no more.
    #[serde(skip)]
    pub(super) last_leader: Option<String>,
    /// The client address of a leader that works, but has no room for a connection, and the problem
    /// that says so. Under REPLICAOF, nothing else is known of it.
    #[serde(skip)]
    pub(super) full_leader: Option<(String, Problem)>,
    /// The leader's `max-lag-ms`, if it is set.
    #[serde(skip)]
    pub max_lag_ms: Option<u64>,
    pub cluster: String,
    /// Whether the control plane chooses the leader.
    pub managed: bool,
    /// Whether `acks` still adapts to the number of data nodes.
    #[serde(skip)]
    pub(super) has_default_policy: bool,
    pub control: ControlPlane,
    pub members: Vec<Member>,
    /// The links from other groups.
    pub(super) regions: Vec<Region>,
    pub keyspaces: Vec<Keyspace>,
    /// The leader's guarantees.
    pub promise: Option<Promise>,
    /// Whether the leader acknowledges writes with fewer copies than `acks` asks for.
    #[serde(skip)]
    pub(super) has_degraded_acks: bool,
    /// The leader's log archive, if any member has `backup-to`.
    pub backup: Option<Backup>,
    /// The Redis server or cluster that the leader follows.
    pub redis_source: Option<RedisSource>,
}

/// A group's entry in the cluster-wide list.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct GroupSummary {
    pub(super) name: String,
    pub(super) shard: Option<u64>,
    pub(super) leader: Option<String>,
    epoch: Option<u64>,
    failover: String,
    acks: Option<String>,
    pub(super) fsync: Option<String>,
    pub(super) guarantee: Option<Promise>,
    pub(super) backup: Option<Backup>,
    redis_source: Option<RedisSource>,
}

/// A node.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Member {
    pub node: String,
    /// Its client address.
    pub address: String,
    /// Its peer address.
    pub peers: String,
    /// `data`, `witness`, `read-replica`, or `by-hand` for a node that follows by REPLICAOF and is
    /// no member.
    pub kind: String,
    /// `voter`, `learner` or empty.
    pub vote: String,
    pub region: String,
    pub zone: String,
    pub generation: u64,
    /// Why it could not be queried.
    pub trouble: Option<String>,
    /// Its role by its own report.
    pub role: Option<String>,
    pub leads: bool,
    pub electable: bool,
    /// Whether the placement policies and its region let an automatic failover choose it.
    pub may_lead: bool,
    /// For a read replica: the follower that relays the leader's log to it.
    pub source: Option<String>,
    /// Its state according to gossip: `alive`, `suspect`, `down` or `left`.
    pub gossip: Option<String>,
    /// The time since the control plane's leader last received a message from it.
    pub silent_ms: Option<u64>,
    /// The time since its lease expired.
    pub lapsed_ms: Option<u64>,
    pub lag: Option<Lag>,
    #[serde(flatten)]
    pub release: Release,
    pub uptime_s: Option<u64>,
    pub memory: Option<u64>,
    pub clients: Option<u64>,
    /// Whether its log can be written.
    pub log_ok: Option<bool>,
    /// The number of its diverged archives.
    pub diverged: u64,
    /// Its report is overdue, but the other members still receive its heartbeats.
    #[serde(skip)]
    pub is_late: bool,
    /// It has no room for a connection and so gave no report, but other nodes see it working.
    #[serde(skip)]
    pub is_full: bool,
    /// That is true of its leader, so its `lag` is unknown.
    #[serde(skip)]
    pub has_full_leader: bool,
    /// By its own report, it is connected to its leader.
    #[serde(skip)]
    pub is_linked: bool,
    /// The client address of the leader that it follows.
    #[serde(skip)]
    pub(super) follows: Option<String>,
    /// It is receiving the log or a snapshot from that leader.
    #[serde(skip)]
    pub(super) is_receiving: bool,
    #[serde(skip)]
    pub not_ready: Option<String>,
    #[serde(skip)]
    pub http: Option<String>,
    #[serde(skip)]
    pub keys: Option<u64>,
    /// A leader's lag behind the other groups.
    #[serde(skip)]
    pub majority_lag_ms: Option<u64>,
    #[serde(skip)]
    pub(super) capacity: Capacity,
    #[serde(skip)]
    pub(super) load: Option<Load>,
    /// It runs with `persistence no`.
    #[serde(skip)]
    pub(super) is_cache: bool,
    #[serde(skip)]
    pub(super) clock: Clock,
    #[serde(skip)]
    pub(super) scrub: Option<Scrub>,
    #[serde(skip)]
    pub(super) problems: Vec<Problem>,
    /// The diverged archives that provably hold no acknowledged write.
    #[serde(skip)]
    pub(super) diverged_lossless: u64,
}

/// A follower's replication lag, as reported by its leader.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Lag {
    pub state: String,
    /// `None` until the follower has reported its position to this leader.
    pub records: Option<u64>,
    pub bytes: Option<u64>,
    pub ms: Option<u64>,
    /// The time since its last message.
    pub silent_ms: Option<u64>,
    /// Whether the lag exceeds the configured limit.
    pub over: bool,
    /// The progress of the snapshot that it is loading, if any.
    pub snapshot_percent: Option<u64>,
    /// The recent rate of that transfer.
    pub snapshot_bytes_per_second: Option<u64>,
    /// The time that the rest of the transfer takes at that rate.
    pub snapshot_left_ms: Option<u64>,
    /// The shortest recent round trip of its link.
    pub round_trip_ms: Option<u64>,
}

/// The link from another region or leaderless node.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) state: String,
    /// Records not yet sent to it.
    pub(super) untold: Option<u64>,
    /// The estimated delay of its writes.
    pub(super) lag_ms: Option<u64>,
    pub(super) trouble: Option<String>,
}

/// A keyspace with its leader and policies.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Keyspace {
    pub name: String,
    pub leader: Option<String>,
    pub epoch: u64,
    pub granted: bool,
    pub since_ms: Option<u64>,
    /// The in-sync set: the nodes that may be elected, including the leader.
    pub electable: Vec<String>,
    /// The acknowledgement rule that elections use.
    pub rule: String,
    /// The number of them that must report before an election.
    pub reports_needed: Option<u64>,
    pub acks: String,
    pub ack_level: String,
    pub on_lost_acks: String,
    pub failover: Option<String>,
    pub max_loss: Option<u64>,
    pub fsync: Option<String>,
    pub keys: Option<u64>,
}

impl Group {
    /// Combines the answers of one group's nodes. Reports must come before failures.
    pub(super) fn of(name: &str, answers: &[&Answer]) -> Group {
        if answers.first().is_none_or(|first| first.trouble.is_some()) {
            let why = answers.iter().find_map(|answer| answer.trouble.clone());
            let trouble = why.or_else(|| Some("its client address is not known".into()));
            let members = absent(answers);
            return Group { name: name.into(), trouble, members, ..Group::default() };
        }
        Group::with_view(name, answers, best_view(answers))
    }

    /// Like [`Group::of`], with a view that may come from another group's node.
    pub(super) fn with_view(name: &str, answers: &[&Answer], view: Option<&ClusterView>) -> Group {
        let first = answers.first().copied().filter(|first| first.trouble.is_none());
        let leader = leader(answers, view);
        let report = leader.as_ref().and_then(|leader| leader.answer);
        let mut members = members(answers, view, leader.as_ref());
        let full_leader = count_full_nodes_as_running(&mut members, answers, view);
        let id = report.or(first).and_then(Answer::node);
        let answering = members.iter().find(|member| Some(&member.node) == id.as_ref());
        let address = answering.map(|it| &it.address).or(first.map(|it| &it.contact.address));
        Group {
            name: name.into(),
            shard: None,
            trouble: None,
            address: address.cloned().unwrap_or_default(),
            max_lag_ms: report.and_then(|it| it.report.max_lag_ms).filter(|ms| *ms > 0),
            cluster: cluster(answers, view),
            managed: view.is_some_and(|view| view.managed),
            has_default_policy: view.is_some_and(ClusterView::has_default_policy),
            control: view.map(|view| view.control.clone()).unwrap_or_default(),
            last_leader: view.and_then(|view| view.shards.first()?.leader.clone()),
            full_leader,
            members,
            regions: regions(leader.as_ref()),
            keyspaces: keyspaces(answers, view, leader.as_ref()),
            promise: report.and_then(|it| it.report.promise.clone()),
            has_degraded_acks: report.is_some_and(|it| it.report.has_degraded_acks()),
            backup: report.and_then(|report| Backup::of(report, answers)),
            redis_source: report
                .map(|it| it.report.source.clone())
                .filter(|it| !it.state.is_empty()),
            leader: leader.map(|leader| leader.node),
        }
    }

    /// The name to show, which is never empty.
    pub(super) fn title(&self) -> &str {
        if self.name.is_empty() { "default" } else { &self.name }
    }

    /// The stage of a running failover.
    pub(super) fn failover_stage(&self) -> Option<&str> {
        self.control.stage.as_deref().filter(|stage| self.managed && *stage != "watching")
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.members.iter().map(|member| member.node.clone()).collect()
    }

    /// This group's view of another group.
    pub(super) fn peer(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// `leader` is the leader's name in the list of nodes.
    pub(super) fn summary(&self, leader: Option<String>) -> GroupSummary {
        let keyspace = self.keyspaces.first();
        let failover = keyspace.and_then(|it| it.failover.clone()).filter(|_| self.managed);
        GroupSummary {
            name: self.title().into(),
            shard: self.shard,
            leader,
            epoch: keyspace.map(|keyspace| keyspace.epoch),
            failover: failover.unwrap_or_else(|| "manual".into()),
            acks: keyspace.map(|keyspace| keyspace.acks.clone()),
            fsync: keyspace.and_then(|keyspace| keyspace.fsync.clone()),
            guarantee: self.promise.clone(),
            backup: self.backup.clone(),
            redis_source: self.redis_source.clone(),
        }
    }
}

impl Member {
    /// The age of a follower's data. A message proves it current only while it streams. If its
    /// leader has no measurement, a long silence towards the control plane is a lower bound.
    #[must_use]
    pub fn lag_ms(&self) -> Option<u64> {
        let lag = self.lag.as_ref()?;
        let since_message = lag.silent_ms.filter(|_| lag.state == "streaming");
        lag.ms.or(since_message).or(self.silent_ms.filter(|ms| *ms >= SILENT_MS))
    }
}

impl Lag {
    /// The progress of a full sync, such as "40 %, 12.0 MiB/s, 3 min left".
    #[must_use]
    pub fn sync_progress(&self) -> Option<String> {
        let percent = self.snapshot_percent?;
        Some(match self.snapshot_bytes_per_second.zip(self.snapshot_left_ms) {
            Some((rate, ms)) => format!("{percent} %, {}/s, {} left", bytes(rate), span(ms)),
            None => format!("{percent} %"),
        })
    }

    pub(super) fn is_attached(&self) -> bool {
        !matches!(self.state.as_str(), "detached" | "lost")
    }
}

impl Region {
    pub(super) fn is_up(&self) -> bool {
        self.state == "streaming"
    }
}

/// A group's leader and its report.
pub(super) struct Leader<'a> {
    pub(super) node: String,
    /// `None` if the leader did not answer.
    pub(super) answer: Option<&'a Answer>,
}

/// The newest view. Within a term the Raft leader's is best, because it knows who is silent.
pub(super) fn best_view<'a>(answers: &[&'a Answer]) -> Option<&'a ClusterView> {
    let views = answers.iter().filter_map(|answer| answer.report.view.as_ref());
    views.max_by_key(|it| (it.control.term, it.control.leader.as_ref() == Some(&it.own), it.index))
}

fn leader<'a>(answers: &[&'a Answer], view: Option<&ClusterView>) -> Option<Leader<'a>> {
    let mut answers = answers.iter().copied();
    if let Some(view) = view.filter(|view| view.managed) {
        let node = view.shards.first()?.leader()?.clone();
        let answer = answers.find(|it| it.trouble.is_none() && it.node().as_ref() == Some(&node));
        return Some(Leader { node, answer });
    }
    // With REPLICAOF, the master of the newest epoch leads; of several, the one asked first.
    let masters = answers.rev().filter(|answer| answer.is_master());
    let answer = masters.max_by_key(|answer| answer.status().map(|status| status.epoch))?;
    Some(Leader { node: answer.node().unwrap_or_default(), answer: Some(answer) })
}

fn cluster(answers: &[&Answer], view: Option<&ClusterView>) -> String {
    let reported = || answers.iter().find_map(|it| Some(it.status()?.cluster.to_string()));
    view.and_then(|view| view.cluster.clone()).or_else(reported).unwrap_or_default()
}

fn keyspaces(
    answers: &[&Answer],
    view: Option<&ClusterView>,
    leader: Option<&Leader<'_>>,
) -> Vec<Keyspace> {
    let source = leader.and_then(|leader| leader.answer).or(answers.first().copied());
    let info = source.and_then(|it| it.report.keyspace.as_ref());
    let with_policy = |policy: &KeyspaceInfo| {
        let info = info.filter(|info| info.name == policy.name);
        // A default policy differs between shards, and the view may be another shard's.
        let own = info.filter(|_| !policy.chosen).unwrap_or(policy);
        Keyspace {
            name: policy.name.clone(),
            acks: own.acks.clone(),
            ack_level: policy.ack_level.clone(),
            on_lost_acks: own.on_lost_acks.clone(),
            failover: policy.failover.clone(),
            max_loss: policy.max_loss.parse().ok(),
            fsync: info.and_then(|info| info.fsync.clone()),
            keys: info.and_then(|info| info.keys),
            ..Keyspace::default()
        }
    };
    let Some(view) = view.filter(|view| view.managed) else {
        return Vec::from_iter(info.map(|info| Keyspace {
            leader: leader.map(|leader| leader.node.clone()),
            granted: leader.is_some(),
            epoch: info.epoch,
            rule: info.acks.clone(),
            ..with_policy(info)
        }));
    };
    let shard = view.shards.first().cloned().unwrap_or_default();
    let with_shard = |policy| Keyspace {
        leader: shard.leader().cloned(),
        granted: shard.granted,
        epoch: shard.epoch,
        since_ms: shard.since_ms,
        electable: shard.electable.clone(),
        rule: shard.acks.clone(),
        reports_needed: shard.reports_needed,
        ..with_policy(policy)
    };
    view.keyspaces.iter().map(with_shard).collect()
}
