//! Closes connections that have lost access through an ACL change, made here or on another node,
//! and ends subscriptions that have missed a message or whose shard channels have moved.

use std::sync::atomic::Ordering::Relaxed;

use super::EventLoop;
use super::connection::Connection;
use crate::session::{Restrictions, Session};

impl EventLoop {
    #[inline]
    pub(super) fn close_revoked(&mut self) {
        let node = &self.worker.node;
        if !node.have_users_changed(&mut self.users_version) {
            return;
        }
        if self.worker.index == 0 {
            node.clients.close_revoked();
        }
        let revoked: Vec<usize> = self
            .connections
            .iter_mut()
            .filter_map(|(key, connection)| (!connection.session.keeps_access(node)).then_some(key))
            .collect();
        revoked.into_iter().for_each(|key| self.abort(key));
    }

    /// Subscribers send no commands, so they learn of a migration only by connecting again.
    pub(super) fn close_stranded_subscribers(&mut self) {
        if !self.worker.node.has_moved() {
            return;
        }
        let is_stranded =
            |it: &Session| it.restrictions.has(Restrictions::SUBSCRIBED) && !it.is_peer();
        let stranded = self.connections.iter().filter(|(_, it)| is_stranded(&it.session));
        Vec::from_iter(stranded.map(|(key, _)| key)).into_iter().for_each(|key| self.abort(key));
    }

    /// A closed connection is the only way to tell a subscriber that it has missed a message or a
    /// keyspace event.
    #[inline]
    pub(super) fn close_subscribers_after_loss(&mut self) {
        let lost_ms = self.worker.node.messages.lost_before_ms.load(Relaxed);
        if std::mem::replace(&mut self.lost_before_ms, lost_ms) != lost_ms {
            self.close_subscribers("published messages", |it| it.has_subscribed_before(lost_ms));
        }
        let gaps = self.worker.replica.notifier.gaps();
        if std::mem::replace(&mut self.event_gaps, gaps) != gaps {
            self.close_subscribers("keyspace events", |it| it.session.has_missed_events(gaps));
        }
    }

    #[cold]
    fn close_subscribers(&mut self, what: &str, has_missed: impl Fn(&Connection) -> bool) {
        let affected = self.connections.iter().filter(|(_, it)| has_missed(it));
        let affected = Vec::from_iter(affected.map(|(key, _)| key));
        if !affected.is_empty() {
            tracing::warn!(
                "closing {} subscribers that may have missed {what}; unless a leader has changed, \
                 check the links between the nodes",
                affected.len()
            );
        }
        affected.into_iter().for_each(|key| self.abort(key));
    }

    #[inline]
    pub(super) fn leave_moved_channels(&mut self) {
        let version = self.worker.executor.slots_version();
        if std::mem::replace(&mut self.slots_version, version) == version {
            return;
        }
        let node = &self.worker.node;
        // A proxy owns no slots, and receives the messages of all shards.
        let table = node.replica.sharding.table().filter(|_| !node.topology().is_proxy());
        let Some(table) = table else { return };
        for (key, connection) in &mut self.connections {
            let (session, out) = (&mut connection.session, &mut connection.out);
            if session.leave_moved_channels(&node.hub, &table.owned, out) {
                connection.pushed_to = connection.out.position();
                connection.enlist(key, &mut self.flush);
            }
        }
    }
}
