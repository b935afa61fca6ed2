//! Logging in: clients with a password, and other nodes on behalf of their clients.
//!
//! A node that forwards a client's commands names that client's user to the target, so the
//! target enforces the user's rules itself, inside scripts as well.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

use ring::hmac;
use trefoil_commands::CommandError;
use trefoil_replica::feed::outbox::Kind;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::encode_command;

use crate::acl::log::{Cause, Event};
use crate::acl::{Account, Source, hex, is_same};
use crate::clients::Mark;
use crate::clients::{ClientRecord, DEFAULT_USER};
use crate::mail::Address;
use crate::node::Node;
use crate::session::{Caller, Login, Restrictions, Session};
use crate::table::{Entry, Names, OwnedArgs, TABLE};
use crate::worker::{NodeCall, Worker};

/// The error for a failed login. It does not reveal whether the user or the password was wrong.
const WRONGPASS: CommandError =
    CommandError::Other("WRONGPASS invalid username-password pair or user is disabled.");

/// The forwarding node retries after MASTERDOWN, which gives a new user time to replicate.
const UNKNOWN_USER: CommandError = CommandError::Refused(Refusal::UnknownUser);

const NOAUTH: CommandError = CommandError::Other(
    "NOAUTH Authentication required. Set peer-secret and requirepass on every node, or masterauth.",
);

/// What a forwarding link's handshake has established about the other end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trust {
    /// Neither `peer-secret` nor peer TLS is configured, so it may be any process on this host.
    Unverified,
    /// It holds the cluster's secret or certificate.
    Member,
    /// The link is inside this process.
    SameNode,
}

/// The evidence that a forwarding node may act as a user.
pub enum Credential {
    /// The link is authenticated, and the node has authenticated its client.
    Link,
    /// Derived from a stored user's forwarding key. It also tells a recreated user from the old
    /// one.
    Proof(Vec<u8>),
    /// The user's password, or nothing.
    Password(Vec<u8>),
}

/// Logs the session in if the user is on and has this password.
pub fn authenticate(
    call: &mut NodeCall<'_>,
    name: &[u8],
    password: &[u8],
) -> Result<(), CommandError> {
    let (users, settings) = (call.worker.node.users(), &call.worker.replica.settings);
    let Some(account) = users.get(name).filter(|it| it.effective(settings).accepts(password))
    else {
        record_failure(call, name);
        return Err(WRONGPASS);
    };
    log_in(call.session, account);
    if account.effective(settings).passwords.is_some() {
        call.session.login.open_since_ms = 0;
    }
    call.session.login.password = (account.source == Source::File).then(|| password.into());
    Ok(())
}

/// Checks the credentials of an HTTP request from `peer` to `local`. A failure goes to ACL LOG.
pub fn authenticate_request(
    node: &Node,
    (name, password): (&[u8], &[u8]),
    (peer, local): (SocketAddr, SocketAddr),
    now_ms: u64,
) -> Option<Arc<Account>> {
    let users = node.users();
    let account =
        users.get(name).filter(|it| it.effective(&node.replica.settings).accepts(password));
    if account.is_none() {
        let client = ClientRecord::new(Address { worker: 0, slot: 0, id: 0 }, peer, local, now_ms);
        let event = Event::new(Cause::Auth, "toplevel", b"HTTP", name);
        event.record(&node.acl.log, &node.replica.settings, &client, now_ms);
    }
    account.cloned()
}

/// Whether the user may run a command without arguments. `name` is spelled as in ACL rules.
#[must_use]
pub fn may_run(account: &Account, name: &str) -> bool {
    let words = OwnedArgs::of(name.split('|'));
    let entry = TABLE.resolve(words.args()).filter(|entry| entry.full_name == name);
    entry.is_some_and(|entry| account.user.check(entry, words.args()).is_ok())
}

