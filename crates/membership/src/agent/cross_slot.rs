//! Refuses to partition a leaderless cluster while its clients make calls on several hash slots.
//!
//! Each node counts only the calls that it has run, so the others report theirs with their
//! [memory use](super::capacity). A node that does not report in time is skipped.

use trefoil_clock::NodeId;

use super::Agent;
use super::capacity::MEASURE_MS;
use crate::table::{Command, NODES_MAX, Refusal, Table};

const FORCE_JOIN: &str = "start this node with --force-join yes";
const FORCE_N: &str = "repeat the command with --force (FORCE over RESP)";

impl Agent {
    /// Sets the description of a cross-slot call that this node has run recently, if there is one.
    pub fn set_cross_slot_call(&mut self, call: Option<String>) {
        self.note_cross_slot_call(self.node, call);
    }

    pub(super) fn note_cross_slot_call(&mut self, node: NodeId, call: Option<String>) {
        match call {
            Some(call) => self.cross_slot_calls.insert(node, call),
            None => self.cross_slot_calls.remove(&node),
        };
    }

    pub(super) fn on_force(&mut self, from: NodeId) {
        if self.forced.len() >= NODES_MAX {
            self.forced.clear();
        }
        self.forced.insert(from);
    }

    /// Checks a new `n` that leads to `next`. `since_ms` is when its first check began.
    pub(super) fn check_calls_for_n(
        &mut self,
        next: &Table,
        since_ms: &mut Option<u64>,
    ) -> Result<(), Refusal> {
        if is_partitioned(self.table()) || !is_partitioned(next) {
            return Ok(());
        }
        self.measure(since_ms)?;
        self.check_reported_calls(FORCE_N)
    }

    /// Checks a new node, which repeats its request until it is admitted.
    pub(super) fn check_calls_for_join(
        &mut self,
        node: NodeId,
        join: &Command,
    ) -> Result<(), Refusal> {
        if self.forced.remove(&node) || is_partitioned(self.table()) {
            return Ok(());
        }
        if !self.table().after(join).is_ok_and(|next| is_partitioned(&next)) {
            return Ok(());
        }
        let mut since_ms = self.join_measured_ms.filter(|it| self.now_ms < it + 2 * MEASURE_MS);
        let measured = self.measure(&mut since_ms);
        self.join_measured_ms = since_ms;
        measured?;
        self.check_reported_calls(FORCE_JOIN)
    }

    fn check_reported_calls(&self, force: &'static str) -> Result<(), Refusal> {
        for (node, call) in &self.cross_slot_calls {
            if let Some((_, member)) = self.table().member_of(*node) {
                let member = member.name.clone();
                // The refusal reaches health checks, which need no login, so it omits the keys.
                let call = call.split(' ').next().unwrap_or_default().to_owned();
                return Err(Refusal::CrossSlot { member, call, force });
            }
        }
        Ok(())
    }
}

/// Whether the table has more than `n` members. One that awaits its replacement still counts, so
/// the replacement does not grow the cluster.
fn is_partitioned(table: &Table) -> bool {
    let members = table.live().count() + usize::from(table.vacancy.is_some());
    table.placement.as_ref().is_some_and(|placement| members > placement.n.into())
}
