//! `trefoil cluster replace-shard`. Every step can be repeated, so an interrupted command can be
//! run again.

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_backup::point::{Target as Point, parse_time};
use trefoil_backup::restore::{ExpiryPolicy, Request, Restore};
use trefoil_backup::undo::{OldKey, each_batch};
use trefoil_backup::{Error, SlotSet};
use trefoil_cluster::state::GROUP_SLOTS;
use trefoil_status::record::Record;
use trefoil_status::report::SlotMap;
use trefoil_status::text::node_count;
use trefoil_store::slot::slot_of;

use super::Cluster;
use super::heir::Heir;
use super::watch::Watch;
use crate::backup::evictions::Evictions;
use crate::backup::options::KeyFile;
use crate::backup::own_branch::open_for;
use crate::backup::restore::{describe, describe_expired};
use crate::progress::{Progress, say};
use crate::target::Target;
use crate::view::View;

/// A low estimate of the memory that a key needs besides its name and value.
const KEY_BYTES: u64 = 48;

/// Options of `trefoil cluster replace-shard`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplaceOptions {
    /// The lost shard's number, as `trefoil status` shows it.
    #[arg(value_name = "SHARD")]
    shard: u32,
    /// The shard that gets the slots. [default: one without slots, which is created if necessary]
    #[arg(long, value_name = "SHARD")]
    with: Option<u64>,
    /// Restore the keys from the backups in this folder, or s3://, gs:// or az:// URL.
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    #[command(flatten)]
    key_file: KeyFile,
    /// Restore the state at a time: 2030-01-31T14:05:00Z, or an age such as 10m. [default: the
    /// latest]
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "from")]
    time: Option<u64>,
    /// Restore from this branch of a forked or restored archive. [default: this cluster's]
    #[arg(long, value_name = "NAME", requires = "from")]
    branch: Option<String>,
    /// Also restore the keys and hash fields that have expired since, without an expiry time.
    #[arg(long, requires = "from")]
    keep_expired: bool,
    /// Carry out the replacement, and accept the loss of the writes that no backup holds.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(options: &ReplaceOptions) -> Result<()> {
    let (mut cluster, lost) = (Cluster::connect(&options.target)?, options.shard.to_string());
    let closed =
        cluster.slot_map()?.restoring.into_iter().find(|it| it.from == u64::from(options.shard));
    let slots = match &closed {
        Some(closed) => closed.slots.clone(),
        None => describe_lost(&mut cluster, &lost)?,
    };
    let slot_set = parse_slots(&slots).context("the node has sent invalid slots")?;
    let (mut count, mut bytes) = (0, 0);
    if let Some(from) = &options.from {
        // Nothing is given up for a backup that turns out to be unreadable.
        each_key(options, from, slot_set, true, &mut |_, keys| {
            let size = |key: &&OldKey| (key.name.len() + key.payload.len()) as u64 + KEY_BYTES;
            count += keys.len();
            bytes += keys.iter().map(size).sum::<u64>();
            Ok(())
        })?;
        say(&format!("The backup has {count} keys of these slots."));
        say("All writes to them after that point are lost.");
    } else {
        say("All keys in these slots are lost. To restore them from a backup, add --from.");
    }
    if !options.force {
        bail!("nothing was changed; repeat the command with --force to accept this");
    }
    let id = closed.as_ref().map_or_else(|| find_heir(&mut cluster, options), |it| Ok(it.to))?;
    let mut cluster = Cluster::connect(&options.target)?;
    let mut heir = Heir::new(&options.target, View::of_shard(cluster.view.reply.clone(), id));
    if closed.is_none() {
        heir.check_room(bytes)?;
        cluster.change(&["REPLACE-SHARD", &lost, "WITH", &id.to_string(), "FORCE"])?;
    }
    let (evictions, mut evicted) =
        (Evictions::watch_nodes(&options.target, heir.leader_address()), 0);
    let mut refill = || {
        heir.empty(slot_set)?;
        if let Some(from) = &options.from {
            each_key(options, from, slot_set, false, &mut |db, keys| heir.restore(db, keys))?;
            evicted = evictions.since().context("cannot read the receiving shard's evictions")?;
            if evicted == 0 {
                say(&format!("Restored {count} keys."));
            }
        }
        let open = ["REPLACE-SHARD", &lost, "OPEN", &heir.epoch().to_string()];
        Cluster::connect(&options.target)?.change(&open)
    };
    refill().with_context(|| format!("slots {slots} are still closed; repeat the command"))?;
    say(&format!("Shard {id} serves slots {slots}. Shard {lost} and its nodes are fenced."));
    if evicted > 0 {
        bail!(
            "shard {id} has evicted {evicted} keys while the backup's {count} were written; raise \
             its maxmemory, and copy the missing keys with `trefoil backup undo --shard {lost}`"
        );
    }
    Ok(())
}