/// Checks that the session could make a call, for a command that reveals the same data. A denial
/// goes to ACL LOG.
///
/// # Errors
/// The ACL rules forbid the call, or `rename-command` hides its command.
pub fn require_call(call: &NodeCall<'_>, words: &[&[u8]]) -> Result<(), CommandError> {
    screen_call(call, words, |caller, entry, args| {
        let checked =
            caller.check(&call.worker.node, entry, args, "toplevel", call.worker.now_ms());
        checked.map_err(|denial| denial.error(call.session.login.name(), entry))
    })
}

/// Like [`require_call`], for an optional part of a reply. A denial is not logged.
///
/// # Errors
/// See [`require_call`].
pub fn check_call(call: &NodeCall<'_>, words: &[&[u8]]) -> Result<(), CommandError> {
    screen_call(call, words, |caller, entry, args| match caller.allows(entry, args) {
        true => Ok(()),
        false if entry.spec.keys.is_empty() => Err(not_allowed(entry)),
        false => Err(not_allowed(entry) + " on the key"),
    })
}

fn not_allowed(entry: &Entry) -> String {
    format!("NOPERM this user may not run '{}'", entry.full_name)
}

/// Like [`check_call`], for a command that reads one key, which `words` leave out. Returns a test
/// for the keys on which the session could run it.
///
/// # Errors
/// The session may not run the command on any key.
pub fn require_on_keys(
    call: &NodeCall<'_>,
    words: &[&[u8]],
) -> Result<impl Fn(&[u8]) -> bool + use<>, CommandError> {
    let mut limit = None;
    screen_call(call, words, |caller, entry, args| {
        limit = Some(caller.readable_by(entry, args).ok_or_else(|| not_allowed(entry))?);
        Ok(())
    })?;
    Ok(move |key: &[u8]| limit.as_ref().is_none_or(|allows| allows(key)))
}

