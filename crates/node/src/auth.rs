//! Logging in: clients with a password, and other nodes on behalf of their clients.
//!
//! A node that forwards a client's commands logs in to the target as that client's user, so the
//! target enforces the user's rules itself, inside scripts as well.

use std::sync::{Arc, PoisonError, RwLock};

use ring::hmac;
use trefoil_commands::CommandError;
use trefoil_wire::resp::client::encode_command;

use crate::acl::log::{Cause, Event};
use crate::acl::{Account, Source, hex, is_same};
use crate::clients::DEFAULT_USER;
use crate::node::Node;
use crate::session::{Login, Restrictions, Session};
use crate::worker::NodeCall;

/// Refusal of a user or a password, without a hint which.
const WRONGPASS: CommandError =
    CommandError::Other("WRONGPASS invalid username-password pair or user is disabled.");

/// The forwarding node retries after MASTERDOWN, which gives a new user time to replicate.
const UNKNOWN_USER: CommandError = CommandError::Other(
    "MASTERDOWN the client's user has been deleted, or has not reached this node yet",
);

/// Logs the session in if the user is on and has this password.
pub fn authenticate(
    call: &mut NodeCall<'_>,
    name: &[u8],
    password: &[u8],
) -> Result<(), CommandError> {
    let (users, settings) = (call.worker.node.users(), &call.worker.node.settings);
    let Some(account) = users.get(name).filter(|it| it.effective(settings).accepts(password))
    else {
        record_failure(call, name);
        return Err(WRONGPASS);
    };
    log_in(call.session, account);
    call.session.login.password = (account.source == Source::File).then(|| password.into());
    Ok(())
}

/// Logs another node in as a user. This works for a user who is off, whose open connections stay.
pub fn authenticate_node(
    call: &mut NodeCall<'_>,
    name: &[u8],
    offered: &[u8],
) -> Result<(), CommandError> {
    let (node, users) = (&call.worker.node, call.worker.node.users());
    let is_proven = |account: &&Arc<Account>| matches!(account.source, Source::Catalog(key) if is_same(&proof(node, &key), offered));
    let Some(account) = users.get(name).filter(is_proven) else {
        record_failure(call, name);
        return Err(UNKNOWN_USER);
    };
    log_in(call.session, account);
    call.session.login.is_delegated = true;
    Ok(())
}

/// Returns the session to the state of a new connection (RESET).
pub fn log_out(node: &Node, session: &mut Session) {
    log_in(session, node.users().default_account());
    if node.requires_auth() {
        session.restrictions.set(Restrictions::UNAUTHENTICATED);
    }
}

fn log_in(session: &mut Session, account: &Arc<Account>) {
    if *session.login.name() != *account.name {
        // The connection to the leader belongs to the previous user.
        session.abandon_leader();
    }
    session.login = Login::of(account);
    session.restrictions.clear(Restrictions::UNAUTHENTICATED);
    session.record.relabel(|labels| labels.user = Some(Arc::clone(&account.name)));
}

fn record_failure(call: &mut NodeCall<'_>, name: &[u8]) {
    let now_ms = call.worker.writer.now_ms;
    call.session.publish(now_ms);
    let context = if call.worker.is_in_exec() { "multi" } else { "toplevel" };
    let event = Event::new(Cause::Auth, context, call.args.name(), name);
    let node = &call.worker.node;
    event.record(&node.acl.log, &node.settings, &call.session.record, now_ms);
}

/// Mixes in `peer-secret`, so that a copy of the data directory is not enough to log in.
fn proof(node: &Node, forwarding_key: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, forwarding_key);
    hex(hmac::sign(&key, &read(&node.settings.replication.peer_secret)).as_ref())
}

/// Encodes the command that logs a session's forwarding connection in, if it needs one.
#[must_use]
pub fn forwarding_login(node: &Node, session: &Session) -> Option<Vec<u8>> {
    let (login, mut out) = (&session.login, Vec::new());
    match login.account.as_ref().map(|account| account.source) {
        Some(Source::Catalog(key)) => {
            encode_command(&mut out, &[b"SESSION", b"USER", login.name(), &proof(node, &key)]);
        }
        Some(Source::File) => {
            let password = login.password.as_deref().unwrap_or_default();
            encode_command(&mut out, &[b"AUTH", login.name(), password]);
        }
        Some(Source::BuiltIn) | None => return masterauth_login(node),
    }
    Some(out)
}

/// Encodes the login for a connection that this node opens for itself, if it needs one. It works
/// when a stored default user is off.
#[must_use]
pub fn node_login(node: &Node) -> Option<Vec<u8>> {
    let Source::Catalog(key) = node.users().default_account().source else {
        return masterauth_login(node);
    };
    let mut out = Vec::new();
    encode_command(&mut out, &[b"SESSION", b"USER", DEFAULT_USER, &proof(node, &key)]);
    Some(out)
}

fn masterauth_login(node: &Node) -> Option<Vec<u8>> {
    let settings = &node.settings.replication;
    let (user, password) = (read(&settings.masteruser), read(&settings.masterauth));
    let user = if user.is_empty() { DEFAULT_USER } else { &user };
    let mut out = Vec::new();
    encode_command(&mut out, &[b"AUTH", user, &password]);
    (!password.is_empty()).then_some(out)
}

fn read(setting: &RwLock<Vec<u8>>) -> Vec<u8> {
    setting.read().unwrap_or_else(PoisonError::into_inner).clone()
}
