//! Closes connections that have lost access through an ACL change, made here or on another node,
//! and ends subscriptions to shard channels that have moved.

use super::EventLoop;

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

    #[inline]
    pub(super) fn leave_moved_channels(&mut self) {
        let version = self.worker.executor.slots_version();
        if std::mem::replace(&mut self.slots_version, version) == version {
            return;
        }
        let node = &self.worker.node;
        let Some(table) = node.replica.sharding.table() else { return };
        for (key, connection) in &mut self.connections {
            let (session, out) = (&mut connection.session, &mut connection.out);
            if session.leave_moved_channels(&node.hub, &table.owned, out) {
                connection.enlist(key, &mut self.flush);
            }
        }
    }
}
