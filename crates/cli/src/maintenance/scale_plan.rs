//! Decides what `trefoil cluster scale` has to change, without any I/O.

use std::cmp::Reverse;

use anyhow::{Result, bail};
use trefoil_status::report::{Shard, SlotMap};

/// A member, as far as scaling is concerned.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub(super) id: String,
    pub(super) name: String,
    /// The shard of a data node or read replica in a sharded cluster.
    pub(super) shard: Option<u64>,
    /// It is neither a witness nor a read replica.
    pub(super) is_data: bool,
    pub(super) is_down: bool,
}

/// The wanted size.
#[derive(Clone, Copy)]
pub(super) struct Goal<'a> {
    pub(super) prefix: &'a str,
    pub(super) nodes: u64,
    pub(super) shards: Option<u64>,
}

impl Goal<'_> {
    /// The number in a name that has the prefix.
    pub(super) fn number(&self, entry: &Entry) -> Option<u64> {
        let digits = entry.name.strip_prefix(self.prefix)?;
        digits.parse().ok().filter(|number: &u64| number.to_string() == digits)
    }

    pub(super) fn is_surplus(&self, entry: &Entry) -> bool {
        self.number(entry).is_some_and(|number| number >= self.nodes)
    }
}

/// The changes, in the order in which they are made.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// A shard that is to stay is being removed.
    pub(super) cancels_rebalance: bool,
    /// The shards to remove with all their nodes.
    pub(super) removed_shards: Vec<u64>,
    pub(super) added_shards: u64,
    pub(super) starts_rebalance: bool,
    /// The ids of the other nodes to remove. Dead ones come first, because they block other
    /// changes.
    pub(super) removed_nodes: Vec<String>,
}

/// `map` is the slot map of a sharded cluster.
pub(super) fn plan(goal: Goal<'_>, entries: &[Entry], map: Option<&SlotMap>) -> Result<Plan> {
    let prefix = goal.prefix;
    if !entries.iter().any(|entry| goal.number(entry).is_some()) {
        let names = Vec::from_iter(entries.iter().map(|entry| entry.name.as_str())).join(", ");
        bail!("no member is named {prefix} followed by a number; the names are: {names}");
    }
    if entries.iter().filter(|entry| entry.is_data).all(|entry| goal.is_surplus(entry)) {
        bail!("no data node would remain; start {prefix}0 first");
    }
    let mut plan = match (map, goal.shards) {
        (Some(map), _) => plan_shards(goal, entries, map)?,
        (None, None | Some(1)) => Plan::default(),
        (None, Some(shards)) => plan_first_shards(goal, entries, shards)?,
    };
    let goes_with_shard =
        |entry: &Entry| entry.shard.is_some_and(|it| plan.removed_shards.contains(&it));
    let mut surplus =
        Vec::from_iter(entries.iter().filter(|it| goal.is_surplus(it) && !goes_with_shard(it)));
    surplus.sort_by_key(|entry| (!entry.is_down, Reverse(goal.number(entry))));
    plan.removed_nodes = surplus.into_iter().map(|entry| entry.id.clone()).collect();
    Ok(plan)
}

/// The number of nodes in each of the wanted shards.
pub(super) fn shard_size(nodes: u64, shards: u64) -> Result<u64> {
    if !nodes.is_multiple_of(shards) {
        bail!("{nodes} nodes cannot form {shards} shards of equal size");
    }
    Ok(nodes / shards)
}

/// All present nodes become the first shard.
fn plan_first_shards(goal: Goal<'_>, entries: &[Entry], shards: u64) -> Result<Plan> {
    let size = shard_size(goal.nodes, shards)?;
    let mut stays = entries.iter().filter(|entry| entry.is_data && !goal.is_surplus(entry));
    if let Some(entry) = stays.find(|entry| goal.number(entry) >= Some(size)) {
        bail!(
            "{} would belong to another shard, and a node never changes its shard; first scale to \
             --nodes {size}",
            entry.name
        );
    }
    Ok(Plan { added_shards: shards - 1, starts_rebalance: true, ..Plan::default() })
}

