//! `trefoil cluster scale`: carries out the plan for a smaller or larger cluster.

use anyhow::{Result, bail};
use trefoil_cluster::state::Drain;
use trefoil_status::cluster::Node;
use trefoil_status::record::{Record, rows};
use trefoil_status::text::node_count;

use super::scale_plan::{Entry, Goal, Plan, plan, shard_size};
use super::spare::obstacle_to_removal;
use super::steps::{await_connection, checked, survivor};
use super::{ScaleOptions, drain, notice, remove};
use crate::progress::say;
use crate::sharding::{remove_shards, request};
use crate::status::{Survey, warn_about_cross_slot};
use crate::target::Target;

pub(super) fn run(options: &ScaleOptions) -> Result<()> {
    let goal = Goal { prefix: &options.prefix, nodes: options.nodes, shards: options.shards };
    shard_size(goal.nodes, goal.shards.unwrap_or(1))?;
    await_connection(&options.target, options.connect_timeout);
    let home = checked(&options.target, |survey| find_home(&options.target, &survey, goal))?;
    let (survey, entries, plan) = checked(&home, |survey| {
        let entries = entries(&home, &survey)?;
        let plan = plan(goal, &entries, survey.status.sharding.as_ref())?;
        check(&survey, goal, &plan)?;
        Ok((survey, entries, plan))
    })?;
    if survey.status.exceeds_n(goal.nodes) || plan.starts_rebalance {
        warn_about_cross_slot(&survey.status);
    }
    // An interrupted run towards another size may have left a node half removed.
    let is_leaving = |entry: &&Entry| {
        let drain = survey.report(&entry.id).and_then(|it| it.drain.as_deref());
        survey.has_removal_notice(&entry.id) || drain == Some(Drain::Removal.name())
    };
    let stays = |entry: &&Entry| goal.number(entry).is_some() && !goal.is_surplus(entry);
    let restored = Vec::from_iter(entries.iter().filter(stays).filter(is_leaving));
    if plan == Plan::default() && restored.is_empty() {
        say("Nothing to change.");
        return Ok(());
    }
    say("Plan:");
    restored.iter().for_each(|entry| say(&format!("  cancel the removal of {}", entry.name)));
    describe(&plan, &entries).iter().for_each(|line| say(&format!("  {line}")));
    remove::warn_about_acks(&survey, &plan.removed_nodes);
    if options.dry_run {
        say("Nothing was changed.");
        return Ok(());
    }
    // One removal that is past cancelling must not keep the other nodes unready.
    let cancelled = Vec::from_iter(restored.iter().map(|it| drain::cancel(&home, &survey, &it.id)));
    cancelled.into_iter().collect::<Result<()>>()?;
    let surplus = entries.iter().filter(|entry| goal.is_surplus(entry));
    let surplus = Vec::from_iter(surplus.map(|entry| entry.id.clone()));
    notice::around(&home, &survey, &surplus, options.grace, || {
        change_shards(&home, goal, &plan)?;
        plan.removed_nodes.iter().try_for_each(|id| remove::remove(&home, id, &plan.removed_nodes))
    })?;
    say(match surplus.is_empty() {
        true => "Done.",
        false => {
            "Done. Stop the removed nodes; they can join again only with empty data directories."
        }
    });
    Ok(())
}

/// A node that stays, in the target's region if there are regions.
fn find_home(target: &Target, survey: &Survey, goal: Goal<'_>) -> Result<Target> {
    if survey.status.mode != "single-leader" && goal.shards.is_some_and(|shards| shards > 1) {
        bail!("only a single-leader cluster can have shards");
    }
    // Each connection to a load balancer can reach another node.
    let own = survey.members().find(|member| survey.report(&member.node).is_some());
    let first = own.map_or(Ok(target.clone()), |member| target.at(&member.address))?;
    let surplus = entries(&first, survey)?.into_iter().filter(|entry| goal.is_surplus(entry));
    let surplus = Vec::from_iter(surplus.map(|entry| entry.id));
    let group = own.and_then(|own| survey.node(&own.node)).map_or("", |node| &node.group);
    let has_survivor = |node: &Node| {
        node.group == group && !surplus.contains(&node.node) && survey.is_running_member(&node.node)
    };
    if survey.status.mode == "multi-leader" && !survey.status.nodes.iter().any(has_survivor) {
        bail!("no node that would remain in region {group} is reachable; see `trefoil status`");
    }
    survivor(target, survey, &surplus, group)
}

