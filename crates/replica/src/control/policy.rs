//! The policies that reach every member through the catalog: `fsync`, `r`, `w`, `sloppy` and
//! `ordered-writes`.
//!
//! KEYSPACE ALTER writes an entry under the policy's name, which overrides every node's own value.
//! A founder also publishes its flags as `default/NAME`. Those apply only to nodes that have no
//! value of their own, so a member that omits a flag inherits it and no member's flag is silently
//! weakened.

use std::io;

use trefoil_store::catalog::{Change, Namespace};

use crate::merging::ordered_writes;
use crate::replica::Replica;
use crate::storage::manifest::{REPLICATED_POLICIES, store_policies};
use crate::sync::lock;

/// Whether the node shares its policies. Lone nodes and REPLICAOF groups keep their own.
pub fn is_shared(replica: &Replica) -> bool {
    replica.topology().has_membership()
}

/// The replicated policy with this name, in any case.
pub fn replicated(name: &[u8]) -> Option<&'static str> {
    REPLICATED_POLICIES.into_iter().find(|policy| name.eq_ignore_ascii_case(policy.as_bytes()))
}

/// Checks that `ordered-writes` and homes would still work after these parameters have changed.
///
/// # Errors
/// The reason why it would not, for the client.
pub fn check_change(replica: &Replica, pairs: &[(&[u8], &[u8])]) -> Result<(), String> {
    let new = |name: &str| pairs.iter().find(|it| it.0.eq_ignore_ascii_case(name.as_bytes()));
    if ordered_writes::PARAMETERS.iter().all(|name| new(name).is_none()) {
        return Ok(());
    }
    let value = |name: &str| {
        let current = || trefoil_config::find(name.as_bytes()).map(|it| it.text(&replica.settings));
        let text = new(name).map(|it| it.1.to_vec()).or_else(current).unwrap_or_default();
        String::from_utf8_lossy(&text).to_ascii_lowercase()
    };
    if replica.has_homes() && ["r", "w"].iter().any(|it| new(it).is_some() && value(it) != "1") {
        return Err(
            "homed keys need r 1 and w 1; set a connection's quorums with CONSISTENCY, or \
                    remove the rules with HOME DEL"
                .into(),
        );
    }
    ordered_writes::check(replica.topology().merges().then(|| replica.merging.replicas()), value)
}

/// Puts the catalog's policies in force, if they have changed. Workers call this, so it leaves the
/// manifest to [`store`]. Until then, the log restores them at a restart.
pub fn apply(replica: &Replica) {
    let catalog = replica.keyspace.catalog();
    let mut applied = lock(&replica.applied_policies);
    let version = catalog.version(Namespace::Policies);
    if !is_shared(replica) || applied.replace(version) == Some(version) {
        return;
    }
    let mut changed = Vec::new();
    for name in REPLICATED_POLICIES {
        let Some(value) = cluster_value(replica, name) else { continue };
        match replica.set_config(&[(name.as_bytes(), &value)]) {
            Ok(()) => changed.push(name),
            Err(error) => tracing::error!("cannot apply the cluster's {name} policy: {error}"),
        }
    }
    if !changed.is_empty() {
        *lock(&replica.unstored_policies) = changed;
        replica.rejoin.on_change.call();
    }
}

/// Writes the policies that [`apply`] has put in force to the manifest.
///
/// # Errors
/// The manifest cannot be written.
pub fn store(replica: &Replica) -> io::Result<()> {
    let names = std::mem::take(&mut *lock(&replica.unstored_policies));
    store_policies(replica.manifest.get(), &replica.settings, &names)
}

/// The value of a policy that replaces this node's own, if there is one.
fn cluster_value(replica: &Replica, name: &str) -> Option<Vec<u8>> {
    let entry =
        |name: &[u8]| Some(replica.keyspace.catalog().get(Namespace::Policies, name)?.to_vec());
    let (altered, default) = (entry(name.as_bytes()), entry(&default_entry(name)));
    let file = replica.manifest.get();
    let has_own = file.is_some_and(|file| file.policy(name).is_some());
    if name == ordered_writes::NAME {
        // A node that ordered writes alone would refuse those that the others forward to it. So a
        // joining node drops its flag if the founder's defaults have arrived without this one.
        let is_overruled = has_own
            && file.is_some_and(|file| !file.is_founder())
            && entry(&default_entry("r")).is_some();
        let fallback = is_overruled.then(|| ordered_writes::AUTO.into());
        let value = altered.or(default).or(fallback);
        // A single-leader cluster may have been restored from a leaderless one.
        return value.filter(|_| replica.topology().merges());
    }
    // Under live membership, quorum policies are the same on all nodes.
    let is_uniform = name != "fsync" && replica.settings.replication.live_maps.get().is_some();
    altered.or(default.filter(|_| is_uniform || !has_own))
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
