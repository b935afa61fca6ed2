//! The start-up sequence of a durable node, on any [`Disk`] and without sockets or threads.
//!
//! It has three stages, because the caller has work to do between them:
//!
//! 1. [`Opened::open`] checks the flags and finds the node's identity. The caller then listens for
//!    peers and, under live membership, has the node admitted.
//! 2. [`Opened::recover`] opens the control log and loads the data. The caller may then import
//!    data.
//! 3. [`Recovered::into_node`] builds the node. The caller then constructs its drivers.
//!
//! Invariants: no file changes before the flags have been checked, except damaged ones and those of
//! a removed or replaced node; the manifest is written only after the data has loaded; the node is
//! in `Role::Loading` until the replication driver gives it a role.

mod control;
mod damage;
mod data;
mod diskless;
mod error;

use std::path::PathBuf;
use std::sync::Arc;

use trefoil_clock::{ClusterId, Identity};
use trefoil_cluster::state::{Addresses, PeerAddress};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{Allocate, BootId, Disk, EpochCause, WriterOptions, resume_if_interrupted};
use trefoil_replica::control::policy;
use trefoil_replica::control::storage::ControlStorage;
use trefoil_replica::peers::driver::PeersOptions;
use trefoil_replica::repair::rejoin::{self, Succession};
use trefoil_replica::storage::data_dir::{
    NODE_NEW, SavedMembers, SavedRole, awaits_promotion, load_members, save_identity, stream,
};
use trefoil_replica::storage::manifest::{Manifest, ManifestFile};
use trefoil_replica::storage::preflight::check_flags;
use trefoil_replica::storage::recovery::{Loaded, Report, StartOptions};
use trefoil_replica::storage::wal::LogQueue;
use trefoil_replica::storage::{metadata, upgrade};
use trefoil_store::{KeyHasher, Keyspace};

use crate::control::ControlSetup;
use crate::mail::Post;
use crate::node::{Node, load_users};
pub use control::join_addresses;
pub use damage::DamagedMember;
pub use data::check_databases;
pub use diskless::diskless_node;
pub use error::StartupError;

/// The machine that a node runs on.
pub struct Environment {
    /// A monotonic clock that keeps running while the machine is suspended. Leases use it.
    pub uptime_ms: fn() -> u64,
    /// The node's time in Unix milliseconds.
    pub wall_ms: fn() -> u64,
    /// Random bytes for ids, the key hasher and handshake nonces.
    pub random: Box<dyn FnMut() -> [u8; 32] + Send>,
    /// The number of workers.
    pub workers: usize,
    /// How the write-ahead log is written. The `fsync` policy overrides `allocate`.
    pub log: WriterOptions,
    /// The machine's boot id, if known.
    pub boot: Option<String>,
    /// The name of the data directory in error messages.
    pub dir: PathBuf,
}

impl Environment {
    fn random_u128(&mut self) -> u128 {
        let bytes = (self.random)();
        u128::from_le_bytes(std::array::from_fn(|index| bytes[index]))
    }
}

/// How other nodes and clients reach this node.
pub struct Endpoints {
    /// The addresses that it announces.
    pub addresses: Addresses,
    /// Whether it accepts connections from other nodes.
    pub has_peer_listener: bool,
    /// Set under live membership.
    pub region: Option<LiveRegion>,
}

/// The node's region in the member table.
pub struct LiveRegion {
    /// The id of the cluster that spans all regions.
    pub cluster: ClusterId,
    /// The nodes through which this node joins its region. The region's first node has none.
    pub seeds: Vec<PeerAddress>,
}

/// A data directory that fits the settings.
pub struct Opened<D> {
    /// The settings, completed with the stored topology and policies.
    pub settings: Settings,
    /// The data directory.
    pub disk: D,
    /// The contents of `node.id`.
    pub identity: Identity,
    /// The manifest to write once the data has loaded.
    pub manifest: Manifest,
    /// This start has created the node.
    pub is_new: bool,
    /// Set while the node replaces a damaged one.
    pub succession: Option<Succession>,
    environment: Environment,
}

