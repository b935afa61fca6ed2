//! Rebuilds the state at a restore point, as a new data directory or in memory.

mod catalog;
mod choose;
mod expired;
pub mod first_start;
mod load;
mod member;
mod seed;
mod shards;
mod unpack;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use trefoil_clock::{ClusterId, Hlc, Identity, NodeId, Shards};
use trefoil_cluster::state::{GROUPS, SlotSet};
use trefoil_log::FsDisk;
use trefoil_replica::DataOrigin;
use trefoil_replica::storage::data_dir::{NODE_NEW, save_identity};
use trefoil_store::Keyspace;
use trefoil_store::key::shard_of_stripe;

use crate::Progress;
use crate::branch::BranchClaim;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout::{self, Segment};
use crate::location::Location;
use crate::point::{Point, Target};
use crate::timeline::{END_OF_TIME, Plan, Timeline};
pub use expired::{Expired, ExpiryPolicy};
pub use load::prepare_recovery;
pub use member::Member;
pub(crate) use shards::is_holdings;

/// Receives a loaded stream, and the slots that are to be taken from it.
type Visit<'v> = &'v mut dyn FnMut(&Keyspace, SlotSet) -> Result<()>;

/// The state to restore, and the files that may be used for it.
#[derive(Clone, Debug)]
pub struct Request {
    /// The point. None: the end of `backup` if that is given, otherwise the latest point.
    pub target: Option<Target>,
    /// Start from this base backup, not from the newest suitable one.
    pub backup: Option<String>,
    /// Use only the streams with these member names or id prefixes; empty means all.
    pub sources: Vec<String>,
    /// Restore only the slots of this shard of a single-leader cluster.
    pub shard: Option<u32>,
    /// The branches to use in the streams that have forked, instead of the chosen ones.
    pub branches: Vec<String>,
    /// What to do with data that has expired since the point.
    pub expiry_policy: ExpiryPolicy,
}

/// The contribution of one stream to a restored state.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The stream's label.
    pub source: String,
    /// The branch, if the stream has forked.
    pub branch: Option<String>,
    /// The base backup that was used.
    pub backup: String,
    /// The position of the last record, as `--position` takes it.
    pub position: String,
    /// The timestamp of the last record.
    pub hlc: Hlc,
    /// The shards that came from this stream.
    pub shards: Shards,
    /// The slots that came from this stream, if it is a shard of a single-leader cluster.
    pub slots: Option<SlotSet>,
    /// The stream's archive ends before the requested time.
    pub ends_early: bool,
    /// The stream lacks writes that another member had accepted by then.
    pub is_stale: bool,
}

/// A restore that has been planned from a listing.
pub struct Restore<'i> {
    location: &'i Location,
    inventory: &'i Inventory,
    /// The streams that can be restored, the most complete one first.
    candidates: Vec<(Timeline<'i>, Plan<'i>)>,
    /// The only shard to restore.
    shard: Option<u32>,
    progress: Progress<'i>,
    expiry_policy: ExpiryPolicy,
    expired: Cell<Expired>,
    warnings: RefCell<Vec<String>>,
}

