//! `trefoil repair`: compares all replicas, and fixes those that differ from the majority.
//!
//! It starts with each leader's [`followers`], and goes on to the regions or leaderless nodes.
//! Those compare themselves in a [`pass`] of the scrub, which tells lag from divergence. [`vote`]
//! chooses and installs the right value of each key, and [`resolve`] repeats what remains open.

mod followers;
mod group;
mod members;
mod pass;
mod resolve;
mod vote;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use trefoil_clock::SortedSet;
use trefoil_status::record::Record;

use crate::progress::{Progress, say};
use crate::target::Target;
use followers::GroupRepair;
use group::Group;
use members::Members;
use resolve::{Counts, Resolver};

const DIFFERENT: u8 = 1;
const INCOMPLETE: u8 = 3;

/// Options of `trefoil repair`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct RepairOptions {
    /// Report the differences, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Where no value has a majority, use the value on this node or region.
    #[arg(long, value_name = "NAME")]
    prefer: Option<String>,
    /// How long to wait for lagging replicas and for keys that keep changing.
    #[arg(long, value_name = "SECONDS", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait: u64,
    /// Client address of another member, if the discovered one does not work. Can be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    member: Vec<String>,
    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Exit codes:
  0  all replicas agree, or were repaired
  1  differences remain
  3  the check failed or is incomplete: a member is unreachable, or keys could not be compared

Examples:
  trefoil repair --dry-run      list the differences
  trefoil repair --host db-2    fix them, starting from any member
  trefoil repair --prefer eu    let region eu decide where there is no majority";

/// Runs the command. Failures exit with 3, so that 1 always means a difference.
pub(crate) fn run(options: &RepairOptions) -> ExitCode {
    ExitCode::from(repair(options).unwrap_or_else(|error| {
        trefoil_server::terminal::print_error(&format!("{error:#}"));
        INCOMPLETE
    }))
}

fn repair(options: &RepairOptions) -> Result<u8> {
    let (target, prefer) = (&options.target, options.prefer.as_deref());
    let node = group::describe(target)?;
    let node = Record::new(&node);
    if !node.flag("merges") {
        let code = repair_groups(options, Group::of_shards(target, node)?, prefer)?;
        return code.context("nothing to compare: no leader has a follower");
    }
    let members = Members::discover(target, &options.member)?;
    let member = prefer.filter(|name| members.index_of(name).is_ok());
    let addresses = members.addresses();
    let leaders = addresses.iter().map(|address| target.at(address)).collect::<Result<Vec<_>>>()?;
    let groups = leaders.into_iter().map(Group::open).collect();
    let Some(first) = repair_groups(options, groups, prefer.filter(|_| member.is_none()))? else {
        return repair_members(options, members, member);
    };
    // A region may have a new leader now.
    let second = repair_members(options, Members::discover(target, &addresses)?, member)?;
    Ok(if first == DIFFERENT || second == 0 { first } else { second })
}

/// Repairs followers and returns the exit code, or `None` if there are none.
fn repair_groups(
    options: &RepairOptions,
    groups: Vec<Result<Group>>,
    prefer: Option<&str>,
) -> Result<Option<u8>> {
    let find = |name| {
        let found = groups.iter().flatten().filter_map(|group| group.names.find(name).ok());
        let mut nodes = SortedSet::from_iter(found.map(|it| it.node.clone()));
        nodes.pop_first().filter(|_| nodes.is_empty()).with_context(|| {
            format!("no reachable member is named '{name}', or several are; nothing was changed")
        })
    };
    let mut repair = GroupRepair {
        dry_run: options.dry_run,
        preferred: prefer.map(find).transpose()?,
        wait: Duration::from_secs(options.wait),
        nodes: 0,
        counts: Counts::default(),
    };
    for group in groups {
        if let Err(error) = group.and_then(|mut group| repair.run(&mut group)) {
            say(&format!("unverified: {error:#}"));
            repair.counts.unverified += 1;
        }
    }
    let (nodes, Counts { repaired, different, unverified }) = (repair.nodes, repair.counts);
    if nodes + unverified == 0 {
        return Ok(None);
    }
    say(&format!(
        "Compared {nodes} leaders and followers: {repaired} repaired, {different} different, \
         {unverified} unverified."
    ));
    Ok(Some(exit_code(different, unverified)))
}

/// Repairs the keys of regions or leaderless nodes, and returns the exit code.
fn repair_members(
    options: &RepairOptions,
    mut members: Members,
    prefer: Option<&str>,
) -> Result<u8> {
    let preferred = prefer.map(|name| members.index_of(name)).transpose()?;
    for (name, reason) in &members.unreachable {
        say(&format!("skipping {name}: {reason}"));
    }
    let progress = Progress::counting("Comparing replicas", "stripes");
    let mut resolver = Resolver {
        members: &mut members,
        dry_run: options.dry_run,
        preferred,
        wait: Duration::from_secs(options.wait),
        progress: &progress,
        counts: Counts::default(),
        partial_stripes: 0,
        open: BTreeMap::new(),
    };
    resolver.run()?;
    progress.finish();
    Ok(summarize(resolver.members, resolver.counts, resolver.partial_stripes))
}

/// Prints the result and returns the exit code.
fn summarize(members: &Members, counts: Counts, partial_stripes: usize) -> u8 {
    let Counts { repaired, different, unverified } = counts;
    say(&format!(
        "Compared {} members: {repaired} repaired, {different} different, {unverified} unverified.",
        members.indexes().len()
    ));
    if partial_stripes > 0 {
        say(&format!(
            "Replicas were missing for {partial_stripes} of {} stripes.",
            members.stripes
        ));
    }
    exit_code(different, unverified + partial_stripes + members.unreachable.len())
}

fn exit_code(different: usize, unverified: usize) -> u8 {
    if different > 0 {
        DIFFERENT
    } else if unverified > 0 {
        INCOMPLETE
    } else {
        0
    }
}
