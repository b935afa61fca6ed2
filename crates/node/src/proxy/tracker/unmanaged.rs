//! Chooses the leader among nodes that are linked by REPLICAOF.
//!
//! The leader is the node that claims the newest epoch. However, a manual promotion can repeat or
//! precede an epoch that the promoted node never saw. The proxy follows it once its own leader no
//! longer claims to lead. It returns to a leader that was replaced only if all seeds agree, because
//! that node may merely be unaware of its successor.

use trefoil_clock::{EpochTable, Lsn, NodeId, SortedSet};

use super::{History, LEADER_SILENCE_MS, Poll, Report, Tracker};
use crate::node::Node;

impl Tracker {
    /// Takes a report, and the last history that has arrived on the same connection.
    pub(super) fn on_unmanaged(&mut self, node: &Node, poll: &Poll, history: Option<&History>) {
        let Poll { report, address, at_ms, .. } = poll;
        let proxy = &node.proxy;
        proxy.view().addresses.insert(report.node, address.clone());
        let (Some(leading), Some(history)) = (&report.leading, history) else { return };
        let leads = match self.position {
            None => true,
            Some((known, _)) if self.leader == Some(report.node) => leading.epoch != known,
            Some((known, _)) => {
                known < leading.epoch
                    || self.is_undisputed(report.node, *at_ms)
                    || (!self.has_leader(*at_ms) && self.is_new_promotion(report.node, history))
            }
        };
        if leads || self.leader == Some(report.node) {
            self.take_branch(node, history);
        }
        if !leads {
            return;
        }
        self.position.take_if(|(known, _)| leading.epoch < *known);
        proxy.view().leaders = SortedSet::from([report.node]);
        self.follow(node, report.node, (address.host(), address.port()));
        node.replica.note_answer();
    }

    /// Whether a node claims to lead, but the proxy stays with another.
    pub(super) fn is_replaced(&self, report: &Report) -> bool {
        self.control.is_none() && report.leading.is_some() && self.leader != Some(report.node)
    }

    /// Whether every seed is either this node or a follower that is streaming.
    fn is_undisputed(&self, leader: NodeId, now_ms: u64) -> bool {
        let agrees = |poll: &Poll| poll.report.node == leader || poll.report.serves_reads;
        self.seeds.iter().all(|seed| self.recent_poll(seed, now_ms).is_some_and(agrees))
    }

    /// Whether the proxy's leader responds and still claims to lead.
    fn has_leader(&self, now_ms: u64) -> bool {
        let mut recent = self.links.values().filter_map(|it| it.within(LEADER_SILENCE_MS, now_ms));
        recent.any(|it| self.leader == Some(it.report.node) && it.report.leading.is_some())
    }

    /// Whether none of the proxy's leaders has known of this node's promotion. A leader that
    /// restarts begins a new epoch without a promotion, so all its last epochs count.
    fn is_new_promotion(&self, leader: NodeId, history: &History) -> bool {
        let mut own = history.epochs.iter().rev().take_while(|it| it.leader == leader);
        !history.epochs.is_empty() && own.all(|it| !self.known_epochs.contains(&(it.epoch, leader)))
    }

    /// Ends the sessions that have seen an epoch which is not in `history`. Their positions alone
    /// would not show that, because two leaders can use the same epoch number.
    fn take_branch(&mut self, node: &Node, history: &History) {
        // A leader reports no epochs until its branch has committed.
        if history.epochs.is_empty() || history.epochs == self.branch.entries() {
            return;
        }
        let Some(epochs) = EpochTable::from_entries(history.epochs.clone()) else { return };
        self.known_epochs.extend(history.epochs.iter().map(|it| (it.epoch, it.leader)));
        if !history.epochs.starts_with(self.branch.entries()) {
            let end = Lsn(u64::MAX);
            node.replica.sessions.on_other_branch(self.branch.fork(end, &epochs, end));
            node.replica.replication.set_epochs(epochs.clone());
        }
        self.branch = epochs;
    }
}
