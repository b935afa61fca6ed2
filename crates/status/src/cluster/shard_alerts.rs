//! The alerts of a sharded single-leader cluster: those of each shard, and of the rebalance.

use super::Status;
use super::alerts::{Found, Health, Kind};
use super::group::{Group, Member};
use super::group_alerts::{about_group, majority, two_voters};
use super::incidents::Part;
use crate::report::{Move, Rebalance, Shard, SlotMap};
use crate::text::node_count;

pub(super) fn about_shards(status: &Status, map: &SlotMap, groups: &[Group], found: &mut Found) {
    let members: Vec<&Member> = groups.iter().flat_map(|group| &group.members).collect();
    majority(&status.local.control, &members, found.at(&status.asked));
    two_voters(&status.local.control, found);
    if status.is_removed {
        let text = format!("the node at {} is not a member of this cluster", status.asked);
        let advice =
            "if it was removed with its shard, stop it and ask another node for the status";
        found.add(Kind::Membership, Health::Degraded, text, advice);
    }
    let seed = members.iter().find(|it| it.trouble.is_none() && !it.peers.is_empty());
    let seed = seed.map_or("HOST:PEERPORT", |member| &member.peers);
    for (shard, group) in map.shards.iter().zip(groups) {
        if !shard.nodes.is_empty() {
            about_replication(shard, group, &status.asked, found);
        }
        if !shard.draining {
            about_capacity(shard, group, map, seed, found.at(&status.asked));
        }
    }
    for Move { slots, from, .. } in &map.restoring {
        let text =
            format!("slots {slots} of the lost shard {from} are closed until they are restored");
        let advice = format!(
            "if the replacement was interrupted, repeat `trefoil cluster replace-shard {from} --force`, \
             with --from or without"
        );
        found.at(&status.asked).add(Kind::Rebalance, Health::Down, text, advice);
    }
    about_rebalance(map, found.at(&status.asked));
}

fn about_replication(shard: &Shard, group: &Group, asked: &str, found: &mut Found) {
    let before = found.alerts.len();
    // If no node of the shard answers, the suggested commands must go to one that does.
    let address = if group.address.is_empty() { asked } else { &group.address };
    about_group(&Group { address: address.into(), ..group.clone() }, found);
    for alert in &mut found.alerts[before..] {
        alert.text = format!("shard {}: {}", shard.shard, alert.text);
        for text in [&mut alert.advice, &mut alert.command] {
            *text = text.replace("--plan", &format!("--plan --shard {}", shard.shard));
        }
        // No key depends on a shard without slots.
        if shard.slot_count == 0 {
            alert.health = alert.health.min(Health::Degraded);
        }
    }
}

fn about_capacity(shard: &Shard, group: &Group, map: &SlotMap, seed: &str, found: &mut Found) {
    let (id, nodes, size) = (shard.shard, shard.nodes.len() as u64, map.shard_size);
    if nodes < size {
        let text = format!("shard {id} has {nodes} of {}", node_count(size));
        let advice = format!(
            "start {} with: trefoil server --join {seed} --shard {id}",
            node_count(size - nodes)
        );
        found.add(Kind::ShardNodes, Health::Degraded, text, advice);
    } else if shard.slot_count == 0 && !map.rebalance.running {
        let first = group.shortage().map(|it| format!("it has {it}: {}. Then ", it.remedy()));
        let first = first.unwrap_or_default();
        let advice = format!(
            "{first}give it slots with `trefoil cluster rebalance`, or remove it with `trefoil \
             cluster remove-shard {id}`"
        );
        found.add(Kind::Rebalance, Health::Degraded, format!("shard {id} has no slots"), advice);
    }
}

fn about_rebalance(map: &SlotMap, found: &mut Found) {
    let rebalance @ Rebalance { running, slots_left, .. } = &map.rebalance;
    if let Some(text) = rebalance.failure() {
        let advice = "it is retried automatically; check the logs of both shards' leaders, or stop \
                      with `trefoil cluster rebalance --cancel`";
        found.add(Kind::Migration, Health::Degraded, text, advice);
    }
    if *running {
        let is_stalled = rebalance.migration.is_none() && rebalance.waiting_for.is_some();
        let health = if is_stalled { Health::Degraded } else { Health::Healthy };
        let text = format!("a rebalance is running: {}", rebalance.progress());
        found.add(Kind::Rebalance, health, text, "`trefoil cluster rebalance` shows its progress");
        if is_stalled {
            found.counts_as(Part::Symptom);
        }
    } else if *slots_left > 0 && map.shards.iter().all(|shard| shard.slot_count > 0) {
        let text = format!("the shards are uneven: {slots_left} slots would have to move");
        found.add(Kind::Rebalance, Health::Healthy, text, "run `trefoil cluster rebalance`");
    }
}
