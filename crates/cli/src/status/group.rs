//! One replication group: a leader and its followers, as their reports show them.

use serde::Serialize;

use super::answer::Answer;
use super::backup::Backup;
use super::clock::Clock;
use super::members::{absent, members, regions};
use super::upgrade::Release;
use crate::record::Record;

/// The nodes that share one log.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Group {
    /// The name of the region, leaderless node or shard. It is empty for an unsharded
    /// single-leader cluster.
    #[serde(skip)]
    pub(super) name: String,
    /// The shard's number in a sharded single-leader cluster.
    #[serde(skip)]
    pub(super) shard: Option<u64>,
    /// Why no node gave a report. Then only some of the members are known.
    #[serde(skip)]
    pub(super) trouble: Option<String>,
    /// The client address of a node that answered: the leader, if it did.
    #[serde(skip)]
    pub(super) address: String,
    /// The leader's id.
    #[serde(skip)]
    pub(super) leader: Option<String>,
    /// The leader's `max-lag-ms`, if it is set.
    #[serde(skip)]
    pub(super) max_lag_ms: Option<u64>,
    pub(super) cluster: String,
    /// Whether the control plane chooses the leader.
    pub(super) managed: bool,
    pub(super) control: ControlPlane,
    pub(super) members: Vec<Member>,
    /// The links from other groups.
    pub(super) regions: Vec<Region>,
    pub(super) keyspaces: Vec<Keyspace>,
    /// The leader's guarantees.
    pub(super) promise: Option<Promise>,
    /// The leader's log archive, if any member has `backup-to`.
    pub(super) backup: Option<Backup>,
}

/// A group's entry in the cluster-wide list.
#[derive(Debug, Serialize)]
pub(super) struct GroupSummary {
    pub(super) name: String,
    shard: Option<u64>,
    leader: Option<String>,
    epoch: Option<u64>,
    failover: String,
    acks: Option<String>,
    fsync: Option<String>,
    guarantee: Option<Promise>,
    backup: Option<Backup>,
}

/// The state of a group's control plane.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct ControlPlane {
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    pub(super) voters: Vec<String>,
    pub(super) voters_wanted: u64,
    /// What it is doing, a word.
    pub(super) stage: Option<String>,
    /// The same for people.
    pub(super) stage_detail: Option<String>,
    /// The next automatic failover waits so long.
    pub(super) damped_ms: Option<u64>,
}

/// A node.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Member {
    pub(super) node: String,
    /// For clients.
    pub(super) address: String,
    /// For other nodes.
    pub(super) peers: String,
    /// `data` or `witness`; `by-hand`: no member, it follows because somebody told it to.
    pub(super) kind: String,
    /// `voter`, `learner` or empty.
    pub(super) vote: String,
    pub(super) region: String,
    pub(super) zone: String,
    pub(super) generation: u64,
    /// Why it does not answer this program.
    pub(super) trouble: Option<String>,
    /// As it says itself.
    pub(super) role: Option<String>,
    pub(super) leads: bool,
    pub(super) electable: bool,
    /// As gossip has it: `alive`, `suspect`, `down` or `left`.
    pub(super) gossip: Option<String>,
    /// For how long the leader of the control plane has not heard it.
    pub(super) silent_ms: Option<u64>,
    /// For how long its lease is over.
    pub(super) lapsed_ms: Option<u64>,
    pub(super) lag: Option<Lag>,
    #[serde(flatten)]
    pub(super) release: Release,
    pub(super) uptime_s: Option<u64>,
    pub(super) memory: Option<u64>,
    pub(super) clients: Option<u64>,
    /// Whether its log can be written.
    pub(super) log_ok: Option<bool>,
    /// Tails that were cut off from its log, and are kept.
    pub(super) diverged: u64,
    /// Its report is overdue, but the other members still receive its heartbeats.
    #[serde(skip)]
    pub(super) is_late: bool,
    /// By its own report, it is connected to its leader.
    #[serde(skip)]
    pub(super) is_linked: bool,
    #[serde(skip)]
    pub(super) not_ready: Option<String>,
    #[serde(skip)]
    pub(super) http: Option<String>,
    #[serde(skip)]
    pub(super) keys: Option<u64>,
    /// A leader's lag behind the other groups.
    #[serde(skip)]
    pub(super) majority_lag_ms: Option<u64>,
    #[serde(skip)]
    pub(super) clock: Clock,
}

