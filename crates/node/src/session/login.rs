//! The user of a connection, and the checks of its commands.

use std::sync::{Arc, Mutex, PoisonError};

use trefoil_replica::feed::change_slots::Slot;
use trefoil_replica::feed::changes::Databases;
use trefoil_status::reader::{Permissions, Reader};
use trefoil_wire::Args;

use crate::acl::account::{Account, Source};
use crate::acl::denial::Denial;
use crate::acl::log::{Cause, Event};
use crate::acl::selector::Selector;
use crate::clients::{ClientRecord, DEFAULT_USER, Mark};
use crate::node::Node;
use crate::session::Session;
use crate::session::subscriptions::Topic;
use crate::table::{Entry, Names, OwnedArgs, TABLE};

/// No catalog has this version.
const NEVER: u64 = u64::MAX;

/// A session's user, cached until the catalog's users change.
pub struct Login {
    /// `None` is the default user, before the first command has looked it up.
    pub(crate) account: Option<Arc<Account>>,
    /// The catalog version at which `account` was looked up.
    version: u64,
    /// The same if the user may do everything, else [`NEVER`]. One comparison admits a command.
    unrestricted_at: u64,
    /// Kept only for a user from `aclfile`, which has no forwarding key.
    pub(crate) password: Option<Box<[u8]>>,
    /// A verified member of the cluster acts for the user.
    pub(crate) is_delegated: bool,
    /// It has passed SESSION USER, and may run a follower's handshake whatever its user is.
    pub(crate) is_follower: bool,
    /// An ACL change of this session may be on its way to the leader.
    pub(crate) changes_users: bool,
    /// The node itself sends the commands, so no user's rules apply.
    is_internal: bool,
    /// When the connection was opened, in Unix milliseconds, if it got in while the default user
    /// had no stored password. Otherwise 0.
    pub(crate) open_since_ms: u64,
}

impl Default for Login {
    fn default() -> Login {
        Login {
            account: None,
            version: NEVER,
            unrestricted_at: NEVER,
            password: None,
            is_delegated: false,
            is_follower: false,
            changes_users: false,
            is_internal: false,
            open_since_ms: 0,
        }
    }
}

/// Determines the credentials of a session's connections to other nodes.
#[derive(Default)]
pub struct Identity(Option<Arc<Account>>);

impl Identity {
    /// Returns whether both are users of the same name.
    #[must_use]
    pub fn has_name_of(&self, login: &Login) -> bool {
        self.0.as_ref().is_some_and(|account| *account.name == *login.name())
    }

    /// Returns whether both also log in to other nodes in the same way.
    #[must_use]
    pub fn matches(&self, login: &Login) -> bool {
        let source = |account: &Option<Arc<Account>>| account.as_ref().map(|it| it.source);
        self.has_name_of(login) && source(&self.0) == source(&login.account)
    }
}

impl Login {
    pub(crate) fn of(account: &Arc<Account>) -> Login {
        Login { account: Some(Arc::clone(account)), ..Login::default() }
    }

    /// The login of a connection that was opened at `opened_ms`.
    pub(crate) fn of_connection(account: &Arc<Account>, opened_ms: u64) -> Login {
        Login { open_since_ms: if account.is_open() { opened_ms } else { 0 }, ..Login::of(account) }
    }

    /// The default user's login for a connection that was not asked for a password.
    pub(crate) fn anonymous(opened_ms: u64) -> Login {
        Login { open_since_ms: opened_ms, ..Login::default() }
    }

    pub(crate) fn internal() -> Login {
        Login { is_internal: true, ..Login::default() }
    }

    /// A current login of a user, for work that the node does on its behalf. `None` if it is
    /// deleted.
    #[must_use]
    pub fn named(node: &Node, name: &[u8]) -> Option<Login> {
        let mut login = Login::of(node.users().get(name)?);
        login.refresh(node).then_some(login)
    }

    /// The login of an HTTP request, with the password that it has given.
    #[must_use]
    pub fn of_request(account: &Arc<Account>, password: Option<&[u8]>) -> Login {
        let password = password.filter(|_| account.source == Source::File).map(Box::from);
        Login { password, ..Login::of(account) }
    }

    /// Whether the user, as of the last refresh, may read the changes feed and XADD to a key.
    #[must_use]
    pub fn may_feed_stream(&self, key: &[u8]) -> bool {
        let call = OwnedArgs::of([b"xadd", key, b"*", b"key", b""]);
        let xadd = TABLE.meaning(Names::Original, b"xadd");
        self.may_run("changes|read")
            && (self.unrestricted_at != NEVER
                || xadd.is_some_and(|it| self.allows(it, call.args())))
    }

