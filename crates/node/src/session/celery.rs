//! Recognizes a Celery worker, whose connections have to fail together (ADR 62).
//!
//! A worker records and acknowledges its tasks on a connection that never blocks. An error there
//! ends the worker. If only that connection closes, the worker never frees the task's prefetch
//! slot, and may stop taking tasks. It recovers by itself when it loses its subscription too.

use trefoil_commands::Group;
use trefoil_wire::Args;

use super::Session;
use crate::clients::ClientRecord;
use crate::mail::Mail;
use crate::node::Node;
use crate::table::Entry;

/// The sorted set of tasks that are not acknowledged yet. It can have a prefix.
const UNACKED_KEY: &[u8] = b"unacked_index";
/// The lock on that set. A worker takes it first when it connects, which may be during an outage.
const UNACKED_LOCK: &[u8] = b"unacked_mutex";
/// The end of the pattern on which a worker receives control commands.
const CONTROL_PATTERN: &[u8] = b".pidbox";

impl Session {
    /// Makes the connection a consumer if the command records, acknowledges or restores tasks.
    #[inline]
    pub(crate) fn recognize_celery(&mut self, entry: &Entry, args: Args<'_>) {
        let key_end = match entry.spec.group {
            Group::SortedSet => UNACKED_KEY,
            Group::String => UNACKED_LOCK,
            _ => return,
        };
        if args.get(1).ends_with(key_end) {
            self.is_consumer = true;
            self.acknowledges_tasks = true;
        }
    }

    /// Makes a worker reconnect after this connection of it was closed. Nothing tells the workers
    /// of one host and user apart, so all of them reconnect.
    pub(super) fn close_celery_subscriptions(&self, node: &Node) {
        if !self.acknowledges_tasks {
            return;
        }
        let owner = |record: &ClientRecord| (record.peer.ip(), record.labels().user().to_vec());
        for address in node.hub.pattern_subscribers(|pattern| pattern.ends_with(CONTROL_PATTERN)) {
            if let Some(record) = node.clients.find(address.id)
                && owner(&record) == owner(&self.record)
                && node.unregister(&record)
            {
                node.post.post(address.worker, Mail::Kill(vec![address]));
            }
        }
    }
}
