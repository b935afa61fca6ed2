//! The users in force on this node: the catalog's, laid over those of the local configuration.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_clock::Lsn;
use trefoil_store::catalog::{Catalog, Namespace};

use super::account::{Account, has_requirepass};
use super::log::DenialLog;
use super::{DEFAULT_USER, file};
use crate::exclusive::Wake;
use crate::node::Node;
use crate::replication::Role;

/// How long a follower holds commands back for a change that it forwarded, in milliseconds.
const AWAIT_MS_MAX: u64 = 2_000;

/// A node's access control state.
pub struct Acl {
    users: Mutex<Arc<Users>>,
    /// The leader's LSN after the last ACL change that this follower forwarded.
    awaited_lsn: AtomicU64,
    /// When to stop waiting for it, on the lease clock. 0 if nothing is awaited.
    awaited_until_ms: AtomicU64,
    pub(crate) log: DenialLog,
}

/// An immutable view of all accounts. It always has the default user.
#[derive(Default)]
pub(crate) struct Users {
    /// The catalog version that it was built from.
    pub(super) version: u64,
    pub(crate) accounts: BTreeMap<Arc<[u8]>, Arc<Account>>,
    from_file: Vec<Arc<Account>>,
    /// The catalog's entries, to avoid parsing unchanged ones again.
    stored: BTreeMap<Vec<u8>, Arc<[u8]>>,
}

impl Users {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.accounts.get(name)
    }

    pub(crate) fn default_account(&self) -> &Arc<Account> {
        &self.accounts[DEFAULT_USER]
    }

    fn rebuilt(&self, catalog: &Catalog) -> Users {
        let version = catalog.version(Namespace::Users);
        let stored: BTreeMap<_, _> = catalog.entries(Namespace::Users).into_iter().collect();
        let local =
            self.from_file.iter().filter(|it| !catalog.is_written(Namespace::Users, &it.name));
        let replicated = stored.iter().map(|(name, value)| match self.get(name) {
            Some(account) if self.stored.get(name) == Some(value) => Arc::clone(account),
            _ => Arc::new(Account::decode(name, value)),
        });
        let mut accounts = BTreeMap::new();
        for account in
            [Arc::new(Account::built_in())].into_iter().chain(local.cloned()).chain(replicated)
        {
            accounts.insert(Arc::clone(&account.name), account);
        }
        Users { version, accounts, from_file: self.from_file.clone(), stored }
    }
}

impl Acl {
    pub(crate) fn new(catalog: &Catalog) -> Acl {
        Acl {
            users: Mutex::new(Arc::new(Users::default().rebuilt(catalog))),
            awaited_lsn: AtomicU64::new(0),
            awaited_until_ms: AtomicU64::new(0),
            log: DenialLog::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Users>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    #[inline]
    pub(crate) fn users_version(&self) -> u64 {
        self.keyspace.catalog().version(Namespace::Users)
    }

    /// Returns the current users, rebuilding them if the catalog has changed.
    pub(crate) fn users(&self) -> Arc<Users> {
        let mut users = self.acl.lock();
        while users.version != self.users_version() && self.has_complete_catalog() {
            let rebuilt = users.rebuilt(self.keyspace.catalog());
            if self.has_complete_catalog() && rebuilt.version == self.users_version() {
                *users = Arc::new(rebuilt);
                // Each worker closes its connections that have lost access.
                self.wake(Wake::All);
            }
        }
        Arc::clone(&users)
    }

    /// A full sync empties the catalog for a while. The previous users stay in force meanwhile,
    /// because an empty catalog would bring back the unrestricted default user.
    fn has_complete_catalog(&self) -> bool {
        match self.replication.role() {
            Role::Loading => false,
            Role::Following => self.replication.is_ready(),
            Role::Leading | Role::Recovering | Role::Deposed => true,
        }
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
        if self.awaits_users() {
            self.acl.awaited_lsn.fetch_max(lsn.0, Relaxed);
        } else {
            self.acl.awaited_lsn.store(lsn.0, Relaxed);
        }
        self.acl.awaited_until_ms.store(self.agreement.lease.now_ms() + AWAIT_MS_MAX, Relaxed);
    }

    /// Returns whether such a change has yet to be applied here.
    pub(crate) fn awaits_users(&self) -> bool {
        let until_ms = self.acl.awaited_until_ms.load(Relaxed);
        until_ms != 0
            && self.keyspace.sequencer().last_lsn().0 < self.acl.awaited_lsn.load(Relaxed)
            && self.agreement.lease.now_ms() < until_ms
    }
}

/// Reads `aclfile`, if one is configured, and warns about settings that stored users override.
/// Call it before the node accepts connections.
///
/// # Errors
/// The file cannot be read or has an invalid line.
pub fn load_at_start(node: &Node) -> Result<(), String> {
    let settings = &node.settings;
    let from_file = file::path(settings).map(|path| file::read(&path, settings)).transpose()?;
    let from_file = from_file.into_iter().flatten().map(Arc::new).collect();
    let users = Users { from_file, ..Users::default() }.rebuilt(node.keyspace.catalog());
    for local in &users.from_file {
        if users.get(&local.name).is_none_or(|it| it.line(settings) != local.line(settings)) {
            tracing::warn!(
                "User \"{}\" in aclfile is ignored because an ACL command has stored or deleted \
                 that user. Run ACL LOAD to apply the file.",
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
    if has_requirepass(settings) && !users.default_account().uses_requirepass {
        tracing::warn!(
            "requirepass is ignored because ACL rules set the default user's passwords. Change \
             them with ACL SETUSER default."
        );
    }
    *node.acl.lock() = Arc::new(users);
    Ok(())
}