    /// Whether the user, as of the last refresh, may use a database. Every connection starts in 0.
    #[must_use]
    pub fn may_select(&self, db: u8) -> bool {
        let is_allowed = |select| {
            let mut call = OwnedArgs::default();
            call.push(&[b"select"]);
            call.push(&[db.to_string().as_bytes()]);
            self.allows(select, call.args())
        };
        db == 0
            || self.unrestricted_at != NEVER
            || TABLE.meaning(Names::Original, b"select").is_some_and(is_allowed)
    }

    /// The databases that pass [`Login::may_select`].
    #[must_use]
    pub fn databases(&self) -> Databases {
        Databases::matching(|db| self.may_select(db))
    }

    /// Whether the user is a slot's owner, or the slot has none. A user who may change users could
    /// log in as the owner, and so counts too.
    #[must_use]
    pub fn may_use_slot(&self, slot: &Slot) -> bool {
        slot.owner
            .as_deref()
            .is_none_or(|owner| owner == self.name() || self.may_run("acl|setuser"))
    }

    /// Whether the user may run all commands on all keys.
    #[must_use]
    pub fn is_administrator(&self) -> bool {
        self.account
            .as_ref()
            .is_none_or(|it| it.user.selectors.iter().any(Selector::has_all_commands_and_keys))
    }

    /// A login of the same user, for work that another thread does for the session.
    #[must_use]
    pub fn duplicate(&self) -> Login {
        Login { account: self.account.clone(), password: self.password.clone(), ..*self }
    }

    /// Whether the user, as of the last refresh, gets all changes of the keys of a pattern.
    pub(crate) fn sees_all_changes(&self, pattern: &[u8]) -> bool {
        let mut selectors =
            self.account.iter().flat_map(|it| it.user.selectors_for("changes|read"));
        selectors.any(|it| it.allows_reading_all(pattern)) && self.databases() == Databases::ALL
    }

    /// Whether the users are unchanged since [`Login::refresh`].
    #[must_use]
    pub fn is_current(&self, node: &Node) -> bool {
        self.version == node.users_version()
    }

    /// Whether the user, as of the last refresh, may run a command with some arguments.
    #[must_use]
    pub fn may_run(&self, command: &str) -> bool {
        self.unrestricted_at != NEVER
            || self.account.as_ref().is_some_and(|it| it.user.may_run(command))
    }

    /// Returns a test for the keys that a command without key arguments may show to the user, as
    /// of the last refresh.
    pub fn readable_by(&self, command: &str) -> impl Fn(&[u8]) -> bool + use<'_> {
        let is_unrestricted = self.unrestricted_at != NEVER;
        let account = self.account.as_ref().filter(|_| !is_unrestricted);
        let selectors = account.map(|it| it.user.selectors_for(command)).unwrap_or_default();
        move |key| is_unrestricted || selectors.iter().any(|it| it.allows_reading(key))
    }

    /// Decides which names of data the user, as of the last refresh, may see in reports.
    #[must_use]
    pub fn reader(&self) -> Reader<'_> {
        Reader::new(self)
    }

    /// The name of the current user.
    pub fn name(&self) -> &[u8] {
        self.account.as_ref().map_or(DEFAULT_USER, |account| &account.name)
    }

    /// Returns the session's current identity.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity(self.account.clone())
    }

    /// The fast path: returns true if the cached user is current and allows the call.
    #[inline]
    pub(crate) fn admits(&self, node: &Node, entry: &Entry, args: Args<'_>) -> bool {
        let version = node.users_version();
        self.unrestricted_at == version || (self.version == version && self.allows(entry, args))
    }

    #[inline(never)]
    pub(crate) fn allows(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.account.as_ref().is_some_and(|account| account.user.check(entry, args).is_ok())
    }

    /// Looks the user up again if the users have changed. Returns false if it has been deleted, or
    /// turns out to have needed a password.
    pub fn refresh(&mut self, node: &Node) -> bool {
        if self.version == node.users_version() {
            return true;
        }
        let users = node.users();
        let Some(account) = users.get(self.name()) else { return false };
        let before = self.account.as_ref().map(|account| account.source);
        let is_recreated =
            matches!(before, Some(old @ Source::Catalog(_)) if old != account.source);
        if is_recreated && self.name() != DEFAULT_USER {
            return false;
        }
        if let Some(protected_ms) = users.protected_ms.filter(|_| self.open_since_ms != 0) {
            if node.was_admitted_by_mistake(self.open_since_ms, protected_ms) {
                return false;
            }
            self.open_since_ms = 0;
        }
        let is_unrestricted =
            self.is_internal || account.user.selectors.iter().any(Selector::is_unrestricted);
        self.account = Some(Arc::clone(account));
        self.version = users.version;
        self.unrestricted_at = if is_unrestricted { users.version } else { NEVER };
        true
    }
}

impl Permissions for Login {
    fn is_unlimited(&self) -> bool {
        self.unrestricted_at != NEVER || self.account.is_some() && self.is_administrator()
    }

