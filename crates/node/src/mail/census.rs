//! A census: the count of subscribers that PUBSUB takes across workers and nodes (ADR 52).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use crate::mail::{Mail, Post};

/// The subscriptions that a census counts. It is part of the forwarding protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// The subscribers of some channels.
    Subscribers {
        /// The names are those of shard channels.
        is_sharded: bool,
        /// The channels.
        names: Vec<Vec<u8>>,
    },
    /// The channels that have subscribers.
    Channels {
        /// Lists shard channels.
        is_sharded: bool,
        /// A glob pattern that they must match.
        pattern: Option<Vec<u8>>,
    },
    /// The patterns that have subscribers.
    Patterns,
}

/// The number of subscribers of each channel or pattern that has any.
pub type Tally = BTreeMap<Vec<u8>, u64>;

/// The result of a census, which is set once all nodes have answered or timed out.
pub(crate) type Outcome = Arc<OnceLock<Tally>>;

/// The nodes that a census includes, besides this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// None.
    Node,
    /// This leader's followers.
    Followers,
    /// All that a message from this node reaches, except the follower that has asked.
    Cluster { except: Option<NodeId> },
}

/// A census in progress. Each unanswered question holds a reference, and dropping the last one
/// delivers the result, so a failed stream cannot leave the client waiting.
pub struct Census {
    pub(crate) query: Query,
    pub(crate) scope: Scope,
    pub(crate) tally: Mutex<Tally>,
    pub(crate) outcome: Outcome,
    /// The worker that waits for the outcome.
    pub(crate) worker: u32,
    pub(crate) post: Arc<dyn Post>,
}

impl Census {
    /// Adds another node's answer.
    pub(crate) fn add(&self, answer: Tally) {
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, count) in answer {
            let total = tally.entry(name).or_default();
            *total = total.saturating_add(count);
        }
    }
}

impl Drop for Census {
    fn drop(&mut self) {
        let tally = self.tally.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.outcome.get_or_init(|| std::mem::take(tally));
        self.post.post(self.worker, Mail::Wake);
    }
}
