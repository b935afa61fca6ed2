//! Logins on the SQL endpoint. Its clients run no commands, and need the permission for
//! REPLICATION LAG, which shows the same state as its views.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::acl::log::{Cause, Event};
use crate::acl::{Account, Users};
use crate::clients::ClientRecord;
use crate::mail::Address;
use crate::node::Node;
use crate::session::Login;
use crate::table::{OwnedArgs, TABLE};

/// The user of a SQL connection.
pub struct SqlLogin {
    login: Login,
    /// Describes the connection in ACL LOG. It is not in the registry of clients.
    client: ClientRecord,
}

/// Why a logged-in user may not see replication state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessError {
    /// The user has been deleted.
    Deleted,
    /// The user may not run REPLICATION LAG, or `rename-command` hides it.
    Forbidden,
}

impl SqlLogin {
    /// Whether a login without a password would fail.
    #[must_use]
    pub fn needs_password(node: &Node, name: &[u8]) -> bool {
        accepted(node, &node.users(), name, b"").is_none()
    }

    /// Logs a client in. A failure is added to ACL LOG.
    #[must_use]
    pub fn authenticate(
        node: &Node,
        (peer, local): (SocketAddr, SocketAddr),
        name: &[u8],
        password: &[u8],
        now_ms: u64,
    ) -> Option<SqlLogin> {
        let client = ClientRecord::new(Address { worker: 0, slot: 0, id: 0 }, peer, local, now_ms);
        let Some(account) = accepted(node, &node.users(), name, password) else {
            let event = Event::new(Cause::Auth, "toplevel", b"AUTH", name);
            event.record(&node.acl.log, &node.settings, &client, now_ms);
            return None;
        };
        client.relabel(|labels| labels.user = Some(Arc::clone(&account.name)));
        Some(SqlLogin { login: Login::of(&account), client })
    }

    /// The user's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.login.name()
    }

    /// Checks the user's current rules.
    ///
    /// # Errors
    /// Access is denied. A missing permission has been added to ACL LOG.
    pub fn authorize(&mut self, node: &Node, now_ms: u64) -> Result<(), AccessError> {
        if !self.login.refresh(node) {
            return Err(AccessError::Deleted);
        }
        let mut call = OwnedArgs::default();
        call.push(&[b"REPLICATION"]);
        call.push(&[b"LAG"]);
        if TABLE.resolve(call.args()).is_some_and(|entry| self.login.allows(entry, call.args())) {
            return Ok(());
        }
        let event = Event::new(Cause::Command, "toplevel", b"replication|lag", self.name());
        event.record(&node.acl.log, &node.settings, &self.client, now_ms);
        Err(AccessError::Forbidden)
    }
}

/// PostgreSQL clients always send a name, by default that of the operating system's user. On a
/// node with no password and no other users, any name therefore means `default`.
fn accepted(node: &Node, users: &Users, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
    let is_open = users.accounts.len() == 1 && !node.requires_auth();
    let account = if is_open { users.default_account() } else { users.get(name)? };
    account.effective(&node.settings).accepts(password).then(|| Arc::clone(account))
}