impl<D: Disk + 'static> Opened<D> {
    /// Checks the settings against the directory, and loads or creates the identity.
    ///
    /// # Errors
    /// A flag contradicts the directory, or the directory is damaged.
    pub fn open(
        settings: Settings,
        disk: D,
        mut environment: Environment,
    ) -> Result<Self, StartupError> {
        let succession = Succession::resume(&disk, &settings, join_addresses(&settings)?)?;
        let (manifest, identity, is_new) =
            match identify(&settings, &disk, &mut environment, succession.as_ref()) {
                Ok(found) => found,
                Err(error) => return Err(error.or_rejoin(settings, &disk, &environment.dir)),
            };
        Ok(Opened { settings, disk, identity, manifest, is_new, succession, environment })
    }

    /// Starts a new generation, opens the control log, loads the data and writes the manifest.
    ///
    /// # Errors
    /// The node is fenced, its files are damaged, or the settings do not fit their contents.
    pub fn recover(self, endpoints: Endpoints) -> Result<Recovered<D>, StartupError> {
        let Opened { settings, disk, identity, manifest, is_new, succession, mut environment } =
            self;
        let (control, control_storage) = match control::open(
            &settings,
            &disk,
            identity.node,
            endpoints,
            (environment.wall_ms)(),
        ) {
            Ok(opened) => opened,
            Err(error) => return Err(error.or_rejoin(settings, &disk, &environment.dir)),
        };
        let (members, role) = match control.is_managed() {
            // The control plane assigns the role at each start, so this one is never acted on.
            true => (SavedMembers::default(), SavedRole::Leader),
            false => {
                (load_members(&disk)?, data::saved_role(&settings, &disk, succession.as_ref())?)
            }
        };
        let allocate = match settings.fsync() {
            Fsync::Always => Allocate::ZeroFill,
            Fsync::Everysec | Fsync::No => Allocate::Fallocate,
        };
        let options = StartOptions {
            identity,
            hasher: KeyHasher::new(environment.random_u128() as u64),
            tallies: environment.workers + 1,
            log: WriterOptions {
                allocate,
                boot: Some(BootId::of(environment.boot.as_deref())),
                ..environment.log.clone()
            },
        };
        let (keyspace, loaded) =
            match data::load(&settings, &disk, &options, &role, &members, &manifest) {
                Ok(loaded) => loaded,
                Err(error) => return Err(error.or_rejoin(settings, &disk, &environment.dir)),
            };
        mark_if_new(&disk, &keyspace, &loaded.report).map_err(StartupError::SaveManifest)?;
        let has_level = upgrade::has_level(&manifest);
        let manifest =
            upgrade::finish(disk.clone(), manifest).map_err(StartupError::SaveManifest)?;
        // After a crash, a leader with followers must first fetch the records that only they have.
        let has_whole_log =
            members.nodes.is_empty() || loaded.report.cause == EpochCause::CleanRestart;
        let needs_epoch = role == SavedRole::Leader
            && has_whole_log
            && !control.is_managed()
            && !awaits_promotion(&disk, &members, settings.policy().acks);
        Ok(Recovered {
            settings,
            disk,
            environment,
            manifest,
            keyspace,
            loaded,
            options,
            role,
            members,
            control,
            control_storage,
            needs_epoch,
            is_new,
            has_level,
            succession,
        })
    }
}

/// Creates [`NODE_NEW`] at a merging node's first start, before its manifest is written.
fn mark_if_new<D: Disk>(disk: &D, keyspace: &Keyspace, report: &Report) -> std::io::Result<()> {
    let has_no_log = report.cause == EpochCause::FirstStart;
    if keyspace.is_merged() && has_no_log && matches!(Manifest::read(disk), Ok(None)) {
        trefoil_log::replace_small_file(disk, NODE_NEW, &[])?;
    }
    Ok(())
}

/// Returns the manifest to write, the identity, and whether this start has created the node.
fn identify<D: Disk>(
    settings: &Settings,
    disk: &D,
    environment: &mut Environment,
    succession: Option<&Succession>,
) -> Result<(Manifest, Identity, bool), StartupError> {
    upgrade::restore_small_files(disk, |warning| tracing::warn!("{warning}"))?;
    data::start_over_if_removed(settings, disk)?;
    let mut manifest = check_flags(disk, &environment.dir, settings, (environment.wall_ms)())?;
    data::check_owner(disk, &environment.dir, &manifest)?;
    if resume_if_interrupted(disk, |identity| save_identity(disk, identity))?.is_some() {
        tracing::info!("completed a full sync that the last shutdown had interrupted");
    }
    let is_new = matches!(trefoil_replica::storage::identity::read(disk), Ok(None));
    let identity = data::load_identity(disk, environment, succession)?;
    manifest.node = Some(identity.node);
    Ok((manifest, identity, is_new))
}