    fn may_read_key(&self, db: u8, key: &[u8]) -> bool {
        let mut selectors = self.account.iter().flat_map(|it| &it.user.selectors);
        selectors.any(|it| it.allows_reading(key)) && self.may_select(db)
    }

    fn may_run_command(&self, command: &str) -> bool {
        self.may_run(command)
    }
}

/// A client whose user has restrictions. A script checks each of its calls against it.
#[derive(Clone)]
pub struct Caller {
    account: Arc<Account>,
    client: Arc<ClientRecord>,
}

impl Caller {
    /// Returns whether the user may make a call, which must have the right number of arguments.
    #[must_use]
    pub fn allows(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.account.user.check(entry, args).is_ok()
    }

    /// Returns whether the user may read a key, and so may learn its name.
    #[must_use]
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.account.user.selectors.iter().any(|selector| selector.allows_reading(key))
    }

    /// Says on which keys the user may run a command that reads. `None` if it may not run it.
    pub(crate) fn readable_by(
        &self,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<impl Fn(&[u8]) -> bool + use<>> {
        let account = Arc::clone(&self.account);
        let selectors = account.user.selectors.iter();
        let applies = Vec::from_iter(selectors.map(|it| it.allows_command(entry, args)));
        applies.contains(&true).then_some(move |key: &[u8]| {
            let mut selectors = account.user.selectors.iter().zip(&applies);
            selectors.any(|(selector, applies)| *applies && selector.allows_reading(key))
        })
    }

    /// Checks a call of a script.
    ///
    /// # Errors
    /// The error reply. The denial has been added to ACL LOG.
    pub fn check_script_call(
        &self,
        node: &Node,
        entry: &Entry,
        args: Args<'_>,
        now_ms: u64,
    ) -> Result<(), String> {
        self.check(node, entry, args, "lua", now_ms).map_err(|denial| {
            format!("ERR ACL failure in script: {}", denial.message(&self.account.name, entry))
        })
    }

    /// Checks a call, and adds a denial to ACL LOG.
    pub(crate) fn check(
        &self,
        node: &Node,
        entry: &Entry,
        args: Args<'_>,
        context: &'static str,
        now_ms: u64,
    ) -> Result<(), Denial> {
        self.account.user.check(entry, args).inspect_err(|denial| {
            let cause = match denial {
                Denial::Command | Denial::WrappedCommand(_) | Denial::SortOption(_) => {
                    Cause::Command
                }
                Denial::Key(_) => Cause::Key,
                Denial::Channel(_) => Cause::Channel,
            };
            let event = Event::new(cause, context, denial.object(entry, args), &self.account.name);
            event.record(&node.acl.log, &node.replica.settings, &self.client, now_ms);
        })
    }
}

impl Login {
    /// A check for a detached connection: its user still exists, and may run one of these commands,
    /// if any are given.
    pub fn watch(
        &self,
        node: &Arc<Node>,
        commands: &'static [&'static str],
    ) -> Box<dyn Fn() -> bool + Send + Sync> {
        let node = Arc::clone(node);
        let (account, open_since_ms) = (self.account.clone(), self.open_since_ms);
        let login = Mutex::new(Login { account, open_since_ms, ..Login::default() });
        Box::new(move || {
            let mut login = login.lock().unwrap_or_else(PoisonError::into_inner);
            let may_run = |account: &Arc<Account>| {
                commands.is_empty() || commands.iter().any(|name| account.user.may_run(name))
            };
            login.refresh(&node) && login.account.as_ref().is_some_and(may_run)
        })
    }
}

impl Session {
    /// Returns the permissions of the command that is running, or `None` if it may do everything.
    #[must_use]
    pub fn restricted_caller(&self) -> Option<Caller> {
        let account =
            self.login.account.as_ref().filter(|_| self.login.unrestricted_at == NEVER)?;
        Some(Caller { account: Arc::clone(account), client: Arc::clone(&self.record) })
    }

    /// Applies a change of the users. Returns false if the connection must be closed, because its
    /// user was deleted, or has lost MONITOR or a channel that it subscribes to.
    pub fn keeps_access(&mut self, node: &Node) -> bool {
        if !self.login.refresh(node) {
            // A client that deletes its own user still gets the reply.
            return self.record.is_marked(Mark::CLOSING);
        }
        let Some(Caller { account, .. }) = self.restricted_caller() else { return true };
        self.recheck_blocked_command(node);
        let keeps = |topic, allows: fn(&Selector, &[u8]) -> bool| {
            let names = self.subscribed_to(topic);
            names.iter().all(|name| account.user.selectors.iter().any(|it| allows(it, name)))
        };
        (!self.record.is_marked(Mark::MONITOR) || account.user.may_run("monitor"))
            && keeps(Topic::Channel, Selector::allows_channel)
            && keeps(Topic::ShardChannel, Selector::allows_channel)
            && keeps(Topic::Pattern, Selector::allows_pattern)
    }
}
