//! `trefoil diverged list | show | apply | drop` and `trefoil receipts`: manage writes that were
//! truncated from a node's log because the surviving history does not contain them.
//!
//! An archive is stored on the node that truncated its log, usually the former leader, and is
//! reapplied on the current leader. The commands query all members, so the operator does not need
//! to know which node is which.

mod apply;
mod page;

use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use serde_json::json;
use trefoil_status::record::{Record, rows};
use trefoil_status::text::split_address;
use trefoil_status::{Contact, Names};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::output::print;
use crate::paint::Look;
use crate::reply_json::{self, lines};
use crate::status::named_nodes;
use crate::target::{AskOptions, Target, is_denial};

/// Options of `trefoil diverged`.
#[derive(Args, Debug)]
pub(crate) struct DivergedOptions {
    #[command(subcommand)]
    command: DivergedCommand,
}

#[derive(Subcommand, Debug)]
enum DivergedCommand {
    /// List the archives of all members.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    List(AskOptions),
    /// Show each key's archived value, its current value, and what `apply` would do.
    Show(ShowOptions),
    /// Reapply an archive's writes on the leader.
    ///
    /// Keys written since the histories diverged are skipped, as are changes to whole databases
    /// (FLUSHDB). The archive is kept until you drop it.
    Apply(OneOptions),
    /// Permanently delete an archive. Its receipt is kept.
    Drop(OneOptions),
}

const EXAMPLES: &str = "\
After a failover with asynchronous replication, the old leader may have writes that the new leader
never received. When it rejoins, it moves them from its log to an archive and records a receipt.

Examples:
  trefoil diverged list               list the archives
  trefoil diverged show 3-120-140     compare archived writes with the current values
  trefoil diverged apply 3-120-140    reapply writes to keys that have not changed since
  trefoil diverged drop 3-120-140     delete the archive
  trefoil receipts                    list all past truncations";

#[derive(Args, Debug)]
struct ShowOptions {
    #[command(flatten)]
    one: OneOptions,
    /// Maximum number of keys, or of lines with --commands.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    /// Print the changes in order, as commands.
    #[arg(long)]
    commands: bool,
}

#[derive(Args, Debug)]
struct OneOptions {
    /// Archive ID from `trefoil diverged list`.
    #[arg(value_name = "ID")]
    id: String,
    /// Name or address of the node that holds the archive, if several have one with this ID.
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    #[command(flatten)]
    ask: AskOptions,
}

/// Options of `trefoil receipts`.
#[derive(Args, Debug)]
pub(crate) struct ReceiptsOptions {
    #[command(flatten)]
    ask: AskOptions,
}

/// Runs a subcommand.
pub(crate) fn run(options: &DivergedOptions) -> Result<ExitCode> {
    let look = Look::of_stdout();
    let text = match &options.command {
        DivergedCommand::List(ask) => {
            query_and_format(ask, &["REPLICATION", "DIVERGED", "LIST"], |all| {
                page::archives(all, look)
            })?
        }
        DivergedCommand::Show(options) => show(options, look)?,
        DivergedCommand::Apply(options) => apply::apply(options)?,
        DivergedCommand::Drop(options) => drop_one(options)?,
    };
    print(&text)?;
    Ok(ExitCode::SUCCESS)
}

/// Lists every past truncation of the members' logs.
pub(crate) fn run_receipts(options: &ReceiptsOptions) -> Result<ExitCode> {
    let look = Look::of_stdout();
    let text = query_and_format(&options.ask, &["REPLICATION", "RECEIPTS"], |all| {
        page::receipts(all, look)
    })?;
    print(&text)?;
    Ok(ExitCode::SUCCESS)
}

/// A node that was queried.
struct QueriedNode {
    node: String,
    address: String,
    /// Its name, or its address if it has none.
    label: String,
}

/// Each member's reply or error.
type Replies = Vec<(QueriedNode, Result<Value, AskError>)>;

/// Sends the same command to all members.
fn ask_members(target: &Target, words: &[&str]) -> Result<(Replies, Names)> {
    let (connector, (nodes, names)) = (target.connector()?, named_nodes(target)?);
    let ask = |Contact { node, address, .. }| {
        let opened = match split_address(&address) {
            Some((host, port)) => connector.open(host, port),
            None => Err(AskError::Unreachable("invalid address".into())),
        };
        let reply = opened.and_then(|mut connection| connection.ask(words));
        let label = names.get(&node).unwrap_or(&address).to_owned();
        (QueriedNode { node, address, label }, reply)
    };
    let all = nodes.into_iter().map(ask).collect();
    Ok((all, names))
}

/// Fails if a member has refused the login or the permission, or if none has answered.
fn check_access(target: &Target, all: &Replies) -> Result<()> {
    let has_answer = all.iter().any(|(_, reply)| reply.is_ok());
    for (node, reply) in all {
        if let Err(error) = reply
            && (!has_answer || matches!(error, AskError::Refused(why) if is_denial(why)))
        {
            return Err(target.at(&node.address)?.explain(error.clone()));
        }
    }
    Ok(())
}

