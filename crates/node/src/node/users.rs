//! Keeps the node's users in step with the replicated catalog.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use trefoil_clock::Lsn;
use trefoil_config::region_map::Participation;
use trefoil_replica::exclusive::Wake;
use trefoil_replica::single_leader::replication::Role;
use trefoil_store::catalog::Namespace;

use crate::acl::{Source, Users, file, has_requirepass};
use crate::clients::DEFAULT_USER;
use crate::node::Node;

/// How long a follower holds commands back for a change that it forwarded, in milliseconds.
const AWAIT_MS_MAX: u64 = 2_000;

/// A connection counts as older than a password if it was opened at most this much later, because
/// the two times come from different nodes' clocks.
const CLOCK_MARGIN_MS: u64 = 2_000;
/// A node that learns of a password this late has been cut off or lagging.
const LATE_MS: u64 = 10_000;

impl Node {
    /// Returns whether new connections have to authenticate.
    #[must_use]
    pub fn requires_auth(&self) -> bool {
        !self.users().default_account().user.is_on || self.has_default_password()
    }

    /// Returns false if the default user is `nopass`.
    #[must_use]
    pub fn has_default_password(&self) -> bool {
        let users = self.users();
        let account = users.default_account();
        account.user.passwords.is_some()
            || (account.uses_requirepass && has_requirepass(&self.replica.settings))
    }

    /// Logs a warning if `requirepass` is set and has no effect.
    pub fn warn_if_requirepass_is_ignored(&self) {
        if has_requirepass(&self.replica.settings)
            && !self.users().default_account().uses_requirepass
        {
            tracing::warn!(
                "requirepass is ignored because ACL rules set the default user's passwords. Change \
             them with ACL SETUSER default."
            );
        }
    }

    /// Whether the default user comes from `aclfile`. Unauthenticated links then need the client's
    /// own password, so the node may have no credentials to probe with.
    #[must_use]
    pub fn forwards_client_passwords(&self) -> bool {
        self.users().default_account().source == Source::File
    }

    #[inline]
    pub(crate) fn users_version(&self) -> u64 {
        self.replica.keyspace.catalog().version(Namespace::Users)
    }

    /// Returns the current users, rebuilding them if the catalog has changed.
    pub fn users(&self) -> Arc<Users> {
        let mut users = self.acl.lock();
        while users.version != self.users_version() && self.has_complete_catalog() {
            let rebuilt = users.rebuilt(self.replica.keyspace.catalog());
            if self.has_complete_catalog() && rebuilt.version == self.users_version() {
                self.note_new_password(&users, &rebuilt);
                *users = Arc::new(rebuilt);
                // Each worker closes its connections that have lost access.
                self.replica.wake(Wake::All);
            }
        }
        Arc::clone(&users)
    }

    /// A full sync empties the catalog for a while. The previous users stay in force meanwhile,
    /// because an empty catalog would bring back the unrestricted default user.
    fn has_complete_catalog(&self) -> bool {
        match self.replica.replication.role() {
            _ if self.replica.topology().is_witness() => true,
            Role::Loading => false,
            Role::Following => self.replica.replication.is_ready(),
            Role::Leading | Role::Recovering | Role::Deposed => true,
        }
    }

    /// Notes whether the node has its cluster's users. Call it before admitting a connection, and
    /// in each turn while [`Node::lacked_users`].
    pub(crate) fn note_user_sync(&self, now_ms: u64) {
        let offset_ms = now_ms.wrapping_sub(self.replica.control_plane.lease.now_ms());
        self.acl.clock_offset_ms.store(offset_ms, Relaxed);
        let is_joining = self.replica.members().participation() == Participation::Joining;
        if is_joining || !self.has_complete_catalog() {
            self.acl.synced_ms.store(u64::MAX, Relaxed);
        } else if self.lacked_users() {
            self.acl.synced_ms.store(now_ms, Relaxed);
        }
    }

