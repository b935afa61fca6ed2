//! Splits the reports of a sharded single-leader cluster into one group per shard.

use super::group::{Group, best_view};
use crate::answer::Answer;
use crate::report::{SlotMap, ViewMember};

/// The newest slot map, and a group for each of its shards. `None` in an unsharded cluster.
pub(super) fn groups(answers: &[&Answer]) -> Option<(SlotMap, Vec<Group>)> {
    let view = best_view(answers)?;
    let map = view.slot_map.clone()?;
    // A witness is listed with the first shard.
    let first = map.shards.first()?.shard;
    let group = |id: u64| {
        // The view that an unsharded cluster of only this shard would have.
        let mut view = view.clone();
        view.members.retain(|member| member.shard.unwrap_or(first) == id);
        view.shards.retain(|shard| shard.shard == id);
        if view.own_shard != id {
            let control = &mut view.control;
            (control.stage, control.stage_detail, control.damped_ms) = (None, None, None);
        }
        let answers = answers_of(answers, &view.members);
        // Only a shard's own nodes know when its epoch began.
        for shard in &mut view.shards {
            let views = answers.iter().filter_map(|answer| answer.report.view.as_ref());
            let states = views.filter_map(|view| view.shard(id));
            let epoch = shard.epoch;
            shard.since_ms = states.filter(|it| it.epoch == epoch).find_map(|it| it.since_ms);
        }
        Group { shard: Some(id), ..Group::with_view(&format!("shard-{id}"), &answers, Some(&view)) }
    };
    let groups = map.shards.iter().map(|shard| group(shard.shard)).collect();
    Some((map, groups))
}

/// The answers of these members and of their manual followers, reports before failures.
fn answers_of<'a>(answers: &[&'a Answer], members: &[ViewMember]) -> Vec<&'a Answer> {
    let id = |answer: &Answer| answer.node().unwrap_or_else(|| answer.contact.node.clone());
    let mut nodes: Vec<String> = members.iter().map(|member| member.node.clone()).collect();
    let own = answers.iter().filter(|answer| nodes.contains(&id(answer)));
    let followers: Vec<String> = own.flat_map(|it| it.followers()).map(|it| it.node).collect();
    nodes.extend(followers);
    let is_own = |answer: &&Answer| match id(answer) {
        id if id.is_empty() => members.iter().any(|it| it.address == answer.contact.address),
        id => nodes.contains(&id),
    };
    let mut found: Vec<&Answer> = answers.iter().copied().filter(is_own).collect();
    found.sort_by_key(|answer| answer.trouble.is_some());
    found
}
