//! A node's report, decoded from the reply of REPLICATION STATUS.
//!
//! The reply is a released format: nodes and tools of different releases exchange it during an
//! upgrade. It embeds the replies of several commands, and INFO as text. Only this module reads it.

mod capacity;
mod homes;
mod key_bytes;
mod member_table;
mod node;
mod scrub;
mod slot_map;
mod source;
mod view;

use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, Lsn, SortedSet};
use trefoil_replica::feed::change_slots::SlotPositions;
use trefoil_replication::single_leader::Acks;
use trefoil_wire::resp::client::Value;

use crate::decode::decode;
use crate::load::Load;
use crate::node::NodeStatus;
use crate::record::Record;
pub use capacity::{Capacity, Usage};
pub use homes::{Evacuated, HomeChoice, HomeForwarding, HomeRule, HomeWait, Overlap};
pub use key_bytes::KeyBytes;
pub use member_table::{MemberRow, MemberTable};
pub use scrub::{Scrub, ScrubCheck};
pub use slot_map::{Move, Rebalance, Shard, SlotMap};
pub use source::RedisSource;
pub use view::{ClusterView, ControlPlane, ShardState, ViewMember};

/// What a node says about itself and its cluster. A part that it did not send is empty.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Report {
    #[serde(skip)]
    pub status: Option<NodeStatus>,
    #[serde(skip)]
    pub view: Option<ClusterView>,
    #[serde(skip)]
    pub release: Release,
    #[serde(skip)]
    pub process: Process,
    #[serde(skip)]
    pub(crate) backup: Backup,
    #[serde(skip)]
    pub(crate) source: RedisSource,
    /// The `region` parameter, which is only a label in single-leader mode.
    pub(crate) region: String,
    pub(crate) zone: String,
    pub(crate) http: Option<String>,
    pub(crate) not_ready: Option<String>,
    /// Whether clients need a password or a certificate.
    pub(crate) requires_login: Option<bool>,
    pub(crate) problems: Vec<Problem>,
    pub capacity: Capacity,
    #[serde(skip)]
    pub(crate) load: Option<Load>,
    /// `maintenance` or `removal` on a drained node.
    pub drain: Option<String>,
    /// It is unready because it is about to be removed.
    pub removal_notice: bool,
    /// It has just started, and may still have to take over a vote or become electable.
    pub awaits_vote: bool,
    /// The number of leaderless shards of which it is the primary.
    pub primary_shards: u64,
    /// A slot of the changes feed that has to advance before this member can leave.
    pub delaying_slot: Option<String>,
    pub(crate) max_lag_ms: Option<u64>,
    pub(crate) majority_lag_ms: Option<u64>,
    /// The number of diverged archives.
    pub(crate) diverged: u64,
    /// Those of them that provably hold no acknowledged write.
    pub(crate) diverged_lossless: u64,
    pub table: Option<MemberTable>,
    pub(crate) promise: Option<Promise>,
    pub(crate) keyspace: Option<KeyspaceInfo>,
    pub(crate) clock: Clock,
    pub(crate) failovers: Vec<Failover>,
    pub(crate) receipts: Vec<Receipt>,
    pub(crate) conflicts: Vec<Conflict>,
    pub(crate) duplicates: Vec<DuplicatedKey>,
    pub(crate) cross_slot: Vec<CrossSlotSample>,
    pub(crate) upgrade_waits_for: Vec<Holdout>,
    pub(crate) groups: Vec<OtherGroup>,
    pub(crate) placement: Option<ShardReplicas>,
    pub(crate) hints: Vec<HintedShard>,
    /// The slots of the changes feed.
    pub changes_slots: Vec<ChangesSlot>,
    pub(crate) changes_hold: Option<ChangesHold>,
    /// The parameters that nodes should agree on.
    pub(crate) parameters: Vec<ParameterValue>,
    /// Caches do not scrub.
    pub(crate) scrub: Option<Scrub>,
    pub(crate) homes: Vec<HomeRule>,
    pub(crate) default_home: Option<HomeRule>,
    pub evacuated: Vec<Evacuated>,
    pub(crate) home_waits: Vec<HomeWait>,
    pub(crate) home_forwarding: Vec<HomeForwarding>,
    /// Whether this region has the policies that P24 needs.
    pub(crate) durable_home: Option<bool>,
}

