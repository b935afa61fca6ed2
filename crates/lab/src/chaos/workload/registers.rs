//! A workload on a few keys that must be linearizable. Clients read at the leader, and write
//! through any node.

use rand::RngExt as _;
use trefoil_check::{Action, Reply as HistoryReply};

use super::client::{Answer, Client, LINEAR, done};
use crate::chaos::record::View;
use crate::resp::Reply;

/// The number of keys of each kind in use at a time.
const KEYS: u64 = 6;
/// Clients move to new keys this often, which keeps each key's history short enough to search.
const PERIOD_US: u64 = 5_000_000;

/// The client's main loop.
pub(super) fn run(client: &mut Client, index: u64) {
    let mut written = 0_u64;
    while !client.is_over() {
        client.rest();
        let choice = client.rng.random_range(0..100);
        // Some writes go through a follower, which forwards them.
        if choice < 10 {
            client.go_anywhere();
        } else {
            client.go_to_leader();
        }
        if !client.is_connected(LINEAR) {
            continue;
        }
        let period = client.run_state.now_us() / PERIOD_US;
        let key = client.rng.random_range(0..KEYS);
        let register = format!("reg:{period}:{key}");
        written += 1;
        let value = format!("c{index}#{written}");
        match choice {
            0..35 => client.set(View::Linear, &register, value),
            35..40 => client.delete(View::Linear, &register),
            40..50 => client.increment(View::Linear, &format!("count:{key}")),
            50..60 => set_group(client, period, key, value),
            60..70 => read_group(client, View::Linear, period, key),
            70..75 => client.get(View::Linear, &format!("count:{key}")),
            _ => client.get(View::Linear, &register),
        }
        // After a write through a follower, go back to the leader for reads.
        client.go_to_leader();
    }
}

/// The two keys of a group. They always hold equal values, and are in different hash slots.
pub(super) fn group(period: u64, key: u64) -> [String; 2] {
    ["a", "b"].map(|part| format!("group:{period}:{key}:{part}"))
}

/// If the key belongs to a group, returns the name of the group's register and both its keys.
pub(super) fn places(key: &str) -> Option<(&str, Vec<String>)> {
    let name = key.strip_suffix(":a").or_else(|| key.strip_suffix(":b"))?;
    let keys = vec![format!("{name}:a"), format!("{name}:b")];
    name.starts_with("group:").then_some((name, keys))
}

/// Merges the values of several keys into one register value. Equal values yield that value, and
/// differing ones are joined with `|`, which marks a torn transaction.
pub(in crate::chaos) fn joined(parts: &[Option<String>]) -> Option<String> {
    if parts.windows(2).all(|pair| pair[0] == pair[1]) {
        return parts.first().cloned().flatten();
    }
    let shown: Vec<&str> = parts.iter().map(|part| part.as_deref().unwrap_or("nil")).collect();
    Some(shown.join("|"))
}

/// Writes both keys of a group, with MSET or with a transaction of two SETs.
fn set_group(client: &mut Client, period: u64, key: u64, value: String) {
    let [a, b] = group(period, key);
    let asked = client.begin();
    let answer = if client.rng.random_bool(0.5) {
        client.ask(&["MSET", &a, &value, &b, &value])
    } else {
        exec(client, &[&["SET", &a, &value], &["SET", &b, &value]])
    };
    let name = format!("group:{period}:{key}");
    let convert = |reply: &Reply| match reply {
        Reply::Many(replies) if replies.iter().all(|r| r.text() == Some("OK")) => {
            Some(HistoryReply::Done)
        }
        reply => done(reply),
    };
    client.record(View::Linear, (name, Action::Set(value)), &asked, &answer, convert);
}

/// Runs the commands in a transaction, and returns the outcome of EXEC. If MULTI fails, the
/// commands are not sent, because they would run immediately.
pub(super) fn exec(client: &mut Client, commands: &[&[&str]]) -> Answer {
    match client.ask(&["MULTI"]) {
        Answer::Replied(Reply::Status(_)) => {}
        _ => return Answer::Refused,
    }
    let exec: &[&[&str]] = &[&["EXEC"]];
    client.ask_all(&[commands, exec].concat()).pop().unwrap_or(Answer::Refused)
}

/// Reads a group with MGET, and records it as one read.
pub(super) fn read_group(client: &mut Client, view: View, period: u64, key: u64) {
    let [a, b] = group(period, key);
    let asked = client.begin();
    let answer = client.ask(&["MGET", &a, &b]);
    let convert = |reply: &Reply| {
        let part = |reply: &Reply| reply.text().map(str::to_owned);
        let parts: Vec<Option<String>> = reply.elements().iter().map(part).collect();
        (parts.len() == 2).then(|| HistoryReply::Value(joined(&parts)))
    };
    client.record(view, (format!("group:{period}:{key}"), Action::Get), &asked, &answer, convert);
}

/// Returns the current period and a random key number.
pub(super) fn current_group(client: &mut Client) -> (u64, u64) {
    (client.run_state.now_us() / PERIOD_US, client.rng.random_range(0..KEYS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_one_register_and_a_torn_one_shows() {
        let [a, b] = group(3, 4);
        assert_eq!(places(&a), Some(("group:3:4", vec![a.clone(), b.clone()])));
        assert_eq!(places(&b), places(&a));
        assert_eq!(places("reg:3:4"), None);
        assert_eq!(joined(&[None, None]), None);
        assert_eq!(joined(&[Some("x".into()), Some("x".into())]).as_deref(), Some("x"));
        assert_eq!(joined(&[Some("x".into()), None]).as_deref(), Some("x|nil"));
    }
}