impl<'i> Restore<'i> {
    /// Plans a restore.
    ///
    /// # Errors
    /// The point is not in the location, or is ambiguous.
    pub fn plan(
        location: &'i Location,
        inventory: &'i Inventory,
        request: &Request,
        progress: Progress<'i>,
    ) -> Result<Restore<'i>> {
        let mut error = Error::NoSuchPoint(match inventory.broken.last() {
            Some((_, problem)) => format!("no usable base backup matches: {problem}"),
            None => format!("{location} has no complete base backup that matches"),
        });
        let mut candidates = Vec::new();
        let until =
            if let Some(Target::Time(until)) = request.target { until } else { END_OF_TIME };
        let is_by_time =
            until != END_OF_TIME || (request.target.is_none() && request.backup.is_none());
        for timeline in select(inventory, request)? {
            let plan = match (request.target, &request.backup) {
                (None, Some(_)) => timeline.walk_back(timeline.bases[0].end(), END_OF_TIME),
                (target, _) => timeline.plan(target.unwrap_or(Target::Latest)),
            };
            match plan.and_then(|plan| check_head(location, &timeline, plan)) {
                Ok(plan) => {
                    if is_by_time {
                        let claimed = BranchClaim::position(location, &timeline.source.stream);
                        timeline.check_order(plan.base.part.end.hlc..=until, claimed)?;
                    }
                    candidates.push((timeline, plan));
                }
                // No other stream has this branch's history.
                Err(Error::NoSuchPoint(reason)) if timeline.source.branch() != layout::MAIN => {
                    return Err(Error::NoSuchPoint(format!(
                        "{reason} in branch {}; points before the fork need an older --branch",
                        timeline.source.branch()
                    )));
                }
                // No other stream has this shard's slots, or only an outdated copy of them.
                Err(reason) if timeline.is_sharded && timeline.has_begun(until) => {
                    return Err(reason);
                }
                Err(reason) => error = reason,
            }
        }
        candidates.sort_by_key(|(_, plan)| Reverse(plan.ends_at.unwrap_or(END_OF_TIME)));
        if candidates.is_empty() {
            return Err(error);
        }
        if request.backup.is_none() {
            check_unreadable(inventory, &candidates, until)?;
        }
        let Request { shard, expiry_policy, .. } = *request;
        let (expired, warnings) = Default::default();
        Ok(Restore {
            location,
            inventory,
            candidates,
            shard,
            progress,
            expiry_policy,
            expired,
            warnings,
        })
    }

    /// Writes a data directory with a new identity: that of a standalone node, or of `member`.
    ///
    /// # Errors
    /// The directory is not empty, or a file cannot be read. The directory is left without new
    /// files.
    pub fn into_directory(&self, dir: &Path, member: Option<&Member>) -> Result<Vec<Restored>> {
        create_directory(dir, member, |disk, identity| self.fill(disk, identity, member))
    }

    fn fill(
        &self,
        disk: &FsDisk,
        identity: Identity,
        member: Option<&Member>,
    ) -> Result<Vec<Restored>> {
        let (timeline, plan) = &self.candidates[0];
        let is_whole = self.candidates.len() == 1
            && !timeline.source.is_crdt()
            && !plan.base.part.source.sharded;
        if is_whole && member.is_none() && self.expiry_policy != ExpiryPolicy::Keep {
            let kept: Vec<_> = files(disk.dir()).map(|file| file.file_name()).collect();
            let unpacked = self.unpack(plan, disk, identity, unpack::Purpose::Serve)?;
            if !unpacked.has_holdings {
                self.review(unpacked.original.catalog());
                if self.expiry_policy == ExpiryPolicy::Count {
                    let keyspace = load::load_copy(disk, identity, &kept)?;
                    self.handle_expired(&keyspace, SlotSet::ALL, &|_, _| true);
                }
                return Ok(vec![self.describe(timeline, plan, unpacked.end, Shards::DATA)]);
            }
            let mut unpacked = files(disk.dir()).filter(|file| !kept.contains(&file.file_name()));
            unpacked.try_for_each(|file| fs::remove_file(file.path())).map_err(Error::rebuild)?;
        }
        let mut seed = None;
        let restored = self.load_each(disk.dir(), &mut |data, slots| {
            self.handle_expired(data, slots, &|_, _| true);
            self.review(data.catalog());
            let seed = if let Some(seed) = &mut seed {
                seed
            } else {
                let homes = self.homes(data.catalog(), member);
                let first = (data, timeline.source.implied_origin());
                seed.insert(seed::Seed::create(disk, identity, member, first, &homes)?)
            };
            seed.add(data, slots)
        })?;
        seed.expect("a restore has at least one stream").finish()?;
        Ok(restored)
    }

    fn describe(
        &self,
        timeline: &Timeline<'_>,
        plan: &Plan<'_>,
        end: Point,
        shards: Shards,
    ) -> Restored {
        let has_forked = self.inventory.forks.contains_key(timeline.source.trunk());
        Restored {
            source: timeline.label(),
            branch: has_forked.then(|| timeline.source.branch().into()),
            backup: plan.base.backup.id.clone(),
            position: timeline.name(end),
            hlc: end.hlc,
            shards,
            slots: None,
            is_stale: false,
            ends_early: plan.ends_at.is_some() && plan.until != END_OF_TIME,
        }
    }
}

/// Writes the `keyspace` of a node of `cluster` as the new data directory of `member`.
///
/// # Errors
/// The directory is not empty, or cannot be written. It is left without new files.
pub fn convert(keyspace: &Keyspace, cluster: ClusterId, dir: &Path, member: &Member) -> Result<()> {
    create_directory(dir, Some(member), |disk, identity| {
        let first = (keyspace, DataOrigin::implied_by(cluster));
        let mut seed = seed::Seed::create(disk, identity, Some(member), first, &[])?;
        seed.add(keyspace, SlotSet::ALL)?;
        seed.finish()
    })
}

/// Creates a data directory with a new identity, whose data `fill` writes.
fn create_directory<T>(
    dir: &Path,
    member: Option<&Member>,
    fill: impl FnOnce(&FsDisk, Identity) -> Result<T>,
) -> Result<T> {
    if files(dir).next().is_some() {
        return Err(Error::NotEmpty(dir.into()));
    }
    let (disk, identity) = (FsDisk::open_checked(dir).map_err(Error::rebuild)?, new_identity());
    let write = || {
        // No server starts with an invalid identity, so a partial restore is never served.
        let notice = b"The restore was interrupted. Delete this directory and repeat it.\n";
        trefoil_log::replace_small_file(&disk, "node.id", notice).map_err(Error::rebuild)?;
        let filled = fill(&disk, identity)?;
        if let Some(member) = member {
            member.write_table(&disk, identity.node)?;
            trefoil_log::replace_small_file(&disk, NODE_NEW, &[]).map_err(Error::rebuild)?;
        }
        save_identity(&disk, identity).map(|()| filled).map_err(Error::rebuild)
    };
    write().inspect_err(|_| files(dir).for_each(|file| drop(fs::remove_file(file.path()))))
}

