//! A node's end of a proxy link: it answers polls, or sends the published messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_replica::feed::outbox::Outbox;

use super::link::{Action, FIGURES, LinkEnd, MESSAGES, OWN_MESSAGES, POLL};
use super::report::Reporter;
use crate::node::Node;
use crate::node::pubsub::{Tap, batches};

/// The largest piece of the message stream.
const PIECE_BYTES: usize = 256 << 10;
/// The longest silence on a message link.
const HEARTBEAT_MS: u64 = 250;
/// How often messages that wait for a commit are checked.
const COMMIT_POLL_MS: u64 = 1;

/// Serves one link that a proxy has opened.
pub struct Responder {
    node: Arc<Node>,
    link_level: FeatureLevel,
    reporter: Reporter,
    sections: fn(&Node) -> String,
    tap: Arc<Tap>,
    /// The role generation in which the proxy asked for messages, if it has.
    feed_generation: Option<u64>,
    unsent: VecDeque<Vec<u8>>,
    heartbeat_due_ms: u64,
}

impl Responder {
    /// `sections` writes the INFO sections of a node's figures. `wake` must end the carrier's
    /// [`Action::Sleep`].
    #[must_use]
    pub fn new(
        node: &Arc<Node>,
        proxy: NodeId,
        link_level: FeatureLevel,
        sections: fn(&Node) -> String,
        wake: Box<dyn Fn() + Send + Sync>,
    ) -> Responder {
        Responder {
            node: Arc::clone(node),
            link_level,
            reporter: Reporter::default(),
            sections,
            tap: Arc::new(Tap {
                proxy,
                skips_relayed: false.into(),
                queue: Outbox::default(),
                wake,
            }),
            feed_generation: None,
            unsent: VecDeque::new(),
            heartbeat_due_ms: 0,
        }
    }

    /// Sends messages for as long as this node leads. The first piece confirms the tap.
    fn next_piece(&mut self, generation: u64, now_ms: u64) -> Action {
        if self.unsent.is_empty() {
            let batch = batches::take_batch(&self.node, &self.tap);
            // Checked afterwards: a later role's commit position says nothing about the batch.
            let replication = &self.node.replica.replication;
            if !replication.is_leading() || replication.role_generation() != generation {
                return Action::Close;
            }
            self.unsent.extend(batch.chunks(PIECE_BYTES).map(<[u8]>::to_vec));
        }
        if self.unsent.is_empty() && now_ms < self.heartbeat_due_ms {
            let idle_ms = self.heartbeat_due_ms - now_ms;
            return Action::Sleep(if self.tap.queue.is_empty() { idle_ms } else { COMMIT_POLL_MS });
        }
        self.heartbeat_due_ms = now_ms + HEARTBEAT_MS;
        Action::Send(self.unsent.pop_front().unwrap_or_default())
    }
}

impl LinkEnd for Responder {
    fn step(&mut self, now_us: u64, received: Option<&[u8]>) -> Result<Action, String> {
        match received {
            Some(request @ (POLL | FIGURES)) => {
                self.node.messages.is_polled.store(true, Relaxed);
                let sections = (request == FIGURES).then_some(self.sections);
                let report = self.reporter.report(&self.node, self.link_level, sections);
                return Ok(Action::Send(report));
            }
            Some(request @ (MESSAGES | OWN_MESSAGES)) => {
                self.tap.skips_relayed.store(request == OWN_MESSAGES, Relaxed);
                self.node.taps.add(&self.tap);
                self.feed_generation = Some(self.node.replica.replication.role_generation());
            }
            Some(_) => return Err("its request is unknown".into()),
            None => {}
        }
        Ok(self.feed_generation.map_or(Action::Receive, |it| self.next_piece(it, now_us / 1_000)))
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.node.taps.remove(&self.tap);
    }
}
