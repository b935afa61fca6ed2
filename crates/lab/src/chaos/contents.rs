//! Waits for the nodes to converge after the last fault, then reads and compares their data.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use trefoil_check::PRESENT;

use super::nodes::Nodes;
use super::workload::{element, values_of};
use crate::resp::{Connection, Reply};
use crate::wait::wait_until;

/// How long the nodes may take to converge once the faults have ended.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long reading one page of keys may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// All keys and their values. Fields, members and scores count as keys of their own.
pub(super) type Contents = BTreeMap<String, String>;

/// Waits until every follower is connected and has applied the leader's whole log.
pub(super) fn converge(nodes: &Nodes) -> Result<()> {
    let leader = nodes.leader();
    for follower in nodes.followers() {
        let what = format!("node {follower} holds what its leader, node {leader}, holds");
        wait_until(&what, CONVERGE_TIMEOUT, || {
            let ours = nodes.cluster.ask(leader, &["ROLE"])?;
            let theirs = nodes.cluster.ask(follower, &["ROLE"])?;
            let (end, applied) = (offset(&ours, 1)?, offset(&theirs, 4)?);
            let state = theirs.elements().get(3).and_then(Reply::text).unwrap_or("?");
            if state == "connected" && applied >= end {
                return Ok(Some(()));
            }
            bail!("it says {state}, and {applied} of {end}");
        })?;
    }
    Ok(())
}

fn offset(role: &Reply, at: usize) -> Result<i64> {
    let offset = role.elements().get(at).and_then(Reply::number);
    offset.with_context(|| format!("a role without an offset: {role:?}"))
}

/// Reads all of a node's data from its local copy.
pub(super) fn read(nodes: &Nodes, node: usize) -> Result<Contents> {
    let mut connection = Connection::open(nodes.client_port(node), PAGE_TIMEOUT)?;
    if node != nodes.leader() {
        connection.call(&["CONSISTENCY", "eventual"])?;
    }
    let mut contents = Contents::new();
    let mut cursor = "0".to_owned();
    loop {
        let page = connection.call(&["SCAN", &cursor, "COUNT", "500"])?;
        let [next, keys] = page.elements() else { bail!("node {node}: SCAN answered {page:?}") };
        let keys: Vec<&str> = keys.elements().iter().filter_map(Reply::text).collect();
        for key in &keys {
            connection.send(&["TYPE", key])?;
        }
        let kinds: Vec<Reply> =
            keys.iter().map(|_| connection.receive()).collect::<Result<_, _>>()?;
        for (key, kind) in keys.iter().zip(&kinds) {
            connection.send(&read_command(key, kind.text().unwrap_or("none")))?;
        }
        for (key, kind) in keys.iter().zip(&kinds) {
            let reply = connection.receive()?;
            if let Reply::Error(text) = &reply {
                bail!("node {node}: reading {key}, a {kind:?}: {text}");
            }
            add(&mut contents, key, kind.text().unwrap_or("none"), &reply);
        }
        next.text().unwrap_or("0").clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(contents);
        }
    }
}

/// The command that reads the whole value of a key of this type.
fn read_command<'k>(key: &'k str, kind: &str) -> Vec<&'k str> {
    match kind {
        "list" => vec!["LRANGE", key, "0", "-1"],
        "hash" => vec!["HGETALL", key],
        "set" => vec!["SMEMBERS", key],
        "zset" => vec!["ZRANGE", key, "0", "-1", "WITHSCORES"],
        _ => vec!["GET", key],
    }
}

/// Adds a key's value to `contents`. A key that was deleted after the scan listed it is skipped. If
/// that deletion was wrong, the comparison between the nodes reveals it.
fn add(contents: &mut Contents, key: &str, kind: &str, reply: &Reply) {
    let text = |reply: &Reply| reply.text().unwrap_or("?").to_owned();
    match kind {
        "list" => contents.extend(values_of(reply).map(|values| (key.to_owned(), values))),
        "hash" | "zset" => contents.extend(reply.elements().chunks(2).map(|pair| {
            let [name, value] = pair else { return (key.to_owned(), format!("{pair:?}")) };
            (element(key, &text(name)), text(value))
        })),
        "set" => {
            let member = |member: &Reply| (element(key, &text(member)), PRESENT.to_owned());
            contents.extend(reply.elements().iter().map(member));
        }
        _ => contents.extend(reply.text().map(|value| (key.to_owned(), value.to_owned()))),
    }
}

/// Describes each key whose value differs between two nodes.
pub(super) fn differences(ours: &Contents, theirs: &Contents) -> Vec<String> {
    let shown = |value: Option<&String>| value.map_or("nothing", String::as_str).to_owned();
    let keys: std::collections::BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    keys.into_iter()
        .filter(|key| ours.get(*key) != theirs.get(*key))
        .map(|key| format!("{key}: {} and {}", shown(ours.get(key)), shown(theirs.get(key))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_found_on_both_sides() {
        let contents = |pairs: &[(&str, &str)]| -> Contents {
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
        };
        let (ours, theirs) =
            (contents(&[("a", "1"), ("b", "2")]), contents(&[("b", "3"), ("c", "4")]));
        let found = differences(&ours, &theirs);
        assert_eq!(found, ["a: 1 and nothing", "b: 2 and 3", "c: nothing and 4"]);
        assert!(differences(&ours, &ours.clone()).is_empty());
    }
}
