//! `trefoil backup restore`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use trefoil_backup::lineage::name_alternatives;
use trefoil_backup::point::format_time;
use trefoil_backup::restore::{Expired, ExpiryPolicy, Member, Restore, Restored};

use super::options::{Archive, RestorePoint, open_in};
use crate::progress::{Progress, say};

const NEW_CLUSTER: &str = "New multi-leader or leaderless cluster (default: a standalone node)";

#[derive(Args, Debug)]
pub(crate) struct RestoreOptions {
    #[command(flatten)]
    archive: Archive,
    /// The data directory to create. It must be empty or absent.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Do not count the keys that have expired since the restore point. Counting them loads all
    /// the data into memory.
    #[arg(long, conflicts_with = "keep_expired")]
    skip_expiry_check: bool,
    #[command(flatten)]
    point: RestorePoint,
    /// The --region that the restored node will start with.
    #[arg(long, value_name = "NAME", requires = "members", help_heading = NEW_CLUSTER)]
    region: Option<String>,
    /// Create the first member of a new cluster in this mode, with all the data. The other members
    /// then use --join.
    #[arg(long, group = "members", requires = "region", help_heading = NEW_CLUSTER, value_parser = ["multi-leader", "leaderless"])]
    mode: Option<String>,
    /// The static --regions list of the new cluster. Restore the same point for every member.
    #[arg(long, value_name = "LIST", group = "members", requires = "region", help_heading = NEW_CLUSTER)]
    regions: Option<String>,
    /// The number of replicas of each key, if the new cluster partitions the keys.
    #[arg(long, value_name = "N", requires = "region", help_heading = NEW_CLUSTER)]
    n: Option<String>,
}

pub(super) fn run(options: &RestoreOptions) -> Result<()> {
    // Each member would keep the keys that had expired when its own restore ran.
    ensure!(
        !(options.point.keep_expired && options.regions.is_some()),
        "--keep-expired would give the members different data; use --mode instead of --regions"
    );
    let n = options.n.as_deref().unwrap_or("all");
    let topology = options.region.as_ref().zip(options.regions.as_ref());
    let member = topology.map(|(region, regions)| Member::new(region, regions, n)).transpose()?;
    let founder = |(mode, region)| Member::founder(mode, region, options.n.as_deref());
    let member = member.or(options
        .mode
        .as_deref()
        .zip(options.region.as_deref())
        .map(founder)
        .transpose()?);
    let mut request = options.point.request();
    let (root, requested) = (options.archive.root()?, request.branches.clone());
    let explain = |error| name_alternatives(&root, &requested, error);
    let (location, inventory) = open_in(&root, &mut request.branches).map_err(explain)?;
    let progress = Progress::new("restoring");
    let on_progress = |done, total| progress.set(done, total);
    if options.skip_expiry_check {
        request.expiry_policy = ExpiryPolicy::Ignore;
    }
    let restore = Restore::plan(&location, &inventory, &request, &on_progress).map_err(explain)?;
    let restored = restore.into_directory(&options.data_dir, member.as_ref()).map_err(explain)?;
    progress.finish();
    describe(&restored);
    describe_expired(restore.expired(), request.expiry_policy);
    for warning in restore.warnings() {
        say(&format!("Warning: {warning}."));
    }
    let flags = [("region", &options.region), ("regions", &options.regions), ("n", &options.n)];
    let flags =
        flags.iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value.as_ref()?)));
    say(&format!(
        "Start the new node with: trefoil server --data-dir {}{}",
        options.data_dir.display(),
        String::from_iter(flags)
    ));
    Ok(())
}

/// Says which state was rebuilt.
pub(crate) fn describe(restored: &[Restored]) {
    for stream @ Restored { source, branch, backup, position, hlc, shards, slots, .. } in restored {
        let source =
            branch.as_ref().map_or(source.clone(), |name| format!("{source}, branch {name}"));
        let part = match slots {
            Some(slots) => format!(" of slots {slots}"),
            None if restored.len() > 1 => format!(" of {} shards", shards.len()),
            None => String::new(),
        };
        let time = format_time(hlc.millis());
        say(&format!("Restore point{part}: {position} ({time}), from {source}, backup {backup}."));
        if stream.is_stale {
            say("Warning: no member had every write at that point. --source chooses another one.");
        }
        if stream.ends_early {
            say(
                "Warning: that archive ends before the requested time. Any later writes are missing.",
            );
        }
    }
}

/// Says how much has expired since the restore point, if anything.
pub(crate) fn describe_expired(expired: Expired, policy: ExpiryPolicy) {
    if expired == Expired::default() {
        return;
    }
    let outcome = match policy {
        ExpiryPolicy::Keep => "They are restored without an expiry time.",
        _ => "They are not restored; --keep-expired would restore them without an expiry time.",
    };
    let Expired { keys, fields } = expired;
    say(&format!(
        "Keys that have expired since the restore point: {keys}; hash fields: {fields}. {outcome}"
    ));
}
