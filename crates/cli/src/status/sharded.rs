//! Splits the reports of a sharded single-leader cluster into one group per shard.

use trefoil_wire::resp::client::Value;

use super::answer::Answer;
use super::group::{Group, best_view};
use crate::record::{Record, rows};
use crate::slot_map::SlotMap;

/// The fields of CLUSTER VIEW that a node reports only about its own shard.
const OWN_SHARD_FIELDS: [&str; 3] = ["stage", "stage-detail", "damped-ms"];

/// The newest slot map, and a group for each of its shards. `None` in an unsharded cluster.
pub(super) fn groups(answers: &[&Answer]) -> Option<(SlotMap, Vec<Group>)> {
    let view = best_view(answers)?;
    let map = SlotMap::of_view(view)?;
    // A witness is listed with the first shard.
    let first = map.shards.first()?.shard;
    let group = |id: u64| {
        let mut members = view.get("members").and_then(Value::as_elements).unwrap_or(&[]).to_vec();
        members.retain(|member| Record::new(member).number("shard").unwrap_or(first) == id);
        let answers = answers_of(answers, &members);
        let view = view_of_shard(view, id, members);
        let name = format!("shard-{id}");
        let mut group = Group::with_view(&name, &answers, Some(Record::new(&view)));
        group.shard = Some(id);
        let since_ms = answers.iter().find_map(|answer| epoch_age_ms(answer, id, &group));
        group.keyspaces.iter_mut().for_each(|keyspace| keyspace.since_ms = since_ms);
        group
    };
    let groups = map.shards.iter().map(|shard| group(shard.shard)).collect();
    Some((map, groups))
}

/// The answers of these members and of their manual followers, reports before failures.
fn answers_of<'a>(answers: &[&'a Answer], members: &[Value]) -> Vec<&'a Answer> {
    let id = |answer: &Answer| answer.node().unwrap_or_else(|| answer.contact.node.clone());
    let mut nodes: Vec<String> = members.iter().map(|it| Record::new(it).text("node")).collect();
    let own = answers.iter().filter(|answer| nodes.contains(&id(answer)));
    let followers = own.filter_map(|answer| answer.lag.as_ref()).flat_map(rows);
    let followers: Vec<String> = followers.filter_map(|row| row.said("node")).collect();
    nodes.extend(followers);
    let is_own = |answer: &&Answer| match id(answer) {
        id if id.is_empty() => {
            members.iter().any(|it| Record::new(it).text("address") == answer.contact.address)
        }
        id => nodes.contains(&id),
    };
    let mut found: Vec<&Answer> = answers.iter().copied().filter(is_own).collect();
    found.sort_by_key(|answer| answer.trouble.is_some());
    found
}

/// The view that an unsharded cluster of only this shard would have.
fn view_of_shard(view: Record<'_>, id: u64, members: Vec<Value>) -> Value {
    let mut shards = view.get("shards").and_then(Value::as_elements).unwrap_or(&[]).to_vec();
    shards.retain(|shard| Record::new(shard).number("shard") == Some(id));
    let mut fields = vec![
        (Value::bulk("members"), Value::Array(members)),
        (Value::bulk("shards"), Value::Array(shards)),
    ];
    let is_own = view.number("own-shard") == Some(id);
    for (name, value) in view.fields() {
        let is_replaced = matches!(name.as_str(), "members" | "shards" | "sharding");
        if !is_replaced && (is_own || !OWN_SHARD_FIELDS.contains(&name.as_str())) {
            fields.push((Value::bulk(name), value.clone()));
        }
    }
    Value::Map(fields)
}

/// Only a shard's own nodes know when its epoch began.
fn epoch_age_ms(answer: &Answer, id: u64, group: &Group) -> Option<u64> {
    let epoch = group.keyspaces.first()?.epoch;
    let shards = Record::new(answer.view.as_ref()?).records("shards");
    let shard = shards.into_iter().find(|shard| shard.number("shard") == Some(id))?;
    shard.number("since-ms").filter(|_| shard.number("epoch") == Some(epoch))
}
