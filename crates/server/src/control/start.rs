//! What the control thread starts with: the store, the generation, the seeds, who this node is.

use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, Result, bail};
use trefoil_clock::ClusterId;
use trefoil_cluster::bootstrap::Rank;
use trefoil_cluster::control::{Control, ControlOptions, ControlStart};
use trefoil_cluster::raft::Start;
use trefoil_cluster::state::{
    Addresses, FIRST_SHARD, Member, MemberKind, PeerAddress, Place, next_generation,
};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_node::node::Node;
use trefoil_replica::data_dir::SHARD;
use trefoil_replica::data_dir::{load_generation, load_witness, save_generation, save_witness};
use trefoil_store::record::codec::TABLES;

use super::storage::{First, Storage};
use crate::clock::wall_ms;
use crate::transport::{Connector, announce, text};

/// See the module.
pub(crate) struct ControlPlace {
    pub(super) storage: Storage,
    pub(super) start: Start,
    /// This node, with the generation and addresses of this start.
    pub(crate) own: Member,
    pub(super) connector: Connector,
    /// It has been taken into a cluster of others.
    pub(super) belongs: bool,
    /// The `join` addresses. A new node asks there to be admitted, and a member looks there for
    /// members that have moved.
    pub(super) seeds: Vec<PeerAddress>,
    /// Under live membership, the id of the cluster that spans all regions.
    pub(super) member_table: Option<ClusterId>,
}

impl ControlPlace {
    /// Opens the control log and records a new generation.
    pub(crate) fn open(
        settings: &Settings,
        disk: &FsDisk,
        connector: &Connector,
        addresses: Addresses,
    ) -> Result<ControlPlace> {
        let node = connector.node();
        let before = load_generation(disk)?;
        let first = if before == 0 { First::Yes } else { First::No };
        check_kind(settings, disk, first)?;
        let (storage, start) = Storage::open(disk, node, first)?;
        let generation = next_generation(before, wall_ms());
        save_generation(disk, generation).context("cannot save the node's generation number")?;
        let belongs = start.belongs_to_others(node) || Control::is_managed_in(&start);
        let seeds = announce::seeds(settings)?;
        if settings.replication.is_witness() && !belongs && seeds.is_empty() {
            bail!(
                "a witness needs an existing cluster: name one of its nodes with --join \
                 HOST:PEERPORT"
            );
        }
        if !belongs && !seeds.is_empty() && connector.address().is_none() {
            bail!("--join needs a peer listener: set --peer HOST:PORT");
        }
        check_sharding(settings, belongs || !seeds.is_empty())?;
        let place = Place {
            region: text(&settings.replication.region),
            zone: text(&settings.replication.zone),
        };
        let own = Member { node, generation, kind: kind(settings), addresses, place };
        let connector = connector.clone();
        Ok(ControlPlace { storage, start, own, connector, belongs, seeds, member_table: None })
    }

    /// Under live membership, `join` may name any region. A new node asks these nodes of its own.
    pub(crate) fn set_region(&mut self, member_table: ClusterId, seeds: Vec<PeerAddress>) {
        self.member_table = Some(member_table);
        if !self.belongs {
            // The last node of a region has a history, even if no other node appears in it any more.
            let has_history = self.start.snapshot.as_ref().is_some_and(|it| it.index.0 > 1);
            self.seeds = if has_history { Vec::new() } else { seeds };
        }
    }

    /// Whether the node has yet to be admitted to the cluster of its `join` addresses.
    pub(crate) fn is_joining(&self) -> bool {
        !self.belongs && !self.seeds.is_empty()
    }

    /// Whether the cluster says what this node does, from the start on.
    pub(crate) fn is_managed(&self) -> bool {
        self.belongs || !self.seeds.is_empty()
    }
}

/// The control plane's options that come from the settings.
pub(super) fn options(settings: &Settings) -> ControlOptions {
    let sharding = &settings.sharding;
    ControlOptions {
        shards: sharding.shards.load(Relaxed) as u32,
        shard_size: sharding.shard_size.load(Relaxed) as u8,
        wanted_shard: sharding.shard(),
        ..ControlOptions::default()
    }
}

fn check_sharding(settings: &Settings, has_cluster: bool) -> Result<()> {
    let ControlOptions { shards, shard_size, wanted_shard, .. } = options(settings);
    let is_single_leader =
        RegionMap::configured(&settings.replication).is_ok_and(|it| it.is_none());
    let acks = settings.policy().acks;
    if shards > 1 && (!is_single_leader || settings.replication.replicaof().is_some()) {
        bail!("--shards needs a single-leader cluster that is formed with --join");
    } else if shards > 1 && acks.needed(usize::from(shard_size) - 1).is_none() {
        bail!("--shard-size {shard_size} is too small for acks {acks}");
    } else if wanted_shard.is_some_and(|shard| shard != FIRST_SHARD) && !has_cluster {
        bail!("--shard needs an existing cluster: name one of its nodes with --join HOST:PEERPORT");
    }
    Ok(())
}

/// The state with which this node would found a cluster.
pub(super) fn control_start(node: &Node, own: Member) -> ControlStart {
    ControlStart {
        own,
        raft: None,
        cluster: node.replication.identity().cluster,
        shard: SHARD,
        epoch: node.replication.epoch(),
        policy: super::policy::own(&node.settings),
    }
}

/// This node's claim to be the founder.
pub(super) fn rank(node: &Node) -> Rank {
    match kind(&node.settings) {
        MemberKind::Witness => Rank::Witness,
        // The founder belongs to the first shard.
        _ if node.settings.sharding.shard().is_some_and(|it| it != FIRST_SHARD) => Rank::Witness,
        MemberKind::Data if (0..TABLES).all(|db| node.keyspace.is_empty(db)) => Rank::Empty,
        MemberKind::Data => Rank::HasData,
    }
}

fn kind(settings: &Settings) -> MemberKind {
    if settings.replication.is_witness() { MemberKind::Witness } else { MemberKind::Data }
}

/// A directory is for ever that of a witness, or of a node with data: whoever lost what it held, or never
/// had it, must not come back under a name that stands for it.
fn check_kind(settings: &Settings, disk: &FsDisk, first: First) -> Result<()> {
    let was_witness = load_witness(disk)?;
    match (kind(settings), first) {
        (MemberKind::Witness, First::Yes) => {
            save_witness(disk).context("cannot mark the data directory as a witness's")
        }
        (MemberKind::Witness, First::No) if !was_witness => bail!(
            "this directory belongs to a data node; give the witness its own with --data-dir DIR"
        ),
        (MemberKind::Data, _) if was_witness => bail!(
            "this directory belongs to a witness: start it with `trefoil witness`, or choose \
             another with --data-dir DIR"
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_that_of_a_witness_for_ever_or_never() {
        let settings = [Settings::default(), Settings::default()];
        settings[1].replication.member_kind.store(1, Relaxed);
        let [data, witness] = &settings;
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let disks = dirs.each_ref().map(|dir| FsDisk::open(dir.path()).expect("a directory"));
        check_kind(witness, &disks[0], First::Yes).expect("a new one");
        check_kind(witness, &disks[0], First::No).expect("again");
        let error = check_kind(data, &disks[0], First::No).expect_err("it never had data");
        assert!(error.to_string().contains("trefoil witness"), "{error}");
        check_kind(data, &disks[1], First::Yes).expect("a new one");
        assert!(check_kind(witness, &disks[1], First::No).is_err());
    }
}