/// Prints the shard that the cluster confirms to be lost, and returns its slots.
fn describe_lost(cluster: &mut Cluster<'_>, lost: &str) -> Result<String> {
    let reply = cluster.change(&["REPLACE-SHARD", lost])?;
    let shard = Record::new(&reply);
    let Some(slots) = shard.said("slots") else {
        bail!(
            "shard {lost} has no slots; remove it with `trefoil cluster remove-shard {lost}`. If \
             that waits for the changes feed, give up the shard's unread changes with: redis-cli \
             CLUSTER REPLACE-SHARD {lost} WITH other-shard FORCE"
        );
    };
    say(&format!("Shard {lost} has no running node with its data. It owns slots {slots}."));
    say("Its nodes will be removed, and cannot start again:");
    let (nodes, names) = (cluster.view.addresses().into_iter(), cluster.view.names());
    for (node, address) in
        nodes.filter(|(node, _)| cluster.view.shard_of(node) == shard.number("shard"))
    {
        say(&format!("  {}  {address}", names.label(&node)));
    }
    Ok(slots)
}

/// Chooses or creates the shard that gets the slots, and waits until it has its nodes.
fn find_heir(cluster: &mut Cluster<'_>, options: &ReplaceOptions) -> Result<u64> {
    let map = cluster.slot_map()?;
    let empty = map.shards.iter().find(|it| it.slot_count == 0 && !it.draining).map(|it| it.shard);
    let heir = match options.with.or(empty) {
        Some(heir) if heir == u64::from(options.shard) || map.shard(heir).is_none() => {
            bail!("--with must name another shard of the cluster")
        }
        Some(heir) => heir,
        None => cluster
            .change(&["ADD-SHARD"])?
            .as_integer()
            .context("the reply is no shard number")?
            .unsigned_abs(),
    };
    let is_ready = |view: &View, map: &SlotMap| {
        let shard = View::of_shard(view.reply.clone(), heir);
        let has_slots = map.shard(heir).is_some_and(|it| it.slot_count > 0);
        shard.leader.is_some() && (has_slots || shard.electable.len() as u64 >= map.shard_size)
    };
    if !is_ready(&cluster.view, &cluster.slot_map()?) {
        say(&format!(
            "Waiting until shard {heir} has {}. Start each with an empty data directory:",
            node_count(map.shard_size)
        ));
        say(&format!("  trefoil server --join {} --shard {heir}", cluster.view.peer_address()));
        let mut watch = Watch::new(&options.target, options.target.connect()?, &cluster.view)?;
        while !is_ready(&cluster.view, &cluster.slot_map()?) {
            cluster.view = watch.poll()?;
        }
    }
    Ok(heir)
}

/// Passes the backup's keys in `slots` to `each`, with their database. A check also describes the
/// backup.
fn each_key(
    options: &ReplaceOptions,
    from: &str,
    slots: SlotSet,
    is_check: bool,
    each: &mut dyn FnMut(u8, &[&OldKey]) -> Result<()>,
) -> Result<()> {
    let mut branches = Vec::from_iter(options.branch.clone());
    let (location, inventory) =
        open_for(&options.target, &options.key_file.unlock(from)?, &mut branches)?;
    let progress = Progress::new(if is_check { "checking the backup" } else { "restoring" });
    let on_progress = |done, total| progress.set(done, total);
    let point = options.time.map(Point::at_ms);
    let expiry_policy = if options.keep_expired { ExpiryPolicy::Keep } else { ExpiryPolicy::Count };
    let request = Request {
        target: point,
        backup: None,
        sources: Vec::new(),
        shard: Some(options.shard),
        branches,
        expiry_policy,
    };
    let restore = Restore::plan(&location, &inventory, &request, &on_progress)?;
    let restored = each_batch(&restore, None, &[b"*".into()], |db, keys| {
        let keys: Vec<&OldKey> =
            keys.iter().filter(|key| slots.has_slot(slot_of(&key.name))).collect();
        each(db, &keys).map_err(|error| Error::Source(format!("{error:#}")))
    })?;
    progress.finish();
    if is_check {
        describe(&restored);
        describe_expired(restore.expired(), expiry_policy);
        let missing =
            restored.iter().fold(slots, |rest, it| rest.without(it.slots.unwrap_or(SlotSet::ALL)));
        if !missing.is_empty() {
            say(&format!(
                "Warning: the shard did not have slots {missing} then, so they start empty."
            ));
        }
    }
    Ok(())
}

/// Reads ranges such as `0-15,32-47`.
fn parse_slots(text: &str) -> Option<SlotSet> {
    text.split(',').try_fold(SlotSet::NONE, |slots, range| {
        let (first, last) = range.split_once('-')?;
        let [first, last] = [first, last]
            .map(|slot| slot.parse::<u16>().ok().filter(|it| *it < trefoil_store::slot::SLOTS));
        Some(slots.with((first? / GROUP_SLOTS..=last? / GROUP_SLOTS).collect()))
    })
}
