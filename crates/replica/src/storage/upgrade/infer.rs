//! Infers the manifest of a directory that has none, as written by release 0.1.0. Writes nothing.
//!
//! Multi-leader and leaderless nodes log their replication progress, which names their position in
//! the member list and the shards that they serve. Addresses and quorums were never stored, so
//! those come from the flags.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk, FrameBody, LogScan, SnapshotReader, list_snapshots};
use trefoil_store::crdt::RegionProgress;
use trefoil_store::record::codec::TABLES;
use trefoil_store::record::{Effect, Note};

use crate::control::storage::recorded_regions;
use crate::storage::data_dir::{PROGRESS_TABLE, SavedRole, load_policy, load_role};
use crate::storage::identity;
use crate::storage::manifest::{Manifest, ManifestError, ack_values, check_topology, given, set};

/// What the log and the newest snapshot show.
#[derive(Default)]
struct Evidence {
    has_keys: bool,
    /// The newest replication progress. None: the data is single-leader.
    progress: Option<RegionProgress>,
    /// Whether the node ever held shards, as only nodes with an `n` do.
    is_partitioned: bool,
}

/// Checks the flags against the directory's contents. None: the directory is new.
pub(in crate::storage) fn infer_manifest<D: Disk>(
    disk: &D,
    settings: &Settings,
) -> Result<Option<Manifest>, ManifestError> {
    let mut evidence = Evidence::default();
    let has_snapshot = evidence.read_snapshot(disk)?;
    if !evidence.read_log(disk)? && !has_snapshot {
        return Ok(None);
    }
    let mut manifest = Manifest::default();
    // A single-leader node that followed a region with REPLICAOF has copied that region's progress.
    match evidence.progress.as_ref().filter(|_| !never_had_region(disk)) {
        Some(progress) => check_member(disk, settings, progress, &evidence)?,
        None if evidence.has_keys => check_topology(&manifest, settings)?,
        None => {}
    }
    if let Some(policy) = load_policy(disk)? {
        let values = ack_values(policy);
        manifest.values.extend(values.map(|(name, value)| (name.into(), value)));
    }
    Ok(Some(manifest))
}

/// The `--region` of each start of this node that the control log records.
fn past_regions<D: Disk>(disk: &D) -> Vec<String> {
    let identity = identity::read(disk).ok().flatten();
    identity.map_or_else(Vec::new, |identity| recorded_regions(disk, identity.node))
}

fn never_had_region<D: Disk>(disk: &D) -> bool {
    let names = past_regions(disk);
    !names.is_empty() && names.iter().all(String::is_empty)
}

/// The log shows only a member's position in the list. Its name is in the control log.
pub(in crate::storage) fn check_inferred_name<D: Disk>(
    disk: &D,
    manifest: Manifest,
) -> Result<Manifest, ManifestError> {
    let given = manifest.value("region").to_owned();
    let is_inferred = manifest.node.is_none() && !manifest.is_live() && !given.is_empty();
    if !is_inferred {
        return Ok(manifest);
    }
    let names = past_regions(disk);
    match names.last() {
        Some(name) if !names.contains(&given) => Err(ManifestError::Contradiction {
            flag: "region",
            given,
            stored: format!("the data of {name:?}"),
            remedy: "Start it once with the flags that it last ran with".into(),
        }),
        _ => Ok(manifest),
    }
}

fn check_member<D: Disk>(
    disk: &D,
    settings: &Settings,
    progress: &RegionProgress,
    evidence: &Evidence,
) -> Result<(), ManifestError> {
    let refuse = |flag, stored| {
        let remedy = "The directory has no manifest yet: start it once with the --region, \
                      --regions, --n, --r and --w that it last ran with";
        let given = given(settings, flag).unwrap_or_default();
        Err(ManifestError::Contradiction { flag, given, stored, remedy: remedy.into() })
    };
    let own = progress.origin.region();
    let seen = progress.clock.ends().map(|end| end.origin.region().0);
    let members = seen.fold(own.0, u32::max) as usize + 1;
    let map = RegionMap::configured(&settings.replication).map_err(ManifestError::Topology)?;
    let Some(map) = map.filter(|map| map.member_count() >= members) else {
        let stored =
            format!("multi-leader or leaderless data of {} or more members", members.max(2));
        return refuse("regions", stored);
    };
    // A follower may hold another region's data, to seed its own region with it.
    if own != map.own() && !matches!(load_role(disk)?, Some(SavedRole::Follower { .. })) {
        return refuse("region", format!("the data of member {}, {:?}", own.0 + 1, map.name(own)));
    }
    if !evidence.is_partitioned {
        // A node that is still joining holds no shard yet.
        let is_joining = !evidence.has_keys && settings.replication.region_joins.load(Relaxed);
        return match map.copies() {
            Some(_) if !is_joining => refuse("n", "data with n \"all\"".into()),
            _ => Ok(()),
        };
    }
    // While shards are moving no replication factor may match, and the flag has to be trusted.
    let factors = map.factors_placing(own, progress.holdings.serves, members);
    match (map.copies(), factors.as_slice()) {
        (Some(n), _) if factors.is_empty() || factors.contains(&n) => Ok(()),
        (None, [n]) if given(settings, "n").is_none() => set(settings, "n", &n.to_string()),
        (_, [n]) => refuse("n", format!("data with n \"{n}\"")),
        _ => refuse("n", "data that was partitioned with another n".into()),
    }
}

/// Damage ends the search quietly: recovery reports it, before the manifest is written.
impl Evidence {
    /// Returns whether there is a readable snapshot.
    fn read_snapshot<D: Disk>(&mut self, disk: &D) -> io::Result<bool> {
        for snapshot in list_snapshots(disk)? {
            let Ok(reader) = SnapshotReader::open(disk, &snapshot.name) else { continue };
            let Ok(pieces) = reader.index() else { continue };
            self.has_keys = pieces.iter().any(|piece| piece.head.table < TABLES);
            for piece in pieces.iter().filter(|piece| piece.head.table == PROGRESS_TABLE) {
                self.read_effects(reader.read_piece(piece, &mut Vec::new()).unwrap_or_default());
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Returns whether there is a log.
    fn read_log<D: Disk>(&mut self, disk: &D) -> io::Result<bool> {
        let (mut scan, mut has_log) = (LogScan::open(disk)?, false);
        while let Ok(Some(frame)) = scan.next() {
            has_log = true;
            let FrameBody::Runs(runs) = frame.body else { continue };
            for record in runs.iter().flat_map(|run| run.records()).map_while(Result::ok) {
                self.read_effects(record.effects);
            }
        }
        Ok(has_log)
    }

    fn read_effects(&mut self, mut effects: &[u8]) {
        while let Ok(effect) = Effect::decode(&mut effects) {
            match effect {
                Effect::Note(note @ Note::Progress { holdings, .. }) => {
                    self.is_partitioned |= !holdings.merges().is_empty();
                    self.progress = RegionProgress::decode(&note).ok();
                }
                Effect::Note(_) => {}
                _ => self.has_keys = true,
            }
        }
    }
}