fn query_and_format(
    ask: &AskOptions,
    words: &[&str],
    page: impl Fn(&Replies) -> String,
) -> Result<String> {
    let (all, _) = ask_members(&ask.target, words)?;
    check_access(&ask.target, &all)?;
    if !ask.json {
        return Ok(page(&all));
    }
    let of_node =
        |(QueriedNode { address, .. }, reply): &(QueriedNode, Result<Value, AskError>)| match reply
        {
            Ok(value) => json!({ "address": address, "answer": reply_json::json(value) }),
            Err(AskError::Unreachable(why) | AskError::Refused(why)) => {
                json!({ "address": address, "trouble": why })
            }
        };
    Ok(lines(&all.iter().map(of_node).collect()))
}

/// The node that holds an archive.
struct Holder {
    address: String,
    label: String,
    /// The name of the archive's file on that node.
    file: String,
}

impl OneOptions {
    fn target(&self) -> &Target {
        &self.ask.target
    }

    fn find(&self) -> Result<Holder> {
        let (all, names) = ask_members(self.target(), &["REPLICATION", "DIVERGED", "LIST"])?;
        let on = match self.on.as_deref() {
            Some(word) if all.iter().all(|(it, _)| it.address != word && it.label != word) => {
                Some(names.find(word)?.node.as_str())
            }
            on => on,
        };
        holder(&all, &self.id, on)
            .or_else(|error| check_access(self.target(), &all).and(Err(error)))
    }

    fn connect(&self, address: &str) -> Result<Connection> {
        let Some((host, port)) = split_address(address) else { bail!("invalid address {address}") };
        self.target().connector()?.open(host, port).map_err(|error| self.target().explain(error))
    }
}

/// Finds the only node that holds the archive `id`. `on` restricts the search to the node with that
/// id, address or label.
fn holder(all: &Replies, id: &str, on: Option<&str>) -> Result<Holder> {
    let mut found = Vec::new();
    for (QueriedNode { node, address, label }, reply) in all {
        let Ok(reply) = reply else { continue };
        let wanted = |row: &Record<'_>| {
            row.text("id") == id && on.is_none_or(|on| on == node || on == address || on == label)
        };
        let files = rows(reply).into_iter().filter(wanted).map(|row| row.text("file"));
        found.extend(files.map(|file| Holder {
            address: address.clone(),
            label: label.clone(),
            file,
        }));
    }
    let silent = all.iter().filter(|(_, reply)| reply.is_err()).count();
    match (found.pop(), found.last()) {
        (Some(one), None) => Ok(one),
        (Some(one), Some(other)) => bail!(
            "{} and {} both have an archive {id}: choose one with --on NODE",
            other.label,
            one.label
        ),
        (None, _) if silent > 0 => bail!(
            "no reachable node has an archive {id} ({silent} unreachable); see `trefoil \
             diverged list`"
        ),
        (None, _) => bail!("there is no archive {id}; see `trefoil diverged list`"),
    }
}

fn show(options: &ShowOptions, look: Look) -> Result<String> {
    let one = &options.one;
    let holder = one.find()?;
    let verb = if options.commands { "SHOW" } else { "DIFF" };
    let limit = options.limit.to_string();
    let words = ["REPLICATION", "DIVERGED", verb, &one.id, &limit];
    let reply = one.connect(&holder.address)?.ask_within(apply::ARCHIVE_TIMEOUT, &words);
    let reply = reply.map_err(|error| one.target().explain(error))?;
    Ok(match (one.ask.json, options.commands) {
        (true, _) => lines(&reply_json::json(&reply)),
        (false, true) => page::commands(&reply),
        (false, false) => page::diff(&reply, &one.id, &holder.label, look),
    })
}

fn drop_one(options: &OneOptions) -> Result<String> {
    let holder = options.find()?;
    let words = ["REPLICATION", "DIVERGED", "DROP", &options.id];
    let dropped = options.connect(&holder.address)?.ask(&words);
    dropped.map_err(|error| options.target().explain(error))?;
    Ok(format!("deleted archive {} from {}; its receipt is kept\n", options.id, holder.label))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{map, text};

    impl QueriedNode {
        pub(super) fn at(address: &str) -> QueriedNode {
            QueriedNode { node: String::new(), address: address.into(), label: address.into() }
        }
    }

    fn all() -> Replies {
        let row = |id: &str| map([("id", text(id)), ("file", text(&format!("diverged-{id}.log")))]);
        vec![
            (
                QueriedNode { label: "a".into(), ..QueriedNode::at("a:1") },
                Ok(Value::Array(vec![row("3-5-6"), row("4-1-1")])),
            ),
            (QueriedNode::at("b:1"), Ok(Value::Array(vec![row("3-5-6")]))),
            (QueriedNode::at("c:1"), Err(AskError::Unreachable("connection refused".into()))),
        ]
    }

    #[test]
    fn an_archive_is_found_wherever_it_is() {
        let found = holder(&all(), "4-1-1", None).expect("one has it");
        assert_eq!((found.address.as_str(), found.file.as_str()), ("a:1", "diverged-4-1-1.log"));
        assert_eq!(holder(&all(), "3-5-6", Some("b:1")).expect("that one").address, "b:1");
        assert_eq!(holder(&all(), "3-5-6", Some("a")).expect("that one").address, "a:1");
        let two = holder(&all(), "3-5-6", None).err().expect("two have it").to_string();
        assert!(two.contains("--on"), "{two}");
        let none =
            holder(&all(), "9-9-9", None).err().expect("no node has the archive").to_string();
        assert!(none.contains("(1 unreachable)"), "{none}");
    }
}
