//! Start-up of the control plane: the kind of member, the control log, the generation and the
//! seeds.

use std::sync::{PoisonError, RwLock};

use trefoil_clock::NodeId;
use trefoil_cluster::control::{Control, ControlOptions};
use trefoil_cluster::state::{
    FIRST_SHARD, Location, Member, MemberKind, PeerAddress, next_generation,
};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::Disk;
use trefoil_replica::control::storage::{ControlStorage, FirstStart};
use trefoil_replica::storage::data_dir::{
    load_generation, load_witness, save_generation, save_witness,
};
use trefoil_replication::single_leader::Acks;

use super::{Endpoints, LiveRegion, StartupError};
use crate::control::{ControlSetup, setup};

/// The `join` addresses, without duplicates.
///
/// # Errors
/// An address is malformed.
pub fn join_addresses(settings: &Settings) -> Result<Vec<PeerAddress>, StartupError> {
    let mut seeds = Vec::new();
    for word in text(&settings.replication.join).replace(',', " ").split_whitespace() {
        let seed = word.parse().map_err(|error| StartupError::JoinAddress(word.into(), error))?;
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    Ok(seeds)
}

/// Opens the control log and records a new generation.
pub(super) fn open<D: Disk>(
    settings: &Settings,
    disk: &D,
    node: NodeId,
    endpoints: Endpoints,
    wall_ms: u64,
) -> Result<(ControlSetup, ControlStorage<D>), StartupError> {
    let previous = load_generation(disk)?;
    let first = if previous == 0 { FirstStart::Yes } else { FirstStart::No };
    check_kind(settings, disk, first)?;
    let (storage, raft) = ControlStorage::open(disk, node, first)?;
    let generation = next_generation(previous, wall_ms);
    save_generation(disk, generation).map_err(StartupError::SaveGeneration)?;
    let is_member = raft.belongs_to_others(node) || Control::is_managed_in(&raft);
    let place = Location {
        region: text(&settings.replication.region),
        zone: text(&settings.replication.zone),
    };
    let own = Member {
        node,
        generation,
        kind: kind(settings),
        addresses: endpoints.addresses,
        location: place,
    };
    let seeds = join_addresses(settings)?;
    let options = setup::options(settings);
    let mut setup = ControlSetup { own, seeds, options, raft, is_member, member_table: None };
    if settings.replication.is_witness() && !setup.is_managed() {
        return Err(StartupError::LoneWitness);
    }
    check_placement(settings, &setup)?;
    if setup.is_joining() && !endpoints.has_peer_listener {
        return Err(StartupError::JoinWithoutListener);
    }
    check_sharding(settings, &setup)?;
    if let Some(region) = endpoints.region {
        set_region(&mut setup, region);
    }
    Ok((setup, storage))
}

/// Under live membership, `join` may name any region. A new node asks the nodes of its own.
fn set_region(setup: &mut ControlSetup, region: LiveRegion) {
    setup.member_table = Some(region.cluster);
    if !setup.is_member {
        // The last node of a region has a history, even if no other node appears in it any more.
        let has_history = setup.raft.snapshot.as_ref().is_some_and(|it| it.index.0 > 1);
        setup.seeds = if has_history { Vec::new() } else { region.seeds };
    }
}

fn check_sharding(settings: &Settings, setup: &ControlSetup) -> Result<(), StartupError> {
    let ControlOptions { shards, shard_size, .. } = setup::options(settings);
    let is_single_leader =
        RegionMap::configured(&settings.replication).is_ok_and(|it| it.is_none());
    let acks = settings.policy().acks;
    if shards > 1 && (!is_single_leader || settings.replication.replicaof().is_some()) {
        Err(StartupError::ShardsWithoutSingleLeader)
    } else if shards > 1 && acks.needed(usize::from(shard_size) - 1).is_none() {
        Err(StartupError::ShardTooSmall(shard_size, acks))
    } else if settings.sharding.is_by_name() && setup::name_group(settings).is_none() {
        Err(StartupError::ShardWithoutName)
    } else if settings.sharding.shard().is_some_and(|shard| shard != FIRST_SHARD)
        && !setup.is_managed()
    {
        Err(StartupError::ShardWithoutCluster)
    } else {
        Ok(())
    }
}

/// A member stays a read replica or a full member, so a forgotten flag cannot give a remote node a
/// vote.
fn check_placement(settings: &Settings, setup: &ControlSetup) -> Result<(), StartupError> {
    let Member { node, kind, location, .. } = &setup.own;
    let records = Control::recorded_members(&setup.raft);
    let recorded = records.iter().rfind(|it| it.node == *node).filter(|_| setup.is_member);
    if let Some(recorded) = recorded.filter(|it| it.kind != *kind) {
        return Err(StartupError::OtherKind(recorded.kind.name()));
    }
    let is_single_leader =
        RegionMap::configured(&settings.replication).is_ok_and(|it| it.is_none());
    if *kind == MemberKind::ReadReplica && !(setup.is_managed() && is_single_leader) {
        return Err(StartupError::LoneReadReplica);
    }
    if settings.policy().acks != Acks::CrossZone || *kind != MemberKind::Data || setup.is_member {
        return Ok(());
    }
    if location.zone.is_empty() || settings.replication.replicaof().is_some() {
        return Err(StartupError::CrossZoneWithoutZone);
    }
    if settings.is_given("synchronous_standby_names") {
        tracing::warn!(
            "synchronous_standby_names sets acks cross-zone: a follower in any other zone counts, \
             whatever its name"
        );
    }
    Ok(())
}

fn kind(settings: &Settings) -> MemberKind {
    match &settings.replication {
        settings if settings.is_witness() => MemberKind::Witness,
        settings if settings.is_read_replica() => MemberKind::ReadReplica,
        _ => MemberKind::Data,
    }
}

/// A directory never changes its kind. Otherwise a node without data could return under an id that
/// the cluster counts as a copy of the data.
fn check_kind<D: Disk>(
    settings: &Settings,
    disk: &D,
    first: FirstStart,
) -> Result<(), StartupError> {
    let was_witness = load_witness(disk)?;
    match (kind(settings), first) {
        (MemberKind::Witness, FirstStart::Yes) => {
            save_witness(disk).map_err(StartupError::SaveKind)
        }
        (MemberKind::Witness, FirstStart::No) if !was_witness => Err(StartupError::DataDirectory),
        (MemberKind::Data | MemberKind::ReadReplica, _) if was_witness => {
            Err(StartupError::WitnessDirectory)
        }
        _ => Ok(()),
    }
}

fn text(setting: &RwLock<Vec<u8>>) -> String {
    String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner)).into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use trefoil_log::FaultDisk;

    use super::*;

    #[test]
    fn a_directory_never_changes_between_witness_and_data_node() {
        let settings = [Settings::default(), Settings::default()];
        settings[1].replication.member_kind.store(1, Relaxed);
        let [data, witness] = &settings;
        let disks = [FaultDisk::new(), FaultDisk::new()];
        check_kind(witness, &disks[0], FirstStart::Yes).expect("a new one");
        check_kind(witness, &disks[0], FirstStart::No).expect("again");
        let error = check_kind(data, &disks[0], FirstStart::No).expect_err("it never had data");
        assert!(error.to_string().contains("trefoil witness"), "{error}");
        check_kind(data, &disks[1], FirstStart::Yes).expect("a new one");
        assert!(check_kind(witness, &disks[1], FirstStart::No).is_err());
    }
}
