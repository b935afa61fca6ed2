//! The FUNCTION subcommands that change libraries. The catalog stores each source under its name.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_commands::rdb::{self, Refused};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::script::runtime::Runtime;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_script::library_name;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::resp::Reply;

use super::{BASE, FLUSH_MODE, has_valid_flush_mode};

const REMOVES: Spec = Spec {
    flags: BASE.flags.with(Flags::WRITE).with(Flags::CATALOG),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    ..BASE
};
const ADDS: Spec = Spec {
    arity: -3,
    flags: REMOVES.flags.with(Flags::DENYOOM),
    complexity: "O(N) where N is the size of the code",
    ..REMOVES
};

/// The treatment of existing libraries when new ones are installed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Append,
    Replace,
    Flush,
}

pub(super) const DELETE: Command<NodeHandler> = Command::new(
    Spec {
        name: "delete",
        arity: 3,
        summary: "Deletes a library.",
        args: &[Arg::required("library-name", ArgKind::String)],
        ..REMOVES
    },
    |call| {
        let name = call.args.get(2);
        let plan = |node: &Node| {
            let catalog = node.replica.keyspace.catalog();
            // Cluster clients send this to every shard, and another one's deletion may arrive
            // first.
            let is_repeated =
                node.topology().is_sharded() && catalog.is_written(Namespace::Functions, name);
            if !is_repeated && catalog.get(Namespace::Functions, name).is_none() {
                return Err(CommandError::Other("ERR Library not found"));
            }
            Ok(vec![Change { name: name.to_vec(), value: None }])
        };
        call.change_catalog_and_reply(Namespace::Functions, plan, |_, reply| reply.ok())
    },
);

pub(super) const FLUSH: Command<NodeHandler> = Command::new(
    Spec {
        name: "flush",
        arity: -2,
        summary: "Deletes all libraries.",
        complexity: "O(N) where N is the number of libraries",
        args: &[FLUSH_MODE],
        ..REMOVES
    },
    |call| {
        if !has_valid_flush_mode(call) {
            return Err(CommandError::Other("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        install(call, &[], Policy::Flush, |_, reply| reply.ok())
    },
);

pub(super) const LOAD: Command<NodeHandler> = Command::new(
    Spec {
        name: "load",
        summary: "Stores and replicates a library.",
        args: &[
            Arg::optional("replace", "REPLACE", ArgKind::PureToken),
            Arg::required("function-code", ArgKind::String),
        ],
        ..ADDS
    },
    load,
);

fn load(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let last = call.args.len() - 1;
    if let Some(option) = (2..last)
        .map(|at| call.args.get(at))
        .find(|option| !option.eq_ignore_ascii_case(b"replace"))
    {
        return Err(CommandError::Detailed(format!(
            "ERR Unknown option given: {}",
            String::from_utf8_lossy(option)
        )));
    }
    let source = call.args.get(last);
    let name = library_name(source).map_err(CommandError::Detailed)?;
    let policy = if last > 2 { Policy::Replace } else { Policy::Append };
    install(call, &[source.into()], policy, |_, reply| reply.bulk(name.as_bytes()))
}

pub(super) const RESTORE: Command<NodeHandler> = Command::new(
    Spec {
        name: "restore",
        summary: "Loads the libraries that FUNCTION DUMP serialized.",
        args: &[
            Arg::required("serialized-value", ArgKind::String),
            Arg::optional(
                "policy",
                "",
                ArgKind::OneOf(&[
                    Arg::word("flush", "FLUSH"),
                    Arg::word("append", "APPEND"),
                    Arg::word("replace", "REPLACE"),
                ]),
            ),
        ],
        ..ADDS
    },
    restore,
);

fn restore(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let policy = match call.args.iter().nth(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        _ if call.args.len() > 4 => return Err(CommandError::Syntax),
        None | Some(b"append") => Policy::Append,
        Some(b"replace") => Policy::Replace,
        Some(b"flush") => Policy::Flush,
        Some(_) => {
            return Err(CommandError::Other(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let sources = rdb::decode_libraries(call.args.get(2)).map_err(|refused| {
        CommandError::Other(match refused {
            Refused::Footer => "ERR DUMP payload version or checksum are wrong",
            Refused::Format => "ERR given type is not a function",
        })
    })?;
    install(call, &sources, policy, |_, reply| reply.ok())
}

/// Installs all of the libraries or none, and replies.
fn install(
    call: &mut NodeCall<'_>,
    sources: &[Cow<'_, [u8]>],
    policy: Policy,
    reply: impl FnOnce(&[Change], &mut Reply<'_>),
) -> Result<Flow, CommandError> {
    if !sources.is_empty() {
        call.check_memory()?;
    }
    let mut runtime = call.worker.take_runtime();
    let changes = |node: &Node| plan(node, &mut runtime, sources, policy);
    let result = call.change_catalog_and_reply(Namespace::Functions, changes, reply);
    call.worker.return_runtime(runtime);
    result
}

fn plan(
    node: &Node,
    runtime: &mut Runtime,
    sources: &[Cow<'_, [u8]>],
    policy: Policy,
) -> Result<Vec<Change>, CommandError> {
    let mut added = BTreeMap::new();
    for source in sources {
        let name = library_name(source).map_err(CommandError::Detailed)?;
        // Cluster clients load a library on every shard, and another one's copy may arrive first.
        let is_repeated = |known: &[u8]| node.topology().is_sharded() && *known == **source;
        let known = node.replica.keyspace.catalog().get(Namespace::Functions, name.as_bytes());
        let is_taken = policy == Policy::Append
            && runtime.libraries(node).contains_key(name.as_bytes())
            && !known.is_some_and(|known| is_repeated(&known));
        if is_taken || added.insert(name.as_bytes().to_vec(), source).is_some() {
            return Err(CommandError::Detailed(format!("ERR Library '{name}' already exists")));
        }
    }
    let mut changes = Vec::new();
    let mut function_names = hashbrown::HashSet::new();
    for (name, library) in
        runtime.libraries(node).iter().filter(|(name, _)| !added.contains_key(*name))
    {
        match policy {
            Policy::Flush => changes.push(Change { name: name.clone(), value: None }),
            _ => function_names.extend(
                library.functions.iter().map(|function| function.name.to_ascii_lowercase()),
            ),
        }
    }
    for (name, source) in added {
        for function in runtime.try_library(source)? {
            if !function_names.insert(function.to_ascii_lowercase()) {
                return Err(CommandError::Detailed(format!(
                    "ERR Function {function} already exists"
                )));
            }
        }
        changes.push(Change { name, value: Some(source.to_vec()) });
    }
    Ok(changes)
}
