//! An account: a named user with the state that rules do not describe, and its catalog encoding.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError};

use trefoil_config::settings::Settings;
use trefoil_store::catalog::Change;

use super::rules::{InvalidRule, NewChannels};
use super::user::{User, hash};
use crate::clients::DEFAULT_USER;
use crate::table::Entry;

/// A random secret that is made when a user first enters the catalog and is never shown. Nodes use
/// it to forward commands as that user. It also tells a recreated user from a deleted one.
pub(super) type ForwardingKey = [u8; 32];

/// Where an account is defined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The unrestricted default user of a node without ACLs.
    BuiltIn,
    /// This node's `aclfile`, as read at start-up.
    File,
    /// ACL SETUSER, through the replicated catalog.
    Catalog(ForwardingKey),
}

/// A named user.
#[derive(Clone)]
pub struct Account {
    /// The username.
    pub name: Arc<[u8]>,
    /// Its passwords and permissions.
    pub user: User,
    pub(crate) source: Source,
    /// The password is each node's `requirepass`. Only the default user can have this.
    pub uses_requirepass: bool,
}

impl Account {
    /// The unrestricted `default` user.
    pub fn built_in() -> Account {
        let (name, user) = (DEFAULT_USER.into(), User::unrestricted());
        Account { name, user, source: Source::BuiltIn, uses_requirepass: true }
    }

    /// An account that is not in the catalog yet.
    pub fn local(name: &[u8], user: User) -> Account {
        let uses_requirepass = name == DEFAULT_USER && user.passwords.is_none();
        Account { name: name.into(), user, source: Source::File, uses_requirepass }
    }

    /// Whether it is the default user, and its own rules admit a connection without a password.
    pub(crate) fn is_open(&self) -> bool {
        *self.name == *DEFAULT_USER && self.user.is_on && self.user.passwords.is_none()
    }

    /// Returns the user with the passwords that are in force on this node.
    pub fn effective(&self, settings: &Settings) -> Cow<'_, User> {
        let hashes = if self.uses_requirepass { requirepass_hashes(settings) } else { Vec::new() };
        if hashes.is_empty() {
            return Cow::Borrowed(&self.user);
        }
        let mut user = self.user.clone();
        user.passwords = Some(hashes);
        Cow::Owned(user)
    }

    /// Applies the rules of ACL SETUSER. The default user keeps following `requirepass` until the
    /// rules give it other passwords.
    pub fn with_rules(&self, rules: &[&[u8]], settings: &Settings) -> Result<Account, InvalidRule> {
        let before = self.effective(settings);
        let mut user = User::clone(&before).with_rules(rules, NewChannels::configured(settings))?;
        let adds_password = rules.iter().any(|rule| matches!(rule, [b'>' | b'#', ..]));
        let is_kept = self.uses_requirepass && !adds_password && user.passwords == before.passwords;
        let is_unset = user.passwords.is_none() && !has_requirepass(settings);
        let uses_requirepass = *self.name == *DEFAULT_USER && (is_kept || is_unset);
        if uses_requirepass {
            user.passwords = None;
        }
        Ok(Account { name: Arc::clone(&self.name), user, source: self.source, uses_requirepass })
    }

    /// Returns the line of ACL LIST and of the ACL file.
    pub fn line(&self, settings: &Settings) -> Vec<u8> {
        [b"user", &self.name[..], &self.effective(settings).describe()].join(&b' ')
    }

    /// Encodes the account for the catalog, keeping the forwarding key of the one that it replaces.
    pub fn to_change(&self, replaced: Option<&Arc<Account>>) -> Change {
        let key = match replaced.map(|account| account.source) {
            Some(Source::Catalog(key)) => key,
            _ => random_bytes(),
        };
        let value = [&key[..], &[self.uses_requirepass.into()], &self.user.describe()].concat();
        Change { name: self.name.to_vec(), value: Some(value) }
    }

    /// The command with the highest feature level that a change's rules name. A node that does not
    /// know a name would disable the user.
    pub fn newest_command(change: &Change) -> Option<&'static Entry> {
        let user = Account::decode(&change.name, change.value.as_ref()?).user;
        let rules: Vec<_> = user.selectors.iter().map(|it| it.describe_commands()).collect();
        rules.iter().flat_map(|it| super::commands::named_in(it)).max_by_key(|it| it.spec.level)
    }

    /// Decodes a catalog entry. An entry that cannot be read gives a user without any permission.
    pub(super) fn decode(name: &[u8], value: &[u8]) -> Account {
        let decoded = value.split_first_chunk().and_then(|(key, rest)| {
            let (&flags, rules) = rest.split_first()?;
            Some((*key, flags & 1 != 0, User::parse(rules, NewChannels::None).ok()?))
        });
        let (key, uses_requirepass, user) = decoded.unwrap_or_else(|| {
            tracing::error!(
                "ACL user \"{}\" is disabled on this node: its rules were written by a newer \
                 release. Upgrade this node.",
                name.escape_ascii()
            );
            (random_bytes(), false, User::new(NewChannels::None))
        });
        Account { name: name.into(), user, source: Source::Catalog(key), uses_requirepass }
    }
}

/// The hashes of [`Settings::passwords`]. That of `requirepass` is first.
pub(crate) fn requirepass_hashes(settings: &Settings) -> Vec<Vec<u8>> {
    settings.passwords().iter().map(|password| hash(password)).collect()
}

/// Whether `requirepass` is set.
pub fn has_requirepass(settings: &Settings) -> bool {
    !settings.requirepass.read().unwrap_or_else(PoisonError::into_inner).is_empty()
}

/// Returns bytes from the operating system's secure generator.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    use ring::rand::{SecureRandom as _, SystemRandom};
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}
