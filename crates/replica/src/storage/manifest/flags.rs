//! Checks startup flags against a data directory, and fills in the omitted ones. Writes nothing.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::region_map::{RegionMap, is_valid_successor};
use trefoil_config::settings::Settings;
use trefoil_log::Disk;

use super::{ACK_POLICIES, Manifest, ManifestError, REPLICATED_POLICIES, UNSTATED, given, live};
use crate::merging::ordered_writes;

const TOPOLOGY: [&str; 4] = ["regions", "region", "n", "region-joins"];

pub(super) const OMIT_OR_CREATE: &str =
    "Omit the flag to use the stored data, or create the new cluster in an empty --data-dir";
pub(super) const MIGRATE: &str = ". To keep the data, move it there with `trefoil migrate`";

/// Completes `settings` from the directory, and returns the manifest that it should now have.
/// `infer` derives the manifest of a directory that has none, or returns `None` if that is new.
///
/// # Errors
/// A flag contradicts the directory, or its manifest cannot be read.
pub fn reconcile<D: Disk>(
    disk: &D,
    settings: &Settings,
    now_ms: u64,
    infer: impl FnOnce() -> Result<Option<Manifest>, ManifestError>,
) -> Result<Manifest, ManifestError> {
    let stored = Manifest::read(disk)?;
    let is_first = stored.is_none();
    let members = live::read_members(disk)?;
    let mut manifest = match stored {
        _ if let Some(members) = &members => {
            let mut manifest = stored.unwrap_or_else(|| new_manifest(settings, now_ms));
            live::check(&mut manifest, settings, &members.table).map(|()| manifest)?
        }
        Some(manifest) if manifest.is_live() => return Err(ManifestError::NoMembers),
        Some(manifest) => check_topology(&manifest, settings).map(|()| manifest)?,
        None => infer()?.unwrap_or_else(|| new_manifest(settings, now_ms)),
    };
    if is_first {
        manifest.levels = UNSTATED;
    }
    if let Some(mode) = live::live_mode(settings).filter(|_| is_first && members.is_none()) {
        live::founding_n(settings, mode)?;
    }
    let has_ordering_flag = settings.is_given(ordered_writes::NAME);
    for name in ACK_POLICIES.into_iter().chain(REPLICATED_POLICIES) {
        take_policy_flag(&mut manifest, settings, name)?;
    }
    // In single-leader mode `region` is only a label, and the other topology flags have no effect.
    let has_regions = given(settings, "regions").is_some_and(|list| !list.is_empty());
    if manifest.values.contains_key("regions") || (is_first && has_regions) {
        let flags = TOPOLOGY.iter().filter_map(|&name| Some((name.into(), given(settings, name)?)));
        manifest.values.extend(flags);
        manifest.is_member = true;
        if is_first {
            take_static_mode(&mut manifest, settings)?;
        }
    }
    for (name, value) in &manifest.values {
        set(settings, name, value)?;
    }
    if RegionMap::configured(&settings.replication).map_err(ManifestError::Topology)?.is_some() {
        set(settings, "mode", manifest.mode())?;
    }
    // A member's stored policies have been checked, and its flags cannot change them.
    if has_ordering_flag && (is_first || manifest.mode() == "single-leader") {
        check_ordered_writes(&manifest, settings)?;
    }
    Ok(manifest)
}

fn check_ordered_writes(manifest: &Manifest, settings: &Settings) -> Result<(), ManifestError> {
    let mut planned = manifest.clone();
    planned.values.extend(given(settings, "mode").map(|mode| ("mode".into(), mode)));
    planned.default_quorums();
    // Without `n`, the number of replicas is not known yet.
    let replicas = settings.replication.copies().unwrap_or(1);
    let replicas = (planned.mode() != "single-leader").then_some(replicas);
    ordered_writes::check(replicas, |name| planned.value(name).into())
        .map_err(ManifestError::Topology)
}

