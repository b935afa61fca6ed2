//! Closes connections that have lost access through an ACL change, made here or on another node.

use super::EventLoop;

impl EventLoop {
    #[inline]
    pub(super) fn close_revoked(&mut self) {
        let node = &self.worker.node;
        if !node.have_users_changed(&mut self.users_version) {
            return;
        }
        let revoked: Vec<usize> = self
            .connections
            .iter_mut()
            .filter_map(|(key, connection)| (!connection.session.keeps_access(node)).then_some(key))
            .collect();
        revoked.into_iter().for_each(|key| self.abort(key));
    }
}