    /// A password that arrives late counts like a sync. It may be older than `protected_ms`, which
    /// is only the user's last change.
    pub(crate) fn note_new_password(&self, old: &Users, new: &Users) {
        let (None, Some(protected_ms)) = (old.protected_ms, new.protected_ms) else { return };
        let offset_ms = self.acl.clock_offset_ms.load(Relaxed);
        let now_ms = self.replica.control_plane.lease.now_ms().wrapping_add(offset_ms);
        if now_ms > protected_ms + LATE_MS {
            self.acl.synced_ms.fetch_max(now_ms, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn lacked_users(&self) -> bool {
        self.acl.synced_ms.load(Relaxed) == u64::MAX
    }

    /// Whether a connection that got in without the password, which was stored at `protected_ms`,
    /// may have done so only because this node had yet to learn of it. Others stay, as in Redis.
    pub(crate) fn was_admitted_by_mistake(&self, opened_ms: u64, protected_ms: u64) -> bool {
        let synced_ms = self.acl.synced_ms.load(Relaxed);
        protected_ms < opened_ms.saturating_sub(CLOCK_MARGIN_MS).max(synced_ms)
    }

    /// Returns whether the users have changed since version `seen`, and updates it.
    #[inline]
    pub fn have_users_changed(&self, seen: &mut u64) -> bool {
        if *seen == self.users_version() {
            return false;
        }
        let version = self.users().version;
        std::mem::replace(seen, version) != version
    }

    /// The leader has acknowledged an ACL change that this follower forwarded.
    pub(crate) fn await_users(&self, lsn: Lsn) {
        if !self.topology().is_proxy() {
            self.await_users_at(lsn.0);
        }
    }

    /// Like [`Node::await_users`]. A proxy applies no log, so it waits for a poll that starts
    /// later.
    pub(crate) fn await_users_on_proxy(&self) {
        if self.topology().is_proxy() {
            self.await_users_at(self.replica.control_plane.lease.now_ms() + 1);
        }
    }

    fn await_users_at(&self, mark: u64) {
        if self.awaits_users() {
            self.acl.awaited_mark.fetch_max(mark, Relaxed);
        } else {
            self.acl.awaited_mark.store(mark, Relaxed);
        }
        self.acl
            .awaited_until_ms
            .store(self.replica.control_plane.lease.now_ms() + AWAIT_MS_MAX, Release);
    }

    /// Returns whether such a change has yet to be applied here.
    pub(crate) fn awaits_users(&self) -> bool {
        let until_ms = self.acl.awaited_until_ms.load(Acquire);
        let applied = || match self.topology().is_proxy() {
            true => self.proxy.users_asked_ms.load(Acquire),
            false => self.replica.keyspace.sequencer().last_lsn().0,
        };
        until_ms != 0
            && applied() < self.acl.awaited_mark.load(Relaxed)
            && self.replica.control_plane.lease.now_ms() < until_ms
    }
}

/// Reads `aclfile`, if one is configured, and warns about settings that stored users override.
/// Call it before the node accepts connections.
///
/// # Errors
/// The file cannot be read or has an invalid line.
pub fn load_users(node: &Node) -> Result<(), String> {
    let settings = &node.replica.settings;
    let from_file = file::configured(settings)?.into_iter().map(Arc::new).collect();
    let users = Users::from_file(from_file, node.replica.keyspace.catalog());
    let (source, remedy) = match file::path(settings) {
        Some(_) => ("aclfile", "ACL LOAD"),
        None => ("the configuration", "ACL SETUSER"),
    };
    for local in &users.from_file {
        if users.get(&local.name).is_none_or(|it| it.line(settings) != local.line(settings)) {
            tracing::warn!(
                "User \"{}\" in {source} is ignored because an ACL command has stored or deleted \
                 that user. Run {remedy} to apply it.",
                local.name.escape_ascii()
            );
        }
    }
    let stored_only = users.stored.keys().filter(|name| {
        **name != DEFAULT_USER && users.from_file.iter().all(|local| *local.name != ***name)
    });
    for name in stored_only.filter(|_| file::path(settings).is_some()) {
        tracing::warn!(
            "Stored user \"{}\" is not in aclfile but still exists. Run ACL LOAD to apply the \
             file, or ACL SAVE to update it.",
            name.escape_ascii()
        );
    }
    *node.acl.lock() = Arc::new(users);
    node.warn_if_requirepass_is_ignored();
    Ok(())
}
