//! Start-up of the data path: the identity, the saved role and the keyspace.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{ClusterId, Hlc, Identity, Lsn, NodeId, VersionVector};
use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::Disk;
use trefoil_replica::control::removal;
use trefoil_replica::merging::state::handlers_of;
use trefoil_replica::repair::rejoin::Succession;
use trefoil_replica::storage::data_dir::{
    LeaderAddress, PortKind, SavedMembers, SavedRole, load_role, mark_shortened, save_identity,
    save_role,
};
use trefoil_replica::storage::manifest::Manifest;
use trefoil_replica::storage::recovery::{Loaded, StartOptions, accept_loss, load_into};
use trefoil_replica::storage::{identity, upgrade};
use trefoil_replication::single_leader::OnLost;
use trefoil_store::record::codec::TABLES;
use trefoil_store::{Keyspace, Sequencer};

use super::{Environment, StartupError};

/// The most memory for deferred CRDT metadata during recovery.
const REPLAY_DEFERRED_BYTES_MAX: u64 = 128 << 20;

/// Carries out `rejoin-after-removal`.
pub(super) fn start_over_if_removed<D: Disk>(
    settings: &Settings,
    disk: &D,
) -> Result<(), StartupError> {
    if !settings.network.rejoins_after_removal.load(Relaxed) || !removal::is_removed(disk)? {
        return Ok(());
    }
    // Without seeds, the new node would serve an empty data set of its own.
    if super::join_addresses(settings)?.is_empty() {
        return Err(StartupError::RejoinWithoutJoin);
    }
    let prefix = removal::set_aside(disk)?;
    tracing::warn!(
        "this node was removed from its cluster, and joins as a new node; delete its old files, \
         {prefix}*, when you no longer need them"
    );
    Ok(())
}

/// Refuses a directory whose `node.id` is not the one that its manifest names.
pub(super) fn check_owner<D: Disk>(
    disk: &D,
    dir: &Path,
    manifest: &Manifest,
) -> Result<(), StartupError> {
    let Some(owner) = manifest.node else { return Ok(()) };
    match identity::read(disk) {
        Ok(Some(found)) if found.node == owner => Ok(()),
        _ => Err(StartupError::WrongOwner(dir.to_owned(), owner)),
    }
}

/// Reads `node.id`, or creates it with random ids.
pub(super) fn load_identity<D: Disk>(
    disk: &D,
    environment: &mut Environment,
    succession: Option<&Succession>,
) -> Result<Identity, StartupError> {
    let path = environment.dir.join(identity::FILE);
    let stored = identity::read(disk).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => StartupError::DamagedIdentity(path, error),
        _ => StartupError::UnreadableIdentity(path, error),
    })?;
    if let Some(identity) = stored {
        return Ok(identity);
    }
    let node = NodeId(environment.random_u128());
    let node = succession.map_or(node, |it| it.successor(node));
    let identity = Identity { node, cluster: ClusterId::tagged(environment.random_u128()) };
    save_identity(disk, identity)?;
    Ok(identity)
}

/// The saved role of a node outside a cluster. At the first start it comes from `replicaof`.
pub(super) fn saved_role<D: Disk>(
    settings: &Settings,
    disk: &D,
    succession: Option<&Succession>,
) -> Result<SavedRole, StartupError> {
    if let Some(role) = load_role(disk)? {
        return Ok(role);
    }
    let role = match settings.replication.replicaof() {
        _ if let Some(leader) = succession.and_then(Succession::leader) => {
            SavedRole::Follower { leader, adopts: true }
        }
        None => SavedRole::Leader,
        Some((host, port)) => {
            let leader = LeaderAddress { host, port, door: PortKind::Clients };
            SavedRole::Follower { leader, adopts: true }
        }
    };
    save_role(disk, &role).map_err(StartupError::SaveRole)?;
    Ok(role)
}

/// Loads the data. A REPLICAOF leader cannot rejoin, since no other node takes over. If its
/// followers have all acknowledged writes, it keeps the sound part of its log and recovers the rest
/// from them.
pub(super) fn load<D: Disk>(
    settings: &Settings,
    disk: &D,
    options: &StartOptions,
    role: &SavedRole,
    members: &SavedMembers,
    manifest: &Manifest,
) -> Result<(Keyspace, Loaded<D>), StartupError> {
    let can_recover = *role == SavedRole::Leader
        && upgrade::members_know_their_losses(manifest)
        && settings.scrub.rejoins()
        && settings.policy().on_lost != OnLost::Degrade
        && members.acks.needed(members.nodes.len()).is_some_and(|followers| followers > 0);
    match load_keyspace(settings, disk, options, role) {
        Err(StartupError::Recovery(error)) if can_recover && error.is_damage() => {
            mark_shortened(disk)?;
            let kept = accept_loss(disk, options.log.boot.unwrap_or_default())?.kept;
            tracing::warn!(
                "this leader's files are damaged; it asks its followers for the records after {kept}"
            );
            load_keyspace(settings, disk, options, role)
        }
        other => other,
    }
}

/// Loads the data directory into a new keyspace, and checks the result against the settings.
fn load_keyspace<D: Disk>(
    settings: &Settings,
    disk: &D,
    options: &StartOptions,
    role: &SavedRole,
) -> Result<(Keyspace, Loaded<D>), StartupError> {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(options.hasher, sequencer, options.tallies);
    let regions = RegionMap::configured(&settings.replication).map_err(StartupError::Regions)?;
    let keyspace = match &regions {
        Some(map) => map
            .prepare(keyspace)
            .with_handlers(handlers_of(MapHistory::of(&settings.replication, map.clone()))),
        None => keyspace,
    };
    // Nothing compacts deferred writes during the replay, so they must not grow past a limit.
    let limit = match settings.maxmemory.load(Relaxed) {
        0 => settings.limits.memory.load(Relaxed) / 2,
        maxmemory => maxmemory,
    };
    keyspace.compact_metadata(match limit {
        0 => REPLAY_DEFERRED_BYTES_MAX,
        limit => REPLAY_DEFERRED_BYTES_MAX.min(limit / 64),
    });
    let loaded = load_into(&keyspace, disk.clone(), options)?;
    check_databases(settings, &keyspace)?;
    // A follower has its leader's data, and may be about to become another region.
    if let Some(map) = regions.filter(|_| *role == SavedRole::Leader) {
        check_region(&map, &keyspace)?;
    }
    Ok((keyspace, loaded))
}

/// Refuses a `databases` value that would hide stored keys.
///
/// # Errors
/// A database beyond the configured ones has keys.
pub fn check_databases(settings: &Settings, keyspace: &Keyspace) -> Result<(), StartupError> {
    let configured = settings.databases.load(Relaxed) as u8;
    match (configured..TABLES).rfind(|&db| !keyspace.is_empty(db)) {
        Some(used) => Err(StartupError::HiddenDatabase { configured, used }),
        None => Ok(()),
    }
}

/// Refuses data that another region or a single-leader node wrote.
fn check_region(map: &RegionMap, keyspace: &Keyspace) -> Result<(), StartupError> {
    let Some(progress) = keyspace.standing() else { return Ok(()) };
    let is_empty = (0..TABLES).all(|db| keyspace.is_empty(db));
    if progress.clock == VersionVector::default() && !is_empty {
        return Err(StartupError::SingleLeaderData);
    }
    let region = progress.origin.region();
    if region != map.own() {
        return Err(StartupError::WrongRegion {
            stored: map.name(region).to_string(),
            given: map.name(map.own()).to_string(),
        });
    }
    Ok(())
}
