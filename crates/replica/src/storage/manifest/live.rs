//! Checks flags against a directory with live membership, where the `members` file holds the
//! topology.

use std::io;

use trefoil_clock::{NodeId, RegionId, Shards, SortedMap};
use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::{LiveMap, Participation, RegionMap};
use trefoil_config::settings::Settings;
use trefoil_log::{Disk, mirror, read_small_file};
use trefoil_membership::Stored;
use trefoil_membership::table::{Mode, Refusal, State, Table};

use super::flags::{MIGRATE, OMIT_OR_CREATE, contradiction, set, take_policy_flag};
use super::{Manifest, ManifestError, given};

pub(crate) const FILE: &str = "members";
/// The replication factor of a leaderless cluster that is created without `--n`.
const DEFAULT_N: u8 = 3;

/// Reads the `members` file, if there is one.
///
/// # Errors
/// It is unreadable, damaged or from a newer release.
pub fn read_members<D: Disk>(disk: &D) -> Result<Option<Stored>, ManifestError> {
    Ok(read_small_file(disk, FILE)?.map(|bytes| Stored::decode(&bytes)).transpose()?)
}

/// Replaces the `members` file atomically and durably.
///
/// # Errors
/// The write or the sync failed.
pub fn write_members<D: Disk>(disk: &D, bytes: &[u8]) -> io::Result<()> {
    mirror::write(disk, FILE, bytes)
}

/// The mode in which the settings ask for live membership: `mode` without `regions`.
pub fn live_mode(settings: &Settings) -> Option<Mode> {
    let is_static = given(settings, "regions").is_some_and(|list| !list.is_empty());
    let mode = given(settings, "mode").filter(|_| !is_static)?;
    [Mode::MultiLeader, Mode::Leaderless].into_iter().find(|it| it.name() == mode)
}

/// The map that member `own` replicates by under this table.
#[must_use]
pub fn map_of(table: &Table, own: RegionId, node: NodeId) -> RegionMap {
    let id = |id: &u8| RegionId((*id).into());
    let members = table.members.iter().map(|member| {
        let addresses = member.nodes.values().map(|at| (at.peer.host(), at.peer.port()));
        (member.name.clone(), addresses.collect())
    });
    let mut owners = SortedMap::new();
    for (member_id, member) in table.live() {
        owners.extend(member.nodes.keys().map(|node| (*node, id(&member_id))));
    }
    let participation = match table.state_of(node) {
        State::Reserved | State::Joining => Participation::Joining,
        State::Active => Participation::Active,
        State::Leaving => Participation::Leaving,
        State::Removed => Participation::Removed,
    };
    let placement = table.placement.as_ref().map(|placement| {
        let replicas = placement.replicas.iter().map(|replicas| replicas.iter().map(id).collect());
        (placement.quorum_n.into(), replicas.collect())
    });
    RegionMap::with_live_members(
        members.collect(),
        own,
        placement,
        LiveMap { owners, participation, is_leaderless: table.mode == Mode::Leaderless },
    )
}

fn n_of(table: &Table) -> String {
    table.placement.as_ref().map_or("all".into(), |placement| placement.n.to_string())
}

impl Manifest {
    /// Whether the node's cluster has live membership.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.values.contains_key("mode") && !self.values.contains_key("regions")
    }

    /// Completes the manifest and the settings from the table that `node` starts with.
    ///
    /// # Errors
    /// The node was removed from the cluster.
    pub fn adopt(
        &mut self,
        settings: &Settings,
        table: &Table,
        node: NodeId,
    ) -> Result<(), ManifestError> {
        let removed = || ManifestError::Topology(Refusal::Removed.to_string());
        let (id, member) = table.member_of(node).ok_or_else(removed)?;
        let is_first_start = !self.is_live();
        if let Some(n) = given(settings, "n").filter(|_| is_first_start) {
            if n != n_of(table) {
                tracing::warn!("ignoring --n {n}: the cluster has n {}", n_of(table));
            }
            self.flags.insert("n".into(), n);
        }
        self.is_founder = table.members[0].first_node == node;
        self.is_member = true;
        let topology = [
            ("mode", table.mode.name().into()),
            ("region", member.name.clone()),
            ("n", n_of(table)),
        ];
        self.values.extend(topology.map(|(name, value)| (name.into(), value)));
        self.default_quorums();
        self.values.iter().try_for_each(|(name, value)| set(settings, name, value))?;
        set(settings, "region-joins", if member.state == State::Joining { "yes" } else { "no" })?;
        let mut map = map_of(table, RegionId(id.into()), node);
        if table.version.revision == 1 || (is_first_start && table.is_as_founded()) {
            // The founding members store their shards from the start, as in a static list.
            let assigned = map.shards_of(map.own()).among(Shards::DATA);
            map = map.starting_with(assigned);
        } else if is_first_start || table.version.group.founder != node {
            // Shards may have moved already, so a founding member has only those that its log
            // names.
            map = map.starting_with(Shards::NONE);
        }
        settings.replication.live_maps.get_or_init(|| MapHistory::new(map));
        Ok(())
    }

    /// Fills in the quorum policies that the mode implies.
    pub(super) fn default_quorums(&mut self) {
        let quorum = if self.mode() == "leaderless" { "quorum" } else { "1" };
        for (name, value) in [("r", quorum), ("w", quorum), ("sloppy", "no")] {
            self.values.entry(name.into()).or_insert(value.into());
        }
    }
}

/// Refuses flags that contradict the table.
pub(super) fn check(
    manifest: &mut Manifest,
    settings: &Settings,
    table: &Table,
) -> Result<(), ManifestError> {
    manifest.values.insert("mode".into(), table.mode.name().into());
    manifest.values.insert("n".into(), n_of(table));
    if manifest.node.is_some_and(|node| table.member_of(node).is_none()) {
        return Err(ManifestError::Topology(Refusal::Removed.to_string()));
    }
    for name in ["mode", "regions", "region"] {
        let stored = manifest.value(name);
        // The stored name may have been prefixed with `--zone`.
        let is_same = |flag: &str| {
            flag == stored
                || (name == "region"
                    && (stored.is_empty() || stored.ends_with(&format!("/{flag}"))))
        };
        if let Some(flag) = given(settings, name).filter(|flag| !is_same(flag)) {
            let migrate = if name == "mode" { MIGRATE } else { "" };
            return Err(contradiction(manifest, name, flag, format!("{OMIT_OR_CREATE}{migrate}")));
        }
    }
    take_policy_flag(manifest, settings, "n")
}

/// The replication factor of a cluster that is founded with these settings; None means `all`.
///
/// # Errors
/// No new node can start in `mode` with them.
pub fn founding_n(settings: &Settings, mode: Mode) -> Result<Option<u8>, ManifestError> {
    let replication = &settings.replication;
    let problem = if replication.replicaof().is_some() {
        "cannot be combined with --replicaof; use --join"
    } else if replication.is_witness() {
        "does not apply to a witness; give it only --join, with a node of its region"
    } else if replication.is_read_replica() {
        "does not apply to a read replica, which needs a single-leader cluster"
    } else if mode == Mode::MultiLeader && given(settings, "region").is_none() {
        "needs --region NAME"
    } else if mode == Mode::MultiLeader && replication.copies().is_some() {
        "stores every key in every region, so it cannot be combined with --n"
    } else {
        let default = (mode == Mode::Leaderless && !settings.is_given("n")).then_some(DEFAULT_N);
        return Ok(replication.copies().map(|n| n as u8).or(default));
    };
    Err(ManifestError::Topology(format!("--mode {} {problem}", mode.name())))
}