/// How far a follower is, as its leader sees it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Lag {
    pub(super) state: String,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) ms: Option<u64>,
    /// The time since its last message.
    pub(super) silent_ms: Option<u64>,
    /// More than the configuration allows.
    pub(super) over: bool,
    /// Of a snapshot that it loads.
    pub(super) snapshot_percent: Option<u64>,
}

/// Another region that writes the same keys, or another replica where nobody leads.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) state: String,
    /// Records that it is still to be told of.
    pub(super) untold: Option<u64>,
    /// The estimated delay of its writes.
    pub(super) lag_ms: Option<u64>,
    pub(super) trouble: Option<String>,
}

/// A keyspace, and who leads it.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Keyspace {
    pub(super) name: String,
    pub(super) leader: Option<String>,
    pub(super) epoch: u64,
    pub(super) granted: bool,
    pub(super) since_ms: Option<u64>,
    /// The in-sync set: who may be elected, the leader among them.
    pub(super) electable: Vec<String>,
    /// The rule in force for elections.
    pub(super) rule: String,
    /// So many of the set have to report before one is elected.
    pub(super) reports_needed: Option<u64>,
    pub(super) acks: String,
    pub(super) ack_level: String,
    pub(super) on_lost_acks: String,
    pub(super) failover: Option<String>,
    pub(super) max_loss: Option<u64>,
    pub(super) fsync: Option<String>,
    pub(super) keys: Option<u64>,
}

/// What holds for acknowledged writes now.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Promise {
    pub(super) acknowledgements: String,
    pub(super) writes: String,
    pub(super) acknowledged_writes_survive: Vec<String>,
    pub(super) may_be_lost_on_power_loss_records: Option<u64>,
    pub(super) may_be_lost_on_power_loss_ms: Option<u64>,
    pub(super) may_be_lost_on_failover_records: Option<u64>,
    pub(super) may_be_lost_on_failover_ms: Option<u64>,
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
    pub(super) fn with_view(name: &str, answers: &[&Answer], view: Option<Record<'_>>) -> Group {
        let first = answers.first().copied().filter(|first| first.trouble.is_none());
        let leader = leader(answers, view);
        let report = leader.as_ref().and_then(|leader| leader.answer);
        let members = members(answers, view, leader.as_ref());
        let id = report.or(first).and_then(Answer::node);
        let answering = members.iter().find(|member| Some(&member.node) == id.as_ref());
        let address = answering.map(|it| &it.address).or(first.map(|it| &it.contact.address));
        Group {
            name: name.into(),
            shard: None,
            trouble: None,
            address: address.cloned().unwrap_or_default(),
            max_lag_ms: report.and_then(|it| it.report().number("max-lag-ms")).filter(|ms| *ms > 0),
            cluster: cluster(answers, view),
            managed: view.is_some_and(|view| view.flag("managed")),
            control: view.map(control_plane).unwrap_or_default(),
            members,
            regions: regions(leader.as_ref()),
            keyspaces: keyspaces(answers, view, leader.as_ref()),
            promise: report.and_then(promise),
            backup: report.and_then(|report| Backup::of(report, answers)),
            leader: leader.map(|leader| leader.node),
        }
    }

    /// The name to show, which is never empty.
    pub(super) fn title(&self) -> &str {
        if self.name.is_empty() { "default" } else { &self.name }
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
        }
    }
}

impl Lag {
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
    /// None: it does not answer.
    pub(super) answer: Option<&'a Answer>,
}

/// The newest view; of two that are as new that of the raft leader, who knows more.
pub(super) fn best_view<'a>(answers: &[&'a Answer]) -> Option<Record<'a>> {
    let views = answers.iter().filter_map(|answer| answer.view.as_ref().map(Record::new));
    let rank = |view: &Record<'_>| {
        let leads = view.said("raft-leader").is_some_and(|leader| leader == view.text("own"));
        (view.number("term"), leads, view.number("index"))
    };
    views.max_by_key(rank)
}