/// All leaderless nodes, or else the members of the single-leader cluster or region of `home`.
fn entries(home: &Target, survey: &Survey) -> Result<Vec<Entry>> {
    let is_table = survey.status.mode == "leaderless" && survey.status.membership.is_some();
    let words = if is_table { ["MEMBER", "LIST"] } else { ["CLUSTER", "MEMBERS"] };
    let reply = home.connect()?.ask(&words).map_err(|error| home.explain(error))?;
    let entry = |row: Record<'_>| Entry {
        name: row.text(if is_table { "node-name" } else { "name" }),
        shard: row.number("shard").filter(|_| survey.status.sharding.is_some()),
        is_data: is_table || row.text("kind") == "data",
        is_down: survey.node(&row.text("node")).is_some_and(|node| !node.is_reachable()),
        id: row.text("node"),
    };
    let rows = if is_table { Record::new(&reply).records("nodes") } else { rows(&reply) };
    let entries = Vec::from_iter(rows.into_iter().map(entry));
    // Such a node may be surplus.
    if let Some(entry) =
        entries.iter().find(|it| it.name.is_empty() && survey.report(&it.id).is_some())
    {
        bail!(
            "the cluster has not recorded the name of node {} yet; try again in a moment",
            survey.label(&entry.id)
        );
    }
    Ok(entries)
}

/// Refuses a plan that cannot be finished, before anything is changed.
fn check(survey: &Survey, goal: Goal<'_>, plan: &Plan) -> Result<()> {
    if !plan.removed_nodes.is_empty()
        && let Some(obstacle) = obstacle_to_removal(survey, &plan.removed_nodes)
    {
        bail!("cannot scale to {}: {obstacle}", node_count(goal.nodes));
    }
    let map = survey.status.sharding.as_ref().filter(|_| !plan.removed_shards.is_empty());
    let shards = map.iter().flat_map(|map| map.shards.iter().zip(&survey.status.shard_groups));
    for (shard, group) in shards.filter(|(shard, _)| shard.slot_count > 0) {
        if !group.members.iter().any(|member| member.leads && member.trouble.is_none()) {
            bail!(
                "slots cannot move, because shard {} has no leader; see `trefoil status`",
                shard.shard
            );
        }
    }
    Ok(())
}

fn describe(plan: &Plan, entries: &[Entry]) -> Vec<String> {
    let mut lines = Vec::new();
    if plan.cancels_rebalance {
        lines.push("cancel the removal of the shards that stay".into());
    }
    for shard in &plan.removed_shards {
        let nodes = entries.iter().filter(|entry| entry.shard == Some(*shard));
        let mut names = Vec::from_iter(nodes.map(|entry| entry.name.as_str()));
        names.sort_unstable();
        lines.push(match names.is_empty() {
            true => format!("remove the empty shard {shard}"),
            false => {
                format!("move the slots of shard {shard} away, and remove {}", names.join(", "))
            }
        });
    }
    lines.extend((0..plan.added_shards).map(|_| "add an empty shard".into()));
    if plan.starts_rebalance {
        lines.push(
            "start a rebalance, which gives each shard slots once its nodes have joined".into(),
        );
    }
    for entry in plan.removed_nodes.iter().filter_map(|id| entries.iter().find(|it| it.id == *id)) {
        let state = if entry.is_down { ", which is down" } else { "" };
        lines.push(format!("remove {}{state}", entry.name));
    }
    lines
}

fn change_shards(home: &Target, goal: Goal<'_>, plan: &Plan) -> Result<()> {
    if plan.cancels_rebalance {
        request(home, &["REBALANCE", "CANCEL"])?;
    }
    // Slots would otherwise wait for new shards, whose nodes may start only after this command.
    if !plan.removed_shards.is_empty() {
        remove_shards(home, &plan.removed_shards)?;
    }
    for _ in 0..plan.added_shards {
        let size = shard_size(goal.nodes, goal.shards.unwrap_or(1))?;
        let shard =
            request(home, &["ADD-SHARD", &size.to_string()])?.as_integer().unwrap_or_default();
        say(&format!("Created shard {shard}, which needs {}.", node_count(size)));
    }
    if plan.starts_rebalance {
        request(home, &["REBALANCE", "START"])?;
        say("The rebalance has started; `trefoil status --wait` waits for its end.");
    }
    Ok(())
}
