//! Polls every node throughout a run, and records its changes of role, epoch and state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_check::Findings;
use trefoil_check::epochs::{self, Record};

use super::views::view_within;

/// The pause between two polls of a node.
const PACE: Duration = Duration::from_millis(50);
/// The role recorded for a node that does not respond.
const SILENT: &str = "silent";
/// Each group counts its own epochs, so they are checked in separate ranges.
const EPOCHS_PER_GROUP: u64 = 1_000_000;

/// A poll whose result differs from the node's previous one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Change {
    at: Instant,
    node: usize,
    role: String,
    epoch: u64,
    /// The node's links and modes. It is empty while the node is silent.
    state: String,
}

/// The polling threads, one per node.
pub(crate) struct Watch {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Change>>>,
}

impl Watch {
    /// Starts polling. A node counts as silent if it does not reply within `timeout`.
    pub(crate) fn start(addresses: &[SocketAddr], timeout: Duration) -> Result<Watch> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for (node, address) in addresses.iter().copied().enumerate() {
            let stop = Arc::clone(&stop);
            let thread = thread::Builder::new().name(format!("watch-{node}"));
            threads.push(thread.spawn(move || poll(node, address, timeout, &stop))?);
        }
        Ok(Watch { stop, threads })
    }

    /// Stops polling, and returns all changes in chronological order.
    pub(crate) fn end(self) -> Vec<Change> {
        self.stop.store(true, Ordering::SeqCst);
        let seen = self.threads.into_iter().map(|thread| thread.join().expect("no poll panics"));
        let mut changes: Vec<Change> = seen.flatten().collect();
        changes.sort_by_key(|change| change.at);
        changes
    }
}

fn poll(node: usize, address: SocketAddr, timeout: Duration, stop: &AtomicBool) -> Vec<Change> {
    let mut changes: Vec<Change> = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let epoch_before = changes.last().map_or(0, |change| change.epoch);
        let (role, epoch, state) = match view_within(timeout, address) {
            Ok(view) => (view.role, view.epoch, view.state),
            Err(_) => (SILENT.to_owned(), epoch_before, String::new()),
        };
        let is_new =
            |last: &Change| last.role != role || last.epoch != epoch || last.state != state;
        if changes.last().is_none_or(is_new) {
            changes.push(Change { at: Instant::now(), node, role, epoch, state });
        }
        thread::sleep(PACE);
    }
    changes
}

/// Counts the distinct states of the whole cluster: the roles, links and modes of all its nodes.
pub(crate) fn count_states(changes: &[Change], nodes: usize) -> usize {
    let mut now = BTreeMap::new();
    let mut states = BTreeSet::new();
    for change in changes {
        now.insert(change.node, (&change.role, &change.state));
        if now.len() == nodes {
            states.insert(now.clone());
        }
    }
    states.len()
}

/// The nodes that were seen to lead in each epoch.
pub(crate) struct Leaders(BTreeMap<u64, BTreeSet<usize>>);

impl Leaders {
    /// For a cluster with one log.
    pub(crate) fn of(changes: &[Change]) -> Leaders {
        Leaders::of_groups(changes, |_| 0)
    }

    /// For a cluster of shards or regions. `group_of` returns the group of a node.
    pub(crate) fn of_groups(changes: &[Change], group_of: impl Fn(usize) -> usize) -> Leaders {
        let mut leaders: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
        for change in changes.iter().filter(|change| change.role == "leader") {
            let epoch = group_of(change.node) as u64 * EPOCHS_PER_GROUP + change.epoch;
            leaders.entry(epoch).or_default().insert(change.node);
        }
        Leaders(leaders)
    }

    pub(crate) fn epoch_count(&self) -> usize {
        self.0.len()
    }

    /// Checks that no epoch had two leaders.
    pub(crate) fn check(&self) -> Findings {
        let mut records = Vec::new();
        for (&epoch, nodes) in &self.0 {
            records.extend(nodes.iter().map(|node| Record {
                epoch,
                lsn: 0,
                leader: Some(format!("node {node}")),
                content: None,
                acknowledged: false,
                witness: format!("INFO of node {node}"),
            }));
        }
        epochs::check(&records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(node: usize, role: &str, epoch: u64) -> Change {
        Change { at: Instant::now(), node, role: role.to_owned(), epoch, state: String::new() }
    }

    #[test]
    fn an_epoch_with_two_leaders_of_one_group_is_found() {
        let mut changes = vec![change(0, "leader", 1), change(1, "follower", 1)];
        changes.push(change(1, "leader", 2));
        assert_eq!(Leaders::of(&changes).epoch_count(), 2);
        assert!(Leaders::of(&changes).check().holds());
        changes.push(change(2, "leader", 2));
        assert!(!Leaders::of(&changes).check().holds());
        assert!(Leaders::of_groups(&changes, |node| node / 2).check().holds());
    }

    #[test]
    fn a_lost_link_is_a_new_state() {
        let follower = change(1, "follower", 1);
        let unlinked = Change { state: "down".to_owned(), ..follower.clone() };
        let changes = [change(0, "leader", 1), follower.clone(), unlinked, follower];
        assert_eq!(count_states(&changes, 2), 2);
    }
}
