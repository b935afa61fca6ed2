//! Runs on clusters with several groups: shards, regions or leaderless nodes.
//!
//! Faults hit any node, whatever its role. After each one, `trefoil status` must become HEALTHY by
//! itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt as _;
use trefoil_check::{Findings, Operation, counter, durable, linearizable};

use super::contents::{Contents, differences};
use super::nemesis::{Fault, Nemesis};
use super::nodes::Nodes;
use super::record::Entry;
use super::topology::Topology;
use crate::resp::{Connection, Reply};
use crate::wait::wait_until;

/// How long the cluster may take to form, to heal or to converge.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The number of reads in one pipeline.
const PIPELINE: usize = 500;

/// Starts the nodes one after the other, and waits until the cluster is complete.
pub(super) fn start(nodes: &Nodes) -> Result<()> {
    for node in 0..nodes.count() {
        nodes.start(node, (node > 0).then_some(0))?;
        wait_until("a node answers", TIMEOUT, || nodes.cluster.ask(node, &["PING"]).map(Some))?;
    }
    wait_until_healthy(nodes)
}

fn wait_until_healthy(nodes: &Nodes) -> Result<()> {
    for node in [0, nodes.count() - 1] {
        wait_until("the cluster is HEALTHY", TIMEOUT, || nodes.check_status(node).map(Some))?;
    }
    Ok(())
}

impl Nemesis {
    pub(super) fn strike_any_node(&mut self, fault: Fault) -> Result<()> {
        let node = self.rng.random_range(0..self.nodes.count());
        match fault {
            Fault::Kill | Fault::Restart => {
                match fault {
                    Fault::Restart => self.nodes.cluster.stop(node)?,
                    _ => self.nodes.cluster.kill(node)?,
                }
                self.wait(0..3_000);
                self.nodes.start(node, None)?;
                self.wait_for_answers(node)?;
            }
            Fault::Pause => self.pause(node)?,
            _ => self.fail_in_part(fault, node)?,
        }
        wait_until_healthy(&self.nodes)
    }
}

/// Waits until all nodes return the same value for every key of the history (P10), and returns
/// those values.
pub(super) fn converge(nodes: &Nodes, entries: &[Entry]) -> Result<Contents> {
    let keys: BTreeSet<&str> = entries.iter().map(|entry| entry.operation.key.as_str()).collect();
    let keys = Vec::from_iter(keys);
    wait_until("all nodes return the same values", TIMEOUT, || {
        let first = read(nodes, 0, &keys)?;
        for node in 1..nodes.count() {
            if let Some(difference) = differences(&first, &read(nodes, node, &keys)?).first() {
                bail!("nodes 0 and {node} differ in {difference}");
            }
        }
        Ok(Some(first))
    })
}

fn read(nodes: &Nodes, node: usize, keys: &[&str]) -> Result<Contents> {
    let mut connection = Connection::open(nodes.client_port(node), TIMEOUT)?;
    let mut contents = Contents::new();
    for keys in keys.chunks(PIPELINE) {
        keys.iter().try_for_each(|key| connection.send(&["GET", key]))?;
        for key in keys {
            let reply = connection.receive()?;
            let Reply::Text(value) = reply else { bail!("node {node}: GET {key}: {reply:?}") };
            contents.extend(value.map(|value| ((*key).to_owned(), value)));
        }
    }
    Ok(contents)
}

/// Checks the history of `workload::anywhere` and the final values.
pub(super) fn check_history(
    topology: Topology,
    entries: &[Entry],
    last: &Contents,
) -> Vec<(&'static str, Findings)> {
    let of = |prefix: &str| -> Vec<Operation> {
        let operations = entries.iter().map(|entry| &entry.operation);
        operations.filter(|it| it.key.starts_with(prefix)).cloned().collect()
    };
    let in_one_order = |prefix| linearizable::check(&of(prefix), Default::default());
    let (once, counts) = (of("once:"), of("count:"));
    let values = once.iter().map(|it| (it.key.clone(), last.get(&it.key).cloned())).collect();
    let sum = |key: &String| last.get(key).and_then(|it| it.parse().ok()).unwrap_or(0);
    let sums: BTreeMap<String, i64> =
        counts.iter().map(|it| (it.key.clone(), sum(&it.key))).collect();
    let mut results = vec![
        ("durable (P2, P4)", durable::check(&once, &values)),
        ("reads after writes (P6, P14)", in_one_order("once:")),
        ("counters (P11)", counter::check(&counts, &sums)),
        ("locks (P6, P17)", in_one_order("lock:")),
    ];
    if topology != Topology::Leaderless {
        results.push(("linearizable (P6)", in_one_order("reg:")));
    }
    results
}
