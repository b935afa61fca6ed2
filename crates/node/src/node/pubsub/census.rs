//! Starts a census, which follows the paths of a published message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use trefoil_clock::NodeId;
use trefoil_replica::single_leader::replication::LinkState;

use crate::mail::Mail;
use crate::mail::census::{Census, Outcome, Query, Scope};
use crate::node::Node;

/// Whether a follower keeps a census stream to its leader. It starts to with its first subscriber.
#[derive(Default)]
pub(crate) struct Enrollment {
    /// A client has subscribed on this node.
    pub(crate) is_wanted: AtomicBool,
    /// The first attempt to open the stream has succeeded or failed.
    pub(crate) was_tried: AtomicBool,
}

impl Node {
    /// Counts this node's subscribers and asks the others in `scope`. Wakes `worker` once the
    /// outcome is set, unless it is set on return.
    pub(crate) fn start_census(&self, query: Query, scope: Scope, worker: u32) -> Outcome {
        let tally = self.hub.tally(&query);
        let has_followers = self.replica.outbox.is_wanted() || self.taps.is_tapped();
        // Followers' streams can be on any worker. The first worker opens all others.
        let workers = match scope {
            Scope::Node => 0,
            _ if self.replica.replication.is_leading() && has_followers => self.replica.workers,
            Scope::Followers => 0,
            Scope::Cluster { .. } => {
                usize::from(self.streaming_leader().is_some() || !self.message_peers().is_empty())
            }
        };
        if workers == 0 {
            return Arc::new(tally.into());
        }
        let outcome = Outcome::default();
        let result = Arc::clone(&outcome);
        let post = Arc::clone(&self.post);
        let census = Arc::new(Census { query, scope, tally: tally.into(), outcome, worker, post });
        (0..workers as u32).for_each(|to| self.post.post(to, Mail::Census(Arc::clone(&census))));
        result
    }

    /// This follower's leader, while the replication link to it is up.
    pub(crate) fn streaming_leader(&self) -> Option<NodeId> {
        if self.replica.replication.is_leading() {
            return None;
        }
        self.replica.replication.leader().filter(|link| link.state == LinkState::Streaming)?.node
    }

    /// Whether this is a follower whose first subscribers wait for its census stream.
    pub(crate) fn is_enrolling(&self) -> bool {
        let Enrollment { is_wanted, was_tried } = &self.enrollment;
        is_wanted.load(Relaxed) && !was_tried.load(Relaxed) && self.streaming_leader().is_some()
    }

    /// Prepares for a subscription. Returns false while a follower opens its first streams, so
    /// that a confirmed subscription is counted on all nodes, and gets no earlier message. The
    /// workers are woken afterwards.
    #[must_use]
    pub fn enroll_subscriber(&self) -> bool {
        let Enrollment { is_wanted, was_tried } = &self.enrollment;
        if was_tried.load(Relaxed) && self.messages.is_enrolled.load(Relaxed) {
            return true;
        }
        let is_first = !is_wanted.swap(true, Relaxed);
        let is_follower = self.streaming_leader().is_some();
        if is_first && is_follower {
            self.post.post(0, Mail::Wake);
        }
        !is_follower
    }
}
