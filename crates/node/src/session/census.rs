//! Chooses the nodes that a client's PUBSUB command counts, and waits for them.

use trefoil_config::settings::FollowerWrites;

use super::{PartitionMap, ServerMode, Session};
use crate::mail::census::{Outcome, Query, Scope, Tally};
use crate::node::Node;

/// An older census belongs to a command that was refused or held while it waited.
const AGE_MS_MAX: u64 = 60_000;

/// A census that the session's current command waits for.
pub(super) struct PendingCensus {
    query: Query,
    started_ms: u64,
    outcome: Outcome,
}

impl Session {
    /// Counts subscribers. Returns `None` while other nodes are being asked; the command must then
    /// be retried when the worker is woken.
    pub fn take_census(&mut self, node: &Node, query: &Query, now_ms: u64) -> Option<Tally> {
        let pending = self.routes.as_mut().and_then(|routes| routes.census.take());
        let is_current = |it: &PendingCensus| {
            it.query == *query && now_ms.saturating_sub(it.started_ms) < AGE_MS_MAX
        };
        let pending = match (pending.filter(is_current), self.census_scope(node)) {
            (Some(pending), _) => pending,
            (None, None) => return Some(Tally::new()),
            (None, Some(scope)) => {
                let outcome = node.start_census(query.clone(), scope, self.address.worker);
                PendingCensus { query: query.clone(), started_ms: now_ms, outcome }
            }
        };
        let tally = pending.outcome.get().cloned();
        if tally.is_none() {
            self.routes().census = Some(pending);
        }
        tally
    }

    /// Cluster clients add up the replies of all nodes, or of all masters. Both sums are right if
    /// each master in the slot map counts itself and its followers, and a follower counts nothing
    /// (`None`).
    fn census_scope(&self, node: &Node) -> Option<Scope> {
        let presentation = self.presentation(node);
        let is_redirected = presentation.mode == ServerMode::Cluster
            || node.replica.settings.freshness.follower_writes() == FollowerWrites::Moved;
        let is_cluster_client =
            presentation.emulates_cluster() && (is_redirected || self.is_readonly());
        let (map, merging) = (self.partition_map(node), &node.replica.merging);
        let has_other_masters =
            node.topology().is_sharded() || map == Some(PartitionMap::ShardPerNode);
        let is_listed_as_replica = || {
            map == Some(PartitionMap::OneShard) && merging.listed_master() != merging.map().own()
        };
        // GLIDE also adds up in its standalone mode, in which it needs exactly one master.
        let is_glide = self.record.labels().lib_name.starts_with(b"Glide");
        let adds_up = is_cluster_client || is_glide && !presentation.hides_role;
        if adds_up && !node.replica.replication.is_leading()
            || is_cluster_client && self.is_readonly() && is_listed_as_replica()
        {
            None
        } else if is_cluster_client && has_other_masters {
            Some(Scope::Followers)
        } else {
            Some(Scope::Cluster { except: None })
        }
    }
}