/// A node's data in memory, before anything can read or change it.
pub struct Recovered<D: Disk> {
    settings: Settings,
    disk: D,
    environment: Environment,
    manifest: ManifestFile,
    keyspace: Keyspace,
    loaded: Loaded<D>,
    options: StartOptions,
    role: SavedRole,
    members: SavedMembers,
    control: ControlSetup,
    control_storage: ControlStorage<D>,
    /// The node leads on its own authority, and has not started or resumed its epoch yet.
    needs_epoch: bool,
    succession: Option<Succession>,
    is_new: bool,
    /// See [`upgrade::has_level`].
    has_level: bool,
}

impl<D: Disk + 'static> Recovered<D> {
    /// If the node leads at once, runs `lead` in place of [`Loaded::lead`]. That lets the caller
    /// fill the first epoch with imported data.
    ///
    /// # Errors
    /// The error of `lead`.
    pub fn start_epoch_with<E>(
        &mut self,
        lead: impl FnOnce(&Settings, &D, &Keyspace, &mut Loaded<D>) -> Result<(), E>,
    ) -> Result<(), E> {
        if !std::mem::take(&mut self.needs_epoch) {
            return Ok(());
        }
        lead(&self.settings, &self.disk, &self.keyspace, &mut self.loaded)
    }

    /// Starts an epoch if one is due, and builds the node. The command table must be installed.
    ///
    /// # Errors
    /// The directory cannot be written, or the configured users are invalid.
    pub fn into_node(mut self, post: Arc<dyn Post>) -> Result<Started<D>, StartupError> {
        self.start_epoch_with(|_, _, _, loaded| loaded.lead())?;
        let Recovered { settings, environment, loaded, control, options, .. } = self;
        let log = LogQueue::new(settings.fsync(), loaded.writer.appended(stream()));
        log.add_bytes_logged(loaded.report.log.bytes);
        let history = (options.identity, loaded.report.epochs.clone());
        let workers = environment.workers;
        let node = Node::new(self.keyspace, Arc::new(log), history, workers, settings, post);
        node.replica.snapshots.on_loaded(loaded.report.snapshot_keys);
        node.replica.manifest.get_or_init(|| self.manifest);
        node.replica.load_feature_level()?;
        // A node that is about to join a cluster takes that cluster's feature level.
        if control.is_joining() {
            node.replica.reset_feature_level().map_err(StartupError::SaveManifest)?;
        } else if self.is_new || self.disk.open(NODE_NEW).is_ok() {
            node.replica.feature_level.mark_new();
        } else if !self.has_level {
            node.replica.feature_level.mark_joining();
        }
        if node.topology().is_witness() {
            trefoil_replica::control::witness_users::load(
                &self.disk,
                node.replica.keyspace.catalog(),
            )?;
        }
        load_users(&node).map_err(StartupError::Users)?;
        node.replica.control_plane.lease.set_clock(environment.uptime_ms);
        node.replica.topology.set_managed(control.is_managed());
        policy::apply(&node.replica);
        policy::store(&node.replica).map_err(StartupError::SaveManifest)?;
        metadata::protect(&self.disk);
        if let Some(succession) = &self.succession {
            node.replica.rejoin.predecessor.get_or_init(|| succession.predecessor());
        }
        let is_empty = self.is_new && loaded.report.cause == EpochCause::FirstStart;
        rejoin::attach(&node.replica, self.disk.clone(), is_empty && !control.is_managed())?;
        let client_port = control.own.addresses.client_port;
        Ok(Started {
            peers: peers_options(environment, &loaded.report, client_port),
            node: Arc::new(node),
            disk: self.disk,
            loaded,
            options,
            role: self.role,
            members: self.members,
            control,
            control_storage: self.control_storage,
        })
    }
}

/// A node without a role, and the arguments for its drivers.
pub struct Started<D: Disk> {
    /// The node.
    pub node: Arc<Node>,
    /// The data directory.
    pub disk: D,
    /// The log's writer and the recovery summary, for the log driver.
    pub loaded: Loaded<D>,
    /// The options for reloading the data after a truncation or a full sync.
    pub options: StartOptions,
    /// The options of the replication driver.
    pub peers: PeersOptions,
    /// The saved role, for the replication driver.
    pub role: SavedRole,
    /// The saved electable set, for the replication driver.
    pub members: SavedMembers,
    /// The argument of the control driver.
    pub control: ControlSetup,
    /// The writer of the control log.
    pub control_storage: ControlStorage<D>,
}

fn peers_options(environment: Environment, report: &Report, client_port: u16) -> PeersOptions {
    PeersOptions {
        random: environment.random,
        wall_ms: Box::new(environment.wall_ms),
        client_port,
        clean: report.cause == EpochCause::CleanRestart,
        stopped_cleanly: report.log.clean_stop && report.rejected.is_empty(),
        boot: environment.boot,
        ready_after: report.ready_after,
    }
}
