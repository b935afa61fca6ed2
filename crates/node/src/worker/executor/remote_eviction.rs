//! A worker's part in eviction across nodes: read reports, and requests to a key's home (ADR 79).
//!
//! Invariant: only a home deletes its keys (P24). It treats a request like a key that it has
//! sampled itself, under its own policy and its own table of homes.

use trefoil_store::eviction::{Policy, evict_key};
use trefoil_store::key_list::KeyList;
use trefoil_store::read_reports::ReadReports;
use trefoil_store::walk::Population;

use super::Executor;

/// A worker collects read reports for this long.
const REPORT_INTERVAL_MS: u64 = 20;

impl Executor {
    /// Follows the settings and the role, and notices the homes' deletes. Call it on each tick.
    pub(super) fn check_remote_eviction(&mut self) {
        self.writer.read_reports.is_enabled = self.node.reports_reads();
        if self.writer.worker == 0 && self.gate.is_inside() {
            self.settle_requests();
        }
    }

    /// Forgets the eviction requests that are no longer open.
    pub(super) fn settle_requests(&self) {
        if let Some(table) = &self.homes.table {
            self.node.remote_eviction.settle(&self.replica.keyspace, table, self.writer.now_ms);
        }
    }

    /// Hands the read reports to the first worker, if they are due.
    #[inline]
    pub(crate) fn pass_on_read_reports(&mut self) {
        let (lists, now_ms) = (&mut self.writer.read_reports.lists, self.writer.now_ms);
        if !lists.is_empty() && now_ms.abs_diff(self.reads_reported_ms) >= REPORT_INTERVAL_MS {
            self.reads_reported_ms = now_ms;
            self.node.report_reads(std::mem::take(lists), now_ms);
        }
    }

    /// Whether this turn can act on other nodes' reports and requests. Otherwise they wait.
    pub(crate) fn takes_eviction_messages(&self) -> bool {
        self.gate.is_inside() && !self.holds_background_writes()
    }

    /// Counts the reads of another region or leaderless node.
    pub(crate) fn on_peer_reads(&self, reads: &KeyList) {
        ReadReports::apply(&self.replica.keyspace, reads, self.writer.data_ms());
    }

    /// Counts a follower's reads, and passes them on to the other nodes that evict.
    pub(crate) fn on_follower_reads(&mut self, reads: &KeyList) {
        let now_ms = self.writer.data_ms();
        self.writer.read_reports.apply_and_relay(&self.replica.keyspace, reads, now_ms);
    }

    /// Evicts keys that another region has drawn from `population`. Returns false if this node
    /// declines, because it would not evict such keys for itself.
    pub(crate) fn evict_on_request(&mut self, population: Population, keys: &KeyList) -> bool {
        let covers = |it: &Policy| [Population::AllKeys, population].contains(&it.population);
        let policy = self.policy_in_force().filter(covers);
        let may_write = self.may_evict_now() && self.may_evict_in_background();
        let Some(policy) = policy.filter(|_| may_write) else { return false };
        let keyspace = &self.replica.keyspace;
        let keeps = |table, key: &[u8]| self.replica.is_slot_target(table, key);
        for key in keys.keys() {
            let table = keyspace.table_of(key.db);
            if keyspace.has_table(table) {
                evict_key(keyspace, &mut self.writer, (table, key.name), policy.population, keeps);
            }
        }
        true
    }
}
