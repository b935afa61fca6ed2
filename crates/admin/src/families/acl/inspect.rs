//! The ACL subcommands that change nothing.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_i64};
use trefoil_node::acl::{CATEGORIES, Selector, commands_in, excerpt, hex, random_bytes};
use trefoil_node::table::TABLE;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::resp::Reply;

use super::{ADMIN, PUBLIC, USERNAME, error, optional_argument};

fn reply_list<T: AsRef<[u8]>>(reply: &mut Reply<'_>, items: impl ExactSizeIterator<Item = T>) {
    reply.array(items.len());
    items.for_each(|item| reply.bulk(item.as_ref()));
}

pub(super) const WHOAMI: Command<NodeHandler> = Command::new(
    Spec { name: "whoami", summary: "Returns the user of the connection.", ..PUBLIC },
    |call| {
        Reply::new(call.out, call.session.protocol).bulk(call.session.login.name());
        Ok(Flow::Continue)
    },
);

pub(super) const USERS: Command<NodeHandler> =
    Command::new(Spec { name: "users", summary: "Lists the users.", ..ADMIN }, |call| {
        let users = call.worker.node.users();
        reply_list(&mut call.reply(), users.accounts.keys());
        Ok(Flow::Continue)
    });

pub(super) const LIST: Command<NodeHandler> = Command::new(
    Spec { name: "list", summary: "Lists the users and their rules.", ..ADMIN },
    |call| {
        let (users, settings) = (call.worker.node.users(), &call.worker.replica.settings);
        let lines = users.accounts.values().map(|account| account.line(settings));
        reply_list(&mut Reply::new(call.out, call.session.protocol), lines);
        Ok(Flow::Continue)
    },
);

pub(super) const GETUSER: Command<NodeHandler> = Command::new(
    Spec {
        name: "getuser",
        arity: 3,
        summary: "Returns a user's flags, password hashes and permissions.",
        complexity: "O(N) where N is the number of the user's rules",
        args: &[USERNAME],
        is_secret: |_, at| at > 1,
        ..ADMIN
    },
    get_user,
);

fn get_user(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let users = call.worker.node.users();
    let Some(account) = users.get(call.args.get(2)) else {
        call.reply().null();
        return Ok(Flow::Continue);
    };
    let user = account.effective(&call.worker.replica.settings);
    let (flags, mut reply) = (user.flags(), call.reply());
    reply.map(6);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply_list(&mut reply, user.passwords.as_deref().unwrap_or_default().iter());
    reply_selector(&mut reply, &user.selectors[0]);
    reply.bulk(b"selectors");
    reply.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        reply.map(3);
        reply_selector(&mut reply, selector);
    }
    Ok(Flow::Continue)
}

fn reply_selector(reply: &mut Reply<'_>, selector: &Selector) {
    reply.bulk(b"commands");
    reply.bulk(&selector.describe_commands());
    reply.bulk(b"keys");
    reply.bulk(&selector.describe_keys());
    reply.bulk(b"channels");
    reply.bulk(&selector.describe_channels());
}

pub(super) const CAT: Command<NodeHandler> = Command::new(
    Spec {
        name: "cat",
        arity: -2,
        summary: "Lists the ACL categories, or the commands in one category.",
        args: &[Arg::optional("category", "", ArgKind::String)],
        ..PUBLIC
    },
    |call| {
        if let Some(name) = optional_argument(call)? {
            let entries = commands_in(name)
                .ok_or_else(|| error(format_args!("Unknown category '{}'", excerpt(name))))?;
            reply_list(&mut call.reply(), entries.iter().map(|entry| &entry.full_name));
        } else {
            reply_list(&mut call.reply(), CATEGORIES.iter());
        }
        Ok(Flow::Continue)
    },
);

pub(super) const GENPASS: Command<NodeHandler> = Command::new(
    Spec {
        name: "genpass",
        arity: -2,
        summary: "Generates a random password.",
        args: &[Arg::optional("bits", "", ArgKind::Integer)],
        ..PUBLIC
    },
    |call| {
        let bits = optional_argument(call)?.map_or(Some(256), parse_i64);
        let bits @ 1..=4_096 = bits.ok_or(CommandError::NotInteger)? else {
            return Err(CommandError::Other(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a \
                 positive number up to 4096",
            ));
        };
        call.reply().bulk(&hex(&random_bytes::<512>())[..(bits as usize).div_ceil(4)]);
        Ok(Flow::Continue)
    },
);

pub(super) const DRYRUN: Command<NodeHandler> = Command::new(
    Spec {
        name: "dryrun",
        arity: -4,
        since: "7.0.0",
        summary: "Checks a command against a user's rules without running it.",
        complexity: "O(N) where N is the number of the user's rules",
        args: &[
            USERNAME,
            Arg::required("command", ArgKind::String),
            Arg { optional: true, ..Arg::several("arg", ArgKind::String) },
        ],
        // The command may be AUTH.
        is_secret: |_, at| at > 3,
        ..ADMIN
    },
    dry_run,
);

fn dry_run(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (users, name, args) = (call.worker.node.users(), call.args.get(2), call.args.skip(3));
    let missing = |kind, name| error(format_args!("{kind} '{}' not found", excerpt(name)));
    let account = users.get(name).ok_or_else(|| missing("User", name))?;
    let entry = TABLE.resolve(args).ok_or_else(|| missing("Command", args.name()))?;
    if !entry.spec.takes(args.len()) {
        return Err(CommandError::WrongArity(&entry.full_name));
    }
    match account.user.check(entry, args) {
        Ok(()) => call.reply().ok(),
        Err(denial) => call.reply().bulk(&denial.explain(name, entry, args)),
    }
    Ok(Flow::Continue)
}