impl Report {
    /// The default home, if there is one, and then the rules.
    pub fn all_homes(&self) -> impl Iterator<Item = &HomeRule> {
        self.default_home.iter().chain(&self.homes)
    }

    /// Decodes a reply. Unknown fields are ignored.
    #[must_use]
    pub fn decode(reply: &Value) -> Report {
        let part = |name| Record::new(reply).get(name).filter(|value| **value != Value::Null);
        let info = info_fields(part("info").and_then(Value::as_bytes).unwrap_or_default());
        Report {
            status: node::decode_status(
                &info,
                part("lag").unwrap_or(&Value::Null),
                part("keyspace").unwrap_or(&Value::Null),
            ),
            view: part("view").map(ClusterView::decode),
            load: part("load").and_then(Load::of_report),
            release: decode(&info),
            process: decode(&info),
            backup: decode(&info),
            source: decode(&info),
            ..decode(reply)
        }
    }

    /// Whether the node leads, and acknowledges writes with fewer copies than `acks` asks for.
    pub(crate) fn has_degraded_acks(&self) -> bool {
        // The flag outlasts a demotion, and for a moment also a change to `async`.
        let is_async = self.promise.as_ref().is_some_and(|it| it.acks == Acks::Async.to_string());
        !is_async && self.status.as_ref().is_some_and(|it| it.is_master && it.acks.is_degraded)
    }

    /// The log that the slots of the changes feed need, if the node reports that.
    #[must_use]
    pub fn slot_positions(&self) -> Option<SlotPositions> {
        let ChangesHold { as_of, positions } = self.changes_hold.as_ref()?;
        let positions =
            positions.iter().map(|it| it.parse().ok().map(Lsn)).collect::<Option<_>>()?;
        Some(SlotPositions { as_of: Lsn(*as_of), positions })
    }
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct ChangesHold {
    as_of: u64,
    positions: Vec<String>,
}

fn info_fields(info: &[u8]) -> Value {
    let text = String::from_utf8_lossy(info);
    let pairs = text.lines().filter_map(|line| line.split_once(':'));
    Value::Map(pairs.map(|(name, value)| (Value::bulk(name), Value::bulk(value))).collect())
}

/// A node's release and feature levels, from INFO.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all(serialize = "kebab-case"))]
pub struct Release {
    #[serde(rename(deserialize = "trefoil_version"))]
    pub version: Option<String>,
    /// The level in force on the node.
    pub feature_level: Option<u64>,
    pub feature_level_supported: Option<u64>,
}

impl Release {
    /// Whether the node runs Trefoil, in a release before the previous one.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        self.version.is_some()
            && self.feature_level_supported < Some(FeatureLevel::PREVIOUS.0.into())
    }
}

/// Other fields of INFO.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Process {
    pub server_time_usec: Option<u64>,
    pub(crate) node_name: Option<String>,
    pub(crate) uptime_in_seconds: Option<u64>,
    pub(crate) used_memory: Option<u64>,
    pub(crate) connected_clients: Option<u64>,
    pub(crate) aof_enabled: Option<u64>,
    pub(crate) aof_last_write_status: Option<String>,
    pub(crate) region_conflicts: u64,
}

/// The state of the log archive, from INFO.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Backup {
    #[serde(rename(deserialize = "backup_state"))]
    pub(crate) state: String,
    #[serde(rename(deserialize = "backup_newest_write_age_ms"))]
    pub(crate) newest_write_age_ms: Option<u64>,
    #[serde(rename(deserialize = "backup_lag_ms"))]
    pub(crate) lag_ms: Option<u64>,
    #[serde(rename(deserialize = "backup_base_age_ms"))]
    pub(crate) base_age_ms: Option<u64>,
    #[serde(rename(deserialize = "backup_gaps"))]
    pub(crate) gaps: u64,
    #[serde(rename(deserialize = "backup_branch"))]
    pub(crate) branch: Option<String>,
    #[serde(rename(deserialize = "backup_last_error"))]
    pub(crate) last_error: Option<String>,
    #[serde(rename(deserialize = "backup_warning"))]
    pub(crate) warning: Option<String>,
}

