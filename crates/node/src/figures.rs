//! The figures from which a proxy builds the data sections of its INFO.
//!
//! A node sends them when asked. The proxy keeps the last ones, so INFO also answers in an outage.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, SortedMap, SortedSet};

/// The number of keys and of keys with a deadline, by database.
pub type KeyCounts = SortedMap<u8, (u64, u64)>;

/// A node's share of a proxy's INFO, which it sends in a report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figures {
    /// The text of its INFO sections Memory, Persistence, Stats, Commandstats, Errorstats and
    /// Latencystats.
    pub sections: String,
    /// The keys of each shard that it serves. Unsharded data is shard 0. A follower has none.
    pub shards: SortedMap<u32, KeyCounts>,
}

/// The nodes that a proxy's INFO describes, and their last figures.
#[derive(Default, Clone)]
pub struct FiguresView {
    /// Those nodes, the proxy's leader first, and whether each can be expected to answer.
    pub sources: Vec<(NodeId, bool)>,
    /// Their figures and when they were asked for, on the lease clock. A former leader's stay until
    /// its successor's arrive.
    pub received: SortedMap<NodeId, (Arc<Figures>, u64)>,
    /// The value of `Proxy::figures_ticket` at each source's last answered request.
    pub(crate) tickets: SortedMap<NodeId, u64>,
}

impl FiguresView {
    /// Whether a source that responds has yet to answer the request with this ticket.
    pub(crate) fn awaits(&self, ticket: u64) -> bool {
        let is_late = |node| self.tickets.get(node).is_none_or(|answered| *answered < ticket);
        self.sources.iter().any(|(node, is_up)| *is_up && is_late(node))
    }

    /// Takes a node's answer to the request with this ticket.
    pub(crate) fn on_answer(&mut self, node: NodeId, ticket: u64, answer: Option<(Figures, u64)>) {
        self.tickets.insert(node, ticket);
        if let Some((figures, asked_ms)) = answer {
            self.received.insert(node, (Arc::new(figures), asked_ms));
        }
    }

    /// Replaces the sources, and drops the figures that are not needed any more.
    pub(crate) fn set_sources(&mut self, sources: Vec<(NodeId, bool)>) {
        let is_source = |node: &NodeId| sources.iter().any(|(it, _)| it == node);
        let of_sources = || sources.iter().map(|(node, _)| self.received.get(node));
        let is_complete = of_sources().all(|it| it.is_some());
        let covered: SortedSet<u32> =
            of_sources().flatten().flat_map(|(it, _)| it.shards.keys().copied()).collect();
        self.received.retain(|node, (figures, _)| {
            is_source(node) || !is_complete && figures.shards.keys().any(|it| !covered.contains(it))
        });
        self.tickets.retain(|node, _| is_source(node));
        self.sources = sources;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_leaders_figures_stay_until_its_successors_arrive() {
        let figures = Figures { sections: String::new(), shards: [(0, KeyCounts::new())].into() };
        let (old, new, mut view) = (NodeId(1), NodeId(2), FiguresView::default());
        view.on_answer(old, 1, Some((figures.clone(), 0)));
        view.set_sources(vec![(new, true)]);
        assert!(view.awaits(1) && view.received.contains_key(&old));
        view.on_answer(new, 1, Some((figures, 0)));
        view.set_sources(vec![(new, true)]);
        assert!(!view.awaits(1) && view.received.keys().eq([&new]));
        view.set_sources(vec![(new, false)]);
        assert!(!view.awaits(2), "INFO does not wait for a node that is down");
    }
}
