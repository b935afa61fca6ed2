//! `trefoil cluster add-shard`, `remove-shard`, `replace-shard` and `rebalance`.
//!
//! The cluster runs a rebalance by itself. These commands only start it and show its progress.

mod heir;
mod replace;
mod watch;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use trefoil_cluster::memory::Shortfall;
use trefoil_status::report::{Move, Shard, SlotMap};
use trefoil_status::text::node_count;
use trefoil_wire::resp::client::Value;

use crate::connection::Connection;
use crate::output::print;
use crate::paint::{Look, usual};
use crate::progress::{Progress, say};
use crate::status::{Survey, warn_about_cross_slot};
use crate::target::{Target, quoted_reply};
use crate::view::{View, view};
use watch::Watch;

/// A change of the slot map waits for a majority of the voters.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The subcommands that change the shards of a running single-leader cluster.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ShardsCommand {
    /// Create an empty shard in a running single-leader cluster.
    ///
    /// Afterwards, start its nodes with --join, and run `trefoil cluster rebalance`. Once a cluster
    /// is sharded, all keys of a command must be in one hash slot.
    AddShard(AddOptions),
    /// Move a shard's slots to the other shards, then remove it and its nodes.
    RemoveShard(RemoveOptions),
    /// Give the slots of a shard whose nodes are all lost to fresh nodes.
    ///
    /// The slots start empty, or with the keys of a backup. The other shards keep serving, and the
    /// lost nodes are fenced. Without --force, this only shows what would be lost.
    ReplaceShard(Box<replace::ReplaceOptions>),
    /// Spread the hash slots evenly over the shards.
    ///
    /// Prints the plan, starts it and shows its progress. The cluster keeps serving, and the
    /// rebalance continues if this command is interrupted.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Rebalance(RebalanceOptions),
}

const EXAMPLES: &str = "\
Examples:
  trefoil cluster rebalance --dry-run         show which slots would move
  trefoil cluster rebalance --throttle 10mb   move them, at most 10 MiB per second
  trefoil cluster rebalance --cancel          stop; slots that have moved stay where they are
  trefoil cluster rebalance --auto yes        from now on, rebalance whenever a shard is added";