fn leader<'a>(answers: &[&'a Answer], view: Option<Record<'_>>) -> Option<Leader<'a>> {
    let by_node = |node: &str| {
        answers
            .iter()
            .copied()
            .find(|it| it.trouble.is_none() && it.node().as_deref() == Some(node))
    };
    if let Some(view) = view.filter(|view| view.flag("managed")) {
        let shards = view.records("shards");
        let node = shards.first().filter(|shard| shard.flag("granted"))?.said("leader")?;
        let answer = by_node(&node);
        return Some(Leader { node, answer });
    }
    // By hand: who says so, in the newest epoch.
    let leads = |answer: &&Answer| {
        (answer.info("role") == Some("master") || answer.info("source_state").is_some())
            && answer.info("trefoil_role") != Some("deposed")
    };
    // Of several the one that was asked first.
    let answer =
        answers.iter().copied().rev().filter(leads).max_by_key(|answer| answer.number("epoch"))?;
    Some(Leader { node: answer.node().unwrap_or_default(), answer: Some(answer) })
}

fn cluster(answers: &[&Answer], view: Option<Record<'_>>) -> String {
    let told = view.and_then(|view| view.said("cluster"));
    told.or_else(|| answers.iter().find_map(|it| it.info("trefoil_cluster").map(str::to_owned)))
        .unwrap_or_default()
}

fn control_plane(view: Record<'_>) -> ControlPlane {
    ControlPlane {
        leader: view.said("raft-leader"),
        term: view.number("term").unwrap_or(0),
        voters: view.texts("voters"),
        voters_wanted: view.number("voters-wanted").unwrap_or(0),
        stage: view.said("stage"),
        stage_detail: view.said("stage-detail"),
        damped_ms: view.number("damped-ms"),
    }
}

fn keyspaces(
    answers: &[&Answer],
    view: Option<Record<'_>>,
    leader: Option<&Leader<'_>>,
) -> Vec<Keyspace> {
    let told = leader.and_then(|leader| leader.answer).or(answers.first().copied());
    let info = told.and_then(|it| it.keyspace.as_ref()).map(Record::new);
    let from_info = |keyspace: &mut Keyspace| {
        let Some(info) = info.filter(|info| info.text("name") == keyspace.name) else { return };
        keyspace.fsync = info.said("fsync");
        keyspace.keys = info.number("keys");
    };
    if let Some(view) = view.filter(|view| view.flag("managed")) {
        let shards = view.records("shards");
        let with_shard = |policy: Record<'_>| {
            let mut keyspace = policy_of(policy);
            if let Some(shard) = shards.first() {
                put_shard(&mut keyspace, *shard);
            }
            from_info(&mut keyspace);
            keyspace
        };
        return view.records("keyspaces").into_iter().map(with_shard).collect();
    }
    let Some(info) = info else { return Vec::new() };
    let mut keyspace = policy_of(info);
    keyspace.leader = leader.map(|leader| leader.node.clone());
    keyspace.granted = leader.is_some();
    keyspace.epoch = info.number("epoch").unwrap_or(0);
    keyspace.rule = keyspace.acks.clone();
    from_info(&mut keyspace);
    vec![keyspace]
}

fn policy_of(record: Record<'_>) -> Keyspace {
    Keyspace {
        name: record.text("name"),
        acks: record.text("acks"),
        ack_level: record.text("ack-level"),
        on_lost_acks: record.text("on-lost-acks"),
        failover: record.said("failover"),
        max_loss: record.number("max-loss"),
        ..Keyspace::default()
    }
}

fn put_shard(keyspace: &mut Keyspace, shard: Record<'_>) {
    keyspace.granted = shard.flag("granted");
    keyspace.leader = shard.said("leader").filter(|_| keyspace.granted);
    keyspace.epoch = shard.number("epoch").unwrap_or(0);
    keyspace.since_ms = shard.number("since-ms");
    keyspace.electable = shard.texts("electable");
    keyspace.rule = shard.text("acks");
    keyspace.reports_needed = shard.number("reports-needed");
}

fn promise(leader: &Answer) -> Option<Promise> {
    let told = Record::new(leader.promise.as_ref()?);
    Some(Promise {
        acknowledgements: told.text("acknowledgements"),
        writes: told.text("writes"),
        acknowledged_writes_survive: told.texts("acknowledged-writes-survive"),
        may_be_lost_on_power_loss_records: told.number("may-be-lost-on-power-loss-records"),
        may_be_lost_on_power_loss_ms: told.number("may-be-lost-on-power-loss-ms"),
        may_be_lost_on_failover_records: told.number("may-be-lost-on-failover-records"),
        may_be_lost_on_failover_ms: told.number("may-be-lost-on-failover-ms"),
    })
}