/// REPLICATION PROMISE: what holds for acknowledged writes now.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Promise {
    pub acknowledgements: String,
    pub writes: String,
    #[serde(skip_serializing)]
    role: String,
    #[serde(skip_serializing)]
    acks: String,
    #[serde(skip_serializing)]
    refusal: Option<String>,
    /// The cause of the problem for which writes are refused.
    #[serde(skip_serializing)]
    pub(crate) cause: String,
    /// The replicas that a leaderless read and write need.
    #[serde(skip_serializing)]
    pub(crate) r: u64,
    #[serde(skip_serializing)]
    pub(crate) w: u64,
    /// The replicas of a key, including those that are down.
    #[serde(skip_serializing)]
    pub(crate) replicas: Option<usize>,
    /// The followers whose acknowledgements count, including those that are down.
    #[serde(skip_serializing)]
    pub(crate) members: Option<usize>,
    pub acknowledged_writes_survive: Vec<String>,
    pub may_be_lost_on_power_loss_records: Option<u64>,
    pub may_be_lost_on_power_loss_ms: Option<u64>,
    pub may_be_lost_on_failover_records: Option<u64>,
    pub may_be_lost_on_failover_ms: Option<u64>,
}

impl Promise {
    /// Why writes are refused, if they are.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }
}

/// KEYSPACE INFO. The keyspaces of CLUSTER VIEW have the fields up to `max_loss`.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct KeyspaceInfo {
    pub(crate) name: String,
    pub(crate) acks: String,
    pub(crate) ack_level: String,
    pub(crate) on_lost_acks: String,
    pub(crate) failover: Option<String>,
    /// A number, or a word for no limit.
    pub(crate) max_loss: String,
    /// Whether an operator has set the policy. Only CLUSTER VIEW says so.
    pub(crate) chosen: bool,
    pub(crate) mode: String,
    pub(crate) n: String,
    pub(crate) r: String,
    pub(crate) w: String,
    pub(crate) sloppy: String,
    pub(crate) epoch: u64,
    pub(crate) fsync: Option<String>,
    pub(crate) keys: Option<u64>,
}

/// One thing that is wrong with a node. Later releases may add causes and severities.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Problem {
    pub(crate) cause: String,
    pub(crate) severity: String,
    pub(crate) text: String,
    pub(crate) advice: String,
    // One field for each `health::Detail`.
    pub(crate) link_error: Option<String>,
    pub(crate) disk_usage: Option<String>,
    pub(crate) advised_timeout_ms: Option<u64>,
}

/// REPLICATION CLOCK.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Clock {
    pub(crate) state: String,
    pub(crate) problem: String,
    pub(crate) advice: String,
    pub(crate) stamps_ahead_ms: u64,
}

/// A change of a group's leader. A report has node ids and no group; the cluster status has names.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Failover {
    pub group: String,
    pub epoch: u64,
    pub from: String,
    pub to: String,
    pub(crate) first_lsn: u64,
    pub at_ms: Option<u64>,
}

/// Writes that a node removed from its log because the new leader lacked them. The cluster status
/// fills in `node`, `group` and `failover_epoch`.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Receipt {
    pub(crate) node: String,
    pub group: String,
    pub(crate) id: String,
    pub failover_epoch: Option<u64>,
    pub(crate) cut_at_ms: u64,
    pub records: u64,
    /// A lower bound, unless `lossless` is set.
    pub acknowledged_records: u64,
    pub lossless: bool,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) keys_named: Vec<String>,
    pub(crate) acks: String,
    pub(crate) dropped_at_ms: Option<u64>,
}