/// The entries of a directory, except the lost+found folder of a freshly formatted volume.
fn files(dir: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter(|it| it.file_name() != "lost+found")
}

/// The slots in some shards of a multi-leader or leaderless cluster.
fn slots_of(shards: Shards) -> SlotSet {
    (0..GROUPS).filter(|group| shards.has(shard_of_stripe(usize::from(*group)))).collect()
}

/// The timelines that a request allows.
fn select<'i>(inventory: &'i Inventory, request: &Request) -> Result<Vec<Timeline<'i>>> {
    let mut timelines = inventory.timelines();
    // A base backup belongs to one branch of each of its streams.
    let named = inventory.backups.iter().filter(|it| request.backup.as_ref() == Some(&it.id));
    let sources = named.flat_map(|backup| &backup.parts).map(|part| &part.source);
    let implied: Vec<_> = sources.map(|source| (source.trunk(), source.branch())).collect();
    let undecided = inventory.select_branches(&mut timelines, &request.branches, &implied)?;
    let is_chosen = |id: &String| request.backup.as_ref().is_none_or(|chosen| chosen == id);
    let is_start = request.target.is_some() && inventory.backups.iter().any(|it| is_chosen(&it.id));
    timelines.retain_mut(|Timeline { source, is_sharded, bases, .. }| {
        // A backup to start from does not constrain the shards that it has no part of.
        if !(is_start && *is_sharded) || bases.iter().any(|base| is_chosen(&base.backup.id)) {
            bases.retain(|base| is_chosen(&base.backup.id));
        }
        let is_named = |name: &String| {
            *name == source.member || (name.len() >= 8 && source.stream.starts_with(name))
        };
        !bases.is_empty()
            && request.shard.is_none_or(|shard| source.shard() == Some(shard))
            && (request.sources.is_empty() || request.sources.iter().any(is_named))
    });
    let is_needed = |trunk: &&String| timelines.iter().any(|it| it.source.trunk() == *trunk);
    if let Some(trunk) = undecided.iter().find(is_needed) {
        return Err(inventory.undecided(trunk));
    }
    let sources = || timelines.iter().map(|timeline| timeline.source);
    if sources().any(|a| sources().any(|b| a.conflicts_with(b))) {
        let streams: Vec<&str> = sources().map(|source| &*source.stream).collect();
        return Err(Error::NoSuchPoint(format!(
            "the location holds several clusters; choose among {} with --source",
            streams.join(", ")
        )));
    }
    if timelines.len() > 1 && matches!(request.target, Some(Target::After(..) | Target::Before(..)))
    {
        let kind = if timelines[0].is_sharded { "shard" } else { "member" };
        return Err(Error::NoSuchPoint(format!(
            "each {kind} numbers its own log; use --time or a position that starts with @"
        )));
    }
    Ok(timelines)
}

/// Refuses to fall back to an older state because a later backup is broken or locked.
fn check_unreadable(
    inventory: &Inventory,
    candidates: &[(Timeline<'_>, Plan<'_>)],
    until: Hlc,
) -> Result<()> {
    let known_ms = |plan: &Plan<'_>| Some(plan.ends_at?.millis().max(plan.base.backup.started_ms));
    let Some(end_ms) = candidates.iter().filter_map(|(_, plan)| known_ms(plan)).min() else {
        return Ok(());
    };
    // An id has the start only to the second.
    let range = end_ms / 1_000..=until.millis() / 1_000;
    let is_later = |id: &str| layout::started_s(id).is_some_and(|at| range.contains(&at));
    match inventory.broken.iter().rfind(|(id, _)| is_later(id)) {
        Some((id, problem)) => Err(Error::NoSuchPoint(format!(
            "backup {id} may hold a later state, but {problem}. To do without it, pass an older \
             backup as --backup, and --time 0s for the log after that"
        ))),
        None => Ok(()),
    }
}

/// Refuses to take a stream's last listed segment for its end if a later one has been lost.
fn check_head<'i>(
    location: &Location,
    timeline: &Timeline<'_>,
    plan: Plan<'i>,
) -> Result<Plan<'i>> {
    let stream = &timeline.source.stream;
    let Some(end) = plan.ends_at else { return Ok(plan) };
    // The marker holds no data, so damage to it must not prevent a restore.
    let head = location.read_marker(&layout::head(stream), Segment::parse).ok().flatten();
    if let Some(head) = head.filter(|head| head.last.hlc > end) {
        location.read(&head.path(stream))?;
    }
    Ok(plan)
}

fn new_identity() -> Identity {
    Identity { node: NodeId(rand::random()), cluster: ClusterId::tagged(rand::random()) }
}