/// Options of `trefoil cluster add-shard`.
#[derive(Args, Clone, Debug)]
pub(crate) struct AddOptions {
    /// Number of nodes that the shard needs before it gets slots. [default: as for the previous
    /// shard, or 3]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=64))]
    nodes: Option<u8>,
    /// Only check that a shard can be added, and list the calls that shards would refuse.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `trefoil cluster remove-shard`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RemoveOptions {
    /// Shard number, as `trefoil status` shows it.
    #[arg(value_name = "SHARD")]
    shard: u32,
    /// Start the removal and return at once.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `trefoil cluster rebalance`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RebalanceOptions {
    /// Only show the plan, and the progress of a running rebalance.
    #[arg(long, conflicts_with_all = ["throttle", "cancel", "auto", "no_wait"])]
    dry_run: bool,
    /// Limit the copy rate to this many bytes per second, such as 10mb; 0 for no limit. The limit
    /// also applies to later rebalances.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    throttle: Option<u64>,
    /// Stop the running rebalance or shard removal.
    #[arg(long, conflicts_with_all = ["throttle", "auto", "no_wait"])]
    cancel: bool,
    /// Choose whether adding a shard starts a rebalance. This does not start one now.
    #[arg(long, value_parser = ["yes", "no"], conflicts_with = "no_wait")]
    auto: Option<String>,
    /// Start the rebalance and return at once.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs a subcommand.
pub(crate) fn run(command: &ShardsCommand) -> Result<ExitCode> {
    match command {
        ShardsCommand::AddShard(options) => add_shard(options)?,
        ShardsCommand::RemoveShard(options) => remove_shard(options)?,
        ShardsCommand::ReplaceShard(options) => replace::run(options)?,
        ShardsCommand::Rebalance(options) => rebalance(options)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// A connection to the target, and its view since the last change.
struct Cluster<'a> {
    target: &'a Target,
    connection: Connection,
    view: View,
}

impl<'a> Cluster<'a> {
    fn connect(target: &'a Target) -> Result<Cluster<'a>> {
        let mut connection = target.connect()?;
        let view = view(&mut connection, target)?;
        if view.is_removed() {
            bail!(
                "the node at {} was removed from the cluster; choose another with --host and --port",
                target.address()
            );
        }
        Ok(Cluster { target, connection, view })
    }

    fn change(&mut self, words: &[&str]) -> Result<Value> {
        let reply = self.connection.ask_within(TIMEOUT, &[&["CLUSTER"], words].concat());
        let reply = reply.map_err(|error| self.target.explain(error))?;
        self.view = view(&mut self.connection, self.target)?;
        Ok(reply)
    }

    /// The error with which a rebalance would be refused for lack of memory.
    fn check_capacity(&mut self) -> Option<String> {
        let error = self.change(&["REBALANCE", "CHECK"]).err()?;
        let reply = quoted_reply(&error).unwrap_or_default();
        if reply.strip_prefix("ERR ").is_some_and(Shortfall::is_described_by) {
            return Some(error.to_string());
        }
        say(&format!("Warning: cannot tell whether the data would fit: {error}"));
        None
    }

    fn slot_map(&self) -> Result<SlotMap> {
        self.view.slot_map().context(
            "the cluster is not sharded; a single-leader cluster gets its second shard with \
             `trefoil cluster add-shard`",
        )
    }

    /// A `trefoil cluster` command line for the same node.
    fn command(&self, words: &str) -> String {
        format!("trefoil cluster {words} --host {} --port {}", self.target.host, self.target.port)
    }

    /// Shows the progress until `is_over`, and returns the last slot map.
    fn follow(self, is_over: impl Fn(&View, &SlotMap) -> bool) -> Result<SlotMap> {
        say("Ctrl-C stops this display; the cluster carries on.");
        let mut watch = Watch::new(self.target, self.connection, &self.view)?;
        let (progress, mut view) = (Progress::counting("Moved", "slots"), self.view);
        let mut shown = [None, None];
        loop {
            let map = view.slot_map().context("the node has no slot map")?;
            if is_over(&view, &map) {
                return Ok(map);
            }
            let rebalance = &map.rebalance;
            progress.set(rebalance.slots_moved, rebalance.slots_moved + rebalance.slots_left);
            let failure = rebalance.failure().map(|why| format!("{why}; retrying"));
            let lines = [failure, rebalance.activity().map(|_| rebalance.progress())];
            for (line, before) in lines.into_iter().zip(&mut shown) {
                if let Some(line) = line.filter(|line| Some(line) != before.as_ref()) {
                    progress.say(&line);
                    *before = Some(line);
                }
            }
            view = watch.poll()?;
        }
    }
}

/// Prints the calls that stand in the way of sharding. Returns whether it has printed a warning.
fn warn(target: &Target) -> bool {
    match Survey::of_cluster(target) {
        Ok(survey) => warn_about_cross_slot(&survey.status),
        Err(error) => {
            say(&format!("Warning: cannot tell whether calls use several slots: {error:#}"));
            true
        }
    }
}

fn add_shard(options: &AddOptions) -> Result<()> {
    let mut cluster = Cluster::connect(&options.target)?;
    let size = options.nodes.map(|nodes| nodes.to_string());
    let words: Vec<&str> = ["ADD-SHARD"].into_iter().chain(size.as_deref()).collect();
    cluster.change(&[&words[..], &["CHECK"]].concat())?;
    let has_warned = warn(&options.target);
    if options.dry_run {
        if !has_warned {
            say("No node that answered has counted a call with keys in different slots.");
        }
        say("Nothing was changed.");
        return Ok(());
    }
    let was_sharded = cluster.view.slot_map().is_some();
    let shard = cluster.change(&words)?.as_integer().context("the reply is no shard number")?;
    let map = cluster.slot_map()?;
    say(&format!("Created shard {shard}. It has no nodes and no slots yet."));
    if !was_sharded {
        print(
            "\nWarning: the cluster is sharded from now on.\n  \
             - All keys of a command, transaction or script must be in one hash slot. Use hash \
             tags, as in {user1}:name.\n  \
             - Clients without cluster support need `shard-routing forward` on every node, or they \
             get MOVED errors.\n",
        )?;
    }
    say("");
    say(&format!("1. Start {} with an empty data directory:", node_count(map.shard_size)));
    say(&format!("     trefoil server --join {} --shard {shard}", cluster.view.peer_address()));
    say("   On a shared host, give each node its own --data-dir, --port, --peer and --http.");
    say(match map.rebalance.running {
        true => "2. Slots then move to the shard automatically. To watch the progress:",
        false => "2. Move slots to the shard:",
    });
    say(&format!("     {}", cluster.command("rebalance")));
    Ok(())
}

fn remove_shard(options: &RemoveOptions) -> Result<()> {
    let (mut cluster, id) = (Cluster::connect(&options.target)?, u64::from(options.shard));
    let map = cluster.slot_map()?;
    let Some(shard) = map.shard(id) else {
        let ids: Vec<String> = map.shards.iter().map(|it| it.shard.to_string()).collect();
        bail!("there is no shard {id}; the shards are {}", ids.join(", "));
    };
    let (mut nodes, names) = (cluster.view.addresses(), cluster.view.names());
    nodes.retain(|(node, _)| shard.nodes.contains(node));
    cluster.change(&["REMOVE-SHARD", &id.to_string()])?;
    say(&format!("Removing shard {id}."));
    print_plan(&cluster.slot_map()?)?;
    if options.no_wait {
        say("Keep its nodes running until `trefoil cluster members` no longer lists them.");
        return Ok(());
    }
    // A node may be a voter until it has left, and must not be stopped before.
    let map = cluster.follow(|view, map| match map.shard(id) {
        Some(shard) => !shard.draining,
        None => view.addresses().iter().all(|(node, _)| !shard.nodes.contains(node)),
    })?;
    if let Some(shard) = map.shard(id) {
        bail!("the removal was cancelled; shard {id} keeps {} slots", shard.slot_count);
    }
    say(&format!("Shard {id} was removed."));
    if !nodes.is_empty() {
        say("These nodes have left the cluster. Stop any that still run, and delete their data:");
    }
    nodes.iter().for_each(|(node, address)| say(&format!("  {}  {address}", names.label(node))));
    Ok(())
}

/// Sends a CLUSTER subcommand that changes the slot map.
pub(crate) fn request(target: &Target, words: &[&str]) -> Result<Value> {
    Cluster::connect(target)?.change(words)
}

/// Removes several shards in one rebalance, and waits until their nodes have left the cluster.
pub(crate) fn remove_shards(target: &Target, ids: &[u64]) -> Result<()> {
    let mut cluster = Cluster::connect(target)?;
    for &id in ids {
        if cluster.slot_map()?.shard(id).is_some_and(|shard| !shard.draining) {
            cluster.change(&["REMOVE-SHARD", &id.to_string()])?;
        }
    }
    let is_cancelled =
        |map: &SlotMap| ids.iter().any(|id| map.shard(*id).is_some_and(|it| !it.draining));
    let map = cluster.follow(|view, map| {
        is_cancelled(map)
            || (ids.iter().all(|id| map.shard(*id).is_none()) && !view.has_nodes_in(ids))
    })?;
    if is_cancelled(&map) {
        bail!("the removal of the shards was cancelled");
    }
    ids.iter().for_each(|id| say(&format!("Shard {id} was removed.")));
    Ok(())
}

fn rebalance(options: &RebalanceOptions) -> Result<()> {
    let mut cluster = Cluster::connect(&options.target)?;
    if options.auto.is_none() {
        cluster.slot_map()?;
    }
    if let Some(limit) = options.throttle {
        cluster.change(&["REBALANCE", "THROTTLE", &limit.to_string()])?;
    }
    if let Some(word) = &options.auto {
        cluster.change(&["REBALANCE", "AUTO", word])?;
        let verb = if word == "yes" { "starts" } else { "does not start" };
        say(&format!("From now on, adding a shard {verb} a rebalance."));
        return Ok(());
    }
    let map = cluster.slot_map()?;
    if options.cancel {
        return cancel(&mut cluster, &map);
    }
    if map.rebalance.plan.is_empty() && !map.rebalance.running {
        say(&format!("The slots are balanced. Rate limit: {}.", map.rebalance.rate_limit()));
        return print_shards(&map);
    }
    print_plan(&map)?;
    warn(&options.target);
    if options.dry_run {
        let refusal = cluster.check_capacity();
        describe_state(&map, refusal);
        return Ok(());
    }
    cluster.change(&["REBALANCE", "START"])?;
    if options.no_wait {
        say(&format!("The rebalance is running. To watch it: {}", cluster.command("rebalance")));
        return Ok(());
    }
    let map = cluster.follow(|_, map| !map.rebalance.running)?;
    if map.rebalance.slots_left > 0 {
        bail!("the rebalance was cancelled with {} slots left to move", map.rebalance.slots_left);
    }
    say("The slots are balanced.");
    print_shards(&map)
}

fn cancel(cluster: &mut Cluster<'_>, before: &SlotMap) -> Result<()> {
    // The node may lag, so the request is sent even if it knows of no rebalance.
    cluster.change(&["REBALANCE", "CANCEL"])?;
    say(match before.rebalance.running {
        true => "The rebalance was cancelled. Slots that have moved stay with their new shard.",
        false => "No rebalance is running.",
    });
    print_shards(&cluster.slot_map()?)
}

fn describe_state(SlotMap { rebalance, .. }: &SlotMap, refusal: Option<String>) {
    match (refusal, &rebalance.waiting_for) {
        _ if rebalance.running => say(&format!("It is running: {}.", rebalance.progress())),
        (Some(why), _) => say(&format!("Nothing was started. A rebalance would be refused: {why}")),
        (_, Some(why)) => {
            say(&format!("Nothing was started. A rebalance would wait because {why}."));
        }
        (None, None) => say("Nothing was started."),
    }
    rebalance.failure().iter().for_each(|failure| say(&format!("Warning: {failure}.")));
}

fn print_plan(SlotMap { rebalance, .. }: &SlotMap) -> Result<()> {
    if rebalance.plan.is_empty() {
        return Ok(());
    }
    let row = |it: &Move| {
        [it.slots.clone(), it.slot_count.to_string(), it.from.to_string(), it.to.to_string()]
            .map(usual)
    };
    let rows: Vec<_> = rebalance.plan.iter().map(row).collect();
    say(&format!(
        "{} slots to move. Rate limit: {}.",
        rebalance.slots_left,
        rebalance.rate_limit()
    ));
    print(&Look::of_stdout().table(["slots", "count", "from shard", "to shard"], &rows))?;
    Ok(())
}

fn print_shards(map: &SlotMap) -> Result<()> {
    let row = |it: &Shard| {
        let counts = [it.shard, it.nodes.len() as u64, it.slot_count];
        let [shard, nodes, slots] = counts.map(|count| count.to_string());
        [shard, nodes, slots, it.slots.clone()].map(usual)
    };
    let rows: Vec<_> = map.shards.iter().map(row).collect();
    print(&Look::of_stdout().table(["shard", "nodes", "slots", "ranges"], &rows))?;
    Ok(())
}

/// Reads a size with the units of Redis's configuration.
fn parse_rate(text: &str) -> Result<u64, &'static str> {
    const EXPECTED: &str = "expected bytes per second, such as 500kb, 10mb or 1gb, or 0";
    trefoil_config::parse_memory(text.as_bytes()).map(i64::unsigned_abs).ok_or(EXPECTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_redis_units() {
        for (text, rate) in [("0", 0), ("2.5k", 2_500), ("10MB", 10 << 20)] {
            assert_eq!(parse_rate(text), Ok(rate));
        }
        for bad in ["", "mb", "-1", "1,5mb", "9999999999999gb"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }
}
