//! Gives a proxy the users of its leader. The proxy alone checks logins, subscriptions and reads of
//! the ACL, so its own configuration must never allow what the leader's forbids.

use std::sync::Arc;

use trefoil_replica::exclusive::Wake;
use trefoil_store::catalog::Namespace;

use super::report::History;
use crate::acl::account::requirepass_hashes;
use crate::acl::{Account, NewChannels, User, Users};
use crate::node::Node;

/// Lays the leader's users over those of the proxy's `own` ACL file. Returns `None` if they are
/// malformed.
pub(super) fn adopt(node: &Node, own: &[Arc<Account>], leader: &History) -> Option<()> {
    let mut from_file = own.to_vec();
    for (name, rules) in &leader.file_users {
        from_file.push(Arc::new(Account::local(name, User::parse(rules, NewChannels::None).ok()?)));
    }
    let mut leader_passwords =
        Vec::from_iter(leader.password.iter().chain(&leader.alternates).cloned());
    if leader_passwords == requirepass_hashes(&node.replica.settings) {
        leader_passwords.clear();
    }
    let (mut users, catalog) = (node.acl.lock(), node.replica.keyspace.catalog());
    catalog.replace(Namespace::Users, &leader.users).then_some(())?;
    let adopted = Users { from_file, leader_passwords, ..Users::default() }.rebuilt(catalog);
    node.note_new_password(&users, &adopted);
    *users = Arc::new(adopted);
    drop(users);
    // Each worker closes its connections that have lost access.
    node.replica.wake(Wake::All);
    Some(())
}
