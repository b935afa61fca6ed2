//! ACL SETUSER, DELUSER, REVOKE-TOKENS, LOAD and SAVE.

use std::collections::BTreeSet;

use trefoil_commands::{Arg, ArgKind, Availability, Command, CommandError, Flags, Spec};
use trefoil_node::acl::{Account, NewChannels, User, check_name, excerpt, file, revocation};
use trefoil_node::clients::{DEFAULT_USER, Mark};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::resp::Reply;

use super::{ADMIN, USERNAME, error};

const CHANGES: Spec = Spec { flags: ADMIN.flags.with(Flags::CATALOG), ..ADMIN };

const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const NO_FILE: CommandError = CommandError::Other(
    "ERR This Redis instance is not configured to use an ACL file. Set aclfile to use one; users \
     made with ACL SETUSER are stored without it.",
);

/// Logs the changes that `plan` returns and the revocations that they imply, and replies.
fn change_users(
    call: &mut NodeCall<'_>,
    plan: impl FnOnce(&Node) -> Result<Vec<Change>, CommandError>,
    reply: impl FnOnce(&[Change], &mut Reply<'_>),
) -> Result<Flow, CommandError> {
    let now_ms = call.worker.now_ms();
    let checked = |node: &Node| {
        let mut changes = plan(node)?;
        for entry in changes.iter().filter_map(Account::newest_command) {
            let rule = format!("ACL rule for {}", entry.full_name);
            let allowed = node.replica.feature_level.check(entry.spec.level, &rule);
            allowed.map_err(CommandError::Detailed)?;
        }
        changes.extend(revocation::implied_by(&node.replica, &changes, now_ms));
        Ok(changes)
    };
    if call.change_catalog_and_reply(Namespace::Users, checked, reply)? == Flow::Retry {
        return Ok(Flow::Retry);
    }
    if call.session.login.refresh(&call.worker.node) {
        return Ok(Flow::Continue);
    }
    call.session.record.mark(Mark::CLOSING);
    Ok(Flow::Close)
}

fn deletion(name: &[u8]) -> Change {
    Change { name: name.to_vec(), value: None }
}

pub(super) const SETUSER: Command<NodeHandler> = Command::new(
    Spec {
        name: "setuser",
        arity: -3,
        summary: "Creates or changes a user on all nodes.",
        tips: ALL_NODES,
        args: &[USERNAME, Arg { optional: true, ..Arg::several("rule", ArgKind::String) }],
        is_secret: |_, at| at > 1,
        ..CHANGES
    },
    set_user,
);

fn set_user(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let name = call.args.get(2);
    check_name(name).map_err(error)?;
    let rules: Vec<&[u8]> = call.args.skip(3).iter().collect();
    let plan = |node: &Node| {
        let (users, settings) = (node.users(), &node.replica.settings);
        let new = Account::local(name, User::new(NewChannels::configured(settings)));
        let old = users.get(name);
        let changed = old.map_or(&new, |old| old).with_rules(&rules, settings).map_err(error)?;
        Ok(vec![changed.to_change(old)])
    };
    change_users(call, plan, |_, reply| reply.ok())
}

pub(super) const DELUSER: Command<NodeHandler> = Command::new(
    Spec {
        name: "deluser",
        arity: -3,
        summary: "Deletes users on all nodes and closes their connections.",
        tips: ALL_NODES,
        args: &[Arg::several("username", ArgKind::String)],
        is_secret: |_, at| at > 1,
        ..CHANGES
    },
    delete_users,
);

fn delete_users(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let mut names: BTreeSet<&[u8]> = call.args.skip(2).iter().collect();
    if names.contains(DEFAULT_USER) {
        return Err(CommandError::Other("ERR The 'default' user cannot be removed"));
    }
    let plan = |node: &Node| {
        let users = node.users();
        names.retain(|name| users.get(name).is_some());
        Ok(names.iter().copied().map(deletion).collect())
    };
    change_users(call, plan, |changes, reply| {
        reply.integer(changes.iter().filter(|it| !revocation::is_entry(&it.name)).count() as i64);
    })
}

pub(super) const REVOKE_TOKENS: Command<NodeHandler> = Command::new(
    Spec {
        name: "revoke-tokens",
        arity: 3,
        since: "7.2.0",
        summary: "Revokes a user's document tokens on all nodes and closes their editors.",
        args: &[USERNAME],
        ..CHANGES
    },
    revoke_tokens,
);

fn revoke_tokens(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (name, now_ms) = (call.args.get(2), call.worker.now_ms());
    let plan = |node: &Node| match node.users().get(name) {
        Some(_) => Ok(vec![revocation::revoke(&node.replica, name, now_ms)]),
        None => Err(error(format_args!("User '{}' not found", excerpt(name)))),
    };
    call.change_catalog_and_reply(Namespace::Users, plan, |_, reply| reply.ok())
}

pub(super) const LOAD: Command<NodeHandler> = Command::new(
    Spec {
        name: "load",
        summary: "Replaces the users on all nodes with those in the ACL file.",
        ..CHANGES
    },
    load,
);

fn load(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let settings = &call.worker.replica.settings;
    let loaded = file::read(&file::path(settings).ok_or(NO_FILE)?, settings).map_err(|why| {
        error(format_args!(
            "{why}. WARNING: ACL errors detected, no change to the previously active ACL rules \
             was performed"
        ))
    })?;
    let plan = |node: &Node| {
        let users = node.users();
        // The last change of each name counts.
        let deleted = users.accounts.keys().map(|name| deletion(name));
        let accounts = [Account::built_in()].into_iter().chain(loaded);
        Ok(deleted.chain(accounts.map(|it| it.to_change(users.get(&it.name)))).collect())
    };
    change_users(call, plan, |_, reply| reply.ok())
}

pub(super) const SAVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "save",
        summary: "Writes all users to this node's ACL file.",
        tips: ALL_NODES,
        on_proxy: Availability::No,
        ..ADMIN
    },
    save,
);

fn save(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    let path = file::path(&node.replica.settings).ok_or(NO_FILE)?;
    let mut text = Vec::new();
    for account in node.users().accounts.values() {
        text.extend(account.line(&node.replica.settings));
        text.push(b'\n');
    }
    file::write(&path, &text).map_err(|why| {
        error(format_args!(
            "There was an error trying to save the ACLs to {}: {why}",
            path.display()
        ))
    })?;
    call.reply().ok();
    Ok(Flow::Continue)
}
