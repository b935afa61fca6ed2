//! Where a store's data came from, which decides the answers to Cluster discovery (ADR 81).
//!
//! Some programs name their keys by those answers, so the answers must stay with the data. A
//! catalog entry holds the origin. Without one, it follows from the cluster id.

use trefoil_clock::ClusterId;
use trefoil_store::catalog::{Catalog, Change, Namespace};

use super::Replica;

/// The kind of server on which the data was first written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataOrigin {
    /// Trefoil 0.5.0 or later, which appears as a cluster only in database 0.
    Native,
    /// A Redis server without cluster support.
    Standalone,
    /// A Redis Cluster or an earlier release, which appear as a cluster in every database.
    Cluster,
}

impl DataOrigin {
    /// The name of the entry in [`Namespace::Policies`].
    pub const ENTRY: &[u8] = b"data-origin";

    /// The name in INFO, commands and the catalog.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DataOrigin::Native => "native",
            DataOrigin::Standalone => "standalone",
            DataOrigin::Cluster => "cluster",
        }
    }

    /// Parses a [`DataOrigin::name`], in any case.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<DataOrigin> {
        [DataOrigin::Native, DataOrigin::Standalone, DataOrigin::Cluster]
            .into_iter()
            .find(|origin| name.eq_ignore_ascii_case(origin.name().as_bytes()))
    }

    /// The origin of a cluster whose catalog has none.
    #[must_use]
    pub fn implied_by(cluster: ClusterId) -> DataOrigin {
        if cluster.is_tagged() { DataOrigin::Native } else { DataOrigin::Cluster }
    }

    /// The origin that a catalog has, if any.
    #[must_use]
    pub fn stored_in(catalog: &Catalog) -> Option<DataOrigin> {
        DataOrigin::parse(&catalog.get(Namespace::Policies, Self::ENTRY)?)
    }

    /// The change of [`Namespace::Policies`] that stores this origin.
    #[must_use]
    pub fn to_change(self) -> Change {
        Change { name: Self::ENTRY.into(), value: Some(self.name().into()) }
    }
}

impl Replica {
    /// The origin of this node's data.
    #[must_use]
    pub fn data_origin(&self) -> DataOrigin {
        DataOrigin::stored_in(self.keyspace.catalog()).unwrap_or_else(|| self.implied_origin())
    }

    /// The origin that the id of the member table implies, or else that of the log.
    #[must_use]
    pub fn implied_origin(&self) -> DataOrigin {
        let table = self.control_plane.live.view().map(|view| view.table.cluster);
        DataOrigin::implied_by(table.unwrap_or_else(|| self.replication.cluster()))
    }

    /// The entry that a region or leaderless node from an earlier release still has to log. Each
    /// member's log has its own id, so a new member and its backups could not tell otherwise.
    #[must_use]
    pub fn unpublished_origin(&self) -> Option<Change> {
        let is_due = self.topology().merges()
            && self.manifest.get().is_some()
            && self.implied_origin() == DataOrigin::Cluster
            && !self.keyspace.catalog().is_written(Namespace::Policies, DataOrigin::ENTRY);
        is_due.then(|| DataOrigin::Cluster.to_change())
    }
}
