//! Collects the members' memory use, and refuses a change whose result would not fit.

use trefoil_clock::NodeId;
use trefoil_cluster::memory::{Memory, Shortfall};

use super::{Agent, Liveness};
use crate::message::Body;
use crate::table::{Command, NODES_MAX, Refusal, Table};

/// How long a change waits for the figures.
pub(super) const MEASURE_MS: u64 = 1_500;

impl Agent {
    /// Sets this node's current memory use.
    pub fn set_memory(&mut self, memory: Memory) {
        self.memories.insert(self.node, memory);
    }

    fn own_memory(&self) -> Memory {
        self.memories.get(&self.node).copied().unwrap_or_default()
    }

    pub(super) fn on_measure(&mut self, from: NodeId) {
        let report = match self.cross_slot_calls.get(&self.node) {
            Some(call) => Body::MemoryAndCall(self.own_memory(), call.clone()),
            None => Body::Memory(self.own_memory()),
        };
        self.send(from, report);
    }

    pub(super) fn on_memory(&mut self, from: NodeId, memory: Memory, call: Option<String>) {
        self.note_cross_slot_call(from, call);
        let is_new = self.memories.insert(from, memory).is_none();
        if is_new && self.unmeasured().is_empty() {
            self.retry_at_ms = 0;
        }
    }

    pub(super) fn on_limit(&mut self, from: NodeId, limit: u64) {
        if self.limits.len() >= NODES_MAX {
            self.limits.clear();
        }
        self.limits.insert(from, limit);
    }

    fn unmeasured(&self) -> Vec<NodeId> {
        let nodes = self.table().nodes().map(|(node, _)| node).filter(|node| *node != self.node);
        let running = nodes.filter(|node| self.detector.liveness(*node) != Liveness::Down);
        running.filter(|node| !self.memories.contains_key(node)).collect()
    }

    /// Checks a move of data that leads to `next`. `since_ms` is when its first check began.
    pub(super) fn check_capacity(
        &mut self,
        next: &Table,
        since_ms: &mut Option<u64>,
    ) -> Result<(), Refusal> {
        // Removing a dead member is the only way to finish a change that waits for it.
        if next.placement.is_none() || self.table().round.is_some() {
            return Ok(());
        }
        self.measure(since_ms)?;
        self.table().shortfall(next, &self.memories).map_or(Ok(()), |it| Err(Refusal::NoRoom(it)))
    }

    /// Fails until the running nodes have sent new reports, or their time is up.
    pub(super) fn measure(&mut self, since_ms: &mut Option<u64>) -> Result<(), Refusal> {
        if since_ms.is_none() {
            self.memories.retain(|node, _| *node == self.node);
            self.cross_slot_calls.retain(|node, _| *node == self.node);
        }
        let unmeasured = self.unmeasured();
        if self.now_ms < *since_ms.get_or_insert(self.now_ms) + MEASURE_MS && !unmeasured.is_empty()
        {
            for node in unmeasured {
                self.send(node, Body::Measure);
            }
            return Err(Refusal::Measuring);
        }
        Ok(())
    }

    /// Checks a new node, taking this node's shards as typical.
    pub(super) fn shortfall_of_joiner(
        &mut self,
        node: NodeId,
        join: &Command,
    ) -> Option<Shortfall> {
        let limit = Some(self.limits.remove(&node)?);
        let next = self
            .table()
            .after(join)
            .ok()
            .filter(|next| next.members.len() > self.table().members.len())?;
        let own = Memory { limit: None, ..self.own_memory() };
        self.table().shortfall(&next, &[(self.node, own), (node, Memory { data: 0, limit })].into())
    }
}
