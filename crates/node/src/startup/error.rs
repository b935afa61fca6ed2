//! The reasons why a node refuses to start.

use std::io;
use std::path::PathBuf;

use trefoil_clock::NodeId;
use trefoil_cluster::state::InvalidAddress;
use trefoil_log::ReseedError;
use trefoil_replica::control::storage::StorageError;
use trefoil_replica::storage::preflight::FlagsError;
use trefoil_replica::storage::recovery::StartError;
use trefoil_replication::single_leader::Acks;

/// Why a node does not start. Print it together with its chain of sources.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// A member's files are damaged, and it may be able to rejoin.
    #[error("{}", .0.damage.cause)]
    DamagedMember(Box<super::DamagedMember>),
    /// A node in a merging mode has lost records, and cannot tell whether it may rejoin.
    #[error(
        "{0}. A leaderless node or a one-node region must be replaced instead, because the others \
         refuse a log that went back (see docs/self-repair.md)"
    )]
    DamagedReplica(String),
    /// A flag contradicts the manifest.
    #[error(transparent)]
    Flags(#[from] FlagsError),
    /// The manifest and `node.id` disagree.
    #[error(
        "{0} belongs to node {1}, but {0}/node.id is damaged, missing or names another node; \
         restore it from a copy of this directory"
    )]
    WrongOwner(PathBuf, NodeId),
    /// `node.id` is malformed.
    #[error("{0} is damaged; restore it from a copy of this directory")]
    DamagedIdentity(PathBuf, #[source] io::Error),
    /// `node.id` cannot be read.
    #[error("can't read {0}")]
    UnreadableIdentity(PathBuf, #[source] io::Error),
    /// An interrupted full sync cannot be completed.
    #[error(transparent)]
    FullSync(#[from] ReseedError),
    /// A `join` address is malformed.
    #[error("--join {0}")]
    JoinAddress(String, #[source] InvalidAddress),
    /// `join` is set, but other nodes cannot reach this one.
    #[error("--join needs a peer listener: set --peer HOST:PORT")]
    JoinWithoutListener,
    /// A witness cannot found a cluster.
    #[error("a witness needs an existing cluster: name one of its nodes with --join HOST:PEERPORT")]
    LoneWitness,
    /// A read replica cannot found a cluster, or join one of another mode.
    #[error(
        "a read replica needs an existing single-leader cluster: name one of its nodes with --join \
         HOST:PEERPORT"
    )]
    LoneReadReplica,
    /// A member was restarted as another kind.
    #[error(
        "this node is a member with --member-kind {0}; to change that, remove it from the cluster \
         and join it with an empty directory"
    )]
    OtherKind(&'static str),
    /// `acks cross-zone` could never be met.
    #[error("acks cross-zone needs --zone NAME, and a cluster that is formed with --join")]
    CrossZoneWithoutZone,
    /// A witness was started on a data node's directory.
    #[error("this directory belongs to a data node; give the witness its own with --data-dir DIR")]
    DataDirectory,
    /// A data node was started on a witness's directory.
    #[error(
        "this directory belongs to a witness: start it with `trefoil witness`, or choose another \
         with --data-dir DIR"
    )]
    WitnessDirectory,
    /// `shards` is combined with another replication mode.
    #[error("--shards needs a single-leader cluster that is formed with --join")]
    ShardsWithoutSingleLeader,
    /// A shard would have too few followers for the acknowledgement policy.
    #[error("--shard-size {0} is too small for acks {1}")]
    ShardTooSmall(u8, Acks),
    /// A founder cannot choose its shard.
    #[error("--shard needs an existing cluster: name one of its nodes with --join HOST:PEERPORT")]
    ShardWithoutCluster,
    /// `shard by-name` has nothing to go by.
    #[error("--shard by-name needs a --node-name that ends in a number, such as db-0")]
    ShardWithoutName,
    /// A removed node has nowhere to rejoin.
    #[error("this node was removed from its cluster; --rejoin-after-removal needs --join")]
    RejoinWithoutJoin,
    /// The control log cannot be used.
    #[error(transparent)]
    ControlLog(#[from] StorageError),
    /// The member list is invalid.
    #[error("{0}")]
    Regions(String),
    /// The snapshot or the log cannot be loaded, or a new epoch cannot be logged.
    #[error(transparent)]
    Recovery(#[from] StartError),
    /// The `databases` setting would hide stored keys.
    #[error("`databases` is {configured}, but database {used} has keys; raise it to {}", used + 1)]
    HiddenDatabase {
        /// The setting.
        configured: u8,
        /// The highest database that has keys.
        used: u8,
    },
    /// Single-leader data lacks the metadata that merging needs.
    #[error("this data was written in single-leader mode; --regions needs an empty data directory")]
    SingleLeaderData,
    /// The data was written under another region's name.
    #[error("this data belongs to region {stored}, not {given}")]
    WrongRegion {
        /// The region that wrote the data.
        stored: String,
        /// The configured region.
        given: String,
    },
    /// The configured users are invalid.
    #[error("{0}")]
    Users(String),
    /// The manifest cannot be written.
    #[error("cannot write the manifest")]
    SaveManifest(#[source] io::Error),
    /// `node.generation` cannot be written.
    #[error("cannot save the node's generation number")]
    SaveGeneration(#[source] io::Error),
    /// `node.kind` cannot be written.
    #[error("cannot mark the data directory as a witness's")]
    SaveKind(#[source] io::Error),
    /// `replication.role` cannot be written.
    #[error("cannot save this node's role")]
    SaveRole(#[source] io::Error),
    /// Another small file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}