fn screen_call(
    call: &NodeCall<'_>,
    words: &[&[u8]],
    check: impl FnOnce(&Caller, &Entry, Args<'_>) -> Result<(), String>,
) -> Result<(), CommandError> {
    let owned = OwnedArgs::of(words);
    let args = owned.args();
    let entry = TABLE.meaning(Names::Original, args.name());
    let entry =
        entry.and_then(|it| if it.subcommands.is_empty() { Some(it) } else { it.within(args) });
    let Some(entry) = entry.filter(|it| !TABLE.is_hidden(&it.full_name)) else {
        let name = words[0].escape_ascii();
        return Err(CommandError::Detailed(format!("NOPERM the '{name}' command is disabled")));
    };
    let Some(caller) = call.session.restricted_caller() else { return Ok(()) };
    check(&caller, entry, args).map_err(CommandError::Detailed)
}

/// Whether a stream may count subscribers. A password alone does not show that it comes from a
/// node.
pub(crate) fn may_take_census(login: &Login) -> bool {
    login.is_delegated
        || login.account.as_ref().is_some_and(|it| it.user.may_run("pubsub|channels"))
}

/// Whether a stream may receive the keyspace events of all keys.
pub(crate) fn may_receive_events(login: &Login) -> bool {
    is_node_or_may_call(login, &[b"psubscribe", b"*"])
}

/// Whether a stream may have any key evicted. Only a pattern for all keys matches both names.
pub(crate) fn may_evict(login: &Login) -> bool {
    is_node_or_may_call(login, &[b"del", b"*", b""])
}

/// Whether a stream may pass on a message for this channel.
pub(crate) fn may_publish(login: &Login, kind: Kind, channel: &[u8]) -> bool {
    let name = if kind == Kind::Shard { "spublish" } else { "publish" };
    is_node_or_may_call(login, &[name.as_bytes(), channel, b""])
}

fn is_node_or_may_call(login: &Login, command: &[&[u8]]) -> bool {
    let words = OwnedArgs::of(command);
    // `rename-command` does not apply between nodes.
    let entry = TABLE.entries().iter().find(|it| it.full_name.as_bytes() == command[0]);
    let call = entry.zip(login.account.as_ref());
    login.is_delegated || call.is_some_and(|(entry, it)| it.user.check(entry, words.args()).is_ok())
}

/// SESSION USER, with which a restarted follower gains the right to ask its leader for the peer
/// port. It is no login, because without `peer-secret` a copy of the data yields the proof.
pub fn authenticate_node(
    call: &mut NodeCall<'_>,
    name: &[u8],
    offered: &[u8],
) -> Result<(), CommandError> {
    let (node, users) = (&call.worker.node, call.worker.node.users());
    if !users.get(name).is_some_and(|account| is_proof_of(node, account, offered)) {
        record_failure(call, name);
        return Err(UNKNOWN_USER);
    }
    call.session.login.is_follower = true;
    Ok(())
}

/// Returns the session to the state of a new connection (RESET).
pub fn log_out(node: &Node, session: &mut Session) {
    log_in(session, node.users().default_account());
    if node.requires_auth() {
        session.restrictions.set(Restrictions::UNAUTHENTICATED);
        session.record.mark(Mark::UNAUTHENTICATED);
    }
}

pub(crate) fn log_in(session: &mut Session, account: &Arc<Account>) {
    if *session.login.name() != *account.name {
        // The connection to the leader belongs to the previous user.
        session.abandon_leader();
    }
    session.login = Login::of_connection(account, session.record.created_ms);
    session.restrictions.clear(Restrictions::UNAUTHENTICATED);
    session.record.unmark(Mark::UNAUTHENTICATED);
    session.record.relabel(|labels| labels.user = Some(Arc::clone(&account.name)));
}

fn record_failure(call: &mut NodeCall<'_>, name: &[u8]) {
    let now_ms = call.worker.now_ms();
    call.session.publish(now_ms);
    let context = if call.worker.is_in_exec() { "multi" } else { "toplevel" };
    let event = Event::new(Cause::Auth, context, call.args.name(), name);
    let node = &call.worker.node;
    event.record(&node.acl.log, &node.replica.settings, &call.session.record, now_ms);
}

/// The hexadecimal digits of a proof under one secret.
const PROOF_BYTES: usize = 64;

/// Mixes in `peer-secret`, so that a copy of the data directory is not enough to log in. During a
/// rotation, the proof under the alternate secret follows.
fn proof(node: &Node, forwarding_key: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, forwarding_key);
    let mut secrets = node.replica.settings.peer_secrets();
    secrets.resize(secrets.len().max(1), Vec::new());
    secrets.iter().flat_map(|secret| hex(hmac::sign(&key, secret).as_ref())).collect()
}

fn is_proof_of(node: &Node, account: &Account, offered: &[u8]) -> bool {
    let Source::Catalog(key) = account.source else { return false };
    let offered = || offered.chunks(PROOF_BYTES).take(2);
    proof(node, &key).chunks(PROOF_BYTES).any(|own| offered().any(|it| is_same(own, it)))
}

/// Chooses the credential for a stream that carries the commands of `login`.
#[must_use]
pub fn credential(node: &Node, login: &Login, trust: Trust) -> Credential {
    let users = node.users();
    let source = login.account.as_ref().unwrap_or(users.default_account()).source;
    // A node that was started without a password must not open up one that has a password.
    let is_anonymous = login.name() == DEFAULT_USER && !node.requires_auth();
    match (source, trust) {
        (Source::Catalog(key), _) => Credential::Proof(proof(node, &key)),
        (_, Trust::SameNode) => Credential::Link,
        (_, Trust::Member) if !is_anonymous => Credential::Link,
        _ => {
            let settings = &node.replica.settings;
            // A connection can outlive the password with which it has logged in.
            let is_current = |password: &&[u8]| {
                let default = users.default_account();
                login.name() != DEFAULT_USER || default.effective(settings).accepts(password)
            };
            let client = login.password.as_deref().filter(is_current).unwrap_or_default().to_vec();
            let known =
                [client, read(&settings.replication.masterauth), read(&settings.requirepass)];
            Credential::Password(known.into_iter().find(|it| !it.is_empty()).unwrap_or_default())
        }
    }
}