/// An entry of the conflict log. The fields are in sort order.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Conflict {
    #[serde(rename(deserialize = "kept-ms"))]
    kept_at_ms: u64,
    #[serde(rename(deserialize = "lost-ms"))]
    lost_at_ms: u64,
    kept_region: String,
    lost_region: String,
    db: u64,
    key: String,
    #[serde(rename(deserialize = "name"))]
    field: String,
    pub(crate) kind: String,
    key_cut: bool,
    /// The `ref` for `/api/key`, if `key` is not the exact name.
    key_ref: Option<String>,
    kept_type: Option<String>,
    lost_type: Option<String>,
    /// `open` or `resolved`. A duplicate has no state.
    state: Option<String>,
}

impl Conflict {
    /// Takes the state of the same conflict on another node. It is open while any replica says so.
    pub(crate) fn absorb(&mut self, other: &Conflict) {
        // `open` sorts before `resolved`.
        self.state = self.state.iter().chain(&other.state).min().cloned();
    }

    /// Whether two nodes describe the same conflict. They may disagree on its state.
    pub(crate) fn is_same(&self, other: &Conflict) -> bool {
        let times = |it: &Conflict| (it.kept_at_ms, it.lost_at_ms, it.db);
        let texts = |it: &'_ Conflict| {
            [&it.kept_region, &it.lost_region, &it.key, &it.field, &it.kind].map(String::clone)
        };
        times(self) == times(other) && texts(self) == texts(other) && self.key_ref == other.key_ref
    }
}

/// A key of which two replicas have recently popped the same element, or granted the same lock.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct DuplicatedKey {
    pub(crate) kind: String,
    pub(crate) db: u64,
    pub(crate) key: KeyBytes,
    pub(crate) count: u64,
    /// The time since the last duplicate was found.
    pub(crate) age_ms: u64,
}

/// The calls of one command whose keys were in different slots, with the keys of a recent one.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct CrossSlotSample {
    pub(crate) command: String,
    pub(crate) calls: u64,
    /// The time since the last call.
    pub(crate) age_ms: u64,
    pub(crate) keys: Vec<String>,
}

/// A member that keeps the feature level from rising.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Holdout {
    /// Its id. Empty for a region that has never been reached.
    pub(crate) node: String,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) reason: String,
}

/// Another region or leaderless node: its peer addresses, and the node last linked to.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct OtherGroup {
    pub(crate) name: String,
    pub(crate) peers: Vec<String>,
    pub(crate) node: String,
    pub(crate) address: String,
}

/// The replicas of each shard of a leaderless cluster, and the `n` that quorums count.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct ShardReplicas {
    pub(crate) n: u64,
    pub(crate) shards: Vec<PlacedShard>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacedShard {
    pub(crate) shard: u64,
    pub(crate) assigned: SortedSet<String>,
    pub(crate) serving: SortedSet<String>,
}

/// A node's value of a parameter.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct ParameterValue {
    pub(crate) name: String,
    pub(crate) value: String,
    /// Other regions may have another value.
    pub(crate) per_region: bool,
    /// A difference breaks a guarantee.
    pub(crate) critical: bool,
}

/// A row of HINTS.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct HintedShard {
    pub(crate) shard: u64,
    pub(crate) replicas: Vec<String>,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// A slot of the changes feed. A report has one node's view and no group; the cluster status has
/// the worst view of any leader.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ChangesSlot {
    pub name: String,
    #[serde(rename = "match")]
    pub pattern: Option<String>,
    /// The stream that its events are appended to.
    pub into: Option<String>,
    /// `ok`, `at-risk`, `stalled` or `lost`. It is `unknown` if no leader has reported.
    pub state: String,
    /// Why it cannot deliver.
    pub error: Option<String>,
    pub lag_bytes: Option<u64>,
    pub lag_ms: Option<u64>,
    /// The group in which it has this state and lags most.
    pub group: Option<String>,
}
