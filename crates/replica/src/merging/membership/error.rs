//! The reasons why a node cannot become or remain a member.

use std::io;

use trefoil_cluster::state::PeerAddress;
use trefoil_membership::table::Refusal;

use crate::storage::manifest::ManifestError;

/// A failure of live membership. Each one ends the process.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The flags contradict the member table, or its file is unreadable.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The count of starts is unreadable.
    #[error(transparent)]
    Read(io::Error),
    /// The first member table could not be stored.
    #[error("cannot write the file `members`: {0}")]
    Write(io::Error),
    /// Other members could not reach this node.
    #[error("multi-leader and leaderless nodes need a peer listener: set --peer HOST:PORT")]
    NoPeerListener,
    /// Bootstrap has chosen this node, which does not know what cluster to found.
    #[error("a new cluster needs --mode")]
    NoMode,
    /// The founder's names are invalid.
    #[error("invalid --region or --zone: {0}")]
    InvalidName(Refusal),
    /// The cluster will never admit this node with these flags.
    #[error("cannot join the cluster: {0}")]
    Refused(String),
    /// The node was removed before this start, and has `rejoin-after-removal`.
    #[error("this node was removed from the cluster; start it again to join as a new node")]
    Removed,
    /// Another process runs under this node's id.
    #[error(
        "a node with this id is already running at {0}. Was the data directory copied? Start \
         additional nodes with an empty directory"
    )]
    Duplicate(PeerAddress),
    /// This node has founded a cluster in the place of another cluster's member.
    #[error(
        "this node has created a new cluster, but an existing cluster has a member at its peer \
         address. If that member lost its disk, remove it with `trefoil cluster replace` or \
         `remove`, then start this node with --join and an empty data directory. Otherwise give it \
         another --peer"
    )]
    SecondCluster,
}
