//! A workload of hashes, sets and sorted sets. Each field, member and score is checked as a
//! separate register. Some hash fields have a short TTL.

use rand::RngExt as _;
use trefoil_check::{Action, PRESENT, Reply as HistoryReply};

use super::client::{Answer, Client, LINEAR, number, value, written};
use super::registers::current_group;
use crate::chaos::record::View;
use crate::resp::Reply;

/// The number of fields or members in each key.
const PARTS: u64 = 4;
/// The TTL of an expiring field.
const LIFE_MS: u64 = 150;
/// A node reads its clock once for many commands, so a field may seem to expire this much too
/// early.
const EARLY_MS: u64 = 20;

/// The client's main loop.
pub(super) fn run(client: &mut Client, index: u64) {
    let mut written = 0_u64;
    while !client.is_over() {
        client.rest();
        // Some writes go through a follower, which forwards them.
        if client.rng.random_bool(0.1) {
            client.go_anywhere();
        } else {
            client.go_to_leader();
        }
        if !client.is_connected(LINEAR) {
            continue;
        }
        written += 1;
        let (period, key) = current_group(client);
        let part = format!("p{}", client.rng.random_range(0..PARTS));
        // The value must be a number to serve as a score, and no value is written twice.
        let new = (index * 1_000_000 + written).to_string();
        match client.rng.random_range(0..3) {
            0 => use_hash(client, &format!("hash:{period}:{key}"), &part, &new),
            1 => use_set(client, &format!("set:{period}:{key}"), &part),
            _ => use_sorted_set(client, &format!("sorted:{period}:{key}"), &part, &new),
        }
        // After a write through a follower, go back to the leader for reads.
        client.go_to_leader();
    }
}

fn use_hash(client: &mut Client, key: &str, field: &str, new: &str) {
    let name = element(key, field);
    let set = Action::Set(new.to_owned());
    match client.rng.random_range(0..10) {
        0..3 => client.request(&["HSET", key, field, new], (name, set), written),
        3 => set_for_a_while(client, key, field, new),
        4 => client.request(&["HDEL", key, field], (name, Action::Delete), number),
        5 => {
            let sum = element(key, "sum");
            client.request(&["HINCRBY", key, "sum", "3"], (sum, Action::Add(3)), number);
        }
        _ => client.request(&["HGET", key, field], (name, Action::Get), value),
    }
}

/// Sets a field with HSETEX. The expiry is recorded as a DEL with an unknown outcome: it may take
/// effect at any time after the deadline, or never if the field is overwritten first.
fn set_for_a_while(client: &mut Client, key: &str, field: &str, new: &str) {
    let (name, life) = (element(key, field), LIFE_MS.to_string());
    let asked = client.begin();
    let answer = client.ask(&["HSETEX", key, "PX", &life, "FIELDS", "1", field, new]);
    let set = (name.clone(), Action::Set(new.to_owned()));
    client.record(View::Linear, set, &asked, &answer, written);
    if !matches!(answer, Answer::Refused) {
        let ends = asked.later_by_us((LIFE_MS - EARLY_MS) * 1_000);
        client.record(View::Linear, (name, Action::Delete), &ends, &Answer::Unknown, number);
    }
}

fn use_set(client: &mut Client, key: &str, member: &str) {
    let name = element(key, member);
    match client.rng.random_range(0..10) {
        0..3 => client.request(&["SADD", key, member], (name, Action::Insert), number),
        3..5 => client.request(&["SREM", key, member], (name, Action::Delete), number),
        _ => {
            let convert = |reply: &Reply| {
                Some(HistoryReply::Value((reply.number()? == 1).then(|| PRESENT.to_owned())))
            };
            client.request(&["SISMEMBER", key, member], (name, Action::Get), convert);
        }
    }
}

fn use_sorted_set(client: &mut Client, key: &str, member: &str, new: &str) {
    let name = element(key, member);
    let set = Action::Set(new.to_owned());
    match client.rng.random_range(0..10) {
        0..3 => client.request(&["ZADD", key, new, member], (name, set), written),
        3 => client.request(&["ZREM", key, member], (name, Action::Delete), number),
        4 | 5 => {
            let convert = |reply: &Reply| Some(HistoryReply::Number(reply.text()?.parse().ok()?));
            let sum = element(key, "sum");
            client.request(&["ZINCRBY", key, "2", "sum"], (sum, Action::Add(2)), convert);
        }
        _ => client.request(&["ZSCORE", key, member], (name, Action::Get), value),
    }
}

/// The key that represents a field or member in the history.
pub(in crate::chaos) fn element(key: &str, part: &str) -> String {
    format!("{key}/{part}")
}
