//! What a node with `persistence no` refuses, because it has no log, snapshots or peers.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{CommandError, Traits};
use trefoil_config::settings::Settings;
use trefoil_wire::Args;

use crate::table::Entry;

/// Parameters that would promise durability or replication.
const PARAMETERS: &[&str] = &[
    "fsync",
    "acks",
    "min-replicas-to-write",
    "mode",
    "n",
    "r",
    "w",
    "bootstrap-expect",
    "join",
    "replicaof",
    "region",
    "regions",
    "member-kind",
    "backup-to",
];

const REFUSAL: &str =
    "ERR this node runs with `persistence no`, so it has no log, snapshots or replication";

/// Returns a parameter that is set although cache mode cannot honor it.
#[must_use]
pub fn conflicting_parameter(settings: &Settings) -> Option<&'static str> {
    PARAMETERS.iter().copied().find(|name| {
        trefoil_config::find(name.as_bytes())
            .is_some_and(|it| it.value(settings) != it.default_value())
    })
}

/// Fails if the node is in cache mode and a call of a node command cannot run there.
pub(crate) fn check(
    settings: &Settings,
    entry: &Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let is_refused = !settings.memcache.persistence.load(Relaxed) && refuses(entry, args);
    if is_refused { Err(CommandError::Other(REFUSAL)) } else { Ok(()) }
}

fn refuses(entry: &Entry, args: Args<'_>) -> bool {
    let name = entry.full_name.as_str();
    if name == "config|set" {
        let mut parameters = args.iter().skip(2).step_by(2).filter_map(trefoil_config::find);
        return parameters.any(|parameter| PARAMETERS.contains(&parameter.name));
    }
    if name == "shutdown" {
        return args.iter().any(|word| word.eq_ignore_ascii_case(b"save"));
    }
    // The report also has the problems and the memory of a cache.
    entry.has(Traits::NEEDS_PERSISTENCE) && name != "replication|status"
}