/// Whether other nodes accept this node's login for a user whose client is not connected. It
/// assumes that all nodes have the same `aclfile`.
#[must_use]
pub fn can_log_in_as(node: &Node, name: &[u8], trust: Trust) -> bool {
    let Some(login) = Login::named(node, name) else { return false };
    match (&login.account, credential(node, &login, trust)) {
        (Some(account), Credential::Password(password)) if account.source == Source::File => {
            account.effective(&node.replica.settings).accepts(&password)
        }
        _ => true,
    }
}

/// Logs the session of a forwarded stream in. Except with a password, this works for a user who is
/// off, whose open connections stay.
pub fn authenticate_stream(
    worker: &Worker,
    session: &mut Session,
    name: &[u8],
    credential: &Credential,
    trust: Trust,
) -> Result<(), CommandError> {
    let (node, users) = (&worker.node, worker.node.users());
    let is_valid = |account: &&Arc<Account>| match credential {
        Credential::Link => trust != Trust::Unverified,
        Credential::Proof(offered) => is_proof_of(node, account, offered),
        Credential::Password(password) => {
            account.effective(&node.replica.settings).accepts(password)
        }
    };
    let Some(account) = users.get(name).filter(is_valid) else {
        let error = match credential {
            Credential::Password(password) if password.is_empty() => return Err(NOAUTH),
            Credential::Password(_) => WRONGPASS,
            Credential::Link if trust == Trust::Unverified => NOAUTH,
            Credential::Link | Credential::Proof(_) => UNKNOWN_USER,
        };
        let event = Event::new(Cause::Auth, "toplevel", b"AUTH", name);
        event.record(&node.acl.log, &node.replica.settings, &session.record, worker.now_ms());
        return Err(error);
    };
    log_in(session, account);
    session.login.is_delegated =
        trust == Trust::SameNode || !matches!(credential, Credential::Password(_));
    if let (Credential::Password(password), Source::File) = (credential, account.source) {
        // This node may forward the commands again.
        session.login.password = Some(password[..].into());
    }
    Ok(())
}

/// Encodes SESSION USER for the default user, if that user is stored.
#[must_use]
pub fn node_login(node: &Node) -> Option<Vec<u8>> {
    let Source::Catalog(key) = node.users().default_account().source else {
        return None;
    };
    let mut out = Vec::new();
    encode_command(&mut out, &[b"SESSION", b"USER", DEFAULT_USER, &proof(node, &key)]);
    Some(out)
}

/// The value of a text parameter.
pub(crate) fn read(setting: &RwLock<Vec<u8>>) -> Vec<u8> {
    setting.read().unwrap_or_else(PoisonError::into_inner).clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestNode;

    #[test]
    fn an_unverified_link_needs_the_users_password() {
        crate::worker::install_commands(std::iter::empty(), &[]);
        let mut test = TestNode::with_workers(1);
        let mut client = test.client();
        *test.node.replica.settings.requirepass.write().expect("not poisoned") = b"secret".to_vec();
        let mut accepts = |credential, trust| {
            authenticate_stream(
                &test.workers[0],
                &mut client.session,
                DEFAULT_USER,
                &credential,
                trust,
            )
            .is_ok()
        };
        assert!(!accepts(Credential::Link, Trust::Unverified));
        assert!(!accepts(Credential::Proof(Vec::new()), Trust::Unverified));
        assert!(!accepts(Credential::Password(Vec::new()), Trust::Member));
        assert!(accepts(Credential::Password(b"secret".to_vec()), Trust::Unverified));
        assert!(accepts(Credential::Link, Trust::Member));
    }
}
