//! Keeps editors within what other clients leave of `maxclients` and `maxmemory-clients`.
//!
//! Each hub adds its usage to the node's totals. When a total is too high, the hubs that have more
//! than an equal share close connections, so no hub waits for another.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::clients::memory_rank;
use trefoil_node::event_loop::EventLoop;

use super::Hub;
use crate::browser::Browser;
use crate::close::Close;

/// A connection without a document neither takes nor loses a place for this long.
const NEWCOMER_MS: u64 = 3_000;
/// Anybody can cause evictions, so they are logged at most this often.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// One hub's part of a total.
#[derive(Default)]
struct Share(u64);

impl Share {
    /// Replaces the part, and returns the new total.
    fn publish(&mut self, own: u64, total: &AtomicU64) -> u64 {
        let change = own.wrapping_sub(std::mem::replace(&mut self.0, own));
        total.fetch_add(change, Relaxed).wrapping_add(change)
    }

    /// How much of it this hub must give up.
    fn excess(&self, total: u64, total_max: u64, hubs: usize) -> u64 {
        total.saturating_sub(total_max).min(self.0.saturating_sub(total_max / hubs as u64))
    }
}

/// A hub's use of the node's limits.
#[derive(Default)]
pub(super) struct Budget {
    connections: Share,
    memory: Share,
    /// The editors' limit at the last measurement, and the bytes that were buffered since.
    bytes_max: u64,
    new_bytes: u64,
    next_warning_ms: u64,
}

impl Budget {
    /// Counts newly buffered bytes. Returns false if they cannot wait for the next measurement.
    pub(super) fn spend(&mut self, bytes: usize) -> bool {
        self.new_bytes += bytes as u64;
        self.new_bytes <= self.bytes_max
    }

    /// Whether so much was buffered that memory must be measured before the next sweep.
    pub(super) fn is_outdated(&self) -> bool {
        self.new_bytes > self.bytes_max / 8
    }
}

impl Hub {
    /// Closes the connections that do not fit: those without a document, and then the newest of the
    /// tokens that have the most.
    pub(super) fn limit_connections(&mut self) {
        let is_established =
            |it: &Browser| it.had_access || self.now.ms >= it.accepted_ms + NEWCOMER_MS;
        let established = || self.browsers.iter().filter(|(_, it)| is_established(it));
        let (share, own) = (&mut self.budget.connections, established().count() as u64);
        let total = share.publish(own, &self.node.editors.established);
        let excess = share.excess(total, self.node.editors_max(), self.node.replica.workers);
        if excess == 0 {
            return;
        }
        share.publish(own - excess, &self.node.editors.established);
        let mut oldest_first: Vec<_> = established().collect();
        oldest_first.sort_by_key(|(_, it)| it.accepted_ms);
        let (mut uses, mut ranked) = (BTreeMap::new(), Vec::new());
        for (id, browser) in oldest_first {
            let token = browser.editors.first().map(|it| &self.editors[*it].token);
            let count = *uses.entry(token).and_modify(|it| *it += 1).or_insert(1_usize);
            ranked.push((token.is_none(), count, browser.accepted_ms, id));
        }
        ranked.sort_unstable();
        for (.., id) in ranked.into_iter().rev().take(excess as usize) {
            self.node.replica.vitals.on_client_refused();
            self.node.editors.refused.fetch_add(1, Relaxed);
            self.evict(id, "the node is near maxclients");
        }
    }

    /// Measures the connections, and closes the largest until the rest fit.
    pub(super) fn limit_memory(&mut self, event_loop: &EventLoop) {
        let mut sizes = self.measure(event_loop);
        let (budget, mut own) = (&mut self.budget, sizes.iter().map(|(_, bytes)| bytes).sum());
        (budget.bytes_max, budget.new_bytes) = (self.node.editor_memory_max(), 0);
        let total = budget.memory.publish(own, &self.node.editors.memory);
        let own_max =
            own - budget.memory.excess(total, budget.bytes_max, self.node.replica.workers);
        if own > own_max {
            sizes.sort_by_key(|&(id, bytes)| {
                Reverse(memory_rank(bytes, !self.browsers[id].had_access))
            });
        }
        for (id, bytes) in sizes {
            if own <= own_max {
                break;
            }
            own -= bytes;
            self.budget.memory.publish(own, &self.node.editors.memory);
            self.evict_for_memory(id);
        }
    }

    /// The id and the bytes of each browser. What a room holds for all is split among its editors.
    fn measure(&self, event_loop: &EventLoop) -> Vec<(usize, u64)> {
        let mut bytes = vec![0; self.browsers.capacity()];
        for (_, room) in &self.rooms {
            let mut shared = room.memory(event_loop);
            for (owner, size) in room.presence.sizes() {
                match owner {
                    Some(editor) => bytes[self.editors[editor].browser] += size,
                    None => shared += size,
                }
            }
            for editor in room.editors.iter().map(|id| &self.editors[*id]) {
                bytes[editor.browser] += editor.memory(event_loop) + shared / room.editors.len();
            }
        }
        self.browsers.iter().map(|(id, it)| (id, (bytes[id] + it.memory()) as u64)).collect()
    }

    pub(super) fn evict_for_memory(&mut self, id: usize) {
        self.node.clients.evicted.fetch_add(1, Relaxed);
        self.evict(id, "clients exceed maxmemory-clients");
    }

    /// Frees a connection at once. The client learns the reason if its socket has room.
    fn evict(&mut self, id: usize, reason: &'static str) {
        if self.now.ms >= self.budget.next_warning_ms {
            self.budget.next_warning_ms = self.now.ms + WARNING_INTERVAL_MS;
            tracing::warn!(client = %self.browsers[id].ends.0, "closing editors: {reason}");
        }
        self.close_browser(id, &Close::new(Close::TRY_AGAIN, reason));
        self.browsers[id].flush();
        self.drop_browser(id);
    }
}
