//! The report with which a node answers each poll of a proxy.
//!
//! It is a [`Report`], an [`Appendix`], a [`Migration`] and a [`RegionState`] in postcard, so the
//! order of their fields is part of the protocol. The last two can be absent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trefoil_clock::{
    ClusterId, Dot, Epoch, EpochEntry, FeatureLevel, Lsn, NodeId, RegionId, SortedMap, SortedSet,
};
use trefoil_cluster::control::encode_state;
use trefoil_cluster::feature_level::Levels;
use trefoil_replica::Fence;
use trefoil_replica::topology::Mode;
use trefoil_replication::multi_leader::homes::Directory;
use trefoil_store::catalog::Namespace;

use super::key_counts::count_keys;
use super::members::{Fitness, Member};
use crate::acl::account::requirepass_hashes;
use crate::acl::{Account, revocation};
use crate::auth::read;
use crate::figures::Figures;
use crate::node::Node;
use crate::table::TABLE;

/// One node's knowledge of its cluster. Large parts are left out until they change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub(super) node: NodeId,
    /// The id of the log, which session tokens carry.
    pub(super) cluster: ClusterId,
    /// The id of the control plane. Nodes that are linked by REPLICAOF each have their own.
    pub(super) control_cluster: Option<ClusterId>,
    /// The region id in its session tokens.
    pub(super) region: RegionId,
    pub(super) zone: Vec<u8>,
    /// Each is capped at the link's protocol version.
    pub(super) levels: Levels,
    /// The proxy checks this and the next two fields at its start.
    pub(super) is_leaderless: bool,
    pub(super) has_renames: bool,
    pub(super) databases: u8,
    /// It is an unsharded follower that is streaming and may be read.
    pub(super) serves_reads: bool,
    /// Present if the cluster is managed: in a link's first report, and after each change.
    pub(super) control: Option<ControlUpdate>,
    /// Present if the node leads and holds its lease.
    pub(super) leading: Option<Leading>,
    /// It follows the fields above.
    #[serde(skip)]
    pub(super) appendix: Appendix,
    /// It follows the appendix, unless it is empty and last.
    #[serde(skip)]
    pub(super) migration: Migration,
    /// It comes last, from the leader of a region.
    #[serde(skip)]
    pub(super) region_state: Option<RegionState>,
}

/// What a proxy needs to move between regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct RegionState {
    /// The ends of the version vector.
    pub(super) clock: Vec<Dot>,
    pub(super) is_evacuated: bool,
}

impl RegionState {
    fn of(node: &Node) -> RegionState {
        // In this order: a vector that covers an evacuation comes with the mark.
        let clock = node.replica.keyspace.clock().ends().collect();
        RegionState { clock, is_evacuated: node.replica.is_evacuated() }
    }
}

/// The cluster's part in `trefoil migrate`.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Migration {
    /// The id of the migration that has opened it.
    pub(super) opened: Option<String>,
    pub(super) fence: Option<Fence>,
}

