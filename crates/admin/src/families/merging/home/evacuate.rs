//! HOME EVACUATE and HOME RESUME: move all homes of a region in one record, which also sets or
//! removes the mark that makes its nodes unready.
//!
//! Each move is an ordinary change of a rule, with the checks of HOME SET.

use trefoil_clock::{RegionId, SortedSet};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{NodeCall, NodeHandler};
use trefoil_replica::merging::homes::{Evacuation, Stored};
use trefoil_replication::multi_leader::homes::{Prefix, Rule};
use trefoil_store::catalog::{Change, Namespace};

use super::NOT_MULTI_LEADER;
use super::change::{CHANGES, WITHOUT, error, parse_rule, plan, region_named};

const REGION: Arg = Arg::required("region", ArgKind::String);

pub(super) const EVACUATE: Command<NodeHandler> = Command::new(
    Spec {
        name: "evacuate",
        arity: -4,
        summary: "Moves all homes of a region to another, and makes its nodes unready.",
        args: &[REGION, Arg::required("heir", ArgKind::String), WITHOUT],
        ..CHANGES
    },
    |call| {
        let (region, node) = (region_in(call)?, &call.worker.node);
        let heir = region_named(node.replica.members(), call.args.get(3))?;
        let lost = parse_rule(node, Some(call.args.get(3)), call.args.iter().skip(4))?.without;
        if heir == region {
            return Err(CommandError::Other("ERR a region cannot take over from itself"));
        }
        let plan = |node: &Node| plan_evacuation(node, Move { from: region, to: heir }, &lost);
        call.change_catalog_and_reply(Namespace::Homes, plan, |_, reply| reply.ok())
    },
);

pub(super) const RESUME: Command<NodeHandler> = Command::new(
    Spec {
        name: "resume",
        arity: 3,
        summary: "Gives an evacuated region its homes back, and makes its nodes ready.",
        args: &[REGION],
        ..CHANGES
    },
    |call| {
        let region = region_in(call)?;
        let plan = |node: &Node| plan_return(node, region);
        call.change_catalog_and_reply(Namespace::Homes, plan, |_, reply| reply.ok())
    },
);

#[derive(Clone, Copy)]
struct Move {
    from: RegionId,
    to: RegionId,
}

fn region_in(call: &NodeCall<'_>) -> Result<RegionId, CommandError> {
    let replica = &call.worker.replica;
    replica.default_home_status().ok_or(NOT_MULTI_LEADER)?;
    region_named(replica.members(), call.args.get(2))
}

/// The regions that an operator has declared lost, and that are still away. That decision also
/// holds for later moves, which would otherwise need a region that may never return.
fn still_lost(node: &Node, stored: &Stored) -> SortedSet<RegionId> {
    let is_lost = |region: &RegionId| {
        stored.evacuations.get(region).is_some_and(|it| it.is_lost)
            && !node.replica.merging.link(*region).is_up
    };
    node.replica.members().others().filter(is_lost).collect()
}

fn plan_evacuation(
    node: &Node,
    Move { from, to }: Move,
    lost: &SortedSet<RegionId>,
) -> Result<Vec<Change>, CommandError> {
    let (map, stored) = (node.replica.members(), Stored::read(node.replica.keyspace.catalog()));
    let (before, of_heir) = (stored.evacuations.get(&from), stored.evacuations.get(&to));
    let mut mark = before.cloned().unwrap_or_default();
    mark.is_lost |= lost.contains(&from);
    let mut changes = Vec::new();
    if of_heir.is_some() {
        if !lost.contains(&from) {
            return Err(error(format_args!("region \"{}\" is evacuated itself", map.name(to))));
        }
        // It may be the only region left, and HOME RESUME would need the lost one.
        changes.push(Evacuation::removal(to));
    }
    let without = SortedSet::from_iter(lost.union(&still_lost(node, &stored)).copied());
    let has_majority = lost.is_empty() || 2 * without.len() <= map.others().count();
    let mut rules = stored.ledger.rules.clone();
    rules.insert(Prefix::DEFAULT, stored.ledger.default_rule());
    for (prefix, current @ (_, rule)) in &rules {
        let awaited = || stored.ledger.awaited(current, map, &node.replica.keyspace.clock());
        let home = if stored.named(current).1 == Some(from) {
            if of_heir.is_none_or(|it| !it.moved.contains_key(prefix)) {
                mark.moved.insert(prefix.clone(), to);
            }
            Some(to)
        } else if rule.is_elected() && !has_majority
            || rule.restored_index().is_none() && awaited().iter().any(|it| lost.contains(it))
        {
            // Without the lost regions, its election or its change would never complete.
            stored.named(current).1
        } else {
            continue;
        };
        let is_majority = rule.is_majority && has_majority;
        changes.extend(plan(node, prefix, &Rule { home, without: without.clone(), is_majority })?);
    }
    changes.extend((before != Some(&mark)).then(|| mark.to_change(from)));
    Ok(changes)
}

fn plan_return(node: &Node, region: RegionId) -> Result<Vec<Change>, CommandError> {
    let stored = Stored::read(node.replica.keyspace.catalog());
    let Some(mark) = stored.evacuations.get(&region) else { return Ok(Vec::new()) };
    let mut without = still_lost(node, &stored);
    without.remove(&region);
    let mut changes = vec![Evacuation::removal(region)];
    for prefix in mark.moved.keys() {
        if let Some((_, rule)) = stored.ledger.rules.get(prefix)
            && stored.is_displaced(prefix, region)
        {
            let rule = Rule { home: Some(region), without: without.clone(), ..*rule };
            changes.extend(plan(node, prefix, &rule)?);
        }
    }
    Ok(changes)
}
