//! Logins on the SQL endpoint. Its clients run no commands, and need the permission for
//! REPLICATION LAG, which shows the same state as its views.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::acl::log::{Cause, Event};
use crate::acl::{Account, Users};
use crate::clients::{ClientRecord, Detached, NO_COMMAND, Registration};
use crate::mail::Address;
use crate::node::Node;
use crate::session::Login;
use crate::table::{OwnedArgs, TABLE};

/// The user of a SQL connection.
pub struct SqlLogin {
    login: Login,
    client: Arc<ClientRecord>,
    registration: Registration,
}

/// Why a logged-in user may not see replication state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessError {
    /// The user has been deleted, or the connection killed.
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

    /// Logs a client in. A failure is added to ACL LOG. `close` ends the connection when it is
    /// killed or its user is deleted.
    #[must_use]
    pub fn authenticate(
        node: &Arc<Node>,
        (peer, local): (SocketAddr, SocketAddr),
        name: &[u8],
        password: &[u8],
        close: Box<dyn Fn() + Send + Sync>,
        now_ms: u64,
    ) -> Option<SqlLogin> {
        let Some(account) = accepted(node, &node.users(), name, password) else {
            let client =
                ClientRecord::new(Address { worker: 0, slot: 0, id: 0 }, peer, local, now_ms);
            let event = Event::new(Cause::Auth, "toplevel", b"AUTH", name);
            event.record(&node.acl.log, &node.replica.settings, &client, now_ms);
            return None;
        };
        node.note_user_sync(now_ms);
        let client = node.clients.register((0, 0), peer, local, now_ms);
        let login = Login::of_connection(&account, now_ms);
        client.relabel(|labels| {
            labels.user = Some(Arc::clone(&account.name));
            labels.lib_name = b"sql".as_slice().into();
        });
        let detached = Detached { is_allowed: login.watch(node, &[]), close };
        let registration = node.clients.detach(&client, detached);
        Some(SqlLogin { login, client, registration })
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
        self.client.seen(NO_COMMAND, (now_ms / 1_000) as u32);
        if !self.registration.is_open() || !self.login.refresh(node) {
            return Err(AccessError::Deleted);
        }
        let mut call = OwnedArgs::default();
        call.push(&[b"REPLICATION"]);
        call.push(&[b"LAG"]);
        if TABLE.resolve(call.args()).is_some_and(|entry| self.login.allows(entry, call.args())) {
            return Ok(());
        }
        let event = Event::new(Cause::Command, "toplevel", b"replication|lag", self.name());
        event.record(&node.acl.log, &node.replica.settings, &self.client, now_ms);
        Err(AccessError::Forbidden)
    }
}

/// PostgreSQL clients always send a name, by default that of the operating system's user. On a
/// node with no password and no other users, any name therefore means `default`.
fn accepted(node: &Node, users: &Users, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
    let is_open = users.accounts.len() == 1 && !node.requires_auth();
    let account = if is_open { users.default_account() } else { users.get(name)? };
    account.effective(&node.replica.settings).accepts(password).then(|| Arc::clone(account))
}
