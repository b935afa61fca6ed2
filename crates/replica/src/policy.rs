//! The policies that reach every member through the catalog: `fsync`, `r`, `w` and `sloppy`.
//!
//! KEYSPACE ALTER writes an entry under the policy's name, which overrides every node's own value.
//! A founder also publishes its flags as `default/NAME`. Those apply only to nodes that have no
//! value of their own, so a member that omits a flag inherits it and no member's flag is silently
//! weakened.

use std::io;

use trefoil_store::catalog::{Change, Namespace};

use crate::manifest::{REPLICATED_POLICIES, store_policies};
use crate::replica::Replica;
use crate::sync::lock;

/// Whether the node shares its policies. Lone nodes and REPLICAOF groups keep their own.
pub fn is_shared(replica: &Replica) -> bool {
    replica.regions.is_some() || replica.control_plane.is_managed()
}

/// The replicated policy with this name, in any case.
pub fn replicated(name: &[u8]) -> Option<&'static str> {
    REPLICATED_POLICIES.into_iter().find(|policy| name.eq_ignore_ascii_case(policy.as_bytes()))
}

/// Puts the catalog's policies in force and into the manifest, if they have changed.
///
/// # Errors
/// The manifest cannot be written. The policies are in force, and the log restores them at a
/// restart.
pub fn apply(replica: &Replica) -> io::Result<()> {
    let catalog = replica.keyspace.catalog();
    let mut applied = lock(&replica.applied_policies);
    let version = catalog.version(Namespace::Policies);
    if !is_shared(replica) || applied.replace(version) == Some(version) {
        return Ok(());
    }
    let mut changed = Vec::new();
    for name in REPLICATED_POLICIES {
        // Under live membership, quorum policies are the same on all nodes.
        let is_uniform = name != "fsync" && replica.settings.replication.live_maps.get().is_some();
        let has_own =
            !is_uniform && replica.manifest.get().is_some_and(|file| file.policy(name).is_some());
        let default = catalog.get(Namespace::Policies, &default_entry(name)).filter(|_| !has_own);
        let Some(value) = catalog.get(Namespace::Policies, name.as_bytes()).or(default) else {
            continue;
        };
        match replica.set_config(&[(name.as_bytes(), &value)]) {
            Ok(()) => changed.push(name),
            Err(error) => tracing::error!("cannot apply the cluster's {name} policy: {error}"),
        }
    }
    store_policies(replica.manifest.get(), &replica.settings, &changed)
}

/// The founder's policies that the catalog does not have yet.
pub fn unpublished_defaults(replica: &Replica) -> Vec<Change> {
    let founder = replica.manifest.get().filter(|file| is_shared(replica) && file.is_founder());
    let is_absent =
        |name: &[u8]| replica.keyspace.catalog().get(Namespace::Policies, name).is_none();
    let unpublished = |policy: &str| {
        let (value, name) = (founder?.policy(policy)?, default_entry(policy));
        (is_absent(&name) && is_absent(policy.as_bytes()))
            .then(|| Change { name, value: Some(value.into_bytes()) })
    };
    REPLICATED_POLICIES.into_iter().filter_map(unpublished).collect()
}

fn default_entry(policy: &str) -> Vec<u8> {
    format!("default/{policy}").into_bytes()
}
