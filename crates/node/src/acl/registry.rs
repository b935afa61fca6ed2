//! The users in force on this node: the catalog's, laid over those of the local configuration.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_store::catalog::{Catalog, Namespace};

use super::account::{Account, Source};
use super::log::DenialLog;
use super::revocation;
use crate::clients::DEFAULT_USER;

/// A node's access control state.
pub struct Acl {
    users: Mutex<Arc<Users>>,
    /// The leader's LSN after the last ACL change that this follower forwarded. On a proxy, the
    /// time.
    pub(crate) awaited_mark: AtomicU64,
    /// When to stop waiting for it, on the lease clock. 0 if nothing is awaited.
    pub(crate) awaited_until_ms: AtomicU64,
    /// When the node started, or last got its cluster's users after it had lacked them, in Unix
    /// milliseconds. `u64::MAX` while it lacks them.
    pub(crate) synced_ms: AtomicU64,
    /// The Unix time minus the lease clock, in milliseconds, as of the last connection.
    pub(crate) clock_offset_ms: AtomicU64,
    /// Recent denials, for ACL LOG.
    pub log: DenialLog,
}

/// An immutable view of all accounts. It always has the default user.
#[derive(Default)]
pub struct Users {
    /// The catalog version that it was built from.
    pub(crate) version: u64,
    /// All accounts by username.
    pub accounts: BTreeMap<Arc<[u8]>, Arc<Account>>,
    pub(crate) from_file: Vec<Arc<Account>>,
    /// On a proxy: the hashes of the leader's passwords, if they differ from the proxy's own.
    pub(crate) leader_passwords: Vec<Vec<u8>>,
    /// The catalog's entries, to avoid parsing unchanged ones again.
    pub(crate) stored: BTreeMap<Vec<u8>, Arc<[u8]>>,
    /// When document tokens were last revoked, by username, in Unix milliseconds.
    pub(crate) revoked_ms: BTreeMap<Arc<[u8]>, u64>,
    /// When the default user was stored, in Unix milliseconds, if it needs a login.
    pub(crate) protected_ms: Option<u64>,
}

impl Users {
    /// Looks up an account by username.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.accounts.get(name)
    }

    /// The `default` user, which always exists.
    pub fn default_account(&self) -> &Arc<Account> {
        &self.accounts[DEFAULT_USER]
    }

    /// Lays a catalog over the users of the local configuration.
    pub(crate) fn from_file(from_file: Vec<Arc<Account>>, catalog: &Catalog) -> Users {
        Users { from_file, ..Users::default() }.rebuilt(catalog)
    }

    pub(crate) fn rebuilt(&self, catalog: &Catalog) -> Users {
        let version = catalog.version(Namespace::Users);
        let mut stored: BTreeMap<_, _> = catalog.entries(Namespace::Users).into_iter().collect();
        stored.retain(|name, _| !revocation::is_entry(name));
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
        let is_protected = accounts.get(DEFAULT_USER).is_some_and(|it| !it.is_open());
        let written = catalog.dot(Namespace::Users, DEFAULT_USER).filter(|_| is_protected);
        let leader_passwords = self.leader_passwords.clone();
        if let Some(default) = accounts.get_mut(DEFAULT_USER)
            && !leader_passwords.is_empty()
            && default.uses_requirepass
        {
            let default = Arc::make_mut(default);
            (default.user.passwords, default.uses_requirepass) =
                (Some(leader_passwords.clone()), false);
            if default.source == Source::BuiltIn {
                // Its clients' own passwords are then passed on where a link needs one.
                default.source = Source::File;
            }
        }
        let revoked =
            |name: &Arc<[u8]>| Some((Arc::clone(name), revocation::last_ms(catalog, name)?));
        let revoked_ms = accounts.keys().filter_map(revoked).collect();
        Users {
            version,
            accounts,
            from_file: self.from_file.clone(),
            leader_passwords,
            stored,
            revoked_ms,
            protected_ms: written.map(|dot| dot.stamp.millis()),
        }
    }
}

impl Acl {
    pub(crate) fn new(catalog: &Catalog) -> Acl {
        Acl {
            users: Mutex::new(Arc::new(Users::default().rebuilt(catalog))),
            awaited_mark: AtomicU64::new(0),
            awaited_until_ms: AtomicU64::new(0),
            synced_ms: AtomicU64::new(u64::MAX),
            clock_offset_ms: AtomicU64::new(0),
            log: DenialLog::default(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Arc<Users>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