/// With a static list, `--mode` only chooses the default quorums.
fn take_static_mode(manifest: &mut Manifest, settings: &Settings) -> Result<(), ManifestError> {
    let Some(mode) = given(settings, "mode") else { return Ok(()) };
    if mode == "single-leader" {
        return Err(ManifestError::Topology("--mode single-leader contradicts --regions".into()));
    }
    manifest.values.insert("mode".into(), mode);
    manifest.default_quorums();
    Ok(())
}

pub(in crate::storage) fn set(
    settings: &Settings,
    name: &str,
    value: &str,
) -> Result<(), ManifestError> {
    trefoil_config::put(settings, &[(name.as_bytes(), value.as_bytes())])
        .or(Err(ManifestError::Damaged))
}

fn new_manifest(settings: &Settings, now_ms: u64) -> Manifest {
    let joins = given(settings, "join").is_some_and(|seeds| !seeds.is_empty())
        || settings.replication.replicaof().is_some()
        || settings.replication.region_joins.load(Relaxed);
    Manifest { created_ms: now_ms, is_founder: !joins, ..Manifest::default() }
}

pub(in crate::storage) fn check_topology(
    manifest: &Manifest,
    settings: &Settings,
) -> Result<(), ManifestError> {
    let changed = |name| given(settings, name).filter(|value| value != manifest.value(name));
    let members = manifest.value("regions");
    if let Some(shard) = changed("shard")
        .filter(|_| settings.sharding.shard().is_some() && manifest.value("shard") != "auto")
    {
        let remedy = "A node never changes its shard; start a new node in an empty --data-dir";
        return Err(contradiction(manifest, "shard", shard, remedy.into()));
    }
    // The mode of a static list follows its quorums, which may have been altered.
    if let Some(mode) =
        given(settings, "mode").filter(|mode| (mode == "single-leader") != members.is_empty())
    {
        let convert =
            if members.is_empty() { ". To keep the data, run `trefoil convert`" } else { MIGRATE };
        return Err(contradiction(manifest, "mode", mode, format!("{OMIT_OR_CREATE}{convert}")));
    }
    if let Some(list) = changed("regions").filter(|list| !is_valid_successor(members, list)) {
        let rule = match members {
            "" => "The replication mode is chosen when a cluster is created",
            _ => "The list may only change addresses, append names, or retire a name (`name=`)",
        };
        return Err(contradiction(manifest, "regions", list, format!("{rule}. {OMIT_OR_CREATE}")));
    }
    for name in ["region", "n"].into_iter().filter(|_| !members.is_empty()) {
        if let Some(value) = changed(name) {
            return Err(contradiction(manifest, name, value, OMIT_OR_CREATE.into()));
        }
    }
    Ok(())
}

/// A flag that is the same as at the last start must not undo a later KEYSPACE ALTER. A new or
/// changed flag is an order, which a node can only follow if it has no cluster to agree with.
pub(super) fn take_policy_flag(
    manifest: &mut Manifest,
    settings: &Settings,
    name: &'static str,
) -> Result<(), ManifestError> {
    let previous = [manifest.flags.remove(name), manifest.rewritten.remove(name)];
    let Some(flag) = given(settings, name) else { return Ok(()) };
    manifest.flags.insert(name.into(), flag.clone());
    let stored = manifest.value(name);
    if flag != stored && previous.iter().flatten().any(|old| *old == flag) {
        tracing::warn!("ignoring --{name} {flag}: the policy has since been changed to {stored}");
        set(settings, name, stored)?;
    } else if flag != stored && manifest.is_member {
        let remedy = format!(
            "Start without the flag, then change the policy for the whole cluster: \
             trefoil keyspace alter default {name}={flag}"
        );
        return Err(contradiction(manifest, name, flag, remedy));
    } else {
        manifest.set_policy(name, flag);
    }
    Ok(())
}

pub(super) fn contradiction(
    manifest: &Manifest,
    flag: &'static str,
    given: String,
    remedy: String,
) -> ManifestError {
    let stored = match manifest.value(flag) {
        value if value.is_empty() || flag == "mode" => format!("{} data", manifest.mode()),
        value => format!("{} data with {flag} {value:?}", manifest.mode()),
    };
    ManifestError::Contradiction { flag, given, stored, remedy }
}
