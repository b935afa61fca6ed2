//! Measures the memory of connections, and closes those that hold too much.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use super::connection::Connection;
use super::{EventLoop, Token};
use crate::clients::{ClientRecord, Mark, memory_rank};
use crate::mail::Mail;
use crate::session::transaction::Queue;

impl Connection {
    /// Publishes the connection's memory. Returns false if the state that its commands have left
    /// behind exceeds `state_bytes_max`.
    pub(super) fn measure(&self, state_bytes_max: u64) -> bool {
        let state = self.session.memory() as u64;
        let buffers = self.buffer_memory() + self.socket.memory();
        self.session.record.memory_bytes.store(state + buffers as u64, Relaxed);
        self.publish_buffers();
        if state > state_bytes_max {
            tracing::warn!(
                "closing client {}: {state} bytes of names, watches and subscriptions exceed \
                 client-query-buffer-limit",
                self.session.address.id
            );
        }
        state <= state_bytes_max
    }

    fn buffer_memory(&self) -> usize {
        let parsed = self.parsed.as_ref().map_or(0, |it| it.memory());
        self.input.capacity() + parsed + self.out.memory().max(self.out.len())
    }

    fn publish_buffers(&self) {
        let record = &self.session.record;
        record.output_bytes.store(self.out.len() as u64, Relaxed);
        for (size, bytes) in [
            (&record.buffers.input, self.input.len()),
            (&record.buffers.input_free, self.input.capacity() - self.input.len()),
            (&record.buffers.queued, self.session.queue().map_or(0, Queue::memory)),
            (&record.buffers.output_capacity, self.out.memory()),
        ] {
            size.store(u32::try_from(bytes).unwrap_or(u32::MAX), Relaxed);
        }
    }
}

impl EventLoop {
    /// The bytes that the loop holds for a connection from [`EventLoop::attach`].
    #[must_use]
    pub fn attached_memory(&self, token: Token) -> usize {
        let fixed = size_of::<Connection>() + size_of::<ClientRecord>();
        self.connections.get(token.0).map_or(0, |it| fixed + it.buffer_memory())
    }

    /// Closes the largest connections of all workers until the rest fit into `maxmemory-clients`.
    /// Editors do not count here: their hubs keep them within what is left.
    pub(super) fn evict_for_memory(&self) {
        let node = &self.worker.node;
        let Some(limit) = node.replica.settings.clients_memory_max() else { return };
        let all = node.clients.without_editors().into_iter();
        let exempt = [Mark::NO_EVICT, Mark::DETACHED];
        let evictable = all.filter(|record| !exempt.iter().any(|mark| record.is_marked(*mark)));
        let mut sizes: Vec<_> = evictable.map(|record| (record.memory(), record)).collect();
        let mut total: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
        if total > limit {
            sizes.sort_by_cached_key(|(bytes, record)| {
                Reverse(memory_rank(*bytes, record.is_marked(Mark::UNAUTHENTICATED)))
            });
        }
        for (bytes, record) in sizes {
            if total <= limit {
                break;
            }
            total -= bytes;
            if node.unregister(&record) {
                let address = record.address;
                tracing::warn!(
                    "closing client {}, which holds {bytes} bytes: clients exceed maxmemory-clients",
                    address.id
                );
                node.clients.evicted.fetch_add(1, Relaxed);
                node.post.post(address.worker, Mail::Kill(vec![address]));
            }
        }
        node.clients.counted_bytes.store(total, Relaxed);
    }
}
