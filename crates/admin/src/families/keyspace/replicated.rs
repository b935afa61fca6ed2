//! The part of KEYSPACE ALTER that changes the policies of [`trefoil_replica::control::policy`].

use trefoil_commands::CommandError;
use trefoil_node::worker::NodeCall;
use trefoil_replica::control::policy;
use trefoil_replica::storage::manifest::store_policies;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::refusal::Refusal;

use super::refused;

/// Changes those of the validated `pairs` that are replicated policies, durably. Returns false if
/// nothing was done yet and the command has to run again.
pub(super) fn alter(
    call: &mut NodeCall<'_>,
    pairs: &[(&[u8], &[u8])],
) -> Result<bool, CommandError> {
    let (names, pairs): (Vec<&str>, Vec<_>) =
        pairs.iter().filter_map(|pair| Some((policy::replicated(pair.0)?, *pair))).unzip();
    if names.is_empty() {
        return Ok(true);
    }
    let replica = &call.worker.replica;
    policy::check_change(replica, &pairs)
        .map_err(|reason| CommandError::Detailed(format!("ERR {reason}")))?;
    if policy::is_shared(&call.worker.replica) {
        let changes = names.iter().zip(&pairs).map(|(name, (_, value))| Change {
            name: name.as_bytes().to_vec(),
            value: Some(value.to_vec()),
        });
        let has_changed = call.change_catalog(Namespace::Policies, |_| Ok(changes.collect()))?;
        policy::apply(&call.worker.replica);
        return Ok(has_changed);
    }
    call.check_disk()?;
    call.worker.replica.set_config(&pairs).map_err(refused)?;
    let stored =
        store_policies(call.worker.replica.manifest.get(), &call.worker.replica.settings, &names);
    stored.map(|()| true).map_err(|error| Refusal::PolicyNotDurable.with(&[&error]).into())
}