fn plan_shards(goal: Goal<'_>, entries: &[Entry], map: &SlotMap) -> Result<Plan> {
    let size = map.shard_size;
    let count = |shard: &Shard, is_surplus| {
        let nodes = entries.iter().filter(|it| it.is_data && it.shard == Some(shard.shard));
        nodes.filter(|entry| goal.is_surplus(entry) == is_surplus).count() as u64
    };
    let is_surplus = |shard: &&Shard| count(shard, true) > 0 && count(shard, false) == 0;
    let (mut removed, mut kept): (Vec<&Shard>, Vec<&Shard>) =
        map.shards.iter().partition(|it| goal.shards.is_some() && is_surplus(it));
    if let Some(shard) = kept.iter().find(|it| count(it, true) > 0 && count(it, false) < size) {
        bail!(
            "shard {} would keep {} of its {size} nodes; choose --nodes and --shards so that whole \
             shards are removed",
            shard.shard,
            count(shard, false)
        );
    }
    // The nodes of a removed shard leave a moment after it.
    let retired =
        entries.iter().filter_map(|entry| entry.shard).filter(|id| map.shard(*id).is_none());
    let mut plan = Plan { removed_shards: retired.collect(), ..Plan::default() };
    if let Some(shards) = goal.shards {
        if shard_size(goal.nodes, shards)? != size {
            bail!(
                "each shard has {size} nodes, so --shards {shards} needs --nodes {}",
                shards * size
            );
        }
        while kept.len() as u64 > shards {
            let Some(empty) = kept.iter().rposition(|shard| count(shard, false) == 0) else {
                bail!("{} shards have nodes that stay, so there cannot be {shards}", kept.len());
            };
            removed.push(kept.remove(empty));
        }
        plan.cancels_rebalance = kept.iter().any(|shard| shard.draining);
        plan.added_shards = shards - kept.len() as u64;
        let has_idle_shard = kept.iter().any(|it| it.slot_count == 0) && !map.rebalance.running;
        plan.starts_rebalance = plan.cancels_rebalance || plan.added_shards > 0 || has_idle_shard;
    }
    if !removed.is_empty() && kept.iter().all(|shard| count(shard, false) == 0) {
        bail!("no remaining shard has a node that could take the slots");
    }
    plan.removed_shards.extend(removed.iter().map(|shard| shard.shard));
    plan.removed_shards.sort_by_key(|shard| Reverse(*shard));
    plan.removed_shards.dedup();
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `count` nodes, in shards of `size` if that is given.
    fn entries(count: u64, size: Option<u64>) -> Vec<Entry> {
        let entry = |number| Entry {
            id: format!("{number}"),
            name: format!("db-{number}"),
            shard: size.map(|size| number / size),
            is_data: true,
            is_down: false,
        };
        (0..count).map(entry).collect()
    }

    /// Shards of two nodes with these numbers of slots.
    fn map(slots: &[u64]) -> SlotMap {
        let shard = |(shard, &slot_count)| Shard { shard, slot_count, ..Shard::default() };
        SlotMap {
            shard_size: 2,
            shards: (0..).zip(slots).map(shard).collect(),
            ..SlotMap::default()
        }
    }

    fn goal(nodes: u64, shards: Option<u64>) -> Goal<'static> {
        Goal { prefix: "db-", nodes, shards }
    }

    #[test]
    fn dead_nodes_go_first_and_then_the_highest_numbers() {
        let mut all = entries(12, None);
        all[9].is_down = true;
        for name in ["db-011", "db-+20", "db-", "db-eu-30", "cache-40"] {
            all.push(Entry { name: name.into(), ..Entry::default() });
        }
        let found = plan(goal(8, None), &all, None).expect("a plan");
        assert_eq!(found.removed_nodes, ["9", "11", "10", "8"]);
        assert_eq!(plan(goal(20, Some(1)), &all, None).expect("a plan"), Plan::default());
    }

    #[test]
    fn shards_are_added_and_removed_until_nothing_differs() {
        let of = |nodes, shards, count, map: &SlotMap| {
            plan(goal(nodes, Some(shards)), &entries(count, Some(2)), Some(map)).expect("a plan")
        };
        let rebalance = || Plan { starts_rebalance: true, ..Plan::default() };
        assert_eq!(of(4, 2, 4, &map(&[1, 1])), Plan::default());
        assert_eq!(of(8, 4, 4, &map(&[1, 1])), Plan { added_shards: 2, ..rebalance() });
        assert_eq!(of(6, 3, 4, &map(&[1, 1, 0])), rebalance());
        assert_eq!(of(2, 1, 4, &map(&[1, 1, 0])).removed_shards, [2, 1]);
        let retired = Plan { removed_shards: vec![1], ..Plan::default() };
        assert_eq!(of(2, 1, 4, &map(&[1])), retired);
        let mut draining = map(&[1, 1]);
        draining.shards[1].draining = true;
        assert_eq!(of(4, 2, 4, &draining), Plan { cancels_rebalance: true, ..rebalance() });
    }

    #[test]
    fn impossible_goals_are_refused() {
        let (sharded, two) = (entries(4, Some(2)), map(&[1, 1]));
        let rows = [
            (goal(3, None), &sharded[..], Some(&two), "shard 1 would keep 1 of its 2"),
            (goal(2, None), &sharded, Some(&two), "shard 1 would keep 0 of its 2"),
            (goal(5, Some(2)), &sharded, Some(&two), "of equal size"),
            (goal(6, Some(2)), &sharded, Some(&two), "needs --nodes 4"),
            (goal(4, Some(2)), &sharded, None, "db-2 would belong to another shard"),
            (goal(1, None), &sharded[1..], None, "no data node would remain"),
            (Goal { prefix: "bd-", ..goal(1, None) }, &sharded, None, "the names are: db-0, db-1"),
        ];
        for (goal, entries, map, expected) in rows {
            let error = plan(goal, entries, map).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
