//! Self-repair: the nodes' own checks find no mismatch, and no damage but the injected one. A whole
//! pass repairs that damage, so the node can start again.
//!
//! A node forgets logged records only with a new id, a power failure, `trefoil log repair`, or as a
//! damaged REPLICAOF leader that recovers them from its followers.

use std::collections::BTreeSet;

use trefoil_clock::{Lsn, NodeId};
use trefoil_node::node::Node;
use trefoil_replica::repair::scrub::state::Check;

use super::Checker;
use super::exactly_once::LogEnds;
use crate::world::{Host, Micros};

/// The damage that was injected into one machine's disk.
#[derive(Default)]
pub(super) struct Injected {
    /// The files that may still be damaged.
    files: BTreeSet<String>,
    /// The time of the last damage, and the passes that have ended since then.
    at: Micros,
    passes: u32,
    /// The nodes that have given up their files on this disk without an operator.
    pub(super) rejoined: BTreeSet<NodeId>,
}

impl Checker {
    /// Notes that a file is damaged at the time `at`, or earlier.
    pub(crate) fn on_damaged(&mut self, host: Host, name: &str, at: Micros) {
        let injected = self.injected.entry(host).or_default();
        injected.files.insert(name.to_owned());
        (injected.at, injected.passes) = (injected.at.max(at), 0);
    }

    /// The files that a machine may not have repaired yet.
    pub(crate) fn damaged_files(&self, host: Host) -> impl Iterator<Item = &str> {
        self.injected.get(&host).into_iter().flat_map(|it| &it.files).map(String::as_str)
    }

    pub(crate) fn has_damaged_log(&self, host: Host) -> bool {
        self.damaged_files(host).any(|name| name.starts_with("wal-"))
    }

    pub(crate) fn is_damaged(&self, host: Host) -> bool {
        self.damaged_files(host).next().is_some()
    }

    /// The node that last ran on a machine.
    pub(crate) fn last_node(&self, host: Host) -> Option<NodeId> {
        self.nodes.get(host)?.node
    }

    /// Whether no other node is known to have the writes that this machine's node has acknowledged.
    pub(crate) fn is_only_electable(&self, host: Host) -> bool {
        let shards = self.agreed.newest().into_iter().flat_map(|view| view.state.shards.values());
        let mut sole = shards.filter(|shard| shard.electable.len() == 1);
        self.promises.is_managed && sole.any(|shard| Some(shard.leader) == self.last_node(host))
    }

    /// The operator has given up some of a node's records, as a power failure does.
    pub(crate) fn on_loss_accepted(&mut self, host: Host) {
        let node = self.last_node(host);
        for (_, progress) in self.epochs.iter_mut().filter(|(epoch, _)| Some(epoch.1) == node) {
            progress.lost_after = Some(Lsn::ZERO);
        }
        self.promises.has_lost_power = true;
        self.promises.keeps_commits &= !self.is_only_electable(host);
        self.nodes[host].owed = None;
    }

    /// Notes a damaged node that starts under a new id. Only then may it have forgotten records.
    pub(super) fn observe_rejoin(&mut self, host: Host, node: &Node) {
        let former =
            self.last_node(host).filter(|it| *it != node.replica.replication.identity().node);
        if let (Some(former), Some(injected)) = (former, self.injected.get_mut(&host)) {
            injected.rejoined.insert(former);
            self.nodes[host].owed = None;
        }
    }

    /// Checks a log message. It can come from a process that has no node, or is about to die.
    pub(crate) fn on_logged(&mut self, host: Host, message: &str) {
        // A REPLICAOF leader drops its damaged records, and must get the committed ones back.
        let is_recovering = message.starts_with("this leader's files are damaged");
        let cannot_load = is_recovering || message.starts_with("this node's files are damaged");
        if message.starts_with("data mismatch") {
            self.fail("data mismatch", format!("n{host} says: {message}"));
        } else if message.contains("has lost data that it had") && self.promises.has_lone_members {
            self.fail("lost data", format!("n{host} says: {message}"));
        } else if cannot_load && !self.is_damaged(host) {
            self.fail("self-repair", format!("n{host} cannot start from sound files: {message}"));
        } else if is_recovering {
            self.on_loss_accepted(host);
        } else if message.starts_with("repaired the damage to wal-") {
            // The repair has given up the log up to its snapshot.
            self.nodes[host].log_ends = LogEnds::default();
        }
    }

    /// Checks the findings of a node's scrub, and counts its passes.
    pub(super) fn check_scrub(&mut self, now: Micros, host: Host, node: &Node) {
        for check in Check::ALL {
            let status = node.replica.scrub.get(check);
            let (invariant, counter) = match check {
                Check::Files => ("damaged file", "scrub: files verified"),
                Check::Followers => ("data mismatch", "scrub: followers compared"),
                Check::Members => ("data mismatch", "scrub: members compared"),
            };
            let before = self.nodes[host].verified_ms[check as usize].replace(status.verified_ms);
            let has_ended = status.applies && before.is_some_and(|it| it != status.verified_ms);
            if has_ended {
                self.coverage.note(counter);
            }
            match self.injected.get_mut(&host).filter(|_| check == Check::Files) {
                None if status.found > 0 => {
                    self.fail(invariant, format!("n{host} has found a fault: {status:?}"));
                }
                Some(injected) if has_ended && now >= injected.at => {
                    // The first pass may have read the file before the damage.
                    injected.passes += 1;
                    if injected.passes >= 2 && status.faults.is_empty() {
                        injected.files.clear();
                    }
                }
                _ => {}
            }
        }
    }
}