impl Migration {
    /// Appends it, and the `region` that follows it.
    fn append_to(&self, mut bytes: Vec<u8>, region: Option<&RegionState>) -> Vec<u8> {
        if *self == Migration::default() && region.is_none() {
            return bytes;
        }
        let fence = self.fence.as_ref().map(|it| (&it.id, &it.token, &it.clients, &it.peers));
        postcard::to_extend(&(&self.opened, fence), &mut bytes).expect("a vector takes any report");
        if let Some(region) = region {
            postcard::to_extend(region, &mut bytes).expect("a vector takes any report");
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<(Migration, Option<RegionState>)> {
        if bytes.is_empty() {
            return Some((Migration::default(), None));
        }
        let ((opened, fence), rest) = postcard::take_from_bytes::<(_, Option<_>)>(bytes).ok()?;
        let region =
            if rest.is_empty() { None } else { Some(postcard::take_from_bytes(rest).ok()?.0) };
        let fence = fence.map(|(id, token, clients, peers)| Fence { id, token, clients, peers });
        Some((Migration { opened, fence }, region))
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Appendix {
    /// The number of regions or of a key's replicas, against which the proxy checks CONSISTENCY R
    /// and W.
    pub(super) replicas: Option<usize>,
    member: Option<Member>,
    /// Present if the proxy has asked for them, and the node serves data.
    pub(super) figures: Option<Figures>,
    /// [`History::homes`], if the report has a history and there has been a rule.
    homes: Option<Directory>,
    /// [`History::alternates`], if the report has a history.
    alternates: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ControlUpdate {
    /// The number of disaster recoveries, and the index of the last applied entry.
    pub(super) version: (u64, u64),
    pub(super) voters: SortedSet<NodeId>,
    /// The cluster state, encoded as in a control snapshot (docs/formats/control.md).
    pub(super) state: Vec<u8>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Leading {
    pub(super) epoch: Epoch,
    /// The last record, which orders the reports that arrive on different links.
    pub(super) last: Lsn,
    /// Present in the first of consecutive reports as the leader, and after any part has changed.
    pub(super) history: Option<History>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct History {
    /// The epoch table. It is empty until the leader has committed a record in its epoch.
    pub(super) epochs: Vec<EpochEntry>,
    /// The stored ACL users as a catalog note (docs/formats/record.md), or empty.
    pub(super) users: Vec<u8>,
    /// The name and rules of each user from `aclfile`.
    pub(super) file_users: Vec<(Vec<u8>, Vec<u8>)>,
    /// The hash of `requirepass`.
    pub(super) password: Option<Vec<u8>>,
    /// The hashes of `requirepass-alternate`, and of both passwords without final line breaks. They
    /// are sent in the appendix.
    #[serde(skip)]
    pub(super) alternates: Vec<Vec<u8>>,
    /// The rules of homed keys. They are sent in the appendix.
    #[serde(skip)]
    pub(super) homes: Option<Directory>,
}

impl Report {
    /// Returns `None` if the bytes are malformed. Later releases may append fields.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let (mut report, rest) = postcard::take_from_bytes::<Report>(bytes).ok()?;
        let (mut appendix, rest) = postcard::take_from_bytes::<Appendix>(rest).ok()?;
        if let Some(history) = report.history_mut() {
            history.homes = appendix.homes.take();
            history.alternates = std::mem::take(&mut appendix.alternates);
        }
        let (migration, region_state) = Migration::decode(rest)?;
        Some(Report { appendix, migration, region_state, ..report })
    }

    fn history_mut(&mut self) -> Option<&mut History> {
        self.leading.as_mut()?.history.as_mut()
    }

    pub(super) fn member(&self) -> Option<&Member> {
        self.appendix.member.as_ref()
    }

    pub(super) fn cluster_ids(&self) -> Vec<ClusterId> {
        self.control_cluster.into_iter().chain([self.cluster]).collect()
    }
}

/// The role generation, the epoch if it has committed, the sum of the versions of the users and of
/// the homes, and the hashes of the passwords.
type HistoryVersion = (u64, Option<Epoch>, u64, Vec<Vec<u8>>);

/// Remembers what the proxy has received on one link.
#[derive(Default)]
pub(super) struct Reporter {
    control: Option<(u64, u64)>,
    history: Option<HistoryVersion>,
}

impl Reporter {
    /// Encodes the next report. The proxy adopts its levels, so they are capped at `link_level`.
    /// With `sections`, it includes the figures.
    pub(super) fn report(
        &mut self,
        node: &Node,
        link_level: FeatureLevel,
        sections: Option<fn(&Node) -> String>,
    ) -> Vec<u8> {
        let Levels { required, agreed } = node.replica.feature_level.report().levels;
        let mut report = Report {
            node: node.id,
            cluster: node.replica.replication.cluster(),
            control_cluster: node.replica.control_plane.view().map(|view| view.state.cluster),
            region: node.replica.members().own(),
            zone: read(&node.replica.settings.replication.zone),
            levels: Levels { required: required.min(link_level), agreed: agreed.min(link_level) },
            is_leaderless: node.topology().is_leaderless(),
            has_renames: TABLE.has_renames(),
            databases: node.replica.keyspace.databases,
            serves_reads: node.serves_proxy_reads(),
            control: self.control(node),
            leading: self.leading(node),
            appendix: Appendix::default(),
            migration: Migration {
                opened: node.replica.opened_migration(),
                fence: node.replica.fence(),
            },
            region_state: None,
        };
        let member = Member::of(node);
        let has_data = report.leading.is_some()
            && member.as_ref().is_none_or(|member| member.fitness != Fitness::Unfit);
        let figures = sections.filter(|_| has_data || report.serves_reads).map(|sections| {
            let shards = if has_data { count_keys(node) } else { SortedMap::new() };
            Figures { sections: sections(node), shards }
        });
        let homes = report.history_mut().and_then(|history| history.homes.take());
        let alternates = report.history_mut().map(|it| it.alternates.clone()).unwrap_or_default();
        let appendix =
            Appendix { replicas: node.replica_count(), member, figures, homes, alternates };
        let bytes = postcard::to_vec(&(&report, appendix));
        let leads_region = report.leading.is_some() && node.topology().mode == Mode::MultiLeader;
        let region = leads_region.then(|| RegionState::of(node));
        report.migration.append_to(bytes.expect("a vector takes any report"), region.as_ref())
    }

    fn control(&mut self, node: &Node) -> Option<ControlUpdate> {
        let view = node.replica.control_plane.view().filter(|view| view.state.is_managed())?;
        let version = (view.state.incarnation.count, view.index.0);
        (self.control.replace(version) != Some(version)).then(|| ControlUpdate {
            version,
            voters: view.voters.clone(),
            state: encode_state(&view.state),
        })
    }

    fn leading(&mut self, node: &Node) -> Option<Leading> {
        let (sent, replication) = (self.history.take(), &node.replica.replication);
        let generation = replication.role_generation();
        if !replication.is_leading() || !node.replica.control_plane.lease.holds() {
            return None;
        }
        let (epoch, last) = (replication.epoch(), node.replica.keyspace.sequencer().last_lsn());
        let changes = node.users_version().wrapping_add(node.replica.homes_version());
        // The proxy would answer LOSTBRANCH from the epoch table of an uncommitted branch.
        let committed_epoch = node.replica.is_branch_committed().then_some(epoch);
        let version =
            (generation, committed_epoch, changes, requirepass_hashes(&node.replica.settings));
        let history = (sent.as_ref() != Some(&version)).then(|| {
            let mut users = Vec::new();
            let catalog = node.replica.keyspace.catalog();
            // A proxy serves no editors, so it needs no revocations.
            let is_user = |namespace, name: &[u8]| {
                namespace == Namespace::Users && !revocation::is_entry(name)
            };
            catalog.encode_some(is_user, &mut users);
            let describe = |it: &Arc<Account>| (it.name.to_vec(), it.user.describe());
            let file_users = node.users().from_file.iter().map(describe).collect();
            let table = committed_epoch.map(|_| replication.epochs()).unwrap_or_default();
            let epochs = table.entries().to_vec();
            let homes = node.replica.home_table().map(|table| table.directory().clone());
            let mut hashes = version.3.iter().cloned();
            let (password, alternates) = (hashes.next(), hashes.collect());
            History { epochs, users, file_users, password, alternates, homes }
        });
        // A node that has stopped leading may have emptied its catalog for a full sync.
        self.history = (replication.role_generation() == generation).then_some(version);
        self.history.as_ref().map(|_| Leading { epoch, last, history })
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin};

    use super::*;

    #[test]
    fn the_migration_state_keeps_its_encoding() {
        let [id, token, clients, peers] = ["i", "t", "h:1", "h:2"].map(String::from);
        let fence = Some(Fence { id, token, clients, peers });
        let both = Migration { opened: Some("o".into()), fence };
        let bytes = &b"\x01\x01o\x01\x01i\x01t\x03h:1\x03h:2"[..];
        for (migration, bytes) in [(both, bytes), (Migration::default(), &[][..])] {
            assert_eq!(migration.append_to(Vec::new(), None), bytes);
            assert_eq!(Migration::decode(bytes), Some((migration, None)));
        }
        let region = RegionState {
            clock: vec![Dot { stamp: Hlc(5), origin: Origin(6) }],
            is_evacuated: true,
        };
        let with_region = Migration::default().append_to(Vec::new(), Some(&region));
        assert_eq!(with_region, [0, 0, 1, 5, 6, 1]);
        assert_eq!(Migration::decode(&with_region), Some((Migration::default(), Some(region))));
        assert_eq!(Migration::decode(&bytes[..5]), None);
    }
}
